"""SQL statements that accept jobs and change their state under the owner's fence.

Each state transition is one statement, which takes effect only if the fence, the job's state and its attempt are as expected.
"""

from __future__ import annotations

import hashlib
from dataclasses import replace
from datetime import datetime
from functools import cache
from typing import Any, Final

from sqlalchemy import Connection, Select, Update, bindparam, func, null, select, update

from jobserver.model import AttemptOutcome, BinaryRef, ErrorInfo, Fence, JobRecord, JobState, OutcomeKind
from jobserver.model.access.team_limits import TO_RUN, TO_WAIT, TeamLimits
from jobserver.model.history import JobMove
from jobserver.model.lifecycle import (
    ENDABLE_JOB_STATES,
    FINAL_CONTEXT_STATES,
    UNFINISHED_JOB_STATES,
    WAITING_JOB_STATES,
    job_end_sources,
)
from jobserver.store import history, quotas
from jobserver.store.engine.change import Change, Lock, Step, changed_one
from jobserver.store.engine.statement import Statement
from jobserver.store.engine.transaction import Work
from jobserver.store.guards import among, context_in, fence_values, fenced
from jobserver.store.insertions import (
    BEGUN,
    BEGUN_LIMITED,
    ENDED,
    LOCK_CONTEXT_ROW,
    WAITING,
    WAITING_LIMITED,
    Insertions,
)
from jobserver.store.rows import (
    JOB_COLUMNS,
    REUSED,
    error_text,
    job_of,
    job_values,
    json_text,
    micros,
    storable_json,
)
from jobserver.store.tables import jobs

LISTED: Final = JOB_COLUMNS[:-1]
"""All columns of a job except its result."""

_OWN_JOB = (jobs.c.id == bindparam("job"), fenced(jobs.c.context_id))

STARTING = (
    update(jobs)
    .where(
        jobs.c.id == bindparam("job"),
        among(jobs.c.state, WAITING_JOB_STATES),
        jobs.c.attempt == bindparam("attempt_before"),
    )
    .values(
        state=JobState.RUNNING.value,
        attempt=bindparam("new_attempt"),
        # Keep the first attempt's start time, because that is the start time that clients are shown.
        started_at=func.coalesce(jobs.c.started_at, bindparam("at")),
        changed_at=bindparam("at"),
        error=null(),
    )
)
"""Starts a waiting job's next attempt. It needs a guard."""
START = Statement(STARTING.where(fenced(jobs.c.context_id)))
START_LIMITED = Statement(STARTING.where(fenced(jobs.c.context_id), quotas.room_to_run()))

RESTART = Statement(
    update(jobs)
    .where(
        *_OWN_JOB,
        among(jobs.c.state, {JobState.RUNNING}),
        jobs.c.attempt == bindparam("this_attempt"),
    )
    .values(
        state=JobState.RESTARTING.value,
        deaths=jobs.c.deaths + bindparam("new_deaths"),
        changed_at=bindparam("at"),
        error=bindparam("new_error"),
    )
)

_END_OF_CONTEXT = Statement(
    update(jobs)
    .where(
        jobs.c.context_id == bindparam("context"),
        among(jobs.c.state, UNFINISHED_JOB_STATES),
        context_in(FINAL_CONTEXT_STATES, jobs.c.context_id),
    )
    .values(
        state=JobState.ERROR.value,
        ended_at=bindparam("at"),
        changed_at=bindparam("at"),
        error=bindparam("new_error"),
    )
)


def accept(
    record: JobRecord,
    queue_limit: int,
    server: str,
    latest: BinaryRef | None = None,
    limits: TeamLimits | None = None,
) -> Change[bool]:
    """Inserts the job if its context accepts jobs, its user and team are within their limits, and its binary is not outdated.

    The result is False if a condition fails, or if the ID or the idempotency key already exists.
    """
    conditions = {"this_context": record.context_id, **conditions_of(queue_limit, latest)}
    move = JobMove(0, record.state, record.submitted_at, server)
    lock = quotas.guard(record.team, limits, TO_WAIT)
    return insertion(WAITING_LIMITED if lock else WAITING, job_values(record), conditions, move, lock=lock)


def accept_started(
    fence: Fence,
    record: JobRecord,
    queue_limit: int,
    at: datetime,
    server: str,
    latest: BinaryRef | None = None,
    cached_result: str | None = None,
    limits: TeamLimits | None = None,
) -> Change[bool]:
    """Like `accept`, but the same write also starts the job's first attempt. Only the owner of a running context can use it.

    If `cached_result` holds a cached result, the same write also finishes the job, and the team's limits do not apply.
    """
    begun = {
        **job_values(record),
        "state": JobState.RUNNING.value,
        "attempt": 1,
        "started_at": micros(at),
        "changed_at": micros(at),
    }
    conditions = {
        "this_context": record.context_id,
        **fence_values(fence),
        **conditions_of(queue_limit, latest),
    }
    move = JobMove(1, JobState.RUNNING, at, server, fence.epoch)
    if cached_result is None:
        lock = quotas.guard(record.team, limits, TO_RUN)
        return insertion(BEGUN_LIMITED if lock else BEGUN, begun, conditions, move, lock=lock)
    ended = {
        "state": JobState.FINISHED.value,
        "ended_at": micros(at),
        "outcome": OutcomeKind.FINISHED.value,
        "error": REUSED,
        "result": storable_json(cached_result),
        "reused": True,
        "warnings": None,
        "engine": None,
    }
    end = JobMove(1, JobState.FINISHED, at, server, fence.epoch)
    return insertion(ENDED, begun | ended, conditions, move, end)


def conditions_of(queue_limit: int, latest: BinaryRef | None) -> dict[str, Any]:
    name, code = (None, "") if latest is None else (latest.name, latest.type.value + latest.digest)
    return {"queue_limit": queue_limit, "latest_name": name, "latest_code": code}


def insertion(
    ways: Insertions,
    values: dict[str, Any],
    conditions: dict[str, Any],
    *moves: JobMove,
    lock: Lock | None = None,
) -> Change[bool]:
    context = values["context_id"]
    # Names the SQL variable for the context's job count. The ID is hashed, as MySQL ignores case and accents in variable names.
    unfinished = hashlib.blake2b(context.encode(), digest_size=16).hexdigest()
    known = {**values, **conditions, **(lock.values if lock else {}), "unfinished": unfinished}
    counted = ways.without_binary if conditions["latest_name"] is None else ways.counted
    insertion = Step(ways.alone, known, turn=(LOCK_CONTEXT_ROW, ways.count), after_turn=counted)
    steps = (insertion, *[history.record(values["id"], move, inserted=moves[-1].state) for move in moves])
    return Change(steps, changed_one, lock=lock)


def by_id(job_id: str) -> Work[JobRecord | None]:
    return _one(select(*JOB_COLUMNS).where(jobs.c.id == job_id))


def by_key(principal: str, key: str) -> Work[JobRecord | None]:
    return _one(select(*JOB_COLUMNS).where(jobs.c.principal == principal, jobs.c.idempotency_key == key))


def unfinished(context_id: str) -> Work[list[JobRecord]]:
    """The context's unfinished jobs in the order in which they should start: by priority, then by submission."""
    read = _many(unfinished_of(context_id))
    return lambda connection: sorted(read(connection), key=_starting_order)


def unfinished_of(context_id: str) -> Select[Any]:
    return select(*LISTED).where(jobs.c.context_id == context_id, among(jobs.c.state, UNFINISHED_JOB_STATES))


def start(
    fence: Fence,
    job_id: str,
    attempt: int,
    at: datetime,
    server: str,
    lock: Lock | None = None,
    *,
    retry: bool = False,
) -> Change[bool]:
    """Starts an attempt. If a team's `lock` is given, the team must have a free slot; see `quotas.room_to_run`."""
    values = {"attempt_before": attempt - 1, "new_attempt": attempt, "at": micros(at)}
    move = JobMove(attempt, JobState.RUNNING, at, server, fence.epoch)
    if lock is None:
        return _change(START, fence, job_id, values, move)
    limited = {**values, **lock.values, "retry": int(retry)}
    return replace(_change(START_LIMITED, fence, job_id, limited, move), lock=lock)


def finish(fence: Fence, outcome: AttemptOutcome, state: JobState, at: datetime, server: str) -> Change[bool]:
    """Ends a job and stores the outcome and result of its latest attempt, in one statement. Raises IllegalTransition."""
    move = JobMove(outcome.attempt, state, at, server, fence.epoch, history.reason_of(outcome.error))
    return _change(finish_statement(state), fence, outcome.job_id, outcome_values(outcome, state, at), move)


def outcome_values(outcome: AttemptOutcome, state: JobState, at: datetime) -> dict[str, Any]:
    """The parameters of `finishing`, except for the job's ID."""
    return {
        "this_attempt": outcome.attempt,
        "at": micros(at),
        "new_outcome": outcome.kind.value,
        "new_error": REUSED if outcome.reused else error_text(outcome.error),
        "new_reused": outcome.reused,
        "new_warnings": json_text(outcome.warnings) if outcome.warnings else None,
        "new_engine": json_text(outcome.engine.to_json()) if outcome.engine else None,
        "new_result": storable_json(outcome.result) if state is JobState.FINISHED else None,
    }


def restart(
    fence: Fence,
    job_id: str,
    attempt: int,
    died: bool,
    error: ErrorInfo | None,
    at: datetime,
    server: str,
) -> Change[bool]:
    values = {
        "this_attempt": attempt,
        "new_deaths": int(died),
        "at": micros(at),
        "new_error": error_text(error),
    }
    move = JobMove(attempt, JobState.RESTARTING, at, server, fence.epoch, history.reason_of(error))
    change = _change(RESTART, fence, job_id, values, move)
    return replace(change, steps=(*change.steps, *history.prune(job_id, attempt)))


def end_waiting(
    fence: Fence, job_id: str, state: JobState, error: ErrorInfo | None, at: datetime, server: str
) -> Change[bool]:
    """Ends a job that has no running attempt. Raises IllegalTransition."""
    statement = end_waiting_statement(state)
    values = {"job": job_id, **fence_values(fence), "at": micros(at), "new_error": error_text(error)}
    ending = Step(statement, {**values, "this_context": fence.context_id}, turn=(LOCK_CONTEXT_ROW,))
    past = {"job": job_id, **_past(at, server, fence.epoch, error)}
    return Change((ending, Step(history.RECORD_END, past)), changed_one)


def end_with_context(context_id: str, error: ErrorInfo, at: datetime, server: str) -> tuple[Step, ...]:
    """Returns steps that end a context's unfinished jobs. They take effect only as part of the write that ends the context."""
    values = {"context": context_id, "at": micros(at), "new_error": error_text(error)}
    past = {"context": context_id, **_past(at, server, None, error)}
    return Step(_END_OF_CONTEXT, values), Step(history.RECORD_END_OF_CONTEXT, past)


def _past(at: datetime, server: str, epoch: int | None, error: ErrorInfo | None) -> dict[str, Any]:
    reason = None if error is None else json_text(error.message)
    return {"at": micros(at), "server": server, "epoch": epoch, "reason": reason}


def _change(
    statement: Statement, fence: Fence, job_id: str, values: dict[str, Any], move: JobMove
) -> Change[bool]:
    """Builds a job's state change. The change locks the context's row first, to prevent a deadlock in the foreign key check."""
    parameters = {"job": job_id, "this_context": fence.context_id, **fence_values(fence), **values}
    steps = (Step(statement, parameters, turn=(LOCK_CONTEXT_ROW,)), history.record(job_id, move))
    return Change(steps, changed_one)


def _one(query: Select[Any]) -> Work[JobRecord | None]:
    def run(connection: Connection) -> JobRecord | None:
        row = connection.execute(query).one_or_none()
        return None if row is None else job_of(row)

    return run


def _many(query: Select[Any]) -> Work[list[JobRecord]]:
    return lambda connection: [job_of(row) for row in connection.execute(query)]


def _starting_order(job: JobRecord) -> tuple[int, datetime, str]:
    return (-job.spec.priority, job.submitted_at, job.id)


@cache
def finish_statement(state: JobState) -> Statement:
    return Statement(finishing(state).where(fenced(jobs.c.context_id)))


def finishing(state: JobState) -> Update:
    """Ends a job with the outcome of its latest attempt. It needs a guard."""
    sources = job_end_sources(state, ENDABLE_JOB_STATES)
    return (
        update(jobs)
        .where(
            jobs.c.id == bindparam("job"),
            among(jobs.c.state, sources),
            jobs.c.attempt == bindparam("this_attempt"),
        )
        .values(
            **_ended(state),
            outcome=bindparam("new_outcome"),
            result=bindparam("new_result"),
            reused=bindparam("new_reused"),
            warnings=bindparam("new_warnings"),
            engine=bindparam("new_engine"),
        )
    )


@cache
def end_waiting_statement(state: JobState) -> Statement:
    sources = job_end_sources(state, WAITING_JOB_STATES)
    return Statement(update(jobs).where(*_OWN_JOB, among(jobs.c.state, sources)).values(**_ended(state)))


def _ended(state: JobState) -> dict[str, Any]:
    return {
        "state": state.value,
        "ended_at": bindparam("at"),
        "changed_at": bindparam("at"),
        "error": bindparam("new_error"),
    }
