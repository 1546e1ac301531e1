"""Cuts a server off from the others for a while, without root: it reads nothing that they send, and closes nothing.

To them that is a link which drops every packet. Clients, drivers, ZooKeeper and the stores are not concerned.
"""

from __future__ import annotations

import asyncio

from aiohttp import web
from aiohttp.typedefs import Handler


class Cut:
    """Stands before the routes of `internal`, which other servers use. Belongs to the event loop."""

    def __init__(self, internal: web.Application) -> None:
        self._whole = asyncio.Event()
        self._whole.set()
        self._open: list[asyncio.Transport] = []
        internal.middlewares.append(self._hold)

    @property
    def lasts(self) -> bool:
        """Whether the server is cut off now."""
        return not self._whole.is_set()

    def begin(self, seconds: float) -> None:
        """Cuts the server off; after so many seconds it hears all that was sent meanwhile."""
        self._whole.clear()
        paused = [transport for transport in self._open if not transport.is_closing()]
        for transport in paused:
            transport.pause_reading()
        asyncio.get_running_loop().call_later(seconds, self._end, paused)

    def _end(self, paused: list[asyncio.Transport]) -> None:
        self._whole.set()
        for transport in paused:
            if not transport.is_closing():
                transport.resume_reading()

    @web.middleware
    async def _hold(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """New requests wait here. Connections that are kept open are past this point, so they are noted and paused."""
        await self._whole.wait()
        transport = request.transport
        if transport is None:  # the other server has given up
            return web.Response(status=503)
        self._open.append(transport)
        try:
            return await handler(request)
        finally:
            self._open.remove(transport)
