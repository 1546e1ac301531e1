"""The warm drivers of one launch spec.

Each driver is connected to its server, and exits if that connection closes. When a failover takes a driver, the next one starts
a few seconds later, so that starting a JVM does not slow down the failover. Warm drivers start at a low CPU priority. They do not
wait for running jobs to end, because contexts would have no standby in the meantime.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from ha.clock import now, seconds_left, shielded
from jobserver.model.contexts.launch_spec import LaunchSpec
from jobserver.model.errors import ContextInitFailed
from jobserver.standby.starter import DriverStarter, StartedDriver, ignore_close, responds_within

log = logging.getLogger(__name__)

REFILL_DELAY = 3.0
"""The delay between a takeover and the refill of the pool, in seconds."""
FIRST_PAUSE, LONGEST_PAUSE = 10.0, 300.0
"""The backoff after a driver fails to start, in seconds. It doubles after each failure.

Without a backoff, repeated driver starts would keep an overloaded machine from recovering.
"""


class WarmDrivers:
    """Keeps `size` drivers ready. Use only on the event loop.

    `may_start` is called before each start. It returns False to end the refill, or raises ContextInitFailed to retry later.
    """

    def __init__(
        self,
        starter: DriverStarter,
        spec: LaunchSpec,
        size: int,
        *,
        may_start: Callable[[], bool],
        on_change: Callable[[], None],
    ) -> None:
        self.spec = spec
        self.size = size
        self.ready: list[StartedDriver] = []
        self.failures = 0
        """Failed starts since the last successful one."""
        self.label = "a warm driver"
        """The name of these drivers in log messages. The spec is not logged, because it may contain secrets."""
        self._starter = starter
        self._may_start = may_start
        self._on_change = on_change
        self._filling: asyncio.Task[None] | None = None
        self._due = -math.inf
        self._pause = FIRST_PAUSE
        self._paused_until = -math.inf
        self._starting: asyncio.Task[StartedDriver] | None = None
        self._starting_taken = False
        self._warming: StartedDriver | None = None

    def take_ready(self) -> StartedDriver | None:
        """Removes and returns a warm driver, if there is one."""
        while self.ready:
            driver = self.ready.pop(0)
            self._on_change()
            ignore_close(driver)
            if not driver.link.closed:
                return driver
        return None

    async def take_unready(self) -> StartedDriver | None:
        """Takes the driver that is starting or warming up, if any, because it will be ready sooner than a new one."""
        driver = self._warming
        if driver is not None and not driver.link.closed:
            self._warming = None
            return driver
        if self._starting is not None and not self._starting_taken:
            return await self._take_starting(self._starting)
        return None

    async def _take_starting(self, starting: asyncio.Task[StartedDriver]) -> StartedDriver:
        """Claims the driver that is being started, and returns it once it has started.

        If the caller is canceled, a driver that is still starting returns to the pool. One that has already started is killed.
        """
        self._starting_taken = True
        self._starter.launcher.hurry()
        try:
            return replace(await shielded(starting), how="cold")
        except asyncio.CancelledError:
            if not starting.done():
                self._starting_taken = False
            elif not starting.cancelled() and starting.exception() is None:
                self._starter.discard(starting.result())
            raise

    @property
    def awaited(self) -> bool:
        """Whether a takeover is waiting for the driver that is being started."""
        return self._starting is not None and self._starting_taken

    def refill(self, delay: float = 0.0) -> None:
        """Starts the missing drivers one by one in the background, after `delay` seconds. Never postpones a scheduled refill."""
        if not self.size or (not delay and len(self.ready) >= self.size):
            return  # the usual case: nothing to fill
        due = max(now() + delay, self._paused_until)
        if self._filling is not None and not self._filling.done() and self._due <= due:
            return
        if self._filling is not None:
            self._filling.cancel()  # replace the scheduled refill, which has not begun, with this earlier one
        self._due = due
        self._filling = asyncio.create_task(
            self._fill(max(delay, seconds_left(self._paused_until))), name="fill-driver-pool"
        )

    async def poll(self, timeout: float) -> None:
        """Kills the warm drivers that do not respond to a ping, so that a frozen driver is not offered to other servers."""
        waiting = list(self.ready)
        responses = await asyncio.gather(*(responds_within(driver, timeout) for driver in waiting))
        for driver, responded in zip(waiting, responses, strict=True):
            if not responded and driver in self.ready:
                log.warning("the warm driver %s is not responding; killing it", driver.record.driver_id)
                self.ready.remove(driver)
                self._starter.discard(driver)
                self._on_change()

    async def empty(self) -> None:
        """Kills all drivers, and starts no more until `size` is raised."""
        self.size = 0
        if self._filling is not None:
            self._filling.cancel()
            await asyncio.wait([self._filling])
        drivers = [*self.ready, *filter(None, [self._warming])]
        self.ready, self._warming = [], None
        for driver in drivers:
            self._starter.launcher.kill(driver.record)
        for driver in drivers:
            await driver.link.close()

    async def _fill(self, delay: float) -> None:
        await asyncio.sleep(delay)
        self._due = -math.inf
        try:
            await self.fill_now()
        except ContextInitFailed as error:
            log.error("could not start %s; retrying in %g s: %s", self.label, self._pause, error.message)
            self.failures += 1
            self._paused_until = now() + self._pause
            self._pause = min(2 * self._pause, LONGEST_PAUSE)

    async def fill_now(self) -> None:
        """Starts drivers until `size` of them are ready or `may_start` returns False. Raises ContextInitFailed."""
        while len(self.ready) < self.size and self._may_start():
            spec = await self._starter.packages.resolved(self.spec)  # download before taking the lock
            async with self._starter.lock(spec):
                # call `_may_start` again: another server's driver may have taken the free memory while this task waited
                taken = self._may_start() and await self._warm_one(spec)
            if taken:
                await asyncio.sleep(REFILL_DELAY)

    async def _warm_one(self, spec: LaunchSpec) -> bool:
        """Starts a driver and warms it up. Returns True if a context took the driver before the warm-up was complete."""
        driver = await self._start(spec)
        if not self._starting_taken:
            self._warming = driver
        failure = await self._starter.warm_up_failure(driver)
        if self._warming is not driver:
            return True
        self._warming = None
        if failure is not None:
            self._starter.discard(driver)
            raise failure
        driver.link.on_closed = partial(self._lost, driver)
        self.ready.append(driver)
        self._pause, self.failures = FIRST_PAUSE, 0
        self._on_change()
        return False

    async def _start(self, spec: LaunchSpec) -> StartedDriver:
        starting = self._starting = asyncio.create_task(self._starter.start(spec, warm_up=True, how="warm"))
        self._starting_taken = False
        try:
            return await starting
        except asyncio.CancelledError:
            # if the driver became ready just as this task was canceled, kill it
            if not starting.cancelled() and starting.exception() is None:
                self._starter.discard(starting.result())
            raise
        finally:
            self._starting = None

    def _lost(self, driver: StartedDriver, why: str) -> None:
        if driver in self.ready:
            log.warning("lost the warm driver %s: %s", driver.record.driver_id, why)
            self.ready.remove(driver)
            self._on_change()
