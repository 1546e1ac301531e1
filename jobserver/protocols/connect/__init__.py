"""Spark Connect: a port for gRPC whose calls go on to the driver of a context, in sessions that outlive that driver.

A call passes `port.py`, `calls.py` or `operations.py`, `sessions.py` and `drivers.py`. The other files are pure.
"""
