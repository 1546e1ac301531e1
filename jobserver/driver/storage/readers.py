"""Lets an erasure wait for the jobs and view refreshes that are reading its tables. Does not depend on Spark.

If a table keeps changing while queries overlap, one of them reads an older version at almost every moment. Repeating `VACUUM`
would not help, because each statement would find a newer one of those versions.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator

from jobserver.driver.threads.jobthreads import being_killed
from jobserver.model import AttemptRef

TIMEOUT = 30.0
"""An erasure stops waiting this many seconds after its first attempt."""
_CHECK_INTERVAL = 0.1


class Readers:
    """`find` returns the current readers. By default there are none, so nothing waits."""

    def __init__(self, find: Callable[[], set[AttemptRef]] = set) -> None:
        self._find = find
        self._deadline = math.inf

    def attempts(self) -> Iterator[None]:
        """Yields at once, and again whenever the readers at the previous yield have ended, or the time has just run out."""
        while True:
            earlier = self._find()
            yield
            self._deadline = min(self._deadline, time.monotonic() + TIMEOUT)
            if not earlier or self._must_stop():
                return
            while earlier & self._find() and not self._must_stop():
                time.sleep(_CHECK_INTERVAL)

    def _must_stop(self) -> bool:
        return time.monotonic() >= self._deadline or being_killed()
