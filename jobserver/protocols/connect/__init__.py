"""Spark Connect: a gRPC port that forwards calls to a context's driver, in sessions that survive the loss of that driver.

A call passes through `listener.py`, `handlers.py` or `operations.py`, `sessions.py` and `driver_channels.py`.
"""
