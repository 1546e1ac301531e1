"""Streaming queries: their status, restarts and failovers."""
