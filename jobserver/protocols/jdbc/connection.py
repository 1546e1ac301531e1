"""A JDBC connection. It is stored as a session with one entry per open operation, so any server can continue it.

The session record holds the state that a driver needs, and each entry holds a fetch position. Both are written before the
response is sent. Over HTTP, Java clients retry a call whose response was lost. Their calls have sequence numbers, so a retry
neither runs a statement twice nor skips rows. Reusing the sequence number of a closed operation starts a new operation.
"""

from __future__ import annotations

import contextlib
import hashlib
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from jobserver.api.requests.masked_values import check_unmasked
from jobserver.api.requests.statements import sql_text
from jobserver.api.requests.submissions import JobSubmitter, WaitOptions, submission
from jobserver.model import JobRecord, JobState, OnFailover
from jobserver.model.access.table_names import Tables
from jobserver.model.clients import impyla
from jobserver.model.errors import (
    BadRequest,
    CallerError,
    NotFound,
    OutcomeUnknown,
    SessionEnded,
    Unavailable,
)
from jobserver.model.jobs.operations import JDBC, Operation, operation_of
from jobserver.model.jobs.unrecorded import MAX_WAIT
from jobserver.model.sessions import Document, Entry, Session
from jobserver.model.sql.derived_statements import is_derived
from jobserver.model.sql.effects import Effect, dropped_global_view, effect_of
from jobserver.protocols.jdbc.calls import JdbcCall
from jobserver.protocols.jdbc.open_operations import OpenOperation
from jobserver.protocols.jdbc.results import Result
from jobserver.service import usage
from jobserver.service.jobs import Submission
from jobserver.service.long_inputs import processed

WAIT = 1.0
"""Seconds that GetOperationStatus waits for the job to end. Java clients cannot cancel the statement during this wait."""
JAVA_CLIENT = "Java/THttpClient"
"""The user agent of Hive's JDBC driver. Its sequence numbers only increase, whereas other clients may reuse them."""


class StatementFailed(CallerError):
    """The job of an operation has failed, or was killed."""

    def __init__(self, job: JobRecord) -> None:
        text = job.error.message if job.error else f"The job is {job.state}"
        self.error_class = job.error.error_class if job.error else ""
        self.killed = job.state is JobState.KILLED
        if self.error_class == "jobserver.DriverDied" and job.spec.on_failover is OnFailover.FAIL:
            text = (
                "The driver died while the statement was running. It is not retried "
                "automatically, so check what it has written"
            )
        super().__init__(f"{text} (job {job.id})")


@dataclass(frozen=True, slots=True)
class Page:
    """A page of fetched rows. `first_row` is zero-based, and `more` is true if further rows follow."""

    lines: list[bytes]
    first_row: int
    more: bool


@dataclass(frozen=True, slots=True)
class Connection:
    """Runs operations in a JDBC session. Each Thrift call gets its own instance.

    `sequence` is the call's Thrift sequence number, or None if that number cannot be used to detect retries. `tables` is the
    result of `usage.check_sql`.
    """

    call: JdbcCall
    session: Session
    sequence: int | None
    tables: Tables | None

    async def execute(
        self, text: str, settings: dict[str, str], timeout: int = 0, *, dbapi: bool = False
    ) -> Entry:
        """Starts a statement. `timeout` is its time limit in seconds, or 0 for none. `dbapi` is true for PyHive and impyla."""
        if text.strip():
            sql_text(text, self.call.limits)  # checks the length, before the slower checks below
        size = len(text)
        await processed(size, check_unmasked, {**settings, "the statement": text}, self.call.limits.redaction)
        self.call.service.jobs.check_settings(settings)
        await self.call.service.jobs.check_sql(text)
        effect = await processed(size, effect_of, text)
        details: dict[str, Any] = {"settings": settings, "effect": effect.value}
        if dbapi and effect is Effect.WRITE:
            details["dbapi"] = True
        requested = await processed(size, self._submission, text, details)
        if effect is Effect.WRITE:
            service, caller = self.call.service, self.call.caller
            await usage.check_context(service, caller, self.session.context_name, text)
            if self.tables is None:  # the driver refuses a DROP in a restricted statement
                if (dropped := dropped_global_view(text)) is not None:
                    await usage.admit_drop(service, caller, self.session, dropped)
                else:
                    await service.jobs.audit_drop(caller.name, self.session.context_name, text)
            if not is_derived(text):
                requested = replace(requested, on_failover=OnFailover.FAIL)
        if timeout > 0:
            requested = replace(
                requested, time_limit=min(float(timeout), requested.time_limit or float("inf"))
            )
        is_change = {"writes_rows": True, "is_change": dbapi} if impyla.is_change(text) else {}
        return await self._begin(requested, text, {"timeout": timeout > 0, **is_change})

    async def look_up(self, listing: str, patterns: dict[str, Any]) -> Entry:
        """Starts a metadata operation, such as listing schemas or tables."""
        request = self._submission(listing, {"patterns": patterns})  # takes the call's name for a write
        return await self._begin(replace(request, on_failover=OnFailover.RERUN), listing, {})

    def _submission(self, text: str, details: dict[str, Any]) -> Submission:
        """Builds the job submission for a statement. It gets the same limits and defaults as a SQL job of the REST API."""
        session, limits = self.session, self.call.limits
        if not text.strip():
            raise BadRequest("the statement is empty")
        # An administrator's groups and token do not belong with the name of another user.
        login = self.call.caller.login if self.call.caller.name == session.user else None
        plain = submission(
            {"sql": text},
            limits.job_defaults,
            WaitOptions(False, WAIT),
            JobSubmitter(session.user, team=session.team, login=login),
            limits,
        )
        known = {"user": session.user, "state": session.document["state"], "number": session.entries}
        operation = Operation(session.id, text, {**details, **known}, self.tables)
        return replace(
            plain, main_class=JDBC, sql=None, config=operation.config(), context=session.context_name
        )

    async def _begin(self, request: Submission, text: str, document: Document) -> Entry:
        service = self.call.service
        request = replace(request, job_id=service.outage_queries.new_id())

        async def recorded() -> OpenOperation:
            return OpenOperation(await self._record(request, text, document), request, is_local=False)

        async def unrecorded() -> OpenOperation | None:
            if (job := await service.outage_queries.answer(request, MAX_WAIT)) is None:
                return None
            entry = Entry(
                self.session.id, -1, secrets.token_hex(16), job.submitted_at, document, job_id=job.id
            )
            return OpenOperation(entry, request, is_local=True)

        operation = await service.database.either(recorded, unrecorded)
        if operation.is_local or (self.call.is_binary and request.on_failover == OnFailover.RERUN):
            self.call.operations.add(operation)
        return operation.entry

    async def _record(self, request: Submission, text: str, document: Document) -> Entry:
        service, number = self.call.service, self.session.entries
        key = call = _digest(f"{self.session.id} {self.sequence or secrets.token_hex()} {text}")
        job = await self._submit(request, key)
        if operation_of(job.spec.config).details.get("number", number) < number:
            # An earlier operation used this idempotency key. If that operation is open, this call retries it. Else use a new key.
            for entry in await service.sessions.entries(self.session):
                if call in (entry.key, entry.document.get("call")):
                    return entry
            key = _digest(f"{call} {number}")
            job = await self._submit(replace(request, job_id=None), key)
        try:
            return await service.sessions.append(
                self.session, {**document, "call": call}, kind="operation", key=key, job_id=job.id
            )
        except SessionEnded:
            await self._kill(job.id)
            raise
        except Unavailable as error:
            raise OutcomeUnknown(
                f"The statement is running as job {job.id}, but its status is unavailable: {error.message}"
            ) from error

    async def _submit(self, request: Submission, key: str) -> JobRecord:
        keyed = replace(request, idempotency_key=f"jdbc-{key}", request_digest=key)
        return (await self.call.service.jobs.submit(keyed)).job

    async def operation(self, key: str) -> Entry:
        """Returns an open operation. Raises NotFound."""

        async def stored() -> Entry:
            if entry := await self.call.service.sessions.entry(self.session, key):
                return entry
            raise NotFound(
                "Invalid OperationHandle: the statement was closed or belongs to another connection"
            )

        entry = await self._entry(key, stored)
        self.call.reported.job_id = entry.job_id
        return entry

    async def amend(self, entry: Entry, **fields: Any) -> Entry:
        """Sets fields of the entry's document."""

        def change(old: Entry) -> Entry:
            return replace(old, document={**old.document, **fields})

        return await self._change(entry, change)

    async def _change(self, entry: Entry, change: Callable[[Entry], Entry]) -> Entry:
        return await self._entry(
            entry.key, partial(self.call.service.sessions.change_entry, entry, change), change
        )

    async def _entry(
        self, key: str, stored: Callable[[], Awaitable[Entry]], change: Callable[[Entry], Entry] | None = None
    ) -> Entry:
        """Reads or changes an entry with `stored`. Without the database, applies `change` to this server's copy instead."""
        if (operation := self.call.operations.get(self.session.id, key)) is None:
            return await stored()

        async def local() -> Entry:
            if change is None:
                return operation.entry
            operation.is_local = True
            return change(operation.entry)

        operation.entry = await (
            local() if operation.is_local else self.call.service.database.either(stored, local)
        )
        return operation.entry

    async def job(self, entry: Entry, seconds: float) -> JobRecord:
        """Waits up to `seconds` for the job to end. Without the database, a query runs again, unless rows have been fetched."""
        service, job_id = self.call.service, entry.job_id or ""
        stored = partial(service.jobs.wait_for_end, job_id, seconds)
        operation = self.call.operations.get(self.session.id, entry.key)
        is_settled = "next" in entry.document or service.jobs.unrecorded.get(job_id)
        if operation is None or operation.is_cancelled or is_settled:
            return await stored()
        job = await service.database.either(
            stored, partial(service.outage_queries.answer, operation.request, MAX_WAIT)
        )
        if job.id != job_id:
            operation.entry, operation.is_local = replace(operation.entry, job_id=job.id), True
        return job

    async def poll(self, entry: Entry, seconds: float = WAIT) -> Result | JobState:
        """Waits up to `seconds` for the job. Returns the result, or the state of an unfinished job. Raises StatementFailed."""
        service = self.call.service
        if (result := self.call.results.kept(entry.job_id or "")) is None:
            job = await self.job(entry, seconds)
            if not job.state.final:
                return job.state
            if job.state is not JobState.FINISHED:
                raise StatementFailed(job)
            result = await self.call.results.read(service.watch, job)
        if (state := result.head.get("state")) and _is_newer(state, self.session.document):
            await service.sessions.change(
                self.session, lambda old: {**old, "state": state} if _is_newer(state, old) else old
            )
        return result

    async def result(self, entry: Entry) -> Result:
        """Waits for the result, however long it takes. Raises StatementFailed."""
        while not isinstance(found := await self.poll(entry, 30 * WAIT), Result):
            pass
        return found

    async def fetch(self, entry: Entry, result: Result, most: int, *, from_start: bool) -> Page:
        """Returns the next rows, and saves the fetch position in `entry` as [byte offset, row number]. Raises ResultTruncated."""
        known, start = entry.document, [result.start, 0]
        repeated = self.sequence is not None and known.get("sequence") == self.sequence
        at, row = start if from_start else known.get("last" if repeated else "next", start)
        lines, after = await result.lines(at, most)
        if lines or (from_start and "next" in known):
            position = {"sequence": self.sequence, "last": [at, row], "next": [after, row + len(lines)]}
            await self._change(entry, partial(self._advanced, known.get("next"), position))
        return Page(lines, row, after < result.end)

    def _advanced(self, before: list[int] | None, position: Document, entry: Entry) -> Entry:
        """Refuses a fetch that later ones have overtaken, because its client has retried it. It would skip or repeat rows."""
        is_ordered = (self.call.user_agent or "").startswith(JAVA_CLIENT)
        is_late = (
            is_ordered and self.sequence is not None and self.sequence < (entry.document.get("sequence") or 0)
        )
        if is_late or entry.document.get("next") not in (before, position["next"]):
            raise BadRequest(
                "Another call has fetched this statement's rows at the same time. Run the statement again."
            )
        return replace(entry, document={**entry.document, **position})

    async def cancel(self, entry: Entry) -> None:
        """Kills the operation's job, unless the job has already ended."""
        if self.call.results.kept(entry.job_id or "") is None:
            await self._kill(entry.job_id or "")
            if operation := self.call.operations.get(self.session.id, entry.key):
                operation.is_cancelled = True

    async def close(self, entry: Entry) -> None:
        """Cancels the operation, and deletes its entry and its cached result."""

        async def remove() -> Entry:
            await self.call.service.sessions.forget(entry)
            return entry

        await self.cancel(entry)
        await self._entry(entry.key, remove)  # without the database, the row stays until the session ends
        self.call.operations.forget(entry)
        self.call.results.forget(entry.job_id or "")

    async def _kill(self, job_id: str) -> None:
        with contextlib.suppress(NotFound):
            await self.call.service.jobs.kill(job_id, self.call.principal)


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode()).hexdigest()[:32]


def _is_newer(state: Document, document: Document) -> bool:
    return bool(state["version"] > document["state"]["version"])
