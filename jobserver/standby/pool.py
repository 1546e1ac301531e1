"""Warm drivers: started ahead, so that a new or restored context does not wait for a JVM.

The pool holds a connection to each of its drivers. When the server dies, they see its end and end themselves. A driver that was
taken is replaced a few seconds later, so that the start of a JVM does not slow the failover that took it. The pool is filled also
while clients are busy, at a low priority: to wait for a quiet moment would leave contexts without a standby.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable
from dataclasses import dataclass, replace

from ha.clock import now, seconds_left
from jobserver.model import DriverRecord
from jobserver.model.errors import ContextInitFailed, DriverFailed
from jobserver.model.launch_spec import LaunchSpec
from jobserver.model.protocol import Refused, Request
from jobserver.standby.launcher import Launcher
from jobserver.standby.link import Connect, DriverLink, LinkBroken, RefusedByDriver
from jobserver.standby.start_lock import StartLock, no_lock

log = logging.getLogger(__name__)

REFILL_DELAY = 3.0
"""Seconds from a takeover until the pool is filled again."""
AFTER_ANSWER = 1.0
"""Seconds from the first job that ends after a takeover until the pool is filled again, if that is sooner."""
HAND_OVER = 1.0
"""Seconds that another server has to connect to a driver which it was given: then this server's connection is closed."""
CONNECT_TIMEOUT = 5.0
"""Seconds to connect to a driver that has just said it is ready."""
FIRST_PAUSE, LONGEST_PAUSE = 10.0, 300.0
"""Seconds without another try after a driver did not get ready; twice as many after each further failure. On a busy machine the
tries themselves would keep it busy."""


@dataclass(frozen=True, slots=True)
class StartedDriver:
    """A driver bound to nothing, and this server's connection to it. `how` is "hot", "warm" or "cold"."""

    record: DriverRecord
    link: DriverLink
    how: str


class DriverPool:
    """Warm drivers of one launch spec; others are started when asked for. Belongs to the event loop."""

    def __init__(
        self,
        launcher: Launcher,
        spec: LaunchSpec,
        size: int,
        start_lock: StartLock = no_lock,
        connect: Connect = DriverLink.connect,
        warm_up_timeout: float = 60.0,
    ) -> None:
        self._warm_up_timeout = warm_up_timeout
        self._launcher = launcher
        self._spec = spec
        self._size = size
        self._start_lock = start_lock
        self._connect = connect
        self._warm: list[StartedDriver] = []
        self._filling: asyncio.Task[None] | None = None
        self._due = -math.inf
        self._pause = FIRST_PAUSE
        self._paused_until = -math.inf
        self._starting: asyncio.Task[StartedDriver] | None = None
        self._starting_taken = False
        self._warming: StartedDriver | None = None
        self._closing: set[asyncio.Task[None]] = set()
        self._closed = False
        self.draining = False
        """While set, drivers are neither given away nor kept ready. Takeovers of this server still get one."""
        self.on_change: Callable[[], None] = lambda: None

    async def take(self, spec: LaunchSpec, *, warm_up: bool = False) -> StartedDriver:
        """A warm driver if one fits, else the one that is just being made warm, else a new one.

        `warm_up`: waits until the driver is warm in any case. Raises ContextInitFailed.
        """
        ready = self._take_ready(spec)
        if ready is not None:
            return ready
        driver = await self._take_unready(spec) or await self._start(spec, warm_up=warm_up, how="cold")
        return await self._until_warm(driver) if warm_up else driver

    def hand_over(self, spec_digest: str) -> DriverRecord | None:
        """Gives a warm driver to another server, which has HAND_OVER seconds to connect to it; None if none fits."""
        fits = spec_digest == self._spec.digest and not self.draining
        driver = self._take_ready(self._spec) if fits else None
        if driver is None:
            return None
        asyncio.get_running_loop().call_later(HAND_OVER, self._let_go, driver)
        self.refill(REFILL_DELAY)
        return driver.record

    def lacks(self, spec: LaunchSpec) -> bool:
        """Whether the pool keeps drivers of this spec and has none at this moment."""
        return spec == self._spec and not self._warm

    def _take_ready(self, spec: LaunchSpec) -> StartedDriver | None:
        while spec == self._spec and self._warm:
            driver = self._warm.pop(0)
            self.on_change()
            driver.link.on_closed = _nothing
            if not driver.link.closed:
                return driver
        return None

    async def _take_unready(self, spec: LaunchSpec) -> StartedDriver | None:
        """The driver that is being started or warmed up: it is ready sooner than a new one."""
        if spec != self._spec:
            return None
        driver = self._warming
        if driver is not None and not driver.link.closed:
            self._warming = None
            return driver
        if self._starting is not None and not self._starting_taken:
            return await self._take_starting(self._starting)
        return None

    async def _take_starting(self, starting: asyncio.Task[StartedDriver]) -> StartedDriver:
        """If the caller is cancelled, the pool keeps a driver that is still starting; one that has started is killed."""
        self._starting_taken = True
        self._launcher.hurry()
        try:
            return replace(await asyncio.shield(starting), how="cold")
        except asyncio.CancelledError:
            if not starting.done():
                self._starting_taken = False
            elif not starting.cancelled() and starting.exception() is None:
                self.discard(starting.result())
            raise

    async def start_new(self, spec: LaunchSpec) -> StartedDriver:
        """Starts a new driver without looking for a warm one. Raises ContextInitFailed."""
        return await self._start(spec, warm_up=False, how="cold")

    async def start_extra(self, spec: LaunchSpec) -> StartedDriver:
        """A new warm driver beside the pool, when no other is being started on this machine. Raises ContextInitFailed."""
        async with self._start_lock():
            return await self._until_warm(await self._start(spec, warm_up=True, how="hot"))

    def discard(self, driver: StartedDriver) -> None:
        """Kills a driver that was taken and is not needed. One on another machine is asked to end."""
        driver.link.on_closed = _nothing
        if not self._launcher.kill(driver.record):
            driver.link.tell(Request.SHUTDOWN, reason="the takeover that requested this driver has ended")
        self._let_go(driver)

    def _let_go(self, driver: StartedDriver) -> None:
        closing = asyncio.ensure_future(driver.link.close())
        self._closing.add(closing)
        closing.add_done_callback(self._closing.discard)

    def refill(self, delay: float = 0.0) -> None:
        """Fills the pool in the background after `delay` seconds, one driver at a time. Of two calls the sooner one counts."""
        if not self._size or (not delay and len(self._warm) >= self._size):
            return  # the usual case: nothing to fill
        due = max(now() + delay, self._paused_until)
        if self._closed or (self._filling is not None and not self._filling.done() and self._due <= due):
            return
        if self._filling is not None:
            self._filling.cancel()  # it is still waiting for its delay, which is longer
        self._due = due
        self._filling = asyncio.create_task(
            self._fill(max(delay, seconds_left(self._paused_until))), name="fill-driver-pool"
        )

    async def look(self, timeout: float) -> None:
        """Kills the warm drivers that do not answer: a frozen one would be announced, and help nobody."""
        waiting = list(self._warm)
        answers = await asyncio.gather(*(answers_within(driver, timeout) for driver in waiting))
        for driver, answered in zip(waiting, answers, strict=True):
            if not answered and driver in self._warm:
                log.warning("the warm driver %s is not responding; killing it", driver.record.driver_id)
                self._warm.remove(driver)
                self.discard(driver)
                self.on_change()

    @property
    def ready(self) -> int:
        """Warm drivers at this moment."""
        return len(self._warm)

    async def close(self) -> None:
        """Kills every waiting driver."""
        self._closed = True
        if self._filling is not None:
            self._filling.cancel()
            await asyncio.wait([self._filling])
        for driver in [*self._warm, *filter(None, [self._warming])]:
            await driver.link.close()
            self._launcher.kill(driver.record)
        self._warm.clear()
        self._warming = None

    async def _fill(self, delay: float) -> None:
        await asyncio.sleep(delay)
        self._due = -math.inf
        try:
            await self._fill_now()
        except ContextInitFailed as error:
            log.error("could not start a warm driver; retrying in %g s: %s", self._pause, error.message)
            self._paused_until = now() + self._pause
            self._pause = min(2 * self._pause, LONGEST_PAUSE)

    async def _fill_now(self) -> None:
        while len(self._warm) < self._size and not self.draining:
            async with self._start_lock():
                taken = await self._warm_one()
            if taken:
                await asyncio.sleep(REFILL_DELAY)

    async def _warm_one(self) -> bool:
        """Starts a driver and warms it up. Whether it was taken meanwhile: its activation then ends the warm-up."""
        self._starting = asyncio.create_task(self._start(self._spec, warm_up=True, how="warm"))
        self._starting_taken = False
        try:
            driver = await self._starting
        finally:
            self._starting = None
        if not self._starting_taken:
            self._warming = driver
        failure = await self._warmed_up(driver)
        if self._warming is not driver:
            return True  # whether it became warm is not the pool's concern any more
        self._warming = None
        if failure is not None:
            self.discard(driver)
            raise failure
        driver.link.on_closed = self._leaver(driver)
        self._warm.append(driver)
        self._pause = FIRST_PAUSE
        self.on_change()
        return False

    async def _until_warm(self, driver: StartedDriver) -> StartedDriver:
        """Waits until the driver is warm, and kills it if it cannot be warmed up. Raises ContextInitFailed."""
        try:
            if (failure := await self._warmed_up(driver)) is not None:
                raise failure
        except BaseException:
            self.discard(driver)
            raise
        return driver

    async def _warmed_up(self, driver: StartedDriver) -> ContextInitFailed | None:
        """Waits until the driver's warm-up is over. None if it is warm, else why not."""
        try:
            told = await driver.link.request(Request.WARM, timeout=self._warm_up_timeout)
        except RefusedByDriver as refused:
            # a driver of an older release does not know the request, and is warm as soon as it runs
            if refused.code == Refused.UNKNOWN:
                return None
            return ContextInitFailed(f"the driver's warm-up failed: {refused.sentence}")
        except DriverFailed as error:
            return ContextInitFailed(f"the driver's warm-up failed: {error.message}")
        return None if told.get("warm") else ContextInitFailed("the driver's warm-up was interrupted")

    async def _start(self, spec: LaunchSpec, *, warm_up: bool, how: str) -> StartedDriver:
        record = await self._launcher.start(spec, warm_up=warm_up)
        try:
            link = await self._connect(record, timeout=CONNECT_TIMEOUT)
        except LinkBroken as error:
            self._launcher.kill(record)
            raise ContextInitFailed(f"the driver started but is not responding: {error.message}") from error
        except asyncio.CancelledError:
            self._launcher.kill(record)
            raise
        return StartedDriver(record, link, how)

    def _leaver(self, driver: StartedDriver) -> Callable[[str], None]:
        def left(why: str) -> None:
            if driver in self._warm:
                log.warning("lost the warm driver %s: %s", driver.record.driver_id, why)
                self._warm.remove(driver)
                self.on_change()

        return left


async def answers_within(driver: StartedDriver, timeout: float) -> bool:
    """Whether a driver that waits answers a ping."""
    try:
        await driver.link.request(Request.PING, timeout=timeout)
    except DriverFailed:
        return False
    return True


def _nothing(_why: str) -> None:
    return None
