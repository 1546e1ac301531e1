"""Decides which waiting job of a context starts next. Pure.

Jobs of higher priority go first, then those that came first. At most `max_jobs` run. A job whose driver died in two of its
attempts runs alone, so that a third death ends no other job.
"""

from __future__ import annotations

import heapq
from dataclasses import dataclass, field

ALONE_AFTER_DEATHS = 2
"""Deaths of the driver after which a job no longer shares it."""


@dataclass(frozen=True, slots=True, order=True)
class Waiting:
    """A job in the queue; orders by priority (high first), then by arrival."""

    rank: tuple[int, int]
    job_id: str = field(compare=False)
    alone: bool = field(compare=False)


@dataclass(slots=True)
class Admission:
    """The slots and the queue of one owned context."""

    max_jobs: int
    running: set[str] = field(default_factory=set)
    _queue: list[Waiting] = field(default_factory=list)
    _gone: set[str] = field(default_factory=set)
    _known: set[str] = field(default_factory=set)
    _arrivals: int = 0
    _alone: str | None = None

    def arrive(self, job_id: str, *, priority: int = 0, deaths: int = 0) -> None:
        """Puts a job into the queue, unless it is known."""
        if job_id in self._known:
            return
        self._known.add(job_id)
        self._arrivals += 1
        alone = deaths >= ALONE_AFTER_DEATHS
        heapq.heappush(self._queue, Waiting((-priority, self._arrivals), job_id, alone))

    def attach(self, job_id: str, *, deaths: int = 0) -> None:
        """Gives a slot to a job that runs already, in an adopted driver."""
        self._known.add(job_id)
        self.running.add(job_id)
        if deaths >= ALONE_AFTER_DEATHS:
            self._alone = job_id

    def admit(self, job_id: str) -> bool:
        """Gives a new job a slot if one is free and no other job waits; whether it did. The slot is taken until `release`."""
        if job_id in self._known or self.waiting or not self._free():
            return False
        self.attach(job_id)
        return True

    def next(self) -> str | None:
        """The job that gets a slot now, or None. The slot is taken until `release`."""
        self._drop_gone()
        if not self._queue or not self._free():
            return None
        if self._queue[0].alone and self.running:
            return None
        chosen = heapq.heappop(self._queue)
        self.running.add(chosen.job_id)
        self._alone = chosen.job_id if chosen.alone else None
        return chosen.job_id

    def release(self, job_id: str) -> None:
        """Frees the job's slot, or takes it out of the queue."""
        self._known.discard(job_id)
        if job_id in self.running:
            self.running.discard(job_id)
            self._alone = None if self._alone == job_id else self._alone
        elif any(waiting.job_id == job_id for waiting in self._queue):
            self._gone.add(job_id)

    @property
    def waiting(self) -> int:
        """Jobs in the queue."""
        return len(self._queue) - len(self._gone)

    def _free(self) -> bool:
        return self._alone is None and len(self.running) < self.max_jobs

    def _drop_gone(self) -> None:
        while self._queue and self._queue[0].job_id in self._gone:
            self._gone.discard(heapq.heappop(self._queue).job_id)
