"""Fills caches again after a failover, most used objects first, and so that jobs do not wait for it.

For the order, the manifest keeps how often each object was used, rounded down to a power of two, so that it is seldom written.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping, Sequence

from checkpoint.manifest import Kind, NamedObject

WARM_AFTER = 3.0
"""Seconds from a takeover until caches are filled, if no job has come."""
AFTER_ANSWER = 1.0
"""Seconds from the first answer until caches are filled. For as long after each answer, the next job is expected."""
FIRST_ANSWER = 30.0
"""Seconds more that the first answer is waited for: the jobs that run may be long ones."""
LOOK = 0.1
"""Seconds between two looks whether it is time."""
WARMED = 256
"""Most objects whose caches are filled after a failover. Others are cached when somebody asks for them."""
NOTED_FROM = 8
"""Fewer uses are not written into the manifest."""


def rank_of(uses: int) -> int:
    """What the manifest keeps for a number of uses: the position of its highest bit, or 0 for few uses."""
    return uses.bit_length() if uses >= NOTED_FROM else 0


def uses_of(rank: int) -> int:
    """The smallest number of uses with that rank."""
    return 1 << (rank - 1) if rank > 0 else 0


def warm_order(records: Mapping[str, NamedObject]) -> list[str]:
    """Names of the objects that were cached, most used first, then newest first. Those with a recipe wait until asked for."""
    cached = [
        record
        for record in records.values()
        if record.kind in (Kind.DATAFRAME, Kind.RDD)
        and record.storage_level not in ("", "NONE")
        and record.strategy != "recipe"
    ]
    ordered = sorted(cached, key=lambda record: (record.used, record.version), reverse=True)
    return [record.name for record in ordered[:WARMED]]


class Pace:
    """Decides from the jobs of a driver when its caches are filled, and how gently. Made at the takeover."""

    def __init__(self, jobs_run: Callable[[], bool], clock: Callable[[], float] = time.monotonic) -> None:
        self._jobs_run = jobs_run
        self._clock = clock
        self._idle_from = clock() + WARM_AFTER
        self._due = self._idle_from + FIRST_ANSWER
        self._busy_until = clock()

    def answered(self) -> None:
        """A job has ended."""
        self._busy_until = self._clock() + AFTER_ANSWER
        self._due = min(self._due, self._busy_until)

    def busy(self) -> bool:
        """Whether jobs run, or did a moment ago."""
        return self._jobs_run() or self._clock() < self._busy_until

    def due(self) -> bool:
        """Whether caches may be filled now."""
        now = self._clock()
        return now >= self._due or (now >= self._idle_from and not self.busy())

    def when_due(self, work: Callable[[], object]) -> None:
        """Do this in a thread of its own as soon as caches may be filled; returns at once."""

        def wait() -> None:
            time.sleep(min(WARM_AFTER, AFTER_ANSWER))  # the job that asked for an object comes first
            while not self.due():
                time.sleep(LOOK)
            work()

        threading.Thread(target=wait, name="warming", daemon=True).start()


class Warming:
    """Calls `warm` for each name that `order` returns. `done` of `of` names are finished.

    `order` is called by `run`, because it has to read all records, and no takeover should wait for that.
    """

    def __init__(self, order: Callable[[], Sequence[str]], warm: Callable[[str], None]) -> None:
        self._order = order
        self._warm = warm
        self.of = 0
        self.done = 0

    def run(self) -> None:
        """Warm all objects, one after the other."""
        names = self._order()
        self.of = len(names)
        for name in names:
            self._warm(name)
            self.done += 1
