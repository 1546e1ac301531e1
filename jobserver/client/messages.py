"""The requests and responses that a conversation exchanges with a transport, and the errors that responses stand for."""

from __future__ import annotations

import json
from collections.abc import Callable, Generator, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, BinaryIO, TypeVar

from jobserver.model.errors import BadRequest, CallerError, TimedOut, Unavailable

PIECE = 2**20
"""Bytes of a download that are in memory at the same time."""
LATER = (429, 503)
"""Statuses that mean "not now": the next server is asked, or the same one later."""


@dataclass(frozen=True, slots=True)
class FileBody:
    """A request body that is read from a file, from its start for each request. `progress` receives the share that was sent."""

    path: Path
    size: int
    progress: Callable[[Mapping[str, Any]], None] | None = None

    def __iter__(self) -> Iterator[bytes]:
        """Raises BadRequest, because another server cannot help if the file is unreadable or changes."""
        try:
            with self.path.open("rb") as file:
                while (piece := file.read(PIECE)) and file.tell() <= self.size:
                    # Checked before the last piece, so that a server never receives a complete request for a partial file.
                    if file.tell() == self.size != self.path.stat().st_size:
                        raise BadRequest(f"{self.path} changed while it was being uploaded")
                    yield piece
                    if self.progress is not None:
                        self.progress(
                            {"fraction": file.tell() / self.size, "message": f"Uploading {self.path.name}"}
                        )
                if file.tell() != self.size:
                    raise BadRequest(f"{self.path} changed while it was being uploaded")
        except OSError as error:
            raise BadRequest(f"cannot read {self.path}: {error.strerror}") from error


@dataclass(frozen=True, slots=True)
class Send:
    """Send this request to this server, and return the Response, or None if there was none.

    `into`: a file for the body of a 200, written from its beginning on; the Response then has no body.
    """

    url: str
    method: str
    path: str
    body: bytes | FileBody = b""
    headers: Mapping[str, str] = field(default_factory=dict)
    timeout: float = 30.0
    into: BinaryIO | None = None


@dataclass(frozen=True, slots=True)
class Pause:
    """Wait so many seconds."""

    seconds: float


@dataclass(frozen=True, slots=True)
class Response:
    """A complete answer. Names of headers are in lower case."""

    status: int
    body: bytes
    headers: Mapping[str, str] = field(default_factory=dict)

    def json(self) -> Any:
        """The value of the body. Raises Unavailable if it is not JSON: then no job server has answered."""
        try:
            return json.loads(self.body)
        except ValueError as error:
            raise Unavailable(
                f"the response is not JSON, so it did not come from a job server: {self.body[:200]!r}"
            ) from error


UNSENT = Response(0, b"")
"""Returned instead of a Response if the server could not be connected to, so that nothing was sent. After None, the request
may have been carried out."""


def untrusted(why: object) -> Response:
    """Like UNSENT, for a server with which no TLS connection can be made. Waiting does not help."""
    return Response(UNSENT.status, str(why).encode())


T = TypeVar("T")
Conversation = Generator[Send | Pause, Response | None, T]


class Refused(CallerError):
    """The server rejected the request, and a retry will not help.

    * `status`: The HTTP status code.
    * `title`: The `status` field of the response body.
    * `message`: The server's error message.
    """

    def __init__(self, status: int, title: str, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.title = title


def checked(response: Response) -> Response:
    """The response, unless it is an error. Raises Refused, TimedOut, Unavailable."""
    if response.status < 400:
        return response
    sentence = error_message(response)
    if response.status in LATER:
        raise Unavailable(sentence)
    if response.status >= 500:
        raise TimedOut(sentence)
    raise Refused(response.status, _title(response), sentence)


def error_message(response: Response) -> str:
    """The message of an error response, which is in one of two places."""
    try:
        body = json.loads(response.body)
        result = f"{body['result']}: {body['detail']}" if "detail" in body else body["result"]
    except (ValueError, KeyError, TypeError):
        return response.body.decode(errors="replace")[:500] or f"the server returned HTTP {response.status}"
    return str(result.get("message") if isinstance(result, dict) else result)


def _title(response: Response) -> str:
    try:
        return str(json.loads(response.body)["status"])
    except (ValueError, KeyError, TypeError):
        return "ERROR"
