"""The number of connections to a peer follows the current load, not the highest load so far."""

from __future__ import annotations

import asyncio

from aiohttp import web
from aiohttp.test_utils import TestServer

from jobserver.peers.http import HttpPeers

BURST = 20
REQUEST_INTERVAL = 0.5


async def test_occasional_requests_do_not_keep_the_connections_of_a_burst_open():
    together = asyncio.Barrier(BURST)

    async def respond(request):
        if "burst" in request.query:
            await together.wait()
        return web.Response()

    app = web.Application()
    app.router.add_get("/", respond)
    async with TestServer(app) as server, HttpPeers("secret")._session as session, asyncio.timeout(30):

        async def get(path):
            async with session.get(server.make_url(path)) as response:
                assert response.status == 200

        await asyncio.gather(*(get("/?burst") for _ in range(BURST)))
        while len(server.runner.server.connections) > BURST // 4:
            await asyncio.sleep(REQUEST_INTERVAL)
            await get("/")
