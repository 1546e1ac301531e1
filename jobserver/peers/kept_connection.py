"""New jobs on one kept WebSocket between two servers; jobs and answers pass each other on it.

A call over HTTP for each job would cost the server that was asked more than all else that it does for the job. A job travels as
`_JOB` and its JSON; the answer as `_ANSWER` and the JSON of the accepted job, or the sentence why there is none. When the
connection ends, nobody knows which jobs on it were accepted. The route is mounted behind the check of the cluster's secret.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import struct
from collections import deque
from collections.abc import Awaitable, Callable

import aiohttp
from aiohttp import WSCloseCode, WSMsgType, web
from pydantic import TypeAdapter

from ha.clock import within
from jobserver.model.errors import JobServerError, OwnerUnavailable
from jobserver.peers.questions import Accepted, NewJob, Submit, Until

log = logging.getLogger(__name__)

_JOB = struct.Struct(">Qd?")
"""Its number on the connection, seconds to wait, whether for the job's end (else for its acceptance)."""
_ANSWER = struct.Struct(">Q?")
"""The number of the job, whether it was accepted."""
_JOB_FORM = TypeAdapter(NewJob)
_ANSWER_FORM = TypeAdapter(Accepted)

CONNECT_TIMEOUT = 2.0
HEARTBEAT = 10.0
"""Seconds between pings; a server that is silent for half as long after one counts as gone."""
GRACE = 2.0
"""Seconds an answer may come later than the wait that was asked for."""
CLOSE_TIMEOUT = 1.0
"""Seconds a leaving server waits for the others to say goodbye."""
_CLOSING = aiohttp.ClientWSTimeout(ws_receive=None, ws_close=CLOSE_TIMEOUT)


class KeptConnection:
    """Sends new jobs to one other server. Connects for the first job, and again after an end. Belongs to the event loop.

    Jobs go into a queue, from which those are left out whose callers have given up. So an owner that was frozen finds few jobs
    that were decided without it when it wakes.
    """

    def __init__(self, session: aiohttp.ClientSession, url: str) -> None:
        self._session = session
        self._url = url
        self._number = 0
        self._answers: dict[int, asyncio.Future[Accepted]] = {}
        self._unsent: deque[tuple[int, bytes]] = deque()
        self._wanted = asyncio.Event()
        self._socket: asyncio.Task[aiohttp.ClientWebSocketResponse] | None = None
        self._reading: asyncio.Task[None] | None = None

    async def submit(self, question: Submit) -> Accepted:
        """The job as its owner accepted it. Raises OwnerUnavailable: then it may have been accepted."""
        await self._connected()
        self._number += 1
        number = self._number
        data = job_bytes(number, question)
        answer = self._answers[number] = asyncio.get_running_loop().create_future()
        self._unsent.append((number, data))
        self._wanted.set()
        try:
            return await within(answer, question.seconds + GRACE)
        except TimeoutError as error:
            raise OwnerUnavailable(f"no response from {self._url}: TimeoutError") from error
        finally:
            del self._answers[number]

    async def close(self) -> None:
        """Ends the connection, and what waits for answers on it."""
        for task in (self._socket, self._reading):
            if task is not None:
                task.cancel()
                await asyncio.wait([task])

    async def _connected(self) -> None:
        if self._socket is None:
            self._socket = asyncio.create_task(self._connect())
        connecting = self._socket
        try:
            await asyncio.shield(connecting)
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
                    f"{self._url}/internal/offers", heartbeat=HEARTBEAT, max_msg_size=0, timeout=_CLOSING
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
            for answer in self._answers.values():
                if not answer.done():
                    answer.set_exception(OwnerUnavailable(f"the connection to {self._url} was closed"))
            await socket.close()

    async def _write(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        """The only task that writes. While the owner reads nothing, all writers would wait for one future of aiohttp's, and the
        first of them that gives up would cancel it for the others.
        """
        while True:
            await self._wanted.wait()
            self._wanted.clear()
            while self._unsent:
                number, data = self._unsent.popleft()
                if number in self._answers:  # else the caller has given up
                    try:
                        await socket.send_bytes(data)
                    except (aiohttp.ClientError, OSError):
                        await socket.close()  # ends the reader, which fails all that wait
                        return

    def _settle(self, data: bytes) -> None:
        number, accepted = _ANSWER.unpack_from(data)
        answer = self._answers.get(number)
        if answer is None or answer.done():
            return  # the caller has given up
        if not accepted:
            reason = data[_ANSWER.size :].decode(errors="replace")
            answer.set_exception(OwnerUnavailable(f"{self._url}: {reason}"))
            return
        try:
            answer.set_result(_ANSWER_FORM.validate_json(data[_ANSWER.size :]))
        except ValueError:
            text = f"{self._url} returned an unexpected response to a job submission"
            answer.set_exception(OwnerUnavailable(text))


class KeptConnections:
    """The owner's side: what other servers send is accepted by `submit`, which raises JobServerError where it cannot."""

    def __init__(self, submit: Callable[[Submit], Awaitable[Accepted]]) -> None:
        self._submit = submit
        self._sockets: dict[web.WebSocketResponse, asyncio.Transport | None] = {}
        self._leaving = False

    def add_routes(self, app: web.Application) -> None:
        """Where other servers connect; to an application that checks the secret."""
        app.router.add_get("/offers", self._serve)
        app.on_shutdown.append(self._say_goodbye)

    async def _serve(self, request: web.Request) -> web.StreamResponse:
        socket = web.WebSocketResponse(max_msg_size=0, timeout=CLOSE_TIMEOUT)
        await socket.prepare(request)
        if self._leaving:  # the goodbye did not reach it, and it would hold up the application's shutdown
            await socket.close(code=WSCloseCode.GOING_AWAY)
            return socket
        self._sockets[socket] = request.transport
        at_work: set[asyncio.Task[None]] = set()
        try:
            async for message in socket:
                if message.type is WSMsgType.BINARY:
                    task = asyncio.create_task(self._take(socket, message.data))
                    at_work.add(task)
                    task.add_done_callback(at_work.discard)
        finally:
            del self._sockets[socket]
            for task in at_work:  # jobs that were accepted go on
                task.cancel()
        return socket

    async def _take(self, socket: web.WebSocketResponse, data: bytes) -> None:
        answer = await self._answer(data)
        with contextlib.suppress(ConnectionError):  # the other server has gone
            await socket.send_bytes(answer)

    async def _answer(self, data: bytes) -> bytes:
        (number, *_) = _JOB.unpack_from(data)
        try:
            return accepted_bytes(number, await self._submit(question_of(data)))
        except JobServerError as error:
            return refused_bytes(number, error.message)
        except ValueError as error:
            return refused_bytes(number, f"cannot parse the forwarded job: {error!r}")
        except Exception:
            # without an answer, the other server would wait for its whole time
            log.exception("failed to accept a job forwarded by another server")
            return refused_bytes(number, "internal error on the owner; see its log for details")

    async def _say_goodbye(self, _app: web.Application) -> None:
        """This server leaves: others ask the next owner for what they wait for here. One that reads nothing is not waited for."""
        self._leaving = True
        known = dict(self._sockets)
        with contextlib.suppress(TimeoutError):
            # the sockets' own limit counts from when our goodbye has left, which it may never do
            async with asyncio.timeout(2 * CLOSE_TIMEOUT):
                closing = [socket.close(code=WSCloseCode.GOING_AWAY) for socket in known]
                await asyncio.gather(*closing, return_exceptions=True)
        for transport in known.values():
            if transport is not None:
                transport.abort()


def job_bytes(number: int, question: Submit) -> bytes:
    """A new job as it is sent."""
    return _JOB.pack(number, question.seconds, question.until is Until.ENDED) + _JOB_FORM.dump_json(
        question.job
    )


def question_of(data: bytes) -> Submit:
    """What `job_bytes` made. Raises ValueError."""
    _, seconds, ended = _JOB.unpack_from(data)
    job = _JOB_FORM.validate_json(data[_JOB.size :])
    return Submit(job.record.context_id, job, Until.ENDED if ended else Until.ACCEPTED, seconds)


def accepted_bytes(number: int, accepted: Accepted) -> bytes:
    """The answer to an accepted job."""
    return _ANSWER.pack(number, True) + _ANSWER_FORM.dump_json(accepted)


def refused_bytes(number: int, why: str) -> bytes:
    """The answer to a job that was not accepted."""
    return _ANSWER.pack(number, False) + why.encode(errors="replace")
