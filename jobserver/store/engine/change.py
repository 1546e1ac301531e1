"""A write that is known before it runs: statements with their values, and what the numbers of changed rows mean.

A change is also a `Work`: it can be called with a connection. On MySQL and MariaDB a whole group of changes is sent in one packet
instead, so that no transaction stays open between two messages.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, Generic, NamedTuple, TypeVar

from sqlalchemy import ColumnElement, Connection, Insert, Table, bindparam, insert, select
from sqlalchemy.exc import IntegrityError

from jobserver.store.engine.plain import PlainConnection
from jobserver.store.engine.statement import Statement

T = TypeVar("T")


class Step(NamedTuple):
    """One statement with its values. The other fields help to run steps of many changes together.

    `plain` is the same insertion without its condition. If the first step of a change has changed its row, a group in one
    transaction uses it to insert the rows of all its changes at once, before it commits.

    `turn` runs before the statement where the database locks rows; a packet runs each turn once, before all steps. It locks the
    row under whose lock the conditions are to be checked, and notes what all steps of that turn need to know. How many rows it
    changes tells nothing. These are statements of their own, because one that waits for a lock may have read the other rows
    before.

    `after_turn` is then run in the place of `statement`. Its value `ahead` says how many earlier steps of the packet lock the
    same row. A step without `after_turn` uses its turn only to get its lock in the order that all packets follow.
    """

    statement: Statement
    values: Mapping[str, Any]
    plain: Statement | None = None
    turn: tuple[Statement, ...] = ()
    after_turn: Statement | None = None


class Lock(NamedTuple):
    """A second turn for a whole change, with its values. It is skipped where the database has only one writer at a time.

    An `after_turn` statement gets the value `ahead_of_lock`, which counts the earlier changes of its packet with this lock.
    """

    turn: tuple[Statement, ...]
    values: Mapping[str, Any]


Late = dict[Statement, list[Mapping[str, Any]]]
"""Rows that a group inserts at its end, by their plain statement."""


@dataclass(frozen=True, slots=True)
class Change(Generic[T]):
    """Steps that happen all or not at all, in their order. `conclude` makes the result from the number of rows that each changed.

    `duplicate` makes the result if the first step met a key that exists; nothing has changed then. Without it that is an error,
    as it is in a later step.
    """

    steps: tuple[Step, ...]
    conclude: Callable[[Sequence[int]], T]
    duplicate: Callable[[], T] | None = None
    lock: Lock | None = None

    def then(self, *steps: Step) -> Change[T]:
        """The same change with more steps behind it."""
        return Change((*self.steps, *steps), self.conclude, self.duplicate, self.lock) if steps else self

    def exact(self) -> Change[T]:
        """The same change under the same locks, with each step's own statement instead of its `after_turn`."""
        return replace(
            self, steps=tuple(one._replace(after_turn=one.after_turn and one.statement) for one in self.steps)
        )

    def __call__(self, connection: Connection | PlainConnection, late: Late | None = None) -> T:
        """Runs the steps in the connection's transaction.

        Steps that have `plain` are added to `late`, if given, for the caller to run.
        """
        counts: list[int] = []
        if self.lock is not None and connection.dialect.name != "sqlite":
            for taken in self.lock.turn:
                taken.changed(connection, self.lock.values)
        for step in self.steps:
            if late is not None and step.plain is not None and counts:
                if counts[0]:
                    late.setdefault(step.plain, []).append(step.values)
                counts.append(counts[0])
                continue
            statement, values = step.statement, step.values
            if step.after_turn is not None and connection.dialect.name != "sqlite":
                statement, values = step.after_turn, {**values, "ahead": 0, "ahead_of_lock": 0}
                for taken in step.turn:
                    taken.changed(connection, values)
            try:
                counts.append(statement.changed(connection, values))
            except IntegrityError:
                if counts or self.duplicate is None:
                    raise
                return self.duplicate()
        return self.conclude(counts)


def insertion_where(table: Table, columns: Sequence[str], *conditions: ColumnElement[bool]) -> Statement:
    """Inserts a row, its columns as binds, if the conditions hold. With a key that exists it changes nothing.

    Conditions look at rows, never at the count of the step before (ROW_COUNT()): if the client has gone meanwhile, MariaDB counts
    -1 and goes on to the COMMIT.
    """
    row = select(*(bindparam(name, type_=table.c[name].type).label(name) for name in columns))
    return Statement(
        ignoring_duplicates(insert(table)).from_select(
            list(columns), row.where(*conditions), include_defaults=False
        )
    )


def ignoring_duplicates(insertion: Insert) -> Insert:
    """The same insertion, but it changes nothing if the key exists."""
    return (
        insertion.inline()
        .prefix_with("OR IGNORE", dialect="sqlite")
        .prefix_with("IGNORE", dialect="mysql")
        .prefix_with("IGNORE", dialect="mariadb")
    )


def one(
    statement: Statement, values: Mapping[str, Any], *, duplicate: Callable[[], bool] | None = None
) -> Change[bool]:
    """A change of one statement. Its result is whether the row was changed."""
    return Change((Step(statement, values),), changed_one, duplicate)


def changed_one(counts: Sequence[int]) -> bool:
    """Whether the first step changed its row."""
    return counts[0] == 1


def never() -> bool:
    """A `duplicate` for writes that changed nothing because their row was there before."""
    return False
