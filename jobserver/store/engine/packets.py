"""Group commit on MySQL and MariaDB. A transaction of `Change` objects is sent as one packet, including its COMMIT.

As a result, a frozen, partitioned or killed server never leaves the transaction open, and each group needs only one round trip.

The outcome of a failed packet depends on the error:

* there was no connection, or an error occurred before COMMIT: nothing was written;
* a statement or the COMMIT found the database server read-only: the packet is rolled back and retried once on a new connection;
* the reply was lost, COMMIT failed for any other reason, or the database server was read-only just after it: the packet may have
  been committed (OutcomeUnknown).
"""

from __future__ import annotations

import math
import random
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Any, Final

import pymysql
from sqlalchemy import Engine
from sqlalchemy.engine import Dialect
from sqlalchemy.exc import SQLAlchemyError

from jobserver.model.errors import JobServerError, OutcomeUnknown, StoreUnavailable, TooLarge
from jobserver.store.engine.change import Change
from jobserver.store.engine.mysql import CHECK_PRIMARY, READ_ONLY, WritingConnection
from jobserver.store.engine.transaction import Outcome, Work, run_alone, unavailable

CONFLICT_TRIES: Final = 5
"""Maximum number of tries for a group of writes that is rolled back because of a deadlock or a lock wait timeout."""
LARGEST_PACKET: Final = 1 << 20
"""Maximum total length of the statements in one packet, in characters. A single change may exceed it."""
BACKOFF: Final = 0.002

_DUPLICATE: Final = 1062
_CONFLICTS: Final = frozenset({1205, 1213})  # lock wait timeout; deadlock
# Errors after which even a single autocommit statement may have been committed: the commit failed or the connection was lost.
_UNCLEAR: Final = frozenset({1053, 1180, 1317, 1927, 2006, 2013, 2014, 2027})


Turn = tuple[str, ...]
"""The SQL statements that take one lock at the start of a packet. They are `Step.turn` or `Lock.turn` with the values inlined."""


class _SendStatus(Enum):
    """The outcome of sending a packet."""

    COMMITTED = auto()
    FAILED = auto()  # a statement failed; rolled back
    NOT_SENT = auto()
    READ_ONLY = auto()  # rejected by a read-only database server; rolled back
    UNKNOWN = auto()


@dataclass(frozen=True, slots=True)
class _SendResult:
    end: _SendStatus
    counts: Sequence[int] = ()
    """Rows changed by each statement that was run."""
    error: Exception | None = None

    @property
    def code(self) -> int:
        return _number(self.error)


def run_together(engine: Engine, works: Sequence[Work[Any]], *, patience: float = math.inf) -> list[Outcome]:
    """Runs a group of writes. `Change` objects share as few packets as possible, and any other write gets its own transaction.

    No transaction is started after `patience` seconds, because the callers have timed out and the next group is waiting.
    """
    deadline = time.monotonic() + patience
    outcomes: dict[int, Outcome] = {}
    changes = [(n, work) for n, work in enumerate(works) if isinstance(work, Change)]
    for packet in _packets(changes, engine.dialect, outcomes):
        _run_packet(engine, packet, outcomes, deadline)
    for n, work in enumerate(works):
        if n not in outcomes:
            outcomes[n] = _run_alone(engine, work, deadline)
    return [outcomes[n] for n in range(len(works))]


def _run_alone(engine: Engine, work: Work[Any], deadline: float) -> Outcome:
    """Runs a `Work` that is not a `Change`. Retries after a lock conflict, or if the database server is read-only.

    A connection to a read-only server is closed, so the retry uses a new connection, which may reach the new primary.
    """
    outcome = Outcome(error=too_late())
    for tries in range(CONFLICT_TRIES):
        if time.monotonic() >= deadline:
            break
        outcome = run_alone(engine, work)
        if (
            not isinstance(outcome.error, StoreUnavailable)
            or _number(outcome.error.__cause__) not in _CONFLICTS | READ_ONLY
        ):
            break
        time.sleep(random.uniform(0, BACKOFF * 2**tries))
    return outcome


def _number(error: BaseException | None) -> int:
    """Returns the database's error code, or 0 if this is not a database error."""
    arguments = error.args if isinstance(error, pymysql.MySQLError) else ()
    return arguments[0] if arguments and isinstance(arguments[0], int) else 0


@dataclass(frozen=True, slots=True)
class _Part:
    """One change in a packet: its index in the group, its SQL statements, and the locking statements that must run first."""

    place: int
    change: Change[Any]
    texts: tuple[str, ...]
    turns: frozenset[Turn]


def _packets(
    changes: Sequence[tuple[int, Change[Any]]], dialect: Dialect, outcomes: dict[int, Outcome]
) -> list[list[_Part]]:
    """Renders the changes as SQL and splits them into packets. If rendering fails, only that change fails."""
    packets: list[list[_Part]] = [[]]
    length = 0
    ahead: Counter[Turn] = Counter()
    for place, change in changes:
        try:
            part = _part(place, change, dialect, ahead)
        except (KeyError, TypeError, ValueError) as error:  # must not fail the other changes
            outcomes[place] = Outcome(error=error)
            continue
        size = sum(map(len, part.texts))
        if packets[-1] and length + size > LARGEST_PACKET:
            packets.append([])
            # Keep the counts in `ahead` across packets. Job limit checks tolerate a count that is too high, but not too low.
            length = 0
        packets[-1].append(part)
        length += size
    return [packet for packet in packets if packet]


def _part(place: int, change: Change[Any], dialect: Dialect, ahead: Counter[Turn]) -> _Part:
    """Renders the change as SQL, and counts it in `ahead`. For each lock, `ahead` holds how many changes take it so far."""
    texts: list[str] = []
    lock = change.lock
    locking = tuple(one.written_out(dialect, lock.values, _literals) for one in lock.turn) if lock else ()
    turns: set[Turn] = {locking} if locking else set()
    for step in change.steps:
        statement, values = step.statement, step.values
        turn = tuple(one.written_out(dialect, values, _literals) for one in step.turn)
        if turn:
            turns.add(turn)
        if step.after_turn is not None:
            statement, values = (
                step.after_turn,
                {**values, "ahead": ahead[turn[:1]], "ahead_of_lock": ahead[locking[:1]]},
            )
        texts.append(statement.written_out(dialect, values, _literals))
    ahead.update({turn[:1] for turn in turns})
    return _Part(place, change, tuple(texts), frozenset(turns))


def _run_packet(
    engine: Engine,
    packet: Sequence[_Part],
    outcomes: dict[int, Outcome],
    deadline: float,
    most_tries: int = CONFLICT_TRIES,
) -> None:
    """Sends the packet until each of its changes has an outcome. A change that fails is removed, and the others are resent.

    To avoid deadlocks, the packet first takes all its locks, in the same order on every server. After `most_tries` lock
    conflicts, each change is sent once on its own, so that a busy lock does not block the changes that do not need it.
    """
    left, tries = list(packet), 0
    while left:
        if time.monotonic() >= deadline:
            outcomes.update((part.place, Outcome(error=too_late())) for part in left)
            return
        # `taking[i]` is a locking statement, and `turns[i]` is the lock that this statement belongs to.
        turns = [turn for turn in sorted(frozenset().union(*(part.turns for part in left))) for _ in turn]
        taking = [text for turn in dict.fromkeys(turns) for text in turn]
        sent = _send(engine, [*taking, *(text for part in left for text in part.texts)])
        if sent.end is _SendStatus.COMMITTED:
            _conclude(left, sent.counts[len(taking) :], outcomes)
            return
        if sent.end is not _SendStatus.FAILED:
            failure = _failure(sent)
            outcomes.update((part.place, Outcome(error=failure)) for part in left)
            return
        if sent.code in _CONFLICTS and tries + 1 < most_tries:
            tries += 1
            time.sleep(random.uniform(0, BACKOFF * 2**tries))
            continue
        if sent.code in _CONFLICTS and len(left) > 1:
            for part in left:
                _run_packet(engine, [part], outcomes, deadline, most_tries=1)
            return
        for part, within in _failed(left, turns, len(sent.counts)):
            outcomes[part.place] = _refused(part, within, sent)
            left.remove(part)


def too_late() -> StoreUnavailable:
    return StoreUnavailable("the database is too busy: the write timed out before it could start")


def _conclude(parts: Sequence[_Part], counts: Sequence[int], outcomes: dict[int, Outcome]) -> None:
    at = 0
    for part in parts:
        mine = counts[at : at + len(part.texts)]
        at += len(part.texts)
        outcomes[part.place] = Outcome(value=part.change.conclude(mine))


def _failed(parts: Sequence[_Part], turns: Sequence[Turn], statement: int) -> list[tuple[_Part, int]]:
    """Maps a failed statement's packet index to (change, index in the change) pairs. A locking statement has the index -1."""
    if statement < len(turns):
        return [(part, -1) for part in parts if turns[statement] in part.turns]
    return [_part_of(parts, statement - len(turns))]


def _part_of(parts: Sequence[_Part], statement: int) -> tuple[_Part, int]:
    for part in parts:
        if statement < len(part.texts):
            return part, statement
        statement -= len(part.texts)
    raise AssertionError("an error came after the last statement")


def _refused(part: _Part, within: int, sent: _SendResult) -> Outcome:
    if sent.code == _DUPLICATE and within == 0 and part.change.duplicate is not None:
        return Outcome(value=part.change.duplicate())
    return Outcome(error=_failure(sent))


def _failure(sent: _SendResult) -> JobServerError:
    if isinstance(sent.error, TooLarge):
        return sent.error
    words = _words(sent.error)
    if sent.end is _SendStatus.UNKNOWN:
        return OutcomeUnknown(f"the database failed during a commit: {words}")
    if sent.code in _CONFLICTS:
        return StoreUnavailable(
            f"the database rolled back a write repeatedly because of lock conflicts: {words}"
        )
    return StoreUnavailable(f"the database is unavailable: {words}")


def _words(error: Exception | None) -> str:
    return unavailable(error).message.split(": ", 1)[-1] if isinstance(error, SQLAlchemyError) else str(error)


def _send(engine: Engine, statements: Sequence[str]) -> _SendResult:
    """Sends one packet as one transaction. A single statement relies on autocommit.

    If the database server is read-only, the packet is resent once, because a new connection may reach the new primary.
    """
    sent = _send_once(engine, statements)
    return _send_once(engine, statements) if sent.end is _SendStatus.READ_ONLY else sent


def _send_once(engine: Engine, statements: Sequence[str]) -> _SendResult:
    try:
        pooled = engine.raw_connection()
    except (SQLAlchemyError, pymysql.MySQLError, OSError) as error:
        return _SendResult(_SendStatus.NOT_SENT, error=error)
    connection = pooled.driver_connection
    assert isinstance(connection, WritingConnection)
    sent = _exchange(connection, statements)
    clean = sent.end is _SendStatus.COMMITTED or (sent.end is _SendStatus.FAILED and _rolled_back(connection))
    if clean:
        pooled.close()
    else:
        pooled.invalidate()  # closing the connection releases any remaining locks
    return sent


def _exchange(connection: WritingConnection, statements: Sequence[str]) -> _SendResult:
    alone = len(statements) == 1
    transaction = statements if alone else ["START TRANSACTION", *statements, "COMMIT"]
    counts: list[int] = []
    try:
        connection.query(";".join([CHECK_PRIMARY, *transaction, CHECK_PRIMARY]))
        if not alone:
            connection.next_result()  # START TRANSACTION
        for _ in statements:
            counts.append(connection.next_result())
        if not alone:
            connection.next_result()  # COMMIT
        connection.confirm_commit()
    except pymysql.MySQLError as error:
        return _SendResult(_how_it_ended(error, counts, statements), counts, error)
    except TooLarge as error:  # an oversized change has its own packet, so no other change fails
        return _SendResult(_SendStatus.FAILED, counts, error)
    except (OSError, ValueError) as error:
        return _SendResult(_SendStatus.UNKNOWN, counts, error)
    return _SendResult(_SendStatus.COMMITTED, counts)


def _how_it_ended(error: pymysql.MySQLError, counts: Sequence[int], statements: Sequence[str]) -> _SendStatus:
    """Classifies an error. If the database rejected a statement, the COMMIT that follows it in the packet did not run."""
    code = error.args[0] if error.args else 0
    replied = (isinstance(code, int) and 1000 <= code < 2000) or (isinstance(code, int) and code >= 3000)
    if not replied:
        return _SendStatus.UNKNOWN
    if code in READ_ONLY:
        return _SendStatus.READ_ONLY
    if len(statements) == 1:
        return _SendStatus.UNKNOWN if code in _UNCLEAR else _SendStatus.FAILED
    return _SendStatus.UNKNOWN if len(counts) == len(statements) else _SendStatus.FAILED


def _rolled_back(connection: pymysql.Connection[Any]) -> bool:
    try:
        connection.rollback()
    except (pymysql.MySQLError, OSError):
        return False
    return True


def _literals(values: Sequence[Any]) -> tuple[str, ...]:
    return tuple([_literal(value) for value in values])


def _literal(value: object) -> str:
    """Formats a value as an SQL literal. This quoting relies on the SQL mode and the character set that `mysql.py` sets."""
    if isinstance(value, str):
        if not value.isascii():
            value.encode()  # raises if the text cannot be encoded as UTF-8
        # Only these characters need an escape. PyMySQL's function takes many times as long for the JSON of a result.
        return "'" + value.replace("\\", "\\\\").replace("'", "''").replace("\0", "\\0") + "'"
    if isinstance(value, int):
        return repr(int(value))
    if value is None:
        return "NULL"
    if isinstance(value, float):
        return repr(value)
    raise TypeError(f"unsupported SQL parameter type {type(value).__name__}")
