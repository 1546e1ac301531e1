"""Decides what a client sends, to which server, and what it repeats. Pure: each conversation is a generator that yields
requests and pauses, and is given the answers.

When a server does not answer or is busy, the next one is asked, until the client's patience ends. If an answer is lost, the
request may have been carried out. So only requests are repeated that do no harm the second time: reads, deletes, uploads, and
submissions, which always have a key.
"""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Callable, Collection, Generator, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, BinaryIO, TypeVar
from urllib.parse import quote, unquote, urlencode, urlsplit, urlunsplit

from jobserver.model.errors import BadRequest, CallerError, TimedOut, Unavailable
from jobserver.model.loads import load_options

PAUSE = 0.2
"""Seconds of pause after all servers were asked."""
LONGEST_PAUSE = 2.0
POLL = 20.0
"""Seconds that a server is asked to wait for the end of a job; after that it is asked again."""
POLL_WITH_PROGRESS = 1.0
CONNECTING = 2.5
"""Seconds that a server may take to accept a connection. A machine that is off never does."""
LATER = (429, 503)
"""Statuses that mean "not now": the next server is asked, or the same one later."""
MOVE_TIME = 120.0
"""Seconds that a switchover may take besides its grace: a new driver has to start."""
PICTURE_TIME = 5.0
"""Seconds that a server may take to describe the cluster, besides the usual."""
SLOWEST_UPLOAD = 2**20
"""Bytes a second that a server gets and stores at least."""
PIECE = 2**20
"""Bytes of a download that are in memory at the same time."""
JSON = "application/json"
ARROW = "application/vnd.apache.arrow.stream"
"""The media type of results in the Arrow IPC stream format."""
PARQUET = "application/vnd.apache.parquet"
"""The media type of results in the Parquet format."""
FINAL = ("FINISHED", "ERROR", "KILLED")
TYPES = {
    ".whl": "application/python-wheel",
    ".egg": "application/python-egg",
    ".zip": "application/zip",
    ".py": "text/x-python",
    ".jar": "application/java-archive",
}
"""The endings of files of code, and their content types."""

_TLS_ADVICE = (
    "The server must have TLS enabled and a certificate for that host name. Specify its CA bundle with --ca "
    "or JOBSERVER_CA, or with ca= in Python"
)
_OPENING = re.compile(r"(?>\s|#.*|//.*)*+\{")
"""The brace that opens a whole configuration, behind comments."""

T = TypeVar("T")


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


@dataclass(frozen=True, slots=True)
class Token:
    """An API token for authentication, as an alternative to `Credentials`.

    `text` is the token that `jobserver token create` prints. Raises `BadRequest` if its format is invalid.
    """

    text: str = field(repr=False)

    def __post_init__(self) -> None:
        if not re.fullmatch(r"[!-~]+", self.text.strip()):
            raise BadRequest(
                "invalid token format: expected a single word, as printed by `jobserver token create`"
            )

    def headers(self) -> dict[str, str]:
        """Returns the `Authorization` header for bearer authentication (RFC 6750)."""
        return {"Authorization": f"Bearer {self.text.strip()}"}


@dataclass(frozen=True, slots=True)
class Credentials:
    """A user name and password for HTTP Basic authentication."""

    name: str
    password: str = field(repr=False)

    def headers(self) -> dict[str, str]:
        """Returns the `Authorization` header for HTTP Basic authentication (RFC 7617)."""
        text = f"{self.name}:{self.password}".encode()
        return {"Authorization": f"Basic {base64.b64encode(text).decode()}"}


@dataclass(frozen=True, slots=True)
class Server:
    """The address of a server without credentials, and the headers that carry them."""

    url: str
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)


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


@dataclass(frozen=True, slots=True)
class EndedJob:
    """The outcome of a job that has ended.

    * `id`: The job ID.
    * `status`: `FINISHED`, `ERROR` or `KILLED`.
    * `value`: The job's result if the status is `FINISHED`.
    * `error`: For any other status, the error details, such as `message`, `errorClass` and `stack`.
    * `warnings`: Warnings about the job, such as Spark settings that had no effect.
    * `engine`: Which engine ran the job's queries on named DataFrames, or `None` if it ran no such query. The keys are
      `name` (`duckdb`, `spark` or `mixed`), the query counts `accelerated` and `spark`, and the `reasons` why queries
      were not accelerated.
    """

    id: str
    status: str
    value: Any = None
    error: Mapping[str, Any] | None = None
    warnings: tuple[str, ...] = ()
    engine: Mapping[str, Any] | None = None


@dataclass(frozen=True, slots=True)
class Work:
    """A job to submit: either an entry point in uploaded binaries, or a SQL statement.

    * `main`: The entry point, such as `package.module:function` or `package.module.Class`. Use `module:__main__` to
      run a script, whose output becomes the job's log.
    * `binaries`: The names of the uploaded binaries that the job needs.
    * `sql`: A SQL statement to run instead of `main`.
    * `context`: The name of a running context. By default, a new context is created for this job.
    * `config`: The job configuration, as a mapping or as a HOCON or JSON string. A script receives the list under the
      key `arguments` as its command-line arguments.
    * `parameters`: Additional query parameters for `POST /jobs`.
    * `accept`: The media type in which a DataFrame result is stored: JSON (the default), `ARROW` or `PARQUET`.
    * `accelerate`: Set to `False` to have Spark run all of the job's queries, without the accelerator or the result
      cache.
    """

    main: str | None = None
    binaries: Sequence[str] = ()
    sql: str | None = None
    context: str | None = None
    config: Mapping[str, Any] | str = field(default_factory=dict)
    parameters: Mapping[str, Any] = field(default_factory=dict)
    accept: str = JSON
    accelerate: bool = True


class Conversations:
    """Conversations with the servers at these addresses; a text is one address.

    `now`: a clock in seconds that never goes back. `patience`: seconds for which each request looks for a server that
    answers.
    """

    def __init__(
        self,
        servers: Sequence[str],
        now: Callable[[], float],
        patience: float = 60.0,
        credentials: Credentials | Token | None = None,
        team: str | None = None,
    ) -> None:
        addresses = [servers] if isinstance(servers, str) else servers
        self._servers = [server_of(address, credentials) for address in addresses]
        if team:
            if not re.fullmatch(r"[!-~]+", team):
                raise BadRequest(f"{team!r} is not the name of a team")
            self._servers = [Server(each.url, {**each.headers, "X-Team": team}) for each in self._servers]
        if not self._servers:
            raise BadRequest("at least one server URL is required, such as http://127.0.0.1:8090")
        self._now = now
        self._patience = patience
        self._at = 0

    def request(
        self,
        method: str,
        path: str,
        body: bytes | FileBody = b"",
        headers: Mapping[str, str] | None = None,
        *,
        repeatable: bool = True,
        later: Collection[int] = LATER,
        wait: float = 0.0,
        into: BinaryIO | None = None,
    ) -> Conversation[Response]:
        """The first answer that does not mean "later". Every server is asked at least once, even if the patience is short.

        `repeatable`: whether the request is sent again if its answer was lost. `later`: the statuses after which it is sent
        again. `wait`: seconds that the server may take, besides the usual. `into`: see Send.

        Raises Refused and TimedOut, and Unavailable if no server answers in time.
        """
        # An upload may take longer than the retry timeout, which therefore starts at its first failure.
        deadline = None if isinstance(body, FileBody) else self._now() + self._patience
        trouble, asked = "no request was sent", 0
        distrusted: set[int] = set()
        while True:
            server = self._servers[self._at]
            left = max(self._patience if deadline is None else deadline - self._now(), 1.0)
            sent = {**server.headers, **(headers or {})}
            response = yield Send(server.url, method, path, body, sent, wait + min(left, 30.0), into)
            if response is not None and response.status not in (UNSENT.status, *later):
                return checked(response)
            if response is None and not repeatable:
                raise Unavailable(
                    f"{server.url} did not respond, so the outcome of {method} {path} is unknown"
                )
            if deadline is None:
                deadline = self._now() + self._patience
            heard = None if response is UNSENT else response
            trouble = f"{server.url} is not responding" if heard is None else _sentence(heard)
            if heard is not None and heard.status == UNSENT.status:
                trouble = f"cannot establish a TLS connection to {server.url}: {trouble}. {_TLS_ADVICE}"
                distrusted.add(self._at)
                if len(distrusted) == len(self._servers):
                    raise Unavailable(trouble)
            self._at = (self._at + 1) % len(self._servers)
            asked += 1
            pause = _retry_after(response) if asked % len(self._servers) == 0 else 0.0
            if asked >= len(self._servers) and self._now() + pause >= deadline:
                raise Unavailable(
                    f"no server was available within {self._patience:g} s; last error: {trouble}"
                )
            if pause > 0:
                yield Pause(pause)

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


def laid_over(text: str, values: Mapping[str, str]) -> str:
    """A configuration in HOCON or JSON with more keys, which win. Keys and values are HOCON."""
    opening = _OPENING.match(text)
    if (
        opening and "}" in text
    ):  # HOCON may leave out the braces around the whole text, and only then goes on behind it
        text = text[opening.end() :].rpartition("}")[0]
    return text + "".join(f"\n{key} = {value}" for key, value in values.items())


def upload_names(file: Path, name: str | None) -> tuple[str, ...]:
    """The names under which a file is uploaded: the first is its name from now on.

    A wheel is called as its distribution. It has the name of its file, too: programs know it by that one, and there each
    version stays beside the others.
    """
    if name is not None:
        return (name,)
    if file.suffix.lower() != ".whl":
        return (file.stem,)
    return tuple(dict.fromkeys((file.stem.partition("-")[0], file.stem)))


def ended(job: Mapping[str, Any]) -> EndedJob:
    """The end of a job, from its JSON."""
    warnings, engine = tuple(job.get("warnings", ())), job.get("engine")
    if job["status"] == "FINISHED":
        return EndedJob(job["jobId"], "FINISHED", job.get("result"), warnings=warnings, engine=engine)
    return EndedJob(job["jobId"], job["status"], error=job.get("result"), warnings=warnings, engine=engine)


def server_of(address: str, credentials: Credentials | Token | None = None) -> Server:
    """The server at an address. Raises BadRequest.

    Credentials in the address (`http://name:password@host:8090`) win over the others.
    """
    parts = urlsplit(address)
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise BadRequest(
            f"'{parts.hostname or address}' is not a valid server URL; expected a URL such as http://127.0.0.1:8090"
        )
    if parts.username is not None:
        credentials = Credentials(unquote(parts.username), unquote(parts.password or ""))
    plain = urlunsplit(parts._replace(netloc=parts.netloc.rpartition("@")[2]))
    return Server(plain.rstrip("/"), {} if credentials is None else credentials.headers())


def _quoted(name: str) -> str:
    return quote(name, safe="")


def _with_query(path: str, query: Mapping[str, Any]) -> str:
    given = {key: _text(value) for key, value in query.items() if value is not None}
    return f"{path}?{urlencode(given)}" if given else path


def _milliseconds(seconds: float) -> str:
    return f"{round(seconds * 1000)}ms"


def _text(value: Any) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def checked(response: Response) -> Response:
    """The response, unless it is an error. Raises Refused, TimedOut, Unavailable."""
    if response.status < 400:
        return response
    sentence = _sentence(response)
    if response.status in LATER:
        raise Unavailable(sentence)
    if response.status >= 500:
        raise TimedOut(sentence)
    raise Refused(response.status, _title(response), sentence)


def _sentence(response: Response) -> str:
    """The sentence in a refusal. It is in one of two places."""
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


def _retry_after(response: Response | None) -> float:
    text = "" if response is None else response.headers.get("retry-after", "")
    return min(float(text), LONGEST_PAUSE) if text.isdecimal() else PAUSE
