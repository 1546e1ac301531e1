"""Timers for the time limits of running attempts."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from jobserver.model import JobRecord

TIME_LIMIT_EXCEEDED = "jobserver.TimeLimitExceeded"


class TimeLimits:
    """Calls `over` with the job ID and attempt number when a time limit expires. Use only on the event loop."""

    def __init__(self, over: Callable[[str, int], None]) -> None:
        self._over = over
        self._timers: dict[str, asyncio.TimerHandle] = {}

    def begin(self, job: JobRecord, age: float = 0.0) -> None:
        """Starts the timer of an attempt that has run for `age` seconds, if the job has a time limit."""
        self.end(job.id)
        if job.spec.time_limit is not None:
            left = job.spec.time_limit - max(age, 0.0)
            loop = asyncio.get_running_loop()
            self._timers[job.id] = loop.call_later(max(left, 0.0), self._over, job.id, job.attempt)

    def end(self, job_id: str) -> None:
        timer = self._timers.pop(job_id, None)
        if timer is not None:
            timer.cancel()

    def end_all(self) -> None:
        for job_id in list(self._timers):
            self.end(job_id)
