"""SQL statements that accept a job: they lock its context's row, check the conditions and insert the job.

A job is inserted if its context accepts jobs, the user's queue in that context is not full, and its binary is still the latest
version. If the first attempt starts immediately, the owner's fence must also be current. If the job's team has limits, the job
must fit within them.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from functools import partial
from typing import Final

from sqlalchemy import (
    ColumnElement,
    bindparam,
    case,
    func,
    literal_column,
    select,
    text,
    true,
    update,
)

from jobserver.model import ContextState
from jobserver.model.access.team_limits import Limit
from jobserver.model.lifecycle import ACCEPTING_CONTEXT_STATES, UNFINISHED_JOB_STATES
from jobserver.store import quotas
from jobserver.store.engine.change import insertion_for
from jobserver.store.engine.statement import Statement
from jobserver.store.guards import among, confirmed, fenced
from jobserver.store.tables import binaries, contexts, jobs

_UNSET_AT_FIRST: Final = (
    "started_at",
    "ended_at",
    "outcome",
    "error",
    "result",
    "reused",
    "warnings",
    "engine",
    "replica",
)
_INSERTED: Final = [column.name for column in jobs.c if column.name not in _UNSET_AT_FIRST]


LOCK_CONTEXT_ROW = Statement(
    update(contexts).where(contexts.c.id == bindparam("this_context")).values(state=contexts.c.state),
    # An UPDATE would leave a dead row version for each job.
    postgresql=text("SELECT FROM contexts WHERE id = :this_context FOR NO KEY UPDATE"),
)
"""Locks the context's row without changing it. This serializes submissions and stop requests for a context across servers, so
each submission counts the jobs that earlier submissions inserted.
"""

_UNFINISHED = ", ".join(f"'{state.value}'" for state in sorted(UNFINISHED_JOB_STATES))
_OF_CONTEXT = f"FROM jobs WHERE context_id = :this_context AND state IN ({_UNFINISHED})"
_OF_TEAM = (
    f"FROM jobs FORCE INDEX (ix_jobs_team_state) WHERE team = :limited_team AND state IN ({_UNFINISHED})"
)
COUNT = Statement(text(f"SELECT COUNT(*) INTO @:unfinished {_OF_CONTEXT}"))
"""Stores the number of the context's unfinished jobs in an SQL session variable, for all inserts in a batch.

It runs after `LOCK_CONTEXT_ROW`. With SET instead of SELECT INTO, InnoDB would lock the counted rows and block finishing jobs.
"""
COUNT_WITH_TEAM = Statement(
    text(f"SELECT COUNT(*), (SELECT COUNT(*) {_OF_TEAM}) INTO @:unfinished, @:team_jobs {_OF_CONTEXT}")
)
"""Like COUNT, but also counts the team's unfinished jobs. It runs after both the team's and the context's rows are locked."""


@dataclass(frozen=True, slots=True)
class Insertions:
    """The variants of a job's INSERT. MySQL prepares every subquery, even one that it never evaluates, so each has a cost.

    `alone` counts the unfinished jobs itself. `counted` first estimates them, by adding the batch's earlier inserts to the total
    that `count` stored. `without_binary` is `counted` for a job whose binary needs no check.
    """

    alone: Statement
    counted: Statement
    without_binary: Statement
    count: Statement


def _insertions(
    names: list[str],
    states: Collection[ContextState],
    *guards: ColumnElement[bool],
    limit: Limit | None = None,
    recounts: bool = True,
) -> Insertions:
    """Builds the INSERTs for a context that must be in `states`. `limit` is the team's limit that the job must fit.

    The estimate can be too high. With `recounts`, the jobs are counted exactly whenever it reaches the limit.

    A failed condition makes the context ID NULL, so no row is inserted. (`history.RECORD` explains why INSERT … SELECT is not
    used.) A duplicate ID or key also inserts nothing.
    """
    context = select(contexts.c.id).where(
        contexts.c.id == bindparam("this_context"), among(contexts.c.state, states)
    )
    exact, is_short = context.where(_has_room()), text("@:unfinished + :ahead < :queue_limit")
    estimated = context.where(case((is_short, true()), else_=_has_room()) if recounts else is_short)
    of_team, estimated_of_team = (
        ([_TEAM_ROOM[limit]], [quotas.conservative_room(limit)]) if limit else ([], [])
    )
    insert = partial(insertion_for, jobs, "context_id", columns=names)
    return Insertions(
        insert(exact.where(_is_latest(), *guards, *of_team)),
        insert(estimated.where(_is_latest(), *guards, *estimated_of_team)),
        insert(estimated.where(*guards, *estimated_of_team)),
        COUNT_WITH_TEAM if limit else COUNT,
    )


def _has_room() -> ColumnElement[bool]:
    # Count all unfinished jobs of the context first, which needs only the index. Count the user's only if that reaches the limit.
    of_user = func.count(case((jobs.c.principal == bindparam("principal"), literal_column("1"))))
    return case((_below_limit(func.count(), "unfinished"), true()), else_=_below_limit(of_user, "own"))


def _below_limit(count: ColumnElement[int], name: str) -> ColumnElement[bool]:
    """MySQL requires a derived table to count jobs while inserting into `jobs`."""
    unfinished = (
        select(count.label("number"))
        .select_from(jobs)
        .where(jobs.c.context_id == bindparam("this_context"), among(jobs.c.state, UNFINISHED_JOB_STATES))
        .subquery(name)
    )
    return select(unfinished.c.number).scalar_subquery() < bindparam("queue_limit")


def _is_latest() -> ColumnElement[bool]:
    """Whether the job's binary is the latest version.

    Binaries are compared by type and digest rather than by row ID, because SQLite can reuse the ID of a deleted row.
    """
    newest = (
        select(binaries.c.type + binaries.c.digest)
        .where(binaries.c.name == bindparam("latest_name"))
        .order_by(binaries.c.id.desc())
        .limit(1)
        # Lock the binary's row, so that a concurrent deletion waits for this insert and then sees that a job needs the file.
        .with_for_update(read=True)
    )
    return func.coalesce(newest.scalar_subquery(), "") == bindparam("latest_code")


_TEAM_ROOM: Final = {
    Limit.QUEUED_JOBS: quotas.room(Limit.QUEUED_JOBS),
    Limit.RUNNING_JOBS: quotas.room_to_run("changed_at"),
}
_STARTED = [*_INSERTED, "started_at"]
_ENDED = [*_INSERTED, *(name for name in _UNSET_AT_FIRST if name != "replica")]
_WAITING = partial(_insertions, _INSERTED, ACCEPTING_CONTEXT_STATES)
# If this refuses a job, `Metadata.insert_started_job` repeats it with an exact count.
_BEGUN = partial(_insertions, _STARTED, {ContextState.RUNNING}, fenced(contexts.c.id), recounts=False)
_ON_REPLICA = partial(_insertions, [*_STARTED, "replica"], ACCEPTING_CONTEXT_STATES, confirmed(contexts.c.id))

WAITING, WAITING_LIMITED = _WAITING(), _WAITING(limit=Limit.QUEUED_JOBS)
BEGUN, BEGUN_LIMITED = _BEGUN(), _BEGUN(limit=Limit.RUNNING_JOBS)
ON_REPLICA, ON_REPLICA_LIMITED = _ON_REPLICA(), _ON_REPLICA(limit=Limit.RUNNING_JOBS)
ENDED = _insertions(_ENDED, {ContextState.RUNNING}, fenced(contexts.c.id))
