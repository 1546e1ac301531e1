"""Metrics, health checks and alert rules."""
