"""The time limit of an isolation, in which the jobs that may have killed a driver run alone."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence

from ha.clock import seconds_left
from jobserver.owner.jobs.admission import Admission


class Isolation:
    """One per epoch. It calls `start_next` when the time is over."""

    def __init__(self, admission: Admission, start_next: Callable[[], None]) -> None:
        self._admission = admission
        self._start_next = start_next
        self._timer: asyncio.TimerHandle | None = None

    def begin(self, suspects: Sequence[str], seconds: float) -> None:
        """Isolates these jobs, in this order, for at most so many seconds in total."""
        if suspects and seconds > 0:
            self.close()
            self._admission.isolate(suspects)
            self._timer = asyncio.get_running_loop().call_later(seconds, self._expire)

    @property
    def seconds_left(self) -> float:
        """The time until the isolation ends at the latest."""
        return 0.0 if self._timer is None else seconds_left(self._timer.when())

    def close(self) -> None:
        """Cancels the timer."""
        if self._timer is not None:
            self._timer.cancel()

    def _expire(self) -> None:
        self._admission.isolate(())
        self._start_next()
