"""The server's end of the connection to a driver: requests and replies, events, and notification of a disconnect.

A link never reconnects. When it breaks, the driver counts as lost, and the ownership state machine decides what to do. Messages
are batched until the end of the current event loop iteration, because each write costs both sides a system call and wakes a
thread in the driver.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import logging
import ssl
from collections.abc import Callable, Iterator
from functools import cache
from typing import Any, Protocol, Self
from weakref import WeakKeyDictionary

from ha.clock import now, shielded, within
from jobserver.model import DriverRecord
from jobserver.model.errors import DriverFailed
from jobserver.model.hosts import with_port
from jobserver.model.messages.events import Event, ExitReport, parse_event
from jobserver.model.messages.requests import R, Request
from jobserver.model.protocol import (
    READ_BUFFER_SIZE,
    VERSION,
    Frames,
    Message,
    ProtocolError,
    frame,
    read_frame,
    sign_nonce,
)

log = logging.getLogger(__name__)

EventHandler = Callable[[Event], None]

MAX_BATCHING_DELAY = 0.005
"""How long `tell_soon` may delay a message to batch it with others, in seconds."""


def _nothing() -> None:
    return None


@cache
def _unverified() -> ssl.SSLContext:
    """A client that accepts any certificate. The caller must compare it with the pinned one."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


async def _start_tls(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, tls: ssl.SSLContext, name: str
) -> None:
    writer.write(frame({"t": "tls"}))
    await read_frame(reader)
    await writer.start_tls(tls, server_hostname=name)


class RefusedByDriver(DriverFailed):
    """The driver rejected the request. `code` is a value of `protocol.Refused`."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(f"the driver rejected the request ({code}): {message}")
        self.code = code
        self.sentence = message


class LinkBroken(DriverFailed):
    """The connection closed or the request timed out, so the request's outcome is unknown."""


class DriverLink:
    """An authenticated driver connection. An unexpected disconnect calls `on_closed` once. Use only on the event loop."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader = reader
        self._writer = writer
        self._pending: dict[int, asyncio.Future[Message]] = {}
        self._number = 0
        self._closed: str | None = None
        self.heard_at = now()
        self._on_event: EventHandler | None = None
        self._unheard: list[Event] = []
        self.on_closed: Callable[[str], None] = lambda why: None
        self.last_word: ExitReport | None = None
        self._task: asyncio.Task[None] | None = None
        self._unsent: list[bytes] = []
        self._this_round: asyncio.Handle | None = None
        self._later: asyncio.Handle | None = None

    @classmethod
    async def connect(
        cls,
        driver: DriverRecord,
        *,
        timeout: float,
        tls: ssl.SSLContext | None = None,
        tls_required: bool = False,
        pod_tls_name: str | None = None,
    ) -> Self:
        """Connects and authenticates. Uses TLS if `tls` is given and the driver offers it. Raises LinkBroken.

        No certificate can list the IP addresses of future pods, so that of a driver's pod must be valid for `pod_tls_name`.
        A driver that has its own certificate must always use TLS with exactly that certificate.
        """
        writer: asyncio.StreamWriter | None = None
        try:
            async with asyncio.timeout(timeout):
                reader, writer = await asyncio.open_connection(driver.host, driver.port, limit=2**20)
                challenge = await read_frame(reader)
                if challenge.get("version") != VERSION:
                    raise LinkBroken(
                        f"the driver uses protocol version {challenge.get('version')}, but this server uses version {VERSION}"
                    )
                if driver.certificate is not None:
                    await _start_tls(reader, writer, _unverified(), driver.host)
                    shown = writer.get_extra_info("ssl_object").getpeercert(binary_form=True)
                    if hashlib.sha256(shown or b"").hexdigest() != driver.certificate:
                        raise ConnectionError(
                            "another process is listening there, with a different certificate"
                        )
                elif tls is not None and challenge.get("tls"):
                    await _start_tls(
                        reader, writer, tls, (pod_tls_name if driver.in_pod else None) or driver.host
                    )
                elif tls_required:
                    raise LinkBroken(
                        f"the driver at {with_port(driver.host, driver.port)} was started without TLS, but "
                        "server.tls_required is true"
                    )
                nonce = str(challenge.get("nonce"))
                signature = {"t": "proof", "version": VERSION, "proof": sign_nonce(driver.secret, nonce)}
                writer.write(frame(signature))
                await writer.drain()
        except (OSError, RuntimeError, asyncio.IncompleteReadError, ProtocolError) as error:
            # uvloop raises RuntimeError for a write to a connection that was reset
            why = (
                f"timed out after {timeout:g} s"
                if isinstance(error, TimeoutError)
                else str(error) or repr(error)
            )
            raise LinkBroken(
                f"cannot connect to the driver at {with_port(driver.host, driver.port)}: {why}"
            ) from error
        else:
            proven, writer = writer, None
            return cls.over(reader, proven, driver.driver_id)
        finally:
            if writer is not None:  # rejected, timed out or canceled
                writer.close()

    @classmethod
    def over(cls, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, driver_id: str) -> Self:
        """Creates a link on a connection that is already authenticated."""
        link = cls(reader, writer)
        link._task = asyncio.create_task(link._read(), name=f"driver-link-{driver_id}")
        return link

    def listen(self, handler: EventHandler) -> None:
        """Passes all events to the handler, starting with those that have already arrived.

        Early events are buffered: the driver may send a job's outcome right after its `adopt` reply, before the owner listens.
        """
        self._on_event = handler
        unheard, self._unheard = self._unheard, []
        for event in unheard:
            handler(event)

    @property
    def closed(self) -> bool:
        return self._closed is not None

    async def request(self, request: Request[R], *, timeout: float, sent: Callable[[], None] = _nothing) -> R:
        """Sends a request and returns the reply. The `sent` callback runs as soon as the request is written to the socket.

        Raises RefusedByDriver, or LinkBroken if the outcome is unknown.
        """
        if self._closed is not None:
            raise LinkBroken(self._closed)
        self._number += 1
        number = self._number
        response: asyncio.Future[Message] = asyncio.get_running_loop().create_future()
        self._pending[number] = response
        try:
            self._send({**request.message(), "n": number})
            if sent is not _nothing:
                await self._leave()
                sent()
            reply = await within(response, timeout)
        except TimeoutError as error:
            raise LinkBroken(
                f"the driver did not respond to the {request.kind} request within {timeout:g} s"
            ) from error
        finally:
            self._pending.pop(number, None)
        if not reply.get("ok"):
            raise RefusedByDriver(str(reply.get("refused")), str(reply.get("message")))
        try:
            return request.parse_reply(reply)
        except ProtocolError as error:
            raise LinkBroken(f"protocol error from the driver: {error}") from error

    def tell(self, request: Request[Any]) -> None:
        """Sends a message that has no reply. The message is lost if the connection closes."""
        if self._closed is None:
            self._send(request.message())

    def tell_soon(self, request: Request[Any]) -> None:
        """Like `tell`, but delays the message until another message is sent or `MAX_BATCHING_DELAY` seconds have passed."""
        if self._closed is None:
            self._unsent.append(frame(request.message()))
            if self._this_round is None and self._later is None:
                self._later = asyncio.get_running_loop().call_later(MAX_BATCHING_DELAY, self._send_all)

    def _send(self, message: Message) -> None:
        self._unsent.append(frame(message))
        if self._this_round is None:
            self._this_round = asyncio.get_running_loop().call_soon(self._send_all)

    def _send_all(self) -> None:
        for handle in (self._this_round, self._later):
            if handle is not None:
                handle.cancel()
        self._this_round = self._later = None
        data, self._unsent = b"".join(self._unsent), []
        try:
            self._writer.write(data)
        except (OSError, RuntimeError) as error:
            # uvloop raises RuntimeError if the connection was reset and the reader has not noticed yet
            self._end(f"the connection to the driver was lost: {error}")

    async def _leave(self) -> None:
        """Writes the buffered messages to the socket, and yields to the event loop once because uvloop defers its writes.

        On return, the messages are in the kernel's socket buffer, unless it is full because the driver has stopped reading.
        """
        self._send_all()
        await asyncio.sleep(0)

    async def until_closed(self, timeout: float) -> None:
        """Waits until the connection closes. Raises TimeoutError."""
        if self._task is not None:
            await asyncio.wait_for(shielded(self._task), timeout)

    @contextlib.contextmanager
    def handing_over(self) -> Iterator[None]:
        """An adopted driver closes this connection. So `on_closed` waits for the block, and is called only if that fails."""
        report, reasons = self.on_closed, list[str]()
        self.on_closed = postponed = reasons.append
        try:
            yield
        except BaseException:
            if self.on_closed is postponed:
                self.on_closed = report
                for why in reasons:
                    report(why)
            raise

    async def close(self) -> None:
        """Closes the connection without calling `on_closed`."""
        self.on_closed = lambda why: None
        self._end("closed by this server")
        if self._task is not None:
            self._task.cancel()
            # with a plain `await`, the read task's CancelledError would look like a cancellation of the caller
            await asyncio.wait([self._task])

    async def become_tunnel(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Returns the raw connection for the caller's own use. Call this after a `tunnel` request succeeds. Raises LinkBroken."""
        if self._closed is not None or self._task is None:
            raise LinkBroken(self._closed or "not connected")
        self._closed = "the connection was converted to a tunnel"  # once `_closed` is set, the read task leaves the socket open
        self._task.cancel()
        self._writer.write(b"\0")
        try:
            await asyncio.wait([self._task])
        except asyncio.CancelledError:
            self._writer.close()
            raise
        return self._reader, self._writer

    async def _read(self) -> None:
        why = "the driver closed the connection"
        frames = Frames()
        try:
            while data := await self._reader.read(READ_BUFFER_SIZE):
                self.heard_at = now()
                for message in frames.messages(data):
                    self._dispatch(message)
        except OSError as error:
            why = f"the connection to the driver broke ({error.strerror or type(error).__name__})"
        except ProtocolError as error:
            why = f"protocol error from the driver: {error}"
        finally:
            self._end(why if self.last_word is None else f"the driver exited: {self.last_word.why}")

    def _dispatch(self, message: Message) -> None:
        if message["t"] == "event":
            event = parse_event(message)
            if isinstance(event, ExitReport):
                self.last_word = event
            elif self._on_event is None:
                self._unheard.append(event)
            else:
                self._on_event(event)
            return
        response = self._pending.get(message.get("n", -1))
        if response is not None and not response.done():
            response.set_result(message)

    def _end(self, why: str) -> None:
        if self._closed is not None:
            return
        self._closed = why
        if self._unsent:
            self._send_all()
        self._writer.close()
        for response in self._pending.values():
            if not response.done():
                response.set_exception(LinkBroken(why))
        self.on_closed(why)


class SendRequest(Protocol):
    """A function that sends a request to a certain driver, such as `DriverLink.request`."""

    async def __call__(self, request: Request[R], *, timeout: float) -> R: ...


class Connect(Protocol):
    """A function that connects to a driver: `DriverLink.connect`, or its replacement in a simulation."""

    async def __call__(self, driver: DriverRecord, *, timeout: float) -> DriverLink:
        """Connects and authenticates. Raises LinkBroken."""


class OpenLinks:
    """Wraps a `Connect` function to track which drivers this server is connected to. Use only on the event loop."""

    def __init__(self, connect: Connect) -> None:
        self._connect = connect
        self._drivers: WeakKeyDictionary[DriverLink, str] = WeakKeyDictionary()

    async def __call__(self, driver: DriverRecord, *, timeout: float) -> DriverLink:
        link = await self._connect(driver, timeout=timeout)
        self._drivers[link] = driver.driver_id
        return link

    def driver_ids(self) -> set[str]:
        """The IDs of all connected drivers: standbys, drivers being assigned to a context, and drivers of owned contexts."""
        return {driver_id for link, driver_id in self._drivers.items() if not link.closed}
