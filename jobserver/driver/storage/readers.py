"""Lets an erasure outlast the jobs that are reading its tables. Does not depend on Spark.

If a table keeps changing while queries overlap, one of them reads an older version at almost every moment. Repeating `VACUUM`
would not help, because each statement would find a newer one of those versions.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator, Set

from jobserver.driver.threads.jobthreads import being_killed
from jobserver.model import AttemptRef

PAUSES = (1, 1, 2, 4, 8, 16, 32, 56)
"""The least seconds before each further attempt. There are few, because each one rewrites the context's manifests."""
PAUSE_FACTOR = 3
"""While an attempt's readers are running, the pause lasts up to this multiple of its duration. Its collections delay them."""
TIMEOUT = 120
"""No attempt begins more than this many seconds after the first one has ended."""


class Readers:
    """`find` returns the current readers. By default there are none, so nothing waits."""

    def __init__(self, find: Callable[[], Set[AttemptRef]] = frozenset) -> None:
        self._find = find
        self._pauses = iter(PAUSES)
        self._deadline = math.inf

    def attempts(self) -> Iterator[None]:
        """Yields at once, and again after a pause if the previous attempt began with readers. All calls share the limits."""
        while True:
            began, readers = time.monotonic(), self._find()
            yield
            now = time.monotonic()
            self._deadline = min(self._deadline, now + TIMEOUT)
            remaining = int(self._deadline - now)
            if not readers or (least := min(next(self._pauses, 0), remaining)) <= 0:
                return
            most = min(max(least, int(PAUSE_FACTOR * (now - began))), remaining)
            for waited in range(most):
                if being_killed():
                    return
                if waited >= least and readers.isdisjoint(self._find()):
                    break
                time.sleep(1)
