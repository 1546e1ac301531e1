"""Finds free and busy ports of the loopback address."""

from __future__ import annotations

import random
import socket
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path

from jobserver.model.errors import LocalPartFailed

LOOPBACK = "127.0.0.1"
SPAN = 4000
"""Number of ports among which free ones are looked for."""
CONNECTIONS = Path("/proc/sys/net/ipv4/ip_local_port_range")


def free_ports(count: int) -> list[int]:
    """Ports that nobody listens on, below the range from which the system takes ports for outgoing connections.

    A port in that range could be taken by a connection before its server listens, or while the server restarts.
    """
    first = _first_of_connections()
    found: list[int] = []
    with ExitStack() as held:
        for port in random.sample(range(first - SPAN, first), SPAN):
            if len(found) == count:
                return found
            probe = held.enter_context(socket.socket())
            try:
                probe.bind((LOOPBACK, port))
            except OSError:
                continue
            found.append(port)
    raise LocalPartFailed(
        f"cannot find {count} free ports between {first - SPAN} and {first - 1} on {LOOPBACK}."
    )


def free_row(count: int) -> int:
    """The first of so many free ports in a row."""
    while True:
        [first] = free_ports(1)
        if not busy_ports(range(first, first + count)):
            return first


def _first_of_connections() -> int:
    try:
        return max(int(CONNECTIONS.read_text().split()[0]), 10_000)
    except (OSError, ValueError):  # the default of Linux
        return 32_768


def busy_ports(ports: Iterable[int]) -> list[int]:
    """Those of the ports on which a server could not listen."""
    return [port for port in ports if not _can_listen(port)]


def _can_listen(port: int) -> bool:
    with socket.socket() as probe:
        # Connections of a server that has just ended may still occupy the port; a new server can listen all the same.
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((LOOPBACK, port))
            probe.listen()
        except OSError:
            return False
        return True
