"""Finds a driver for a takeover while its base is made: a hot one, else a warm one, else a new one."""

from __future__ import annotations

import asyncio
import logging

from jobserver.model import ContextRecord
from jobserver.owner.parts import TakeoverParts
from jobserver.standby.starter import StartedDriver

log = logging.getLogger(__name__)


class Acquisition:
    """`drop()` kills a driver that was not handed out. Belongs to the event loop."""

    def __init__(self, parts: TakeoverParts) -> None:
        self._parts = parts
        self._acquiring: asyncio.Task[StartedDriver] | None = None

    def begin(self, context: ContextRecord, *, is_failover: bool) -> None:
        """Starts looking, if it has not yet."""
        if self._acquiring is None:
            self._acquiring = asyncio.create_task(self._some_driver(context, is_failover))

    async def driver(self) -> StartedDriver:
        """Hands the driver out. Raises ContextInitFailed; then `begin` may be called again."""
        if self._acquiring is None:
            raise RuntimeError("begin() must be called first")
        await asyncio.wait([self._acquiring])  # if the caller is cancelled here, `drop` kills the driver
        acquired, self._acquiring = self._acquiring, None
        return acquired.result()

    def drop(self) -> None:
        """Kills the driver if it was not handed out, also one that has not started yet."""
        acquiring, self._acquiring = self._acquiring, None
        if acquiring is not None:
            acquiring.cancel()
            acquiring.add_done_callback(self._discard_late)

    def _discard_late(self, acquired: asyncio.Task[StartedDriver]) -> None:
        if not acquired.cancelled() and acquired.exception() is None:
            self._parts.pool.discard(acquired.result())

    async def _some_driver(self, context: ContextRecord, is_failover: bool) -> StartedDriver:
        """With `standby: cold` a failover starts a new driver: the kept ones are for other contexts. Raises ContextInitFailed."""
        spec = self._parts.spec_of(context)
        if not is_failover:
            return await self._parts.pool.take_for_new_context(spec)
        kept = await self._parts.given.hot(context.id)
        mode = self._parts.standby_of(context)
        if kept is None and mode == "cold":
            return await self._parts.pool.start_new(spec)
        if kept is None and mode == "hot" and not context.asleep:
            log.warning("context %s: no hot standby is available on any server", context.name)
        if kept is None and self._parts.pool.lacks(spec):
            kept = await self._parts.given.warm(
                context.id, spec, is_default=spec == self._parts.pool.default.spec
            )
            if kept is None:
                log.warning(
                    "context %s: no warm driver is available on any server; waiting for a driver to start",
                    context.name,
                )
        return kept or await self._parts.pool.take(spec)
