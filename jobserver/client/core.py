"""Turns the client's operations into requests. Pure: each operation is a *conversation*, a generator that yields requests and
pauses, and receives the responses.

A request whose response was lost may have been executed. Only idempotent requests are therefore retried: reads, deletes, uploads,
and submissions, which always have a key. Programs can also import the names of the underlying modules from here.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any, BinaryIO
from urllib.parse import quote, urlencode

from jobserver.client.authentication import Credentials, Server, Token, server_of
from jobserver.client.messages import (
    LATER,
    PIECE,
    UNSENT,
    Conversation,
    FileBody,
    Pause,
    Refused,
    Response,
    Send,
    checked,
    untrusted,
)
from jobserver.client.retries import LONGEST_PAUSE, PAUSE, Requester
from jobserver.client.work import (
    ARROW,
    FINAL,
    JSON,
    PARQUET,
    TYPES,
    EndedJob,
    Work,
    ended,
    laid_over,
    upload_names,
)
from jobserver.model.errors import BadRequest, CallerError, TimedOut, Unavailable
from jobserver.model.loads import load_options

__all__ = [
    "ARROW",
    "CONNECTING",
    "FINAL",
    "JSON",
    "LATER",
    "LONGEST_PAUSE",
    "MOVE_TIME",
    "PARQUET",
    "PAUSE",
    "PICTURE_TIME",
    "PIECE",
    "POLL",
    "POLL_WITH_PROGRESS",
    "SLOWEST_UPLOAD",
    "TYPES",
    "UNSENT",
    "CallerError",
    "Conversation",
    "Conversations",
    "Credentials",
    "EndedJob",
    "FileBody",
    "Pause",
    "Refused",
    "Response",
    "Send",
    "Server",
    "Token",
    "Unavailable",
    "Work",
    "checked",
    "ended",
    "laid_over",
    "server_of",
    "untrusted",
    "upload_names",
]


POLL = 20.0
"""Seconds that a server is asked to wait for the end of a job; after that it is asked again."""
POLL_WITH_PROGRESS = 1.0
CONNECTING = 2.5
"""Seconds that a server may take to accept a connection. A machine that is off never does."""
MOVE_TIME = 120.0
"""Seconds that a switchover may take besides its grace: a new driver has to start."""
PICTURE_TIME = 5.0
"""Seconds that a server may take to describe the cluster, besides the usual."""
SLOWEST_UPLOAD = 2**20
"""Bytes a second that a server gets and stores at least."""


class Conversations(Requester):
    """The operations of the REST API."""

    def upload(self, name: str, data: bytes, kind: str) -> Conversation[None]:
        """Uploads code. `kind`: an ending in `TYPES`; raises BadRequest for any other."""
        if kind not in TYPES:
            raise BadRequest(f"unsupported file type '{kind}'; expected one of {', '.join(TYPES)}")
        path, headers = f"/binaries/{_quoted(name)}", {"Content-Type": TYPES[kind]}
        yield from self.request("POST", path, data, headers, wait=len(data) / SLOWEST_UPLOAD)

    def read(self, path: str, **query: Any) -> Conversation[Any]:
        """The JSON of a GET."""
        return (yield from self.request("GET", _with_query(path, query))).json()

    def submit(self, work: Work, key: str) -> Conversation[str]:
        """Submits a job and returns its id. The same key always gives the same job."""
        query = {"sync": "false", "context": work.context, "mainClass": work.main}
        query |= {} if work.accelerate else {"accelerate": "false"}
        query |= {"cp": ",".join(work.binaries) or None, **work.parameters}
        # not in the query: servers refuse an address of more than 8 kB
        sql = {} if work.sql is None else {"sql": work.sql}
        if isinstance(work.config, str):
            body = laid_over(work.config, {key: json.dumps(text) for key, text in sql.items()})
        else:
            body = json.dumps({**work.config, **sql})
        headers = {"Content-Type": "application/json", "Idempotency-Key": key, "Accept": work.accept}
        response = yield from self.request("POST", _with_query("/jobs", query), body.encode(), headers)
        return str(response.json()["jobId"])

    def end(
        self, job_id: str, seconds: float | None, progress: Callable[[Mapping[str, Any]], None] | None
    ) -> Conversation[EndedJob]:
        """Waits until the job has ended, through failovers. `progress` is called with its progress about once a second.

        Raises TimedOut after `seconds`; the job goes on.
        """
        deadline = None if seconds is None else self._now() + seconds
        hold = POLL if progress is None else POLL_WITH_PROGRESS
        while True:
            left = hold if deadline is None else min(hold, max(deadline - self._now(), 0.0))
            path = f"/jobs/{_quoted(job_id)}?wait={max(int(left * 1000), 1)}ms"
            job = (yield from self.request("GET", path, wait=left)).json()
            if job["status"] in FINAL:
                return ended(job)
            waiting = {"waitingFor": job["waitingFor"]} if "waitingFor" in job else {}
            if progress is not None:
                progress((yield from self.read(f"/jobs/{_quoted(job_id)}/progress")) | waiting)
            if deadline is not None and self._now() >= deadline:
                state = f"waiting: {job['waitingFor']['message']}" if waiting else "running"
                raise TimedOut(f"Job {job_id} did not end within {seconds:g} s and is still {state}", job_id)

    def run(
        self,
        work: Work,
        key: str,
        seconds: float | None,
        progress: Callable[[Mapping[str, Any]], None] | None,
    ) -> Conversation[EndedJob]:
        """Submits a job and waits for its end."""
        job_id = yield from self.submit(work, key)
        return (yield from self.end(job_id, seconds, progress))

    def load(
        self,
        file: Path,
        context: str,
        name: str | None,
        options: Mapping[str, Any],
        key: str,
        seconds: float | None,
        progress: Callable[[Mapping[str, Any]], None] | None,
    ) -> Conversation[EndedJob]:
        """Uploads a file and waits for the job that loads it. Raises BadRequest for an invalid option or path."""
        load_options(options)
        if not file.is_file():
            raise BadRequest(f"{file} is not a regular file" if file.exists() else f"file not found: {file}")
        body = FileBody(file, file.stat().st_size, progress)
        query = {"file": file.name.encode(errors="replace").decode(), "name": name, **options}
        path = _with_query(f"/contexts/{_quoted(context)}/objects", query)
        headers = {
            "Content-Type": "application/octet-stream",
            "Content-Length": str(body.size),
            "Idempotency-Key": key,
        }
        response = yield from self.request("POST", path, body, headers, wait=body.size / SLOWEST_UPLOAD)
        job_id = response.json()["jobId"]
        try:
            return (yield from self.end(job_id, seconds, progress))
        except Refused as error:
            message = (
                f"the load was started as job {job_id} and continues, but its outcome cannot be read: {error}"
            )
            raise Refused(error.status, error.title, message) from error

    def result(self, job_id: str, accept: str) -> Conversation[bytes]:
        """The value of a finished job, in a format in which it is kept. Raises Refused for any other."""
        path = f"/jobs/{_quoted(job_id)}/result"
        return (yield from self.request("GET", path, headers={"Accept": accept})).body

    def download(self, job_id: str, file: BinaryIO, accept: str) -> Conversation[None]:
        """Writes the value of a finished job to a file, piece by piece."""
        path = f"/jobs/{_quoted(job_id)}/result"
        yield from self.request("GET", path, headers={"Accept": accept}, into=file)

    def kill(self, job_id: str) -> Conversation[None]:
        """Kills a job. Raises Refused if there is none, or if it has ended."""
        yield from self.request("DELETE", f"/jobs/{_quoted(job_id)}")

    def kill_jobs(self, user: str | None, context: str | None) -> Conversation[list[str]]:
        """Kills the unfinished jobs that match both filters, and returns their IDs."""
        path = _with_query("/jobs", {"user": user, "context": context})
        return list((yield from self.request("DELETE", path, wait=self._patience)).json()["jobs"])

    def create_context(self, name: str, settings: Mapping[str, Any]) -> Conversation[None]:
        """Starts a context. Not repeated: the second request would be refused, because the context exists."""
        path = _with_query(f"/contexts/{_quoted(name)}", settings)
        yield from self.request("POST", path, repeatable=False, wait=self._patience)

    def delete_context(self, name: str, *, keep_data: bool = False) -> Conversation[bool]:
        """Stops a context. Returns False if it is still stopping."""
        path = _with_query(f"/contexts/{_quoted(name)}", {"keep-checkpoint": keep_data or None})
        response = yield from self.request("DELETE", path, wait=self._patience)
        return response.status != 202

    def driver_log(self, context: str, lines: int, source: str, form: str) -> Conversation[bytes]:
        """The end of the logs of a context's drivers, as `text` or `json`."""
        query = {"lines": lines, "source": source, "format": form}
        path = _with_query(f"/contexts/{_quoted(context)}/log", query)
        return (yield from self.request("GET", path, wait=self._patience)).body

    def spark_ui_url(self, context: str) -> Conversation[str]:
        """The URL of a context's Spark UI."""
        path = f"/contexts/{_quoted(context)}"
        yield from self.request("POST", f"{path}/ui-ticket")  # its error says why there is no UI
        found = (yield from self.request("GET", path)).json()
        if "url" not in found:
            raise BadRequest(f"context {context} has no driver at the moment; try again later")
        return str(found["url"])

    def cluster(self) -> Conversation[Any]:
        """Servers, leader and contexts, as the server that answers sees them."""
        return (yield from self.request("GET", "/cluster", wait=PICTURE_TIME)).json()

    def switchover(
        self, context: str, to: str | None, grace: float, *, keep_driver: bool
    ) -> Conversation[Mapping[str, Any]]:
        """Moves a context. Sent once only: a second request would move the context again."""
        query = {"to": to, "grace": _milliseconds(grace), "keep-driver": keep_driver}
        path = _with_query(f"/contexts/{_quoted(context)}/switchover", query)
        answer = yield from self.request("POST", path, repeatable=False, later=(), wait=grace + MOVE_TIME)
        moved: Mapping[str, Any] = answer.json()
        return moved

    def drain(self, server: str, grace: float, *, keep_drivers: bool) -> Conversation[None]:
        """Makes a server give its contexts away. A second request does no harm."""
        query = {"grace": _milliseconds(grace), "keep-drivers": keep_drivers}
        yield from self.request("POST", _with_query(f"/cluster/{_quoted(server)}/drain", query))

    def undrain(self, server: str) -> Conversation[None]:
        """Lets a server take contexts again. A second request does no harm."""
        yield from self.request("POST", f"/cluster/{_quoted(server)}/undrain")

    def create_token(self, name: str, permissions: Sequence[str], expires: str | None) -> Conversation[Any]:
        """Makes a token. Sent once only: a second request would make another."""
        query = {"permissions": ",".join(permissions), "expires": expires}
        path = _with_query(f"/tokens/{_quoted(name)}", query)
        return (yield from self.request("POST", path, repeatable=False)).json()

    def revoke_token(self, token_id: str) -> Conversation[None]:
        """Withdraws a token."""
        yield from self.request("DELETE", f"/tokens/{_quoted(token_id)}")

    withdraw_token = revoke_token  # its name in 0.1.0

    def change_access(
        self, method: str, kind: str, part: str, name: str, **query: str | None
    ) -> Conversation[Any]:
        """Changes the `grants` or the `owner` of a resource. Repeating the request does no harm."""
        path = _with_query(f"/access/{_quoted(kind)}/{part}/{_quoted(name)}", query)
        return (yield from self.request(method, path)).json()

    def log(self, job_id: str, offset: int) -> Conversation[bytes]:
        """The output of a job, from this byte on."""
        response = yield from self.request("GET", f"/jobs/{_quoted(job_id)}/log?offset={offset}")
        return response.body

    def profile(self, job_id: str, attempt: int | None) -> Conversation[Any]:
        """The profile of an attempt of a job; None: of its latest."""
        query = "" if attempt is None else f"?attempt={attempt}"
        return (yield from self.request("GET", f"/jobs/{_quoted(job_id)}/profile{query}")).json()


def _quoted(name: str) -> str:
    return quote(name, safe="")


def _with_query(path: str, query: Mapping[str, Any]) -> str:
    given = {key: _text(value) for key, value in query.items() if value is not None}
    return f"{path}?{urlencode(given)}" if given else path


def _milliseconds(seconds: float) -> str:
    return f"{round(seconds * 1000)}ms"


def _text(value: Any) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)
