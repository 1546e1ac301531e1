"""Spreads read-only queries over a context's driver and its replicas, and moves them away from one that fails."""
