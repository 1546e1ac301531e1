"""Reports which standbys each context actually has right now, which may be fewer than its settings request."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from ha.coordination import Coordination, ServerInfo
from ha.placement import standby_order
from jobserver.model import ContextRecord, ContextState
from jobserver.model.contexts.memory import standby_shortage
from jobserver.model.contexts.settings import ContextSettings
from jobserver.model.errors import OwnerUnavailable
from jobserver.model.replica_status import ReplicaStatus
from jobserver.peers.requests import HotProgress, Peers

log = logging.getLogger(__name__)

Picture = dict[str, Any]
"""The description of one standby server, with the keys `server` and `mode`. A hot standby also has the fields that
`HotStandbys.behind` returns, and a replica has `replica`. The key `reason` is present if the server lacks the memory for a hot
standby."""
Progress = dict[str, dict[str, Any]]


class Readiness:
    """Reports the standbys of contexts. `fits_pool` returns whether a context can use a server's default warm driver.

    `hot_need` returns the memory that a context's hot standby needs, in bytes, or 0 if no hot standby is configured.
    """

    def __init__(
        self,
        coordination: Coordination,
        peers: Peers,
        fits_pool: Callable[[ContextRecord, ServerInfo], bool],
        hot_need: Callable[[ContextRecord], int] = lambda _context: 0,
    ) -> None:
        self._coordination = coordination
        self._peers = peers
        self._fits_pool = fits_pool
        self._hot_need = hot_need
        self.replicas: Callable[[str], Mapping[str, ReplicaStatus]] = lambda _context_id: {}

    async def of(self, contexts: Sequence[ContextRecord]) -> dict[str, tuple[Picture, ...]]:
        """Returns each context's standby servers in takeover order, by context ID. An ended context has none."""
        living = [context for context in contexts if not context.state.final]
        servers, owners = self._coordination.servers, self._coordination.owners
        wanted = {context.id for context in living}
        requested = [info for info in servers.values() if wanted.intersection(info.hot)]
        told = dict(
            zip(
                [info.id for info in requested],
                await asyncio.gather(*(self._behind(info) for info in requested)),
                strict=True,
            )
        )
        pictures: dict[str, tuple[Picture, ...]] = {context.id: () for context in contexts}
        for context in living:
            owner = owners.get(context.id)
            pictures[context.id] = tuple(
                self._picture(context, servers[server], told.get(server, {}))
                for server in standby_order(context.id, servers, servers.get(owner.server) if owner else None)
                if owner is None or server != owner.server
            )
        return pictures

    async def _behind(self, info: ServerInfo) -> Progress:
        try:
            return await self._peers.call(info.url, HotProgress())
        except OwnerUnavailable as error:
            log.warning(
                "server %s did not report the progress of its hot standbys: %s", info.id, error.message
            )
            return {}

    def _picture(self, context: ContextRecord, info: ServerInfo, told: Progress) -> Picture:
        if context.id in info.hot:
            status = self.replicas(context.id).get(info.id)
            replica = {"replica": status.shown()} if status else {}
            return {"server": info.id, "mode": "hot", **told.get(context.id, {}), **replica}
        warm = context.id in info.warm_for or (info.warm > 0 and self._fits_pool(context, info))
        picture = {"server": info.id, "mode": "warm" if warm else "cold"}
        reason = self._lacks_hot(context) and standby_shortage(context.name, self._hot_need(context), info)
        return {**picture, "reason": reason} if reason else picture

    def _lacks_hot(self, context: ContextRecord) -> bool:
        started = sum(context.id in (*one.hot, *one.readying) for one in self._coordination.servers.values())
        wanted = max(1, ContextSettings.stored(context.settings).replicas)
        return context.state is ContextState.RUNNING and not context.asleep and started < wanted
