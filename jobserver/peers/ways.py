"""Routes requests to other servers, either directly or through a relay: a third server that can reach both.

Every second, this server probes each server by requesting its incarnation (the id of its process). If the response is late or
wrong, the probe is repeated through each of the other servers. The first one that delivers the right response becomes the relay.
A frozen server responds on no route, so it gets no relay.
"""

from __future__ import annotations

import asyncio
import os
import socket
import ssl
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from ha.clock import now
from ha.coordination import ServerInfo, Unreachable
from jobserver.model.errors import OwnerUnavailable
from jobserver.peers.requests import (
    Follow,
    GiveHotDriver,
    GiveWarmDriver,
    Incarnation,
    IsSteady,
    LookAt,
    PeerRequest,
    Peers,
    Response,
    Submit,
)

PROBE_INTERVAL = 1.0
"""Seconds between the end of one probe and the start of the next."""
RELAY_SEARCH_DELAY = 0.5
"""Seconds without a response to a probe before the search for a relay starts."""
PROBE_TIMEOUT = 2.0
"""The timeout of a probe, in seconds."""
UNREACHABLE_AFTER = 3.0
"""A server is unreachable once its probes (at least two) have kept failing for this many seconds. Shorter outages are ignored."""
TIMEOUT_REASON = "the request timed out"

_REPEATABLE = (Submit, Follow, LookAt, IsSteady)
"""The request types that can safely be aborted early. After an abort, the caller rereads the database and retries."""
_FOR_DRIVERS = (GiveHotDriver, GiveWarmDriver)
"""Request types that are never relayed, because they return a driver on a machine that the caller cannot reach directly."""


class PeerUnreachable(OwnerUnavailable):
    """The request was not sent, because the server has been unreachable for several seconds."""


@dataclass(slots=True)
class _PeerRoute:
    """The route to another server's process: either direct, or through the relay server in `via`.

    `fault` is the error of the last direct probe, and `since` is the time at which the probes started to fail.
    """

    to: ServerInfo
    via: ServerInfo | None = None
    fault: str | None = None
    since: float | None = None
    lasting: bool = False
    waiting: dict[asyncio.Timeout, PeerRequest[Any]] = field(default_factory=dict)

    def give_up(self, kinds: tuple[type, ...] = (PeerRequest,)) -> None:
        """Aborts the pending requests of these types."""
        for limit, request in self.waiting.items():
            if isinstance(request, kinds) and not limit.expired():
                limit.reschedule(now())


class PeerRouter:
    """Routes requests to other servers, via a relay if needed. `direct` is the transport. For use only in the event loop."""

    def __init__(self, me: ServerInfo, direct: Peers) -> None:
        self._me = me
        self._direct = direct
        self._ways: dict[str, _PeerRoute] = {}
        self._trying: dict[str, asyncio.Task[None]] = {}

    def watch(self, servers: Mapping[str, ServerInfo]) -> None:
        """Maintains a route to each of these servers, and drops all other routes."""
        lives = {info.incarnation: info for info in servers.values()}
        for life in self._ways.keys() - lives.keys():
            self._trying.pop(life).cancel()
            gone = self._ways.pop(life)
            # If probes timed out, the server's machine is probably down. Abort the pending requests to it, or they would hang.
            if gone.fault == TIMEOUT_REASON:
                gone.give_up()
        for life in lives.keys() - self._ways.keys():
            way = self._ways[life] = _PeerRoute(lives[life])
            self._trying[life] = asyncio.create_task(self._keep_trying(way), name=f"way-to-{way.to.id}")

    @property
    def unreachable(self) -> list[Unreachable]:
        """The servers that have not been directly reachable for several seconds, including this one if its own URL fails."""
        return [
            Unreachable("server", way.to.id, way.to.url, way.fault, way.via.id if way.via else None)
            for way in sorted(self._ways.values(), key=lambda way: way.to.id)
            if way.lasting and way.fault
        ]

    # Requests

    async def call(self, url: str, request: PeerRequest[Response]) -> Response:
        ways = [way for way in self._ways.values() if way.to.url == url]
        if not ways:
            return await self._direct.call(url, request)
        # If two servers advertise the same address, prefer the one that actually responds there.
        way = min(ways, key=lambda one: one.fault is not None)
        try:
            async with asyncio.timeout(None) as limit:
                way.waiting[limit] = request
                return await self._direct.call(_url_for(request, way), request)
        except TimeoutError as error:
            raise OwnerUnavailable(f"server {way.to.id} is no longer reachable at {url}") from error
        finally:
            del way.waiting[limit]

    async def pass_on(self, server: str, request: PeerRequest[Response]) -> Response:
        """Relays another server's request to `server`. The request is never relayed a second time, which prevents loops."""
        for way in self._ways.values():
            if way.to.id == server:
                return await self._direct.call(way.to.url, request)
        raise OwnerUnavailable(f"server {server} is unknown to this server")

    # Probing

    async def _keep_trying(self, way: _PeerRoute) -> None:
        while True:
            await self._try(way)
            if way.to.id == self._me.id and way.fault is None:
                return  # this server's own address works, so it needs no more probes
            await asyncio.sleep(PROBE_INTERVAL)

    async def _try(self, way: _PeerRoute) -> None:
        requested = now()
        async with asyncio.TaskGroup() as tasks:
            direct = tasks.create_task(self._fault(way.to.url, way.to))
            await asyncio.wait([direct], timeout=RELAY_SEARCH_DELAY)
            if direct.done() and direct.result() is None:
                way.fault = None
            else:
                search = tasks.create_task(self._find_detour(way))
                way.fault = await direct
                if way.fault is None:
                    search.cancel()
        if way.fault is None:
            way.via, way.since, way.lasting = None, None, False
        elif way.since is None:
            way.since = requested
        elif now() - way.since >= UNREACHABLE_AFTER:
            way.lasting = True
            if way.via is None:
                way.give_up(_REPEATABLE)

    async def _find_detour(self, way: _PeerRoute) -> None:
        """Looks for a server that can relay requests on this route. Keeps the current relay if it still works."""
        if way.via is not None and await self._leads_there(way.via, way.to):
            return
        before, way.via = way.via, await self._quickest_third(way.to)
        if way.via != before:
            way.give_up(_REPEATABLE)

    async def _quickest_third(self, to: ServerInfo) -> ServerInfo | None:
        reached = [way.to for way in self._ways.values() if way.fault is None]
        thirds = [third for third in reached if third.id not in (to.id, self._me.id)]
        tries = [asyncio.create_task(self._leads_there(third, to)) for third in thirds]
        try:
            for tried in asyncio.as_completed(tries):
                if third := await tried:
                    return third
            return None
        finally:
            for task in tries:
                task.cancel()

    async def _leads_there(self, third: ServerInfo, to: ServerInfo) -> ServerInfo | None:
        return third if await self._fault(_detour(third, to), to) is None else None

    async def _fault(self, url: str, expected: ServerInfo) -> str | None:
        """Probes the URL. Returns None if the expected incarnation responds, and otherwise the reason for the failure."""
        try:
            async with asyncio.timeout(PROBE_TIMEOUT):
                life = await self._direct.call(url, Incarnation(PROBE_TIMEOUT))
        except (TimeoutError, OwnerUnavailable) as error:
            return reason_of(error)
        if life == expected.incarnation:
            return None
        other = self._ways.get(life)
        return (
            f"the address belongs to server {other.to.id}"
            if other
            else "the address belongs to another server"
        )


def _url_for(request: PeerRequest[Any], way: _PeerRoute) -> str:
    """The URL to send the request to. Raises `PeerUnreachable` or OwnerUnavailable if the request should not be sent."""
    if way.via is not None and isinstance(request, Submit):
        # The caller handles this error by writing the job to the database itself and sending the owner a `Follow` request.
        raise OwnerUnavailable(
            f"server {way.to.id} is not directly reachable, and new jobs are not routed through other servers"
        )
    if way.via is not None and not isinstance(request, _FOR_DRIVERS):
        return _detour(way.via, way.to)
    if way.lasting and (way.via is not None or isinstance(request, _REPEATABLE)):
        raise PeerUnreachable(f"server {way.to.id} cannot be reached at {way.to.url}: {way.fault}")
    return way.to.url


def _detour(third: ServerInfo, to: ServerInfo) -> str:
    """The URL at which `third` relays requests to `to`. The routes are in `jobserver/api/internal.py`."""
    return f"{third.url}/internal/via/{to.id}"


def reason_of(error: BaseException) -> str:
    """A short description of why a connection failed, from the error or its causes."""
    cause: BaseException | None = error
    while cause is not None:
        match cause:
            case TimeoutError():
                return TIMEOUT_REASON
            case socket.gaierror():
                return "the host name cannot be resolved"
            case ssl.SSLError():
                return f"TLS error ({cause})"
            case OSError(errno=int(number)) if number > 0:
                return os.strerror(number).lower()
        cause = cause.__cause__
    return str(error)
