"""The synchronous client. It opens one connection per request and starts no threads."""

from __future__ import annotations

import http.client
import json
import ssl
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import Any, BinaryIO, TypeVar
from urllib.parse import urlsplit

from jobserver.client import core
from jobserver.client.bundles import Files, Frame, packed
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
from jobserver.model.tls import BadCertificates, connecting, system_trust

T = TypeVar("T")
Progress = Callable[[Mapping[str, Any]], None]
_NO_TLS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")
"""The reasons that different OpenSSL releases report when the server responds in plain HTTP."""


class JobClient:
    """A synchronous client that connects to a cluster through any of its servers.

    If a server is unavailable or busy, the client tries the next one. It resends a request only if that is safe. Any
    method can raise `Refused` (the request was rejected), `Unavailable` (no server could handle it in time) or
    `TimedOut` (a wait timed out, or the server reported an internal error). The exception classes are in
    `jobserver.model.errors`, except for `Refused`, which is in `jobserver.client`.

    * `servers`: A list of server URLs, or a single URL as a string.
    * `patience`: The retry timeout of each request, in seconds. It should be longer than a failover takes.
    * `credentials`: The `Credentials` or `Token` to authenticate with. Credentials in a server's URL take precedence.
    * `ca`: The path of a CA bundle for verifying the servers' certificates. It replaces the system trust store.
    * `team`: The team that owns what the client creates. It defaults to the user's first team.
    """

    def __init__(
        self,
        servers: Sequence[str],
        *,
        patience: float = 60.0,
        credentials: Credentials | Token | None = None,
        ca: str | Path | None = None,
        team: str | None = None,
    ) -> None:
        self._tls = trusting(ca)
        self._talk = Conversations(servers, time.monotonic, patience, credentials, team)

    def upload(self, file: str | Path, name: str | None = None) -> str:
        """Uploads a `.py`, `.zip`, `.whl`, `.egg` or `.jar` file and returns the name of the binary.

        `name` defaults to the file name without its extension. A wheel is uploaded under that name and also under its
        distribution name, which is the name returned. Raises `BadRequest` for any other file type.
        """
        path = Path(file)
        names, data = core.upload_names(path, name), path.read_bytes()
        for each in names:
            self._carry_out(self._talk.upload(each, data, path.suffix.lower()))
        return names[0]

    def submit(self, work: Work, *, key: str | None = None) -> str:
        """Submits a job and returns its ID without waiting for the result.

        Once this method returns, the job is stored and survives server and driver failures. `key` is the idempotency
        key: submissions with the same key refer to the same job. By default, a random key is generated.
        """
        return self._carry_out(self._talk.submit(work, key or uuid.uuid4().hex))

    def end(self, job_id: str, *, seconds: float | None = None, progress: Progress | None = None) -> EndedJob:
        """Waits until a job ends, even across failovers, and returns its outcome.

        A failed or killed job does not raise an exception, so check `EndedJob.status`. If `seconds` is set and
        expires first, the method raises `TimedOut` and the job keeps running. `progress` is a callback that receives
        the job's progress about once a second.
        """
        return self._carry_out(self._talk.end(job_id, seconds, progress))

    def run(
        self,
        work: Work,
        *,
        key: str | None = None,
        seconds: float | None = None,
        progress: Progress | None = None,
    ) -> EndedJob:
        """Submits a job, waits until it ends, and returns its outcome.

        This method combines `submit` and `end`, and takes the same arguments.
        """
        return self._carry_out(self._talk.run(work, key or uuid.uuid4().hex, seconds, progress))

    def load(
        self,
        file: Files | Frame,
        context: str,
        name: str | None = None,
        *,
        key: str | None = None,
        seconds: float | None = None,
        progress: Progress | None = None,
        **options: str | int | None,
    ) -> EndedJob:
        """Loads a CSV, TSV, JSON, JSON Lines, Parquet, xlsx or log file as a named DataFrame, and returns the job's outcome.

        `file` may also be an archive, a folder or a list of files, or a pandas, Polars or PyArrow table, which needs a `name`.
        The outcome's `value` has the keys `name`, `rowCount`, `action`, `schema` and `notes`. If the file is malformed or
        ambiguous, its `status` is `ERROR`. `name` defaults to a name derived from the file name. `options` are those of
        `jobserver load`, such as `dates="dmy"` or `append=True`. The other arguments are the same as for `run`.
        """
        with packed(file, name) as path:
            return self._carry_out(
                self._talk.load(path, context, name, options, key or uuid.uuid4().hex, seconds, progress)
            )

    def drop(self, name: str, context: str) -> None:
        """Drops a table or another named object. A stored table is kept for the context's undo period."""
        self._carry_out(self._talk.drop(name, context))

    def result(self, job_id: str, accept: str = JSON) -> bytes:
        """Returns the result of a finished job as bytes.

        `accept` is the media type, which is JSON by default. `ARROW` and `PARQUET` are available only if the job was
        submitted with that format in `Work.accept`. `CSV` is available for all rows that are stored as JSON.
        """
        return self._carry_out(self._talk.result(job_id, accept))

    def download(self, job_id: str, file: BinaryIO, accept: str = JSON) -> None:
        """Streams the result of a finished job to a file, without loading it into memory.

        `file` must be a seekable binary file. Its contents are overwritten. `accept` has the same meaning as in
        `result`.
        """
        self._carry_out(self._talk.download(job_id, file, accept))

    def kill(self, job_id: str) -> None:
        """Kills a job.

        Raises `Refused` if the job does not exist or has already ended.
        """
        self._carry_out(self._talk.kill(job_id))

    def jobs(
        self,
        *,
        user: str | None = None,
        context: str | None = None,
        status: str | None = None,
        limit: int = 50,
    ) -> list[Mapping[str, Any]]:
        """Returns the newest jobs that match all given filters, as `GET /jobs` lists them."""
        return list(self.read("/jobs", user=user, context=context, status=status, limit=limit))

    def kill_jobs(self, *, user: str | None = None, context: str | None = None) -> list[str]:
        """Kills all unfinished jobs of a user, of a context, or of a user in a context, and returns their IDs."""
        return self._carry_out(self._talk.kill_jobs(user, context))

    def log(self, job_id: str, offset: int = 0) -> bytes:
        """Returns the output of a job, starting at the byte position `offset`."""
        return self._carry_out(self._talk.log(job_id, offset))

    def profile(self, job_id: str, attempt: int | None = None) -> Any:
        """Returns where a job spent its time, its executed plans and its stages, from `GET /jobs/<id>/profile`.

        `attempt` selects an earlier attempt instead of the latest.
        """
        return self._carry_out(self._talk.profile(job_id, attempt))

    def create_context(self, name: str, settings: Mapping[str, Any] | None = None) -> None:
        """Creates a context and waits until it is running.

        `settings` contains context settings, such as `{"standby": "hot"}`. If the response is lost, the request is
        not retried and the method raises `Unavailable`, although the context may have been created.
        """
        self._carry_out(self._talk.create_context(name, settings or {}))

    def configure_context(
        self, name: str, settings: Mapping[str, Any], *, grace: float = 30.0
    ) -> Mapping[str, Any]:
        """Changes the settings of a context, and waits until they are in effect.

        A value of `None` unsets its key. If the context needs a new driver, running jobs have `grace` seconds to finish,
        and unfinished jobs are retried. The result has the keys `context`, `changed`, `newDriver` and `warnings`.
        After `Unavailable`, or `Refused` with status 503, the outcome is unknown, and you can repeat the call.
        """
        return self._carry_out(self._talk.configure_context(name, settings, grace))

    def isolate_context(
        self, name: str, *, grace: float = 30.0, leave: bool = False, force: bool = False
    ) -> Mapping[str, Any]:
        """Moves a context into the isolation domain of its team, or with `leave` out of its domain. For administrators.

        `force` accepts that streams or tables stop working because paths change, and is required between two domains.
        The result has the keys `context`, `domain`, `changed` and `warnings`. After `Unavailable`, repeat the call to finish
        the move.
        """
        return self._carry_out(self._talk.isolate_context(name, grace, leave=leave, force=force))

    def context_settings(self, name: str) -> Mapping[str, str]:
        """Returns the settings of a context, with secrets masked."""
        return self._carry_out(self._talk.context_settings(name))

    def delete_context(self, name: str, *, keep_data: bool = False, purge: bool = False) -> bool:
        """Stops a context and deletes its named objects.

        Returns `True` if the context has stopped, or `False` if it is still stopping. With `keep_data`, the named
        objects are kept, and a new context can restore them by setting `restore-from` to the ID of the deleted
        context. Otherwise that is possible for the context's `undo-period`, or with `purge` not at all.
        """
        return self._carry_out(self._talk.delete_context(name, keep_data=keep_data, purge=purge))

    def driver_log(self, context: str, *, lines: int = 1000, source: str = "spark") -> str:
        """Returns the last `lines` lines of the logs of a context's current and previous drivers.

        `source` is `spark` for Spark's log, or `driver` for the log of the driver's Python process.
        """
        return (self._carry_out(self._talk.driver_log(context, lines, source, "text"))).decode()

    def driver_logs(self, context: str, *, lines: int = 1000, source: str = "spark") -> Any:
        """Returns the same logs as a dictionary, whose `drivers` have the keys `id`, `host`, `state` and `text`."""
        return json.loads(self._carry_out(self._talk.driver_log(context, lines, source, "json")))

    def spark_ui_url(self, context: str) -> str:
        """Returns the URL of a context's Spark UI. Raises an error that gives the reason if there is none."""
        return self._carry_out(self._talk.spark_ui_url(context))

    def objects(self, context: str) -> list[Mapping[str, Any]]:
        """Returns the named objects of a context, as `GET /contexts/<name>/objects` lists them.

        `age_seconds` is the time since an object last changed. This method wakes a sleeping context.
        """
        return self._carry_out(self._talk.objects(context))

    def discard_damaged(self, name: str, context: str) -> int:
        """Removes the segments of a named DataFrame that are known to be damaged, and returns the number of lost rows."""
        return self._carry_out(self._talk.discard_damaged(name, context))

    def streams(self, context: str) -> list[Mapping[str, Any]]:
        """Returns the running and recently ended streaming queries of a context, whoever started them.

        The keys include `id`, `name`, `state`, `jobId`, `lastBatch` and `error`.
        """
        return self._carry_out(self._talk.streams(context))

    def stop_stream(self, context: str, stream: str) -> Mapping[str, Any]:
        """Stops a streaming query, or clears the failure of one that has failed, and returns the query.

        `stream` is the query's ID or name. If an unfinished job runs the query, that job is killed.
        """
        return self._carry_out(self._talk.stop_stream(context, stream))

    def cluster(self) -> Any:
        """Returns the cluster state from `GET /cluster`.

        The response lists the servers, the leader, and the contexts with their owners and drivers.
        """
        return self._carry_out(self._talk.cluster())

    def switchover(
        self, context: str, to: str | None = None, *, grace: float = 30.0, keep_driver: bool = False
    ) -> Mapping[str, Any]:
        """Moves a context to another server and waits until it is running there.

        `to` is the ID of the target server; by default, the most suitable server is chosen. Running jobs have `grace`
        seconds to finish, and unfinished jobs are retried after the move. With `keep_driver`, the driver stays where
        it is and only its owner changes.

        The result has the keys `context`, `from`, `to`, `epoch` and `seconds`. If the method raises `Unavailable`,
        the move may still have happened, so check `cluster()` before you retry.
        """
        return self._carry_out(self._talk.switchover(context, to, grace, keep_driver=keep_driver))

    def drain(self, server: str, *, grace: float = 30.0, keep_drivers: bool = False) -> None:
        """Starts moving all contexts off a server, which then accepts no new ones.

        The method returns immediately; use `cluster()` to follow the progress. `grace` and `keep_drivers` have the
        same meaning as `grace` and `keep_driver` in `switchover`.
        """
        self._carry_out(self._talk.drain(server, grace, keep_drivers=keep_drivers))

    def undrain(self, server: str) -> None:
        """Allows a drained server to accept contexts again."""
        self._carry_out(self._talk.undrain(server))

    def secret_status(self, *, resign: bool = False) -> Any:
        """Checks a rotation of the cluster secret. The next step is safe if the result's `problems` list is empty.

        With `resign`, first signs all checkpoints and tokens with the current secret.
        """
        return self._carry_out(self._talk.secret_status(resign=resign))

    def grant(
        self,
        kind: str,
        name: str,
        level: str,
        *,
        team: str | None = None,
        user: str | None = None,
        tables: str | None = None,
    ) -> Any:
        """Grants a team or user access to a resource, and returns its owner and grants.

        `kind` is `binary`, `context`, `query`, `config`, `data`, `job` or `schedule`. `level` is `read`, `run` or `manage`.
        For a context it can also be `query`, which `tables` limits to a comma-separated list of tables and views.
        """
        return self._carry_out(
            self._talk.change_access(
                "PUT", kind, "grants", name, level=level, team=team, user=user, tables=tables
            )
        )

    def revoke_grant(self, kind: str, name: str, *, team: str | None = None, user: str | None = None) -> Any:
        """Removes the grant of a team or user, and returns the owner and the remaining grants."""
        return self._carry_out(self._talk.change_access("DELETE", kind, "grants", name, team=team, user=user))

    def assign(self, kind: str, name: str, *, team: str | None = None, user: str | None = None) -> Any:
        """Makes a team or user the owner of a resource. This requires the `*` permission."""
        return self._carry_out(self._talk.change_access("PUT", kind, "owner", name, team=team, user=user))

    def create_token(self, name: str, permissions: Sequence[str], *, expires: str | None = None) -> Any:
        """Creates an API token for the current user.

        `permissions` lists the user's permissions that the token grants. `expires` is the validity period, such as
        `12h`, and defaults to `90d`. The result contains the token's `id` and its secret value, `token`.
        """
        return self._carry_out(self._talk.create_token(name, permissions, expires))

    def revoke_token(self, token_id: str) -> None:
        """Revokes an API token.

        Use `read("/tokens")` to list the tokens and their IDs.
        """
        self._carry_out(self._talk.revoke_token(token_id))

    withdraw_token = revoke_token  # the method's name in version 0.1.0

    def put_schedule(
        self,
        name: str,
        work: Work,
        *,
        cron: str | None = None,
        time_zone: str | None = None,
        every: str | None = None,
    ) -> Any:
        """Creates or replaces a schedule that submits `work` with your permissions, and returns the schedule.

        Specify either `cron`, such as `30 6 * * *`, with an optional `time_zone`, or `every`, such as `15m`. To run a
        saved query or to refresh a named object, set `query` or `refresh` in `Work.parameters`.
        """
        return self._carry_out(self._talk.put_schedule(name, work, cron, time_zone, every))

    def schedules(self) -> list[Any]:
        """Returns all schedules that you may read, in the order of their names."""
        return self._carry_out(self._talk.schedules())

    def schedule(self, name: str) -> Any:
        """Returns a schedule with its `nextRun` and `lastRun`."""
        return self._carry_out(self._talk.schedule("GET", name))

    def pause_schedule(self, name: str) -> Any:
        """Pauses a schedule and returns it."""
        return self._carry_out(self._talk.schedule("POST", name, "/pause"))

    def resume_schedule(self, name: str) -> Any:
        """Resumes a schedule and returns it. The runs that were due while it was paused are skipped."""
        return self._carry_out(self._talk.schedule("POST", name, "/resume"))

    def delete_schedule(self, name: str) -> None:
        """Deletes a schedule. A job that it has submitted keeps running."""
        self._carry_out(self._talk.schedule("DELETE", name))

    def read(self, path: str, **query: Any) -> Any:
        """Sends a request to any `GET` endpoint and returns the parsed JSON response.

        Keyword arguments become query parameters, as in `read("/jobs", limit=10)`.
        """
        return self._carry_out(self._talk.read(path, **query))

    def _carry_out(self, conversation: Conversation[T]) -> T:
        """Executes each `Send` and `Pause` that the `conversation` generator yields, and returns the generator's result."""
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
    """An SSL context that trusts only the given CA bundle, or None if there is no bundle. Raises BadRequest."""
    try:
        return connecting(ca) if ca else None
    except BadCertificates as error:
        raise BadRequest(
            f"cannot read PEM certificates from the CA bundle {ca}: {error.__cause__}"
        ) from error


def connection_to(url: str, timeout: float, tls: ssl.SSLContext | None = None) -> http.client.HTTPConnection:
    """Creates a connection without opening it. Without `tls`, HTTPS uses the system trust store."""
    target = urlsplit(url)
    # Always pass a port. Otherwise, `http.client` would take the end of an IPv6 address for one.
    if target.scheme == "https":
        return http.client.HTTPSConnection(
            target.hostname or "", target.port or 443, timeout=timeout, context=tls or system_trust()
        )
    return http.client.HTTPConnection(target.hostname or "", target.port or 80, timeout=timeout)


def unsent(error: BaseException | None) -> Response:
    """Converts a connection error to a Response with status 0. For a bad certificate or a non-TLS reply, its body says why."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return core.untrusted(error.verify_message.rstrip("."))
    if isinstance(error, ssl.SSLError) and getattr(error, "reason", None) in _NO_TLS:
        return core.untrusted("the server responded without TLS")
    return UNSENT


def exchange(step: Send, tls: ssl.SSLContext | None = None) -> Response | None:
    """Sends one request. Returns the response, None if no response arrived, or a Response with status 0 if connecting failed."""
    target = urlsplit(step.url)
    with closing(connection_to(step.url, min(step.timeout, core.CONNECTING), tls)) as connection:
        try:
            connection.connect()
        except (OSError, http.client.HTTPException) as error:
            return unsent(error)
        connection.sock.settimeout(step.timeout)
        try:
            with suppress(
                BrokenPipeError, ConnectionResetError
            ):  # a server may reject a large body before it has received all of it
                connection.request(
                    step.method, target.path + step.path, step.body or None, dict(step.headers)
                )
            answer = connection.getresponse()
            into = step.into if answer.status == 200 else None
            body = answer.read() if into is None else b""
        except (OSError, http.client.HTTPException):
            return None
        if into is not None and not _written(answer, into):
            return None
        return Response(answer.status, body, {name.lower(): value for name, value in answer.getheaders()})


def _written(answer: http.client.HTTPResponse, file: BinaryIO) -> bool:
    """Writes the body to the file. Returns False if the body was cut off. File errors propagate, as a retry would not help."""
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
            )  # `length` counts the missing bytes; http.client raises no error for a truncated body
        file.write(piece)
