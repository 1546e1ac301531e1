"""What a test does while processes die."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Iterator
from typing import Any

from tests.integration.harness.live_cluster import Live, NoAnswer

DRIVER_TIMEOUT = 4.0
"""A driver silent for so long counts as dead, seconds; shorter than by default, for the sake of the tests' time."""
PLACE = "place"


def stop_server(live: Live, server: str) -> None:
    child = live.cluster.servers[server]
    child.handle.terminate()
    assert child.handle.wait(60) == 0


@contextlib.contextmanager
def in_background(action: Any) -> Iterator[list[Any]]:
    """Runs `action` beside the block; the list holds its result, or what it raised, once the block has been left."""
    results: list[Any] = []

    def run() -> None:
        try:
            results.append(action())
        except (AssertionError, NoAnswer) as error:
            results.append(error)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        yield results
    finally:
        thread.join()
