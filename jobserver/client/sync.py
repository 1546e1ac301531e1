"""The client for ordinary code. It blocks, opens one connection for each request, and starts no threads."""

from __future__ import annotations

import http.client
import ssl
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any, BinaryIO, TypeVar
from urllib.parse import urlsplit

from jobserver.client import core
from jobserver.client.core import (
    JSON,
    PIECE,
    UNSENT,
    Conversation,
    Conversations,
    Credentials,
    EndedJob,
    Pause,
    Response,
    Send,
    Token,
    Work,
)
from jobserver.model.errors import BadRequest
from jobserver.model.tls import BadCertificates, connecting

T = TypeVar("T")
Progress = Callable[[Mapping[str, Any]], None]
_NO_TLS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")
"""What releases of OpenSSL call an answer in plain HTTP."""


class JobClient:
    """Speaks to a cluster through any of its servers. Each method raises Refused, TimedOut or Unavailable.

    `servers`: their addresses, or the only one as a text. `patience`: seconds for which a request looks for a server that
    answers; more than a failover takes. `credentials` are sent to servers whose address has none. `ca`: a file with the
    authorities of the servers' certificates, in the place of those that the system trusts.
    """

    def __init__(
        self,
        servers: Sequence[str],
        *,
        patience: float = 60.0,
        credentials: Credentials | Token | None = None,
        ca: str | Path | None = None,
    ) -> None:
        self._tls = trusting(ca)
        self._talk = Conversations(servers, time.monotonic, patience, credentials)

    def upload(self, file: str | Path, name: str | None = None) -> str:
        """Uploads code under the name of its file (a wheel: of its distribution) or another; returns the name."""
        path = Path(file)
        names, data = core.upload_names(path, name), path.read_bytes()
        for each in names:
            self._carry_out(self._talk.upload(each, data, path.suffix.lower()))
        return names[0]

    def submit(self, work: Work, *, key: str | None = None) -> str:
        """Submits a job and returns its id. From then on the job is never lost.

        `key`: your own name for this submission; the same key gives the same job.
        """
        return self._carry_out(self._talk.submit(work, key or uuid.uuid4().hex))

    def end(self, job_id: str, *, seconds: float | None = None, progress: Progress | None = None) -> EndedJob:
        """Waits until the job has ended, through failovers; at most `seconds`. `progress` is called with what the job reports."""
        return self._carry_out(self._talk.end(job_id, seconds, progress))

    def run(
        self,
        work: Work,
        *,
        key: str | None = None,
        seconds: float | None = None,
        progress: Progress | None = None,
    ) -> EndedJob:
        """Submits a job and waits for its end."""
        return self._carry_out(self._talk.run(work, key or uuid.uuid4().hex, seconds, progress))

    def result(self, job_id: str, accept: str = JSON) -> bytes:
        """The value of a finished job: JSON, or rows, if the job was submitted for `ARROW` or `PARQUET`."""
        return self._carry_out(self._talk.result(job_id, accept))

    def download(self, job_id: str, file: BinaryIO, accept: str = JSON) -> None:
        """Writes the value of a finished job to a file that can seek; for results too large for memory."""
        self._carry_out(self._talk.download(job_id, file, accept))

    def kill(self, job_id: str) -> None:
        """Kills a job."""
        self._carry_out(self._talk.kill(job_id))

    def log(self, job_id: str, offset: int = 0) -> bytes:
        """The output of a job, from this byte on."""
        return self._carry_out(self._talk.log(job_id, offset))

    def create_context(self, name: str, settings: Mapping[str, Any] | None = None) -> None:
        """Starts a context; returns when it runs."""
        self._carry_out(self._talk.create_context(name, settings or {}))

    def delete_context(self, name: str, *, keep_data: bool = False) -> bool:
        """Stops a context. Returns False if it is still stopping.

        Its named data are removed. `keep_data`: they stay, for a context that is created with `restore-from: <id of this one>`.
        """
        return self._carry_out(self._talk.delete_context(name, keep_data=keep_data))

    def cluster(self) -> Any:
        """The JSON of `/cluster`: servers, leader, and contexts with their owners and drivers."""
        return self._carry_out(self._talk.cluster())

    def switchover(
        self, context: str, to: str | None = None, *, grace: float = 30.0, keep_driver: bool = False
    ) -> Mapping[str, Any]:
        """Moves a context to the server `to`, or to the best one; returns when it runs there: `from`, `to`, `epoch`,
        `seconds`.

        `grace`: seconds that running jobs have to end; the others run again after the move. `keep_driver`: the driver stays,
        only its owner changes. After Unavailable the move may have been made: look at `cluster()` before you ask again.
        """
        return self._carry_out(self._talk.switchover(context, to, grace, keep_driver=keep_driver))

    def drain(self, server: str, *, grace: float = 30.0, keep_drivers: bool = False) -> None:
        """Makes a server give all its contexts away, and take none. Returns at once; `cluster()` shows how far it is."""
        self._carry_out(self._talk.drain(server, grace, keep_drivers=keep_drivers))

    def undrain(self, server: str) -> None:
        """Lets a drained server take contexts again."""
        self._carry_out(self._talk.undrain(server))

    def create_token(self, name: str, permissions: Sequence[str], *, expires: str | None = None) -> Any:
        """Makes a token that acts as this user for a time like `12h`, by default `90d`. Its JSON has `id` and `token`."""
        return self._carry_out(self._talk.create_token(name, permissions, expires))

    def withdraw_token(self, token_id: str) -> None:
        """Withdraws a token; `read("/tokens")` lists them."""
        self._carry_out(self._talk.withdraw_token(token_id))

    def read(self, path: str, **query: Any) -> Any:
        """The JSON of any GET, such as `/jobs` or `/contexts`."""
        return self._carry_out(self._talk.read(path, **query))

    def _carry_out(self, conversation: Conversation[T]) -> T:
        """Does what the conversation asks for, until it returns."""
        answer: Response | None = None
        try:
            while True:
                step = conversation.send(answer)
                answer = None
                if isinstance(step, Pause):
                    time.sleep(step.seconds)
                else:
                    answer = self._exchange(step)
        except StopIteration as done:
            value: T = done.value
            return value

    def _exchange(self, step: Send) -> Response | None:
        return exchange(step, self._tls)


def trusting(ca: str | Path | None) -> ssl.SSLContext | None:
    """The context that trusts only the authorities in a file; None without a file. Raises BadRequest."""
    try:
        return connecting(ca) if ca else None
    except BadCertificates as error:
        raise BadRequest(
            f"{ca} is no readable file with certificates in PEM format: {error.__cause__}"
        ) from error


def connection_to(url: str, timeout: float, tls: ssl.SSLContext | None = None) -> http.client.HTTPConnection:
    """A connection that is not open yet. Without `tls`, https trusts the authorities of the system."""
    target = urlsplit(url)
    if target.scheme == "https":
        return http.client.HTTPSConnection(target.hostname or "", target.port, timeout=timeout, context=tls)
    return http.client.HTTPConnection(target.hostname or "", target.port, timeout=timeout)


def unsent(error: BaseException | None) -> Response:
    """What an error of connecting means. A server that ends in the middle of the TLS handshake is only away."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return core.untrusted(error.verify_message.rstrip("."))
    if isinstance(error, ssl.SSLError) and getattr(error, "reason", None) in _NO_TLS:
        return core.untrusted("it answers without TLS")
    return UNSENT


def exchange(step: Send, tls: ssl.SSLContext | None = None) -> Response | None:
    """Sends one request. Returns None if no answer came; see `unsent` if the server could not be connected to."""
    target = urlsplit(step.url)
    with closing(connection_to(step.url, min(step.timeout, core.CONNECTING), tls)) as connection:
        try:
            connection.connect()
        except (OSError, http.client.HTTPException) as error:
            return unsent(error)
        connection.sock.settimeout(step.timeout)
        try:
            connection.request(step.method, target.path + step.path, step.body or None, dict(step.headers))
            answer = connection.getresponse()
            into = step.into if answer.status == 200 else None
            body = answer.read() if into is None else b""
        except (OSError, http.client.HTTPException):
            return None
        if into is not None and not _written(answer, into):
            return None
        return Response(answer.status, body, {name.lower(): value for name, value in answer.getheaders()})


def _written(answer: http.client.HTTPResponse, file: BinaryIO) -> bool:
    """Whether the whole body came and is in the file. Errors of the file are raised: no other server could help."""
    file.seek(0)
    file.truncate()
    while True:
        try:
            piece = answer.read(PIECE)
        except (OSError, http.client.HTTPException):
            return False
        if not piece:
            return (
                not answer.length
            )  # http.client raises no error when a body that is read in pieces ends early
        file.write(piece)
