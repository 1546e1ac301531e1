"""Forwards new jobs to their owner over one persistent WebSocket, which multiplexes submissions and responses.

An HTTP call per job would cost the forwarding server more than all its other work for that job. A submission is a `_JOB` header
and the job's JSON. A response is an `_RESPONSE` header and either the accepted job's JSON or an error message. If the connection
closes, the outcome of its pending submissions is unknown. Connecting requires the cluster secret.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import struct
from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import replace

import aiohttp
from aiohttp import WSCloseCode, WSMsgType, web
from pydantic import TypeAdapter

from ha.clock import shielded, within
from jobserver.model import SqlQuery
from jobserver.model.errors import JobServerError, OwnerUnavailable
from jobserver.peers.requests import NEW_JOB, Accepted, NewJob, Submit, Until

log = logging.getLogger(__name__)

_JOB = struct.Struct(">Qd?")
"""Submission header: sequence number, timeout in seconds, and whether to wait for completion rather than acceptance."""
_RESPONSE = struct.Struct(">Q?")
"""Response header: the submission's sequence number, and whether the job was accepted."""
_RESPONSE_FORM = TypeAdapter(Accepted)

CONNECT_TIMEOUT = 2.0
HEARTBEAT = 10.0
"""Seconds between pings. A server that does not respond to a ping within half of this time is considered down."""
GRACE = 2.0
"""Seconds to wait for a response beyond the request's own timeout."""
CLOSE_TIMEOUT = 1.0
"""How long a server that is shutting down waits for its peers to acknowledge the close, in seconds."""
_CLOSING = aiohttp.ClientWSTimeout(ws_receive=None, ws_close=CLOSE_TIMEOUT)


class SubmissionClient:
    """Sends new jobs to one other server, connecting and reconnecting on demand. Use it only from the event loop.

    Jobs wait in a queue, and are dropped from it if their caller has timed out. This limits the number of stale jobs that a
    frozen owner receives when it resumes.
    """

    def __init__(
        self, session: aiohttp.ClientSession, url: str, headers: dict[str, str] | None = None
    ) -> None:
        self._headers = headers
        self._session = session
        self._url = url
        self._number = 0
        self._handlers: dict[int, asyncio.Future[Accepted]] = {}
        self._unsent: deque[tuple[int, bytes]] = deque()
        self._wanted = asyncio.Event()
        self._socket: asyncio.Task[aiohttp.ClientWebSocketResponse] | None = None
        self._reading: asyncio.Task[None] | None = None

    async def submit(self, request: Submit) -> Accepted:
        """Sends the job to the owner and returns the response. Even after OwnerUnavailable, the job may have been accepted."""
        await self._connected()
        self._number += 1
        number = self._number
        data = job_bytes(number, request)
        response: asyncio.Future[Accepted] = asyncio.get_running_loop().create_future()
        self._handlers[number] = response
        self._unsent.append((number, data))
        self._wanted.set()
        try:
            return await within(response, request.seconds + GRACE)
        except TimeoutError as error:
            raise OwnerUnavailable(f"no response from {self._url}: TimeoutError") from error
        finally:
            del self._handlers[number]

    async def close(self) -> None:
        """Closes the connection and fails all pending submissions."""
        for task in (self._socket, self._reading):
            if task is not None:
                task.cancel()
                await asyncio.wait([task])

    async def _connected(self) -> None:
        if self._socket is None:
            self._socket = asyncio.create_task(self._connect())
        connecting = self._socket
        try:
            await shielded(connecting)
        except Exception:
            if self._socket is connecting:
                self._socket = None
            raise
        if self._socket is not connecting:
            raise OwnerUnavailable(
                f"the connection to {self._url} was closed immediately after it was opened"
            )

    async def _connect(self) -> aiohttp.ClientWebSocketResponse:
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT):
                socket = await self._session.ws_connect(
                    f"{self._url}/internal/offers",
                    headers=self._headers,
                    heartbeat=HEARTBEAT,
                    max_msg_size=0,
                    timeout=_CLOSING,
                )
        except aiohttp.WSServerHandshakeError as error:
            raise OwnerUnavailable(f"{self._url} returned HTTP {error.status}") from error
        except (TimeoutError, aiohttp.ClientError, OSError) as error:
            raise OwnerUnavailable(f"no response from {self._url}: {type(error).__name__}") from error
        self._reading = asyncio.create_task(self._read(socket), name=f"kept-connection-{self._url}")
        return socket

    async def _read(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        writing = asyncio.create_task(self._write(socket))
        try:
            async for message in socket:
                if message.type is WSMsgType.BINARY:
                    self._settle(message.data)
        finally:
            self._socket = None
            self._unsent.clear()
            writing.cancel()
            for response in self._handlers.values():
                if not response.done():
                    response.set_exception(OwnerUnavailable(f"the connection to {self._url} was closed"))
            await socket.close()

    async def _write(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        """Sends the queued jobs. This must be the only task that writes to the socket.

        In aiohttp, all writers that wait on a full socket share one future, so canceling one writer would cancel them all.
        """
        while True:
            await self._wanted.wait()
            self._wanted.clear()
            while self._unsent:
                number, data = self._unsent.popleft()
                if number in self._handlers:  # otherwise the caller has given up
                    try:
                        await socket.send_bytes(data)
                    except (aiohttp.ClientError, OSError):
                        await socket.close()  # stops the reader, which fails all pending submissions
                        return

    def _settle(self, data: bytes) -> None:
        number, accepted = _RESPONSE.unpack_from(data)
        response = self._handlers.get(number)
        if response is None or response.done():
            return  # the caller has given up
        if not accepted:
            reason = data[_RESPONSE.size :].decode(errors="replace")
            response.set_exception(OwnerUnavailable(f"{self._url}: {reason}"))
            return
        try:
            response.set_result(_RESPONSE_FORM.validate_json(data[_RESPONSE.size :]))
        except ValueError:
            text = f"{self._url} returned an unexpected response to a job submission"
            response.set_exception(OwnerUnavailable(text))


class SubmissionServer:
    """Receives the jobs that other servers forward to this owner, and passes them to `submit`, which may raise JobServerError."""

    def __init__(
        self,
        submit: Callable[[Submit], Awaitable[Accepted]],
        authorized: Callable[[web.Request], bool] = lambda _: True,
    ) -> None:
        self._authorized = authorized
        self._submit = submit
        self._sockets: dict[web.WebSocketResponse, asyncio.Transport | None] = {}
        self._leaving = False

    def add_routes(self, app: web.Application) -> None:
        """Adds the route that other servers connect to. `app` must check the cluster secret."""
        app.router.add_get("/offers", self._serve)
        app.on_shutdown.append(self._say_goodbye)

    async def _serve(self, request: web.Request) -> web.StreamResponse:
        socket = web.WebSocketResponse(max_msg_size=0, timeout=CLOSE_TIMEOUT)
        await socket.prepare(request)
        # Reject new connections during a shutdown. The existing ones are already closed, and a new one would delay the shutdown.
        if self._leaving:
            await socket.close(code=WSCloseCode.GOING_AWAY)
            return socket
        self._sockets[socket] = request.transport
        at_work: set[asyncio.Task[None]] = set()
        try:
            async for message in socket:
                if not self._authorized(
                    request
                ):  # the connection's secret has been removed since it was opened
                    break
                if message.type is WSMsgType.BINARY:
                    task = asyncio.create_task(self._take(socket, message.data))
                    at_work.add(task)
                    task.add_done_callback(at_work.discard)
        finally:
            del self._sockets[socket]
            # Canceling these tasks only ends the waits for results. Jobs that were already accepted keep running.
            for task in at_work:
                task.cancel()
        return socket

    async def _take(self, socket: web.WebSocketResponse, data: bytes) -> None:
        response = await self._respond(data)
        with contextlib.suppress(ConnectionError):  # the other server has disconnected
            await socket.send_bytes(response)

    async def _respond(self, data: bytes) -> bytes:
        (number, *_) = _JOB.unpack_from(data)
        try:
            return accepted_bytes(number, await self._submit(request_of(data)))
        except JobServerError as error:
            return refused_bytes(number, error.message)
        except ValueError as error:
            return refused_bytes(number, f"cannot parse the forwarded job: {error!r}")
        except Exception:
            # Always respond, or the other server would wait until its timeout.
            log.exception("failed to accept a job forwarded by another server")
            return refused_bytes(number, "internal error on the owner; see its log for details")

    async def _say_goodbye(self, _app: web.Application) -> None:
        """Closes the connections at shutdown, so that callers retry with the next owner. Unresponsive peers are cut off."""
        self._leaving = True
        known = dict(self._sockets)
        with contextlib.suppress(TimeoutError):
            # A socket's own timeout is not enough: it starts only once the close frame is sent, which may never happen.
            async with asyncio.timeout(2 * CLOSE_TIMEOUT):
                closing = [socket.close(code=WSCloseCode.GOING_AWAY) for socket in known]
                await asyncio.gather(*closing, return_exceptions=True)
        for transport in known.values():
            if transport is not None:
                transport.abort()


def job_bytes(number: int, request: Submit) -> bytes:
    """Encodes a submission. A restricted query moves out of the job's spec, where 0.2.0 would run it without the restriction."""
    job, sql = request.job, request.job.record.spec.sql
    if sql is not None and sql.tables is not None:
        job = _with_queries(job, None, sql)
    return _JOB.pack(number, request.seconds, request.until is Until.ENDED) + NEW_JOB.dump_json(job)


def _with_queries(job: NewJob, sql: SqlQuery | None, restricted_sql: SqlQuery | None) -> NewJob:
    record = replace(job.record, spec=replace(job.record.spec, sql=sql))
    return replace(job, record=record, restricted_sql=restricted_sql)


def request_of(data: bytes) -> Submit:
    """Decodes a submission that `job_bytes` has encoded. Raises ValueError."""
    _, seconds, ended = _JOB.unpack_from(data)
    job = NEW_JOB.validate_json(data[_JOB.size :])
    if job.restricted_sql is not None:
        job = _with_queries(job, job.restricted_sql, None)
    return Submit(job.record.context_id, job, Until.ENDED if ended else Until.ACCEPTED, seconds)


def accepted_bytes(number: int, accepted: Accepted) -> bytes:
    return _RESPONSE.pack(number, True) + _RESPONSE_FORM.dump_json(accepted)


def refused_bytes(number: int, why: str) -> bytes:
    return _RESPONSE.pack(number, False) + why.encode(errors="replace")
