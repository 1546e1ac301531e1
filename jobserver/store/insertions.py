"""SQL statements that accept a job: they lock its context's row, check the conditions and insert the job.

A job is inserted if its context accepts jobs, the user's queue in that context is not full, and its binary is still the latest
version. If the first attempt starts immediately, the owner's fence must also be current. If the job's team has limits, the job
must fit within them.
"""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from sqlalchemy import (
    ColumnElement,
    Select,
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


def _insert(
    names: list[str], states: Collection[ContextState], *guards: ColumnElement[bool], counted: bool = False
) -> Statement:
    """Builds a job's INSERT. The context must be in `states`, the user's queue must have room, and the binary must be the latest.

    If `counted` is set, the queue length is first estimated by adding the batch's earlier inserts to the total from `COUNT`. The
    estimate can be too high, so the jobs are counted exactly whenever it reaches the limit.

    A failed condition makes the context ID NULL, so no row is inserted. (`history.RECORD` explains why INSERT … SELECT is not
    used.) A duplicate ID or key also inserts nothing. MySQL requires a derived table to count jobs while inserting into `jobs`.
    """
    # Count all unfinished jobs of the context first, which needs only the index. Count the user's only if that reaches the limit.
    of_user = func.count(case((jobs.c.principal == bindparam("principal"), literal_column("1"))))
    room = case((_below_limit(func.count(), "unfinished"), true()), else_=_below_limit(of_user, "own"))
    if counted:
        room = case((text("@:unfinished + :ahead < :queue_limit"), true()), else_=room)
    return insertion_for(jobs, "context_id", _accepting(states, room, *guards), names)


def _below_limit(count: ColumnElement[int], name: str) -> ColumnElement[bool]:
    unfinished = (
        select(count.label("number"))
        .select_from(jobs)
        .where(jobs.c.context_id == bindparam("this_context"), among(jobs.c.state, UNFINISHED_JOB_STATES))
        .subquery(name)
    )
    return select(unfinished.c.number).scalar_subquery() < bindparam("queue_limit")


def _accepting(
    states: Collection[ContextState], room: ColumnElement[bool], *guards: ColumnElement[bool]
) -> Select[Any]:
    """Selects the context's ID if the context is in one of `states`, `room` holds and the job's binary is the latest version.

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
    return select(contexts.c.id).where(
        contexts.c.id == bindparam("this_context"),
        among(contexts.c.state, states),
        room,
        func.coalesce(newest.scalar_subquery(), "") == bindparam("latest_code"),
        *guards,
    )


@dataclass(frozen=True, slots=True)
class Insertions:
    """Two variants of a job's INSERT. `alone` counts unfinished jobs itself. `counted` reads the total that `count` stored."""

    alone: Statement
    counted: Statement
    count: Statement = COUNT


INSERT = _insert(_INSERTED, ACCEPTING_CONTEXT_STATES)
INSERT_COUNTED = _insert(_INSERTED, ACCEPTING_CONTEXT_STATES, counted=True)
_STARTED = [*_INSERTED, "started_at"]
INSERT_STARTED = _insert(_STARTED, {ContextState.RUNNING}, fenced(contexts.c.id))
INSERT_STARTED_COUNTED = _insert(_STARTED, {ContextState.RUNNING}, fenced(contexts.c.id), counted=True)
_ENDED = [*_INSERTED, *(name for name in _UNSET_AT_FIRST if name != "replica")]
INSERT_ENDED = _insert(_ENDED, {ContextState.RUNNING}, fenced(contexts.c.id))
INSERT_ENDED_COUNTED = _insert(_ENDED, {ContextState.RUNNING}, fenced(contexts.c.id), counted=True)

WAITING = Insertions(INSERT, INSERT_COUNTED)
BEGUN = Insertions(INSERT_STARTED, INSERT_STARTED_COUNTED)
ENDED = Insertions(INSERT_ENDED, INSERT_ENDED_COUNTED)

INSERT_LIMITED = _insert(_INSERTED, ACCEPTING_CONTEXT_STATES, quotas.room(Limit.QUEUED_JOBS))
INSERT_LIMITED_COUNTED = _insert(
    _INSERTED, ACCEPTING_CONTEXT_STATES, quotas.conservative_room(Limit.QUEUED_JOBS), counted=True
)
_MAY_RUN = quotas.room_to_run("changed_at")
INSERT_STARTED_LIMITED = _insert(_STARTED, {ContextState.RUNNING}, fenced(contexts.c.id), _MAY_RUN)
INSERT_STARTED_LIMITED_COUNTED = _insert(
    _STARTED,
    {ContextState.RUNNING},
    fenced(contexts.c.id),
    quotas.conservative_room(Limit.RUNNING_JOBS),
    counted=True,
)

WAITING_LIMITED = Insertions(INSERT_LIMITED, INSERT_LIMITED_COUNTED, COUNT_WITH_TEAM)
BEGUN_LIMITED = Insertions(INSERT_STARTED_LIMITED, INSERT_STARTED_LIMITED_COUNTED, COUNT_WITH_TEAM)

_ON_REPLICA = partial(_insert, [*_STARTED, "replica"], ACCEPTING_CONTEXT_STATES, confirmed(contexts.c.id))
ON_REPLICA = Insertions(_ON_REPLICA(), _ON_REPLICA(counted=True))
ON_REPLICA_LIMITED = Insertions(
    _ON_REPLICA(_MAY_RUN),
    _ON_REPLICA(quotas.conservative_room(Limit.RUNNING_JOBS), counted=True),
    COUNT_WITH_TEAM,
)
