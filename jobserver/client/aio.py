"""The asyncio client, which sends the requests of `core` with aiohttp."""

from __future__ import annotations

import asyncio
import json
import time
import uuid
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from types import TracebackType
from typing import Any, BinaryIO, Self, TypeVar

import aiohttp
from yarl import URL

from jobserver.client import core
from jobserver.client.bundles import Files, Frame, packed
from jobserver.client.core import (
    JSON,
    PIECE,
    Conversation,
    Conversations,
    Credentials,
    EndedJob,
    FileBody,
    Pause,
    Response,
    Send,
    Token,
    Work,
)
from jobserver.client.sync import trusting, unsent
from jobserver.model.errors import BadRequest
from jobserver.model.tls import system_trust

T = TypeVar("T")
Progress = Callable[[Mapping[str, Any]], None]
_BROKEN = (TimeoutError, aiohttp.ClientError, OSError)
"""The exceptions that indicate a broken connection."""


class AsyncJobClient:
    """An asyncio client with the same arguments and methods as `JobClient`, which documents them in full.

    Use it as a context manager, `async with AsyncJobClient(urls) as client`, and await each method.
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
        self._session: aiohttp.ClientSession | None = None

    async def __aenter__(self) -> Self:
        self._session = aiohttp.ClientSession(cookie_jar=aiohttp.DummyCookieJar())
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self._session is not None:
            await self._session.close()
            self._session = None

    async def upload(self, file: str | Path, name: str | None = None) -> str:
        """Uploads a `.py`, `.zip`, `.whl`, `.egg` or `.jar` file and returns the name of the binary."""
        path = Path(file)
        names, data = core.upload_names(path, name), await asyncio.to_thread(path.read_bytes)
        for each in names:
            await self._carry_out(self._talk.upload(each, data, path.suffix.lower()))
        return names[0]

    async def submit(self, work: Work, *, key: str | None = None) -> str:
        """Submits a job and returns its ID without waiting for the result."""
        return await self._carry_out(self._talk.submit(work, key or uuid.uuid4().hex))

    async def end(
        self, job_id: str, *, seconds: float | None = None, progress: Progress | None = None
    ) -> EndedJob:
        """Waits until a job ends, even across failovers, and returns its outcome."""
        return await self._carry_out(self._talk.end(job_id, seconds, progress))

    async def run(
        self,
        work: Work,
        *,
        key: str | None = None,
        seconds: float | None = None,
        progress: Progress | None = None,
    ) -> EndedJob:
        """Submits a job, waits until it ends, and returns its outcome."""
        return await self._carry_out(self._talk.run(work, key or uuid.uuid4().hex, seconds, progress))

    async def load(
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
        """Loads a CSV, TSV, JSON, JSON Lines, Parquet, xlsx or log file as a named DataFrame, and returns the job's outcome."""
        with ExitStack() as cleanup:
            path = await asyncio.to_thread(lambda: cleanup.enter_context(packed(file, name)))
            return await self._carry_out(
                self._talk.load(path, context, name, options, key or uuid.uuid4().hex, seconds, progress)
            )

    async def drop(self, name: str, context: str) -> None:
        """Drops a table or another named object. A stored table is kept for the context's undo period."""
        await self._carry_out(self._talk.drop(name, context))

    async def result(self, job_id: str, accept: str = JSON) -> bytes:
        """Returns the result of a finished job as bytes."""
        return await self._carry_out(self._talk.result(job_id, accept))

    async def download(self, job_id: str, file: BinaryIO, accept: str = JSON) -> None:
        """Streams the result of a finished job to a file, without loading it into memory."""
        await self._carry_out(self._talk.download(job_id, file, accept))

    async def kill(self, job_id: str) -> None:
        """Kills a job."""
        await self._carry_out(self._talk.kill(job_id))

    async def jobs(
        self,
        *,
        user: str | None = None,
        context: str | None = None,
        status: str | None = None,
        limit: int = 50,
    ) -> list[Mapping[str, Any]]:
        """Returns the newest jobs that match all given filters, as `GET /jobs` lists them."""
        return list(await self.read("/jobs", user=user, context=context, status=status, limit=limit))

    async def kill_jobs(self, *, user: str | None = None, context: str | None = None) -> list[str]:
        """Kills all unfinished jobs of a user, of a context, or of a user in a context, and returns their IDs."""
        return await self._carry_out(self._talk.kill_jobs(user, context))

    async def log(self, job_id: str, offset: int = 0) -> bytes:
        """Returns the output of a job, starting at the byte position `offset`."""
        return await self._carry_out(self._talk.log(job_id, offset))

    async def profile(self, job_id: str, attempt: int | None = None) -> Any:
        """Returns where a job spent its time, its executed plans and its stages."""
        return await self._carry_out(self._talk.profile(job_id, attempt))

    async def create_context(self, name: str, settings: Mapping[str, Any] | None = None) -> None:
        """Creates a context and waits until it is running."""
        await self._carry_out(self._talk.create_context(name, settings or {}))

    async def configure_context(
        self, name: str, settings: Mapping[str, Any], *, grace: float = 30.0
    ) -> Mapping[str, Any]:
        """Changes the settings of a context, and waits until they are in effect."""
        return await self._carry_out(self._talk.configure_context(name, settings, grace))

    async def isolate_context(
        self, name: str, *, grace: float = 30.0, leave: bool = False, force: bool = False
    ) -> Mapping[str, Any]:
        """Moves a context into the isolation domain of its team, or with `leave` out of its domain."""
        return await self._carry_out(self._talk.isolate_context(name, grace, leave=leave, force=force))

    async def context_settings(self, name: str) -> Mapping[str, str]:
        """Returns the settings of a context, with secrets masked."""
        return await self._carry_out(self._talk.context_settings(name))

    async def delete_context(self, name: str, *, keep_data: bool = False, purge: bool = False) -> bool:
        """Stops a context and deletes its named objects."""
        return await self._carry_out(self._talk.delete_context(name, keep_data=keep_data, purge=purge))

    async def driver_log(self, context: str, *, lines: int = 1000, source: str = "spark") -> str:
        """Returns the last `lines` lines of the logs of a context's current and previous drivers.

        `source` is `spark` for Spark's log, or `driver` for the log of the driver's Python process.
        """
        return (await self._carry_out(self._talk.driver_log(context, lines, source, "text"))).decode()

    async def driver_logs(self, context: str, *, lines: int = 1000, source: str = "spark") -> Any:
        """Returns the same logs as a dictionary, whose `drivers` have the keys `id`, `host`, `state` and `text`."""
        return json.loads(await self._carry_out(self._talk.driver_log(context, lines, source, "json")))

    async def spark_ui_url(self, context: str) -> str:
        """Returns the URL of a context's Spark UI. Raises an error that gives the reason if there is none."""
        return await self._carry_out(self._talk.spark_ui_url(context))

    async def objects(self, context: str) -> list[Mapping[str, Any]]:
        """Returns the named objects of a context, as `GET /contexts/<name>/objects` lists them."""
        return await self._carry_out(self._talk.objects(context))

    async def discard_damaged(self, name: str, context: str) -> int:
        """Removes the segments of a named DataFrame that are known to be damaged, and returns the number of lost rows."""
        return await self._carry_out(self._talk.discard_damaged(name, context))

    async def streams(self, context: str) -> list[Mapping[str, Any]]:
        """Returns the running and recently ended streaming queries of a context, whoever started them."""
        return await self._carry_out(self._talk.streams(context))

    async def stop_stream(self, context: str, stream: str) -> Mapping[str, Any]:
        """Stops a streaming query, or clears the failure of one that has failed, and returns the query."""
        return await self._carry_out(self._talk.stop_stream(context, stream))

    async def cluster(self) -> Any:
        """Returns the cluster state from `GET /cluster`."""
        return await self._carry_out(self._talk.cluster())

    async def switchover(
        self, context: str, to: str | None = None, *, grace: float = 30.0, keep_driver: bool = False
    ) -> Mapping[str, Any]:
        """Moves a context to another server and waits until it is running there."""
        return await self._carry_out(self._talk.switchover(context, to, grace, keep_driver=keep_driver))

    async def drain(self, server: str, *, grace: float = 30.0, keep_drivers: bool = False) -> None:
        """Starts moving all contexts off a server, which then accepts no new ones."""
        await self._carry_out(self._talk.drain(server, grace, keep_drivers=keep_drivers))

    async def undrain(self, server: str) -> None:
        """Allows a drained server to accept contexts again."""
        await self._carry_out(self._talk.undrain(server))

    async def secret_status(self, *, resign: bool = False) -> Any:
        """Checks a rotation of the cluster secret. The next step is safe if the result's `problems` list is empty.

        With `resign`, first signs all checkpoints and tokens with the current secret.
        """
        return await self._carry_out(self._talk.secret_status(resign=resign))

    async def grant(
        self,
        kind: str,
        name: str,
        level: str,
        *,
        team: str | None = None,
        user: str | None = None,
        tables: str | None = None,
    ) -> Any:
        """Grants a team or user access to a resource."""
        return await self._carry_out(
            self._talk.change_access(
                "PUT", kind, "grants", name, level=level, team=team, user=user, tables=tables
            )
        )

    async def revoke_grant(
        self, kind: str, name: str, *, team: str | None = None, user: str | None = None
    ) -> Any:
        """Removes the grant of a team or user, and returns the owner and the remaining grants."""
        return await self._carry_out(
            self._talk.change_access("DELETE", kind, "grants", name, team=team, user=user)
        )

    async def assign(self, kind: str, name: str, *, team: str | None = None, user: str | None = None) -> Any:
        """Makes a team or user the owner of a resource. This requires the `*` permission."""
        return await self._carry_out(
            self._talk.change_access("PUT", kind, "owner", name, team=team, user=user)
        )

    async def create_token(self, name: str, permissions: Sequence[str], *, expires: str | None = None) -> Any:
        """Creates an API token for the current user."""
        return await self._carry_out(self._talk.create_token(name, permissions, expires))

    async def revoke_token(self, token_id: str) -> None:
        """Revokes an API token."""
        await self._carry_out(self._talk.revoke_token(token_id))

    withdraw_token = revoke_token  # the method's name in version 0.1.0

    async def put_schedule(
        self,
        name: str,
        work: Work,
        *,
        cron: str | None = None,
        time_zone: str | None = None,
        every: str | None = None,
    ) -> Any:
        """Creates or replaces a schedule that submits `work` with your permissions, and returns the schedule."""
        return await self._carry_out(self._talk.put_schedule(name, work, cron, time_zone, every))

    async def schedules(self) -> list[Any]:
        """Returns all schedules that you may read, in the order of their names."""
        return await self._carry_out(self._talk.schedules())

    async def schedule(self, name: str) -> Any:
        """Returns a schedule with its `nextRun` and `lastRun`."""
        return await self._carry_out(self._talk.schedule("GET", name))

    async def pause_schedule(self, name: str) -> Any:
        """Pauses a schedule and returns it."""
        return await self._carry_out(self._talk.schedule("POST", name, "/pause"))

    async def resume_schedule(self, name: str) -> Any:
        """Resumes a schedule and returns it. The runs that were due while it was paused are skipped."""
        return await self._carry_out(self._talk.schedule("POST", name, "/resume"))

    async def delete_schedule(self, name: str) -> None:
        """Deletes a schedule. A job that it has submitted keeps running."""
        await self._carry_out(self._talk.schedule("DELETE", name))

    async def read(self, path: str, **query: Any) -> Any:
        """Sends a request to any `GET` endpoint and returns the parsed JSON response."""
        return await self._carry_out(self._talk.read(path, **query))

    async def _carry_out(self, conversation: Conversation[T]) -> T:
        answer: Response | None = None
        try:
            while True:
                step = conversation.send(answer)
                answer = None
                if isinstance(step, Pause):
                    await asyncio.sleep(step.seconds)
                else:
                    answer = await self._exchange(step)
        except StopIteration as done:
            value: T = done.value
            return value

    async def _exchange(self, step: Send) -> Response | None:
        if self._session is None:
            raise RuntimeError("use the client inside `async with`")
        url = URL(step.url + step.path, encoded=True)
        # A download has no total timeout, as long as data keeps arriving.
        total = step.timeout if step.into is None else None
        connecting = min(step.timeout, core.CONNECTING)
        limit = aiohttp.ClientTimeout(
            total=total, connect=step.timeout, sock_connect=connecting, sock_read=step.timeout
        )
        try:
            answer = await self._session.request(
                step.method,
                url,
                data=_pieces(step.body) if isinstance(step.body, FileBody) else step.body or None,
                headers=step.headers,
                timeout=limit,
                allow_redirects=False,
                ssl=self._tls or (system_trust() if str(url).startswith("https:") else True),
            )
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as error:
            return unsent(error.__cause__)
        except _BROKEN as error:
            if isinstance(error.__cause__, BadRequest):  # raised while reading the file to upload
                raise error.__cause__ from None
            return None
        async with answer:
            into = step.into if answer.status == 200 else None
            if into is not None and not await _written(answer.content, into):
                return None
            try:
                body = await answer.read() if into is None else b""
            except _BROKEN:
                return None
            return Response(
                answer.status, body, {name.lower(): value for name, value in answer.headers.items()}
            )


async def _pieces(body: FileBody) -> AsyncIterator[bytes]:
    """Yields the chunks of an upload. The file is read in a thread, but the progress callback runs in the event loop."""
    loop, progress = asyncio.get_running_loop(), body.progress

    def report(sent: Mapping[str, Any]) -> None:
        if progress is not None:
            loop.call_soon_threadsafe(progress, sent)

    pieces = iter(replace(body, progress=report))
    while piece := await asyncio.to_thread(next, pieces, b""):
        yield piece


async def _written(content: aiohttp.StreamReader, file: BinaryIO) -> bool:
    """Writes the body to the file. Returns False if the body was cut off. File errors propagate, as a retry would not help."""
    file.seek(0)
    file.truncate()
    while True:
        try:
            piece = await content.read(PIECE)
        except _BROKEN:
            return False
        if not piece:
            return True
        await asyncio.to_thread(file.write, piece)
