"""Time in seconds on the event loop's clock. All waits use this clock, so that a simulation can control time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Iterable
from typing import TypeVar

T = TypeVar("T")


def now() -> float:
    """The running event loop's monotonic time, in seconds."""
    return asyncio.get_running_loop().time()


class StepClock:
    """Measures the duration of a takeover's steps. The argument `steps` names the ownership phases that count as steps."""

    def __init__(self, steps: Iterable[str]) -> None:
        self._known = frozenset(steps)
        self._step: str | None = None
        self._since = 0.0
        self._seconds: dict[str, float] = {}

    def enter(self, phase: str) -> None:
        """Record that `phase` has started. A phase that is not in `steps` ends the measurement of the current takeover."""
        at = now()
        if self._step is not None:
            self._seconds[self._step] = self._seconds.get(self._step, 0.0) + at - self._since
        elif phase in self._known:
            self._seconds = {}
        self._step, self._since = (phase if phase in self._known else None), at

    @property
    def seconds(self) -> dict[str, float]:
        """The duration of each step of the latest takeover, in seconds."""
        return {step: round(seconds, 4) for step, seconds in self._seconds.items()}


def seconds_left(deadline: float) -> float:
    """The number of seconds until `deadline`, or 0 if it has passed. `deadline` is a time on the event loop's clock."""
    return max(0.0, deadline - now())


async def within(future: asyncio.Future[T], seconds: float) -> T:
    """Wait for a future. A timeout sets TimeoutError on the future itself, so nothing else may be waiting for that future.

    This is a cheaper `asyncio.wait_for`, for waits that occur in every job.
    """
    timer = asyncio.get_running_loop().call_later(seconds, _give_up, future)
    try:
        return await future
    finally:
        timer.cancel()


async def shielded(work: Awaitable[T]) -> T:
    """Wait for `work`, which continues if the caller is canceled.

    Since Python 3.14, `asyncio.shield` logs an error if such work then fails, even if its owner or another caller handles that.
    """
    future = asyncio.ensure_future(work)
    if not future.done():
        await asyncio.wait([future])
    return future.result()


def _give_up(future: asyncio.Future[T]) -> None:
    if not future.done():
        future.set_exception(TimeoutError())
