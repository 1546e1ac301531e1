"""Publishes this server's standby drivers, drain progress and connectivity problems to the other servers."""

from __future__ import annotations

import asyncio
import logging
from dataclasses import dataclass, replace

from ha.coordination import Coordination, ServerInfo, Starved, Unreachable
from ha.errors import HaError
from jobserver.standby.hot import HotStandbys
from jobserver.standby.pool import DriverPool

log = logging.getLogger(__name__)

ANNOUNCE_RETRY = 0.2
"""The delay before a failed announcement is retried, in seconds."""


@dataclass(frozen=True, slots=True)
class DrainState:
    """The progress of a server's drain. See `ServerInfo` for `leaving` and `kept`."""

    under_way: bool
    leaving: tuple[str, ...] = ()
    kept: tuple[str, ...] = ()


NO_DRAIN = DrainState(under_way=False)


class Announcer:
    """Publishes this server's `ServerInfo` to ZooKeeper whenever it changes."""

    def __init__(
        self, me: ServerInfo, coordination: Coordination, pool: DriverPool, standbys: HotStandbys
    ) -> None:
        self._me = me
        self._coordination = coordination
        self._pool = pool
        self._standbys = standbys
        self._changed = asyncio.Event()
        self._drain = NO_DRAIN
        self._is_isolated = False
        self._awake: tuple[str, ...] | None = None
        pool.on_change = pool.budget.on_change = standbys.on_change = self._changed.set

    def drain(self, drain: DrainState) -> None:
        """Announces the progress of this server's drain."""
        if drain != self._drain:
            self._drain = drain
            self._changed.set()

    def isolated(self, is_isolated: bool) -> None:
        """Announces whether this server alone has lost the database. To the others, it is then draining."""
        self._is_isolated = is_isolated
        self._changed.set()

    def awake(self, contexts: tuple[str, ...] | None) -> None:
        """Announces which of this server's contexts are awake. See `ServerInfo.awake`."""
        self._awake = contexts
        self._changed.set()

    def troubles(self, unreachable: tuple[Unreachable, ...], starved: tuple[Starved, ...]) -> None:
        """Announces the servers and drivers that this server cannot reach, and this server's contexts that have no executors."""
        if (unreachable, starved) != (self._me.unreachable, self._me.starved):
            self._me = replace(self._me, unreachable=unreachable, starved=starved)
            self._changed.set()

    async def run(self) -> None:
        while True:
            await self._changed.wait()
            self._changed.clear()
            picture = replace(
                self._me,
                warm=self._pool.ready,
                warm_for=self._pool.warm_for,
                hot=self._standbys.hot,
                readying=self._standbys.readying,
                replicas=self._standbys.replicas,
                near_drivers=self._standbys.near_drivers,
                pod_zones=self._standbys.pod_zones,
                awake=self._awake,
                memory=self._pool.budget.report,
                draining=self._drain.under_way or self._is_isolated,
                leaving=self._drain.leaving,
                kept=self._drain.kept,
            )
            try:
                await self._coordination.announce(picture)
            except HaError as error:
                log.warning("could not publish this server's standby drivers to ZooKeeper: %s", error)
                await asyncio.sleep(ANNOUNCE_RETRY)
                self._changed.set()
