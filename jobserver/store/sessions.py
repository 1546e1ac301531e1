"""Stores client sessions. Any server may write them, so there is no fence; instead, writes are conditional and can be retried."""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping
from dataclasses import asdict
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any

from sqlalchemy import ColumnElement, Row, Select, and_, bindparam, case, func, insert, or_, select, update

from jobserver.model import ContextRecord
from jobserver.model.access.team_limits import TO_OPEN, Limit, TeamLimits, rejection
from jobserver.model.errors import SessionExists
from jobserver.model.sessions import Clocks, Dialect, Ending, Session, TimeLimits
from jobserver.store import contexts, quotas
from jobserver.store.engine.change import Change, Step, changed_one, ignoring_duplicates, never, one
from jobserver.store.engine.database import Database
from jobserver.store.engine.statement import Statement
from jobserver.store.guards import among
from jobserver.store.rows import Values, instant, json_text, micros, text_of_json
from jobserver.store.session_entries import (
    SessionEntries,
    bounded,
    check_fits,
    check_same,
    findable,
    read_back,
)
from jobserver.store.tables import session_counters as counters
from jobserver.store.tables import session_entries, sessions


class Stage(StrEnum):
    """The values of the column `state`. A session may be deleted only once it is CLEANED."""

    LIVING = "LIVING"
    ENDED = "ENDED"
    CLEANED = "CLEANED"


_ROUND = "round"
"""The name of the row in `session_counters` that holds the time when the leader last checked the session timeouts."""

_LIVES = among(sessions.c.state, {Stage.LIVING})
_THE_SESSION = update(sessions).where(sessions.c.id == bindparam("session"))
_THE_COUNTER = counters.c.name == bindparam("counter")


def _forward(column: ColumnElement[int]) -> ColumnElement[int]:
    return case((column < bindparam("at"), bindparam("at")), else_=column)


def _paused(column: ColumnElement[int]) -> ColumnElement[int]:
    moved = column + bindparam("pause")
    return case((moved < bindparam("at"), moved), else_=_forward(column))


_INSERT = Statement(
    insert(sessions).inline().values({column.name: bindparam(column.name) for column in sessions.c})
)
_INSERT_LIMITED = quotas.insertion(sessions, quotas.room(Limit.SESSIONS, Limit.CONTEXTS, Limit.DRIVER_MEMORY))
# Locks the counter's row. Without this lock, concurrent runs of _MAKE_COUNTER on an existing row take shared locks and deadlock.
_LOCK_COUNTER = Statement(update(counters).where(_THE_COUNTER).values(value=counters.c.value))
_MAKE_COUNTER = Statement(ignoring_duplicates(insert(counters)).values(name=bindparam("counter"), value=0))
_COUNT = Statement(update(counters).where(_THE_COUNTER).values(value=counters.c.value + 1))
_NUMBER = Statement(
    _THE_SESSION.values(number=select(counters.c.value).where(_THE_COUNTER).scalar_subquery())
)

_REWRITE = Statement(
    _THE_SESSION.where(sessions.c.revision + 1 == bindparam("new_revision")).values(
        revision=bindparam("new_revision"), document=bindparam("new_document")
    )
)
_HEARING = _THE_SESSION.where(_LIVES).values(
    used_at=_forward(sessions.c.used_at), heartbeat_from=_forward(sessions.c.heartbeat_from)
)
_HEARD = Statement(_HEARING)
_WORKED = Statement(_HEARING.values(idle_from=_forward(sessions.c.idle_from)))
_PAUSE = Statement(
    update(sessions)
    .where(_LIVES)
    .values({name: _paused(sessions.c[name]) for name in ("ttl_from", "idle_from", "heartbeat_from")})
)
_NOTE_ROUND = Statement(update(counters).where(_THE_COUNTER).values(value=_forward(counters.c.value)))

_ENDING = _THE_SESSION.where(_LIVES).values(
    state=Stage.ENDED.value,
    active_name=None,
    ended_at=bindparam("at"),
    ending=bindparam("how"),
    reason=bindparam("why"),
)
_END = Statement(_ENDING)
_END_UNUSED = Statement(_ENDING.where(sessions.c.idle_from == bindparam("idle")))
_CLOSE = Statement(_THE_SESSION.values(ending=Ending.CLOSED.value))
_CLEANED = Statement(
    _THE_SESSION.where(among(sessions.c.state, {Stage.ENDED})).values(state=Stage.CLEANED.value)
)

# Every call of a client finds its session, and building a query takes longer than running it.
_BY_NUMBER, _BY_NAME = (
    select(sessions)
    .where(sessions.c.dialect == bindparam("dialect"), column == bindparam("which"))
    .order_by(sessions.c.number.desc())
    .limit(1)
    for column in (sessions.c.number, sessions.c.name)
)


class SessionRows:
    """Reads and writes sessions. Raises the same errors as `Metadata`."""

    def __init__(self, database: Database, limits: TeamLimits) -> None:
        self._database = database
        self._limits = limits
        self.entries = SessionEntries(database)

    async def open(self, session: Session, context: ContextRecord | None = None) -> Session:
        """Inserts the session with the next number of its dialect. Creates `context`, if given, in the same transaction.

        Returns the new session, or the existing one with the same ID or idempotency key. Raises SessionExists, LimitReached,
        KeyReused or BadRequest.
        """
        numbering = {"session": session.id, "counter": session.dialect.value}
        memory = self._limits.memory_of_session(context.settings, session.document) if context else None
        needed = {**TO_OPEN, **(self._limits.needs_of_context(memory) if context else {})}
        lock = quotas.guard(session.team, self._limits, needed)
        steps = (
            Step(_INSERT_LIMITED, {**_values(session), **lock.values})
            if lock
            else Step(_INSERT, _values(session)),
            *(Step(statement, numbering) for statement in (_LOCK_COUNTER, _MAKE_COUNTER, _COUNT, _NUMBER)),
            *(contexts.create_with_session(context, session.id, memory) if context else ()),
        )
        no_room = await self._database.write_repeated(
            Change(steps, lambda counts: not counts[0], never, lock)
        )
        found = await read_back(self.by_id(session.id)) or await self.of_key(
            session.dialect, session.user, session.idempotency_key, session.request_digest
        )
        if found is None and no_room and (team := session.team) is not None:
            used = await self._database.read(quotas.usage(team, self._limits, needed))
            raise rejection(team, self._limits.of(team), used, needed)
        if found is None:
            raise SessionExists(
                f"a session named {session.name} already exists; close it or choose another name"
            )
        return found

    async def by_id(self, session_id: str) -> Session | None:
        return await self._newest(sessions.c.id == session_id) if findable(session_id) else None

    async def find(self, dialect: Dialect, which: int | str) -> Session | None:
        """The session with this number, or the newest with this name."""
        query = _BY_NUMBER if isinstance(which, int) else _BY_NAME
        found = await self._read(query, {"dialect": dialect.value, "which": which}) if findable(which) else []
        return next(iter(found), None)

    async def revisions(self, ids: Collection[str]) -> dict[str, int]:
        """The revision of each of these sessions that is active, by ID."""
        query = select(sessions.c.id, sessions.c.revision).where(sessions.c.id.in_(ids), _LIVES)
        rows = await self._database.read(lambda connection: connection.execute(query).all()) if ids else []
        return {row.id: row.revision for row in rows}

    async def of_key(
        self, dialect: Dialect, user: str, key: str | None, digest: str | None
    ) -> Session | None:
        """The session that the user has opened under this idempotency key. Raises KeyReused."""
        if key is None or not findable(key):
            return None
        found = await self._newest(
            sessions.c.dialect == dialect.value,
            sessions.c.principal == user,
            sessions.c.idempotency_key == key,
        )
        if found is not None:
            check_same(found.request_digest, digest)
        return found

    async def of_job(self, job_id: str) -> Session | None:
        """Returns the session that ran this job as one of its entries, or None."""
        having = select(session_entries.c.session_id).where(session_entries.c.job_id == job_id)
        return await self._newest(sessions.c.id.in_(having)) if findable(job_id) else None

    async def listed(
        self, dialect: Dialect | None, user: str | None, ended_since: datetime | None, start: int, limit: int
    ) -> tuple[list[Session], int]:
        """Returns one page of the sessions that `listing` selects, and the total number across all pages."""
        query = listing(dialect, user, ended_since)
        counting = query.with_only_columns(func.count(sessions.c.id)).order_by(None)
        page = await self._read(query.offset(bounded(start)).limit(bounded(limit))) if limit > 0 else []
        return page, await self._database.read(lambda connection: connection.execute(counting).scalar_one())

    async def not_cleaned(self) -> list[Session]:
        """Returns the active sessions, and the ended ones that still need cleanup."""
        return await self._read(select(sessions).where(among(sessions.c.state, {Stage.LIVING, Stage.ENDED})))

    async def rewrite(self, session: Session) -> bool:
        """Updates the session's JSON data (`document`), but only if the stored revision is one less than `session.revision`."""
        values = {"new_revision": session.revision, "new_document": json_text(dict(session.document))}
        return await self._database.write_repeated(one(_REWRITE, {"session": session.id, **values}))

    async def touch(self, uses: Mapping[tuple[str, bool], datetime]) -> None:
        """Records when sessions were last used. A key of `uses` is (session ID, flag): True for work, False for a heartbeat."""
        # Sorted by ID, so that two servers lock the rows in the same order and cannot deadlock.
        steps = tuple(
            Step(_WORKED if work else _HEARD, {"session": session_id, "at": micros(at)})
            for (session_id, work), at in sorted(uses.items())
        )
        await self._database.write(Change(steps, changed_one))

    async def last_round(self) -> datetime:
        """Returns when a leader last checked the session timeouts, or 1970 if none ever has."""
        query = select(counters.c.value).where(counters.c.name == _ROUND)
        return instant(await self._database.read(lambda connection: connection.scalar(query) or 0))

    async def note_round(self, at: datetime, pause: timedelta | None = None) -> None:
        """Records `at` as the time of the last check for session timeouts. `pause` postpones the timeouts of active sessions.

        Each timeout is measured from a start time. That start time moves forward by `pause`, but never past the time `at`.
        """
        values = {"counter": _ROUND, "at": micros(at), "pause": pause and pause // timedelta(microseconds=1)}
        statements = [*([_PAUSE] if pause else []), _MAKE_COUNTER, _NOTE_ROUND]
        await self._database.write(Change(tuple(Step(each, values) for each in statements), changed_one))

    async def end(
        self, session: Session, ending: Ending, reason: str, at: datetime, *, unless_used: bool = False
    ) -> bool:
        """Ends an active session and frees its name. Returns False if the session had already ended.

        `Ending.CLOSED` is recorded even if the session had already ended in another way. If `unless_used` is set, the session
        stays active if it has been used for work since the caller read it.
        """
        values = {
            "session": session.id,
            "at": micros(at),
            "how": ending.value,
            "why": json_text(reason),
            "idle": micros(session.clocks.idle),
        }
        change = one(_END_UNUSED if unless_used else _END, values)
        if ending is Ending.CLOSED and not unless_used:
            change = change.then(Step(_CLOSE, values))
        return await self._database.write_repeated(change)

    async def cleaned(self, session_id: str) -> None:
        """Records that an ended session's resources have been released."""
        await self._database.write_repeated(one(_CLEANED, {"session": session_id}))

    async def _newest(self, *conditions: ColumnElement[bool]) -> Session | None:
        query = select(sessions).where(*conditions).order_by(sessions.c.number.desc()).limit(1)
        return next(iter(await self._read(query)), None)

    async def _read(self, query: Select[Any], values: Values | None = None) -> list[Session]:
        return await self._database.read(
            lambda connection: list(map(_session_of, connection.execute(query, values)))
        )


def listing(dialect: Dialect | None, user: str | None, ended_since: datetime | None) -> Select[Any]:
    """Selects the active sessions, and those that ended since `ended_since` unless a client closed them. Oldest first."""
    shown = _LIVES
    if ended_since is not None:
        ended = among(sessions.c.state, {Stage.ENDED, Stage.CLEANED})
        lately = and_(
            ended, sessions.c.ended_at >= micros(ended_since), sessions.c.ending != Ending.CLOSED.value
        )
        shown = or_(shown, lately)
    query = select(sessions).where(shown).order_by(sessions.c.created_at, sessions.c.number, sessions.c.id)
    if dialect is not None:
        # `lower()` prevents the use of an index that starts with `dialect`, because that index would scan all past sessions.
        query = query.where(func.lower(sessions.c.dialect) == dialect.value)
    return query if user is None else query.where(sessions.c.principal == user)


def _values(session: Session) -> Values:
    check_fits("the name of a session", session.name)
    check_fits("the user's name", session.user)
    check_fits("the name of a context", session.context_name)
    check_fits("the Idempotency-Key", session.idempotency_key)
    return {
        **dict.fromkeys(("number", "ended_at", "ending", "reason")),
        "id": session.id,
        "dialect": session.dialect.value,
        "name": session.name,
        "active_name": session.name,
        "principal": session.user,
        "context_id": session.context_id,
        "context_name": session.context_name,
        "owns_context": session.owns_context,
        "state": Stage.LIVING.value,
        "created_at": micros(session.created_at),
        "used_at": micros(session.used_at),
        "ttl_from": micros(session.clocks.ttl),
        "idle_from": micros(session.clocks.idle),
        "heartbeat_from": micros(session.clocks.heartbeat),
        "entries": 0,
        "revision": 0,
        "idempotency_key": session.idempotency_key,
        "request_digest": session.request_digest,
        "team": session.team,
        "limits": json_text(asdict(session.limits)),
        "document": json_text(dict(session.document)),
    }


def _session_of(row: Row[Any]) -> Session:
    limits = json.loads(row.limits)
    return Session(
        id=row.id,
        dialect=Dialect(row.dialect),
        number=row.number,
        user=row.principal,
        context_id=row.context_id,
        context_name=row.context_name,
        created_at=instant(row.created_at),
        used_at=instant(row.used_at),
        clocks=Clocks(instant(row.ttl_from), instant(row.idle_from), instant(row.heartbeat_from)),
        name=row.name,
        owns_context=row.owns_context,
        limits=TimeLimits(limits["ttl"], limits["idle"], limits["heartbeat"]),
        document=json.loads(row.document),
        revision=row.revision,
        entries=row.entries,
        ended_at=None if row.ended_at is None else instant(row.ended_at),
        ending=None if row.ending is None else Ending(row.ending),
        reason=text_of_json(row.reason),
        idempotency_key=row.idempotency_key,
        request_digest=row.request_digest,
        team=row.team,
    )
