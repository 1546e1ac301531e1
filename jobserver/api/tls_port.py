"""Accepts connections on a port with TLS. The first byte of each tells whether its client speaks TLS or plain HTTP.

So a cluster can serve both while its clients change over, and later tell those that have not what is wrong. asyncio's own
servers cannot look at a byte without taking it.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import ssl
from collections.abc import Callable

HANDSHAKE_TIMEOUT = 10.0
"""Seconds that a client has for its first byte and the TLS handshake."""
PAUSE = 0.05
"""Seconds before the next try when no connection can be accepted, as for lack of file descriptors."""
_HANDSHAKE = b"\x16"
"""The type of the first record of TLS (RFC 8446, 5.1). No request of HTTP begins so."""

Protocols = Callable[[], asyncio.Protocol]


class TlsPort:
    """Gives each connection to a protocol of `encrypted` or of `plain`. Belongs to the event loop.

    At most `backlog` connections are in their handshakes. One more ends the oldest, so silent ones keep nobody out.
    """

    def __init__(self, context: ssl.SSLContext, encrypted: Protocols, plain: Protocols, backlog: int) -> None:
        self._context = context
        self._encrypted = encrypted
        self._plain = plain
        self._backlog = backlog
        self._loop = asyncio.get_running_loop()
        self._greeted: dict[asyncio.Task[None], socket.socket] = {}
        self.sockets: list[socket.socket] = []

    async def listen(self, host: str, port: int) -> None:
        """Begins to accept at all addresses of the host. Raises OSError."""
        found = await self._loop.getaddrinfo(host, port, type=socket.SOCK_STREAM)
        for family, *_, address in dict.fromkeys(found):
            listener = socket.create_server(address, family=family, backlog=self._backlog)
            listener.setblocking(False)
            self.sockets.append(listener)
            self._watch(listener)

    def close(self) -> None:
        """Takes no new connections, and ends those that no protocol has yet."""
        for listener in self.sockets:
            self._loop.remove_reader(listener.fileno())
            listener.close()
        self.sockets = []
        for task in self._greeted:
            task.cancel()

    def _watch(self, listener: socket.socket) -> None:
        if listener in self.sockets:
            self._loop.add_reader(listener.fileno(), self._accept, listener)

    def _accept(self, listener: socket.socket) -> None:
        try:
            client, _ = listener.accept()
        except (BlockingIOError, ConnectionError):
            return
        except OSError:
            self._loop.remove_reader(listener.fileno())
            self._loop.call_later(PAUSE, self._watch, listener)
            return
        client.setblocking(False)
        waiting = (task for task in self._greeted if not task.cancelling())
        if len(self._greeted) >= self._backlog and (oldest := next(waiting, None)):
            oldest.cancel()
        task = asyncio.create_task(self._greet(client), name="tls-handshake")
        self._greeted[task] = client
        task.add_done_callback(lambda ended: self._greeted.pop(ended).close())

    async def _greet(self, client: socket.socket) -> None:
        with contextlib.suppress(OSError):  # the client has left, is too slow, or does not trust us
            async with asyncio.timeout(HANDSHAKE_TIMEOUT):
                first = await self._first_byte(client)
                if not first:
                    return
                protocols, tls = (
                    (self._encrypted, self._context) if first == _HANDSHAKE else (self._plain, None)
                )
                given = socket.socket(fileno=client.detach())  # from here on the event loop closes it
                await self._loop.connect_accepted_socket(protocols, given, ssl=tls)

    async def _first_byte(self, client: socket.socket) -> bytes:
        readable = asyncio.Event()
        self._loop.add_reader(client.fileno(), readable.set)
        try:
            await readable.wait()
        finally:
            self._loop.remove_reader(client.fileno())
        return client.recv(1, socket.MSG_PEEK)
