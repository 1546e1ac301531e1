"""Lets an erasure outlast the jobs that are reading its tables. Does not depend on Spark.

If a table keeps changing while queries overlap, one of them reads an older version at almost every moment. Repeating `VACUUM`
would not help, because each statement would find a newer one of those versions.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator

from jobserver.driver.threads.jobthreads import being_killed

PAUSES = (1, 1, 2, 4, 8, 14)
"""The seconds before each further attempt. There are few, because each one rewrites the context's manifests."""
TIMEOUT = 30
"""No attempt begins more than this many seconds after the first one has ended. On a busy machine, each can take that long."""


class Readers:
    """`exist` tells whether there are readers now. By default there are none, so nothing waits."""

    def __init__(self, exist: Callable[[], bool] = bool) -> None:
        self._exist = exist
        self._pauses = iter(PAUSES)
        self._deadline = math.inf

    def attempts(self) -> Iterator[None]:
        """Yields at once, and again after a pause if the previous attempt began with readers. All calls share the limits."""
        while True:
            had_readers = self._exist()
            yield
            now = time.monotonic()
            self._deadline = min(self._deadline, now + TIMEOUT)
            if not had_readers or (seconds := min(next(self._pauses, 0), int(self._deadline - now))) <= 0:
                return
            for _ in range(seconds):
                if being_killed():
                    return
                time.sleep(1)
