"""The masters of a standalone Spark cluster: their addresses, and whether one listens. Does not import Spark."""

from __future__ import annotations

import re
import socket
import time

CONNECT_TIMEOUT = 2.0
PATIENCE = 20.0
"""Seconds that a master has to come up."""


def standalone_masters(url: str) -> list[tuple[str, int]]:
    """Hosts and ports in `spark://one:7077,other:7077`; none for other kinds of master."""
    if not url.startswith("spark://"):
        return []
    return [(host, int(port)) for host, port in re.findall(r"([^,/]+):(\d+)(?:,|$)", url)]


def wait_for_master(url: str, patience: float = PATIENCE) -> None:
    """Return when a standalone master listens. Raises OSError with the reason, which Spark would only write into its log."""
    masters, end = standalone_masters(url), time.monotonic() + patience
    while masters:
        faults = []
        for host, port in masters:
            try:
                socket.create_connection((host.strip("[]"), port), CONNECT_TIMEOUT).close()
                return
            except OSError as error:
                faults.append(f"{host}:{port} ({error.strerror or error})")
        if time.monotonic() >= end:
            raise OSError(
                f"the Spark master is unreachable at {' or '.join(faults)}: start it, or correct driver.master or "
                "the context's launcher.spark.master"
            )
        time.sleep(1.0)
