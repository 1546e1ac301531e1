"""How the threads of a job ask the driver: each by a connection of its own, on which the driver may ask back."""

from __future__ import annotations

import builtins
import os
import socket
import threading
from collections.abc import Callable, Mapping
from typing import Any

from pyspark import errors

from jobserver.job_process.channel import Channel, Message
from sparkjobserver.api import ObjectDamaged

Answers = Mapping[str, Callable[[Message], Message]]
"""What the driver may ask for while a request waits, such as to build an object."""


class Driver:
    """The driver, as the job sees it. `door`: a socket that takes the driver's end of each new connection."""

    def __init__(self, door: socket.socket) -> None:
        self._door = door
        self._here = threading.local()
        self._process = os.getpid()

    def ask(self, request: str, answers: Answers | None = None, **fields: Any) -> Message:
        """Send a request and return its answer. Raises the error that the driver tells, or that one of the `answers` raised."""
        channel = self._channel()
        try:
            answer, raised = _asked(channel, {"t": request, **fields}, answers or {})
        except Exception:  # nothing was sent: JSON has no such field
            raise
        except BaseException:
            # the job is being killed, or ends itself in a build: nobody reads the rest of this conversation
            self._here.channel = None
            channel.end()
            raise
        if answer.pop("t") == "error":
            raise raised if raised is not None and answer["own"] else _error(answer)
        return answer

    def tell(self, what: str, **fields: Any) -> None:
        """Send what needs no answer."""
        self._channel().send({"t": what, **fields})

    def _channel(self) -> Channel:
        if os.getpid() != self._process:
            raise RuntimeError("a process that a job has forked cannot use the job's environment")
        known: Channel | None = getattr(self._here, "channel", None)
        if known is None:
            ours, theirs = socket.socketpair()
            with theirs:
                socket.send_fds(self._door, [b"."], [theirs.fileno()])
            known = self._here.channel = Channel(ours)
        return known


def _asked(channel: Channel, request: Message, answers: Answers) -> tuple[Message, Exception | None]:
    """Send a request, and answer what the driver asks meanwhile. Returns its answer and the last error of the `answers`."""
    channel.send(request)
    raised: Exception | None = None
    while True:
        message, _ = channel.receive()
        if message["t"] in ("answer", "error"):
            return message, raised
        try:
            answer = {"t": "done", **answers[message["t"]](message)}
        except Exception as error:  # noqa: BLE001 - the author's code may raise anything
            raised, answer = error, {"t": "raised", "text": _text(error)}
        channel.send(answer)


def _error(told: Message) -> Exception:
    """The error that the driver tells, of the same class where every Python or PySpark has it."""
    if told["class"] == ObjectDamaged.__name__:
        return ObjectDamaged(told["message"])
    kind = getattr(errors, told["class"], getattr(builtins, told["class"], None))
    if isinstance(kind, type) and issubclass(kind, Exception) and not issubclass(kind, UnicodeError):
        return kind(told["message"])
    return RuntimeError(told["message"])


def _text(error: BaseException) -> str:
    try:
        return repr(error)[:10_000]
    except Exception:  # noqa: BLE001 - the author's own repr() may raise anything
        return type(error).__name__
