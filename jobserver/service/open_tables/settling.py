"""Asks drivers to refresh a stale view, and which manifest they have acknowledged. Use only on the event loop.

Each request takes threads in the driver until its refresh has ended. A server therefore sends one at a time for each table, and
all loads that have begun by then share its response.
"""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import dataclass

from ha.clock import now, shielded
from jobserver.model import ContextRecord, ObjectAction, ObjectRequest
from jobserver.model.errors import OwnerUnavailable
from jobserver.service.objects import Objects

MAX_WAIT = 60.0
"""How long a load waits for a driver, in seconds. It may have to start, and to refresh a view."""
RETRY = 0.5
"""Seconds from a response without a manifest to the next request."""


@dataclass(frozen=True, slots=True)
class Settled:
    """`manifest` has exactly the acknowledged writes. If it is empty, `cause` says why."""

    manifest: str = ""
    cause: str = ""


class Settling:
    """The running requests of this server."""

    def __init__(self, objects: Objects) -> None:
        self._objects = objects
        self._running: dict[tuple[str, str], tuple[float, asyncio.Task[Settled]]] = {}

    async def settle(self, context: ContextRecord, name: str) -> Settled:
        """The response to a request that was sent after this call began. Raises NotFound or ObjectRefused."""
        key, began = (context.id, name.lower()), now()
        while (running := self._running.get(key)) and running[0] <= began and not running[1].done():
            await asyncio.wait([running[1]])
        if running is None or running[1].done():
            task = asyncio.create_task(self._request(context.name, name), name="settle-table")
            running = self._running[key] = now(), task
            task.add_done_callback(lambda _: self._forget(key, task))
        return await shielded(running[1])

    async def _request(self, context: str, name: str) -> Settled:
        try:
            found = await self._objects.carry_out(context, ObjectRequest(name, ObjectAction.SETTLE, MAX_WAIT))
            details = found.details if found else {}
        except OwnerUnavailable as error:
            details = {"cause": error.message}
        if isinstance(manifest := details.get("manifest"), str):
            return Settled(manifest)
        await asyncio.sleep(RETRY)
        return Settled(cause=str(details.get("cause"))[:1000])

    def _forget(self, key: tuple[str, str], task: asyncio.Task[Settled]) -> None:
        if self._running.get(key, (0.0, None))[1] is task:
            del self._running[key]
        with contextlib.suppress(asyncio.CancelledError):
            task.exception()  # all loads may have ended
