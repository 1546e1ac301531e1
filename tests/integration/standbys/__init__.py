"""Warm and hot standby drivers, and replicas."""
