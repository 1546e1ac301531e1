"""The message channel between a driver and its job processes. A message is a JSON object with an optional binary payload."""

from __future__ import annotations

import json
import select
import socket
import struct
from typing import Any

Message = dict[str, Any]

_HEAD = struct.Struct(">IQ")
_PIECE = 64 * 1024


class Ended(BaseException):
    """The other end of a channel is gone. No Exception: what it was about to do counts as not begun, not as failed."""


class Channel:
    """One end of a pair of connected sockets. One thread at a time uses it. Its methods raise `Ended`."""

    def __init__(self, sock: socket.socket, unread: bytes = b"") -> None:
        self.socket = sock
        self._read = bytearray(unread)

    @property
    def unread(self) -> bytes:
        """What was taken from the socket of messages that are not received yet."""
        return bytes(self._read)

    def send(self, message: Message, data: bytes = b"") -> None:
        """Send a message."""
        text = json.dumps(message, separators=(",", ":")).encode()
        head = _HEAD.pack(len(text), len(data)) + text
        try:
            if len(data) <= _PIECE:  # so the other end is woken once
                self.socket.sendall(head + data)
            else:
                self.socket.sendall(head)
                self.socket.sendall(data)
        except OSError as error:
            raise Ended from error

    def receive(self) -> tuple[Message, bytes]:
        """The next message."""
        text_size, data_size = _HEAD.unpack(self._taken(_HEAD.size))
        return json.loads(self._taken(text_size)), self._taken(data_size)

    def has_news(self, seconds: float) -> bool:
        """Whether a message begins to arrive, or the connection ends, within so many seconds."""
        waiting = select.poll()
        waiting.register(self.socket, select.POLLIN)
        return bool(self._read or waiting.poll(seconds * 1000))

    def _taken(self, size: int) -> bytes:
        while len(self._read) < size:
            try:
                piece = self.socket.recv(max(_PIECE, min(size - len(self._read), 16 * _PIECE)))
            except OSError:
                piece = b""
            if not piece:
                raise Ended
            self._read += piece
        taken = bytes(self._read[:size])
        del self._read[:size]
        return taken

    def end(self) -> None:
        """End the connection for both ends, also for a thread that waits in `receive` and for copies that others hold."""
        try:
            self.socket.shutdown(socket.SHUT_RDWR)
        except OSError:  # ended already
            return
