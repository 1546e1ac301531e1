"""Limits how many clients are connected, so that a flood of them takes neither memory nor file descriptors.

A client over the limit gets a 503 with `Retry-After`, and its connection is closed before anything is read from it. Slow
clients are ended elsewhere: by the keep-alive timeout while they send headers, by `read_timeout` while they send a body.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import resource
import ssl
from collections.abc import AsyncIterator, Callable
from typing import cast

from aiohttp import web

from jobserver.api.tls_port import Protocols, TlsPort

log = logging.getLogger(__name__)

SPARE_FILES = 512
"""File descriptors kept for everything but clients: drivers, peers, SQL, logs."""
BACKLOG = 1024
_BODY = b"Too many connections: try again later, or on another server."
_REFUSAL = (
    b"HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain; charset=UTF-8\r\nRetry-After: 1\r\n"
    b"Connection: close\r\nContent-Length: %d\r\n\r\n%s" % (len(_BODY), _BODY)
)
_ADVICE = b"This server requires TLS. Use a URL that starts with https://"
_NOT_PLAIN = (
    b"HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain; charset=UTF-8\r\n"
    b"Connection: close\r\nContent-Length: %d\r\n\r\n%s" % (len(_ADVICE), _ADVICE)
)


class BoundedConnections:
    """Makes the protocol of each new connection: the server's while fewer than `most` are open, else a refusal.

    asyncio accepts up to BACKLOG connections at once before any of them is counted, so a burst may pass the limit by as many.
    """

    def __init__(self, server: web.Server, most: int) -> None:
        self._server = server
        self._most = most
        self.refused = 0

    def __call__(self) -> asyncio.Protocol:
        if len(self._server.connections) < self._most:
            return self._server()
        if self.refused == 0:
            log.warning(
                "the limit of %d connections (api.max_connections) is reached; new connections are rejected",
                self._most,
            )
        self.refused += 1
        return _Refusal()


class _Refusal(asyncio.Protocol):
    """Answers 503 and closes the connection."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        open_one = cast(asyncio.Transport, transport)
        open_one.write(_REFUSAL)
        open_one.close()


class _TlsOnly(asyncio.Protocol):
    """Answers 400 to plain HTTP. It reads first: to close with unread bytes would reset the connection."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def data_received(self, data: bytes) -> None:
        self._transport.write(_NOT_PLAIN)
        self._transport.close()


@contextlib.asynccontextmanager
async def listening(
    runner: web.AppRunner,
    host: str,
    port: int,
    most: int,
    tls: ssl.SSLContext | None = None,
    *,
    tls_required: bool = True,
    wrap: Callable[[Protocols], Protocols] = lambda protocols: protocols,
) -> AsyncIterator[int]:
    """Listens, and yields the port. At its end it takes no new connections; the runner ends the others. Raises OSError."""
    if runner.server is None:
        raise RuntimeError("the runner must be set up before it listens")
    allow_files(most + SPARE_FILES + (BACKLOG if tls else 0))
    door, plain = wrap(BoundedConnections(runner.server, most)), wrap(_TlsOnly)
    if tls is None:
        loop = asyncio.get_running_loop()
        server = await loop.create_server(door, host, port, backlog=BACKLOG, reuse_address=True)
        with contextlib.closing(server):
            yield server.sockets[0].getsockname()[1]
    else:
        with contextlib.closing(TlsPort(tls, door, plain if tls_required else door, BACKLOG)) as both:
            await both.listen(host, port)
            yield both.sockets[0].getsockname()[1]


def allow_files(needed: int) -> None:
    """Raises the soft limit of open files to `needed`, or to the hard limit; logs a warning if that is not enough."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or soft >= needed:
        return
    allowed = needed if hard == resource.RLIM_INFINITY else min(needed, hard)
    resource.setrlimit(resource.RLIMIT_NOFILE, (allowed, hard))
    if allowed < needed:
        log.warning(
            "the open file limit is %d, but api.max_connections requires %d; raise the limit with ulimit -n",
            allowed,
            needed,
        )
