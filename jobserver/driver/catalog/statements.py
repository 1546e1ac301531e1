"""Executes the statements for materialized views and streaming tables, whichever client sent them (`DerivedStatements.java`)."""

from __future__ import annotations

import json
import re
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any, Protocol, cast
from weakref import WeakValueDictionary

from checkpoint.contents import Keep
from jobserver.driver.catalog import history
from jobserver.driver.catalog.upkeep import PendingUpkeep
from jobserver.driver.masking import SECRETS
from jobserver.driver.objects.named_objects import Registry
from jobserver.driver.storage.journal import Journal
from jobserver.driver.tables.commits import layout_of
from jobserver.driver.tables.derived import DerivedFrames
from jobserver.driver.tables.tables import ComputeAlteration
from jobserver.driver.threads.jobthreads import RunningAttempt, current
from jobserver.model.access.table_names import Tables, covers
from jobserver.model.ages import age_of
from jobserver.model.derived import DerivedKind, Description, StatementRefused, public_part
from jobserver.model.errors import BadRequest
from jobserver.model.schedule_times import timing_of
from jobserver.model.sql.derived_statements import (
    Alter,
    Create,
    Describe,
    Drop,
    Existing,
    Refresh,
    Show,
    Statement,
    create_text,
    parse,
)

Rows = list[list[Any]]
_COLUMNS: dict[type, str] = {
    **dict.fromkeys((Create, Refresh, Alter), "name string, kind string, mode string, reason string"),
    Drop: "name string, dropped boolean",
    Show: "name string, mode string, age_seconds double, error string",
    Describe: "property string, value string",
}
_PROBLEMS = "lost long, ambiguous long, malformed long, rescued long, unread_bytes long, problems string"


@dataclass(frozen=True, slots=True)
class Origin:
    """Who sent a statement. `session` is the caller's SparkSession in the JVM."""

    session: Any
    job_id: str
    attempt: RunningAttempt | None


class Derived(Protocol):
    """One kind of derived DataFrame. Names have their stored spelling. Changes raise StatementRefused or Spark's errors."""

    def describe(self, name: str) -> Description | None:
        """None unless `name` is of this kind. Neither waits nor uses Spark."""

    def create(self, statement: Create, origin: Origin) -> None:
        """Creates the DataFrame durably, or replaces an existing one of this kind."""

    def refresh(self, statement: Refresh, origin: Origin) -> None:
        """Recomputes an existing view, or restarts the stream of an existing table."""

    def alter(self, statement: Alter, origin: Origin) -> None:
        """Changes the properties of an existing DataFrame."""


class DerivedViews(Derived, Protocol):
    def changing(self, name: str, new: None) -> AbstractContextManager[None]:
        """Surrounds the removal of a view. Raises ValueError if that would discard its history."""

    def discardable(self, name: str) -> AbstractContextManager[None]:
        """Surrounds a statement with DISCARD HISTORY."""


class DerivedTables(Derived, Protocol):
    def alter_columns(self, name: str, compute: ComputeAlteration, origin: Origin) -> None:
        """Executes ALTER TABLE for an existing table, which may then need a new job."""

    def stopped(self, name: str) -> AbstractContextManager[None]:
        """Keeps the stream of an existing table stopped, and its offsets in place. The table then needs a new job."""


def outline(sql: str) -> str | None:
    """Responds to Spark's parser: None for one of Spark's statements, or else the JSON that `Parser.command` expects."""
    if found := history.outline(sql):
        return json.dumps(found)
    try:
        statement = parse(sql)
    except StatementRefused as refusal:
        return json.dumps([str(refusal)])
    if statement is None:
        return None
    verb, name = type(statement).__name__.upper(), "" if isinstance(statement, Show) else statement.name
    return json.dumps([verb, name, _columns(statement)])


def _columns(statement: Statement) -> str:
    has_problems = isinstance(statement, Show) and statement.kind is DerivedKind.TABLE
    return _COLUMNS[type(statement)] + (f", {_PROBLEMS}" if has_problems else "")


class Statements:
    """Thread-safe. `kinds` has the implementation of each kind, and `upkeep` what the owner has yet to do."""

    def __init__(
        self,
        registry: Registry,
        derived: DerivedFrames,
        alter_table: Callable[[str, ComputeAlteration], None],
        journal: Journal | None,
        kinds: Mapping[DerivedKind, Derived],
    ) -> None:
        self._registry, self._derived, self._alter_table = registry, derived, alter_table
        self._lock = threading.Lock()
        self._turns: WeakValueDictionary[str, threading.RLock] = WeakValueDictionary()
        self._kinds = kinds
        self._views = cast(DerivedViews, kinds.get(DerivedKind.VIEW))
        self.upkeep = PendingUpkeep(journal, self.describe, derived.is_loaded)

    def describe(self, name: str) -> Description | None:
        """None unless the named object is a materialized view or a streaming table."""
        return next(filter(None, (kind.describe(name) for kind in self._kinds.values())), None)

    def with_description(self, shown: dict[str, Any]) -> dict[str, Any]:
        """Adds the key `derived` to the description of a named object, if it applies."""
        found = self.describe(shown["name"])
        return shown if found is None else {**shown, "derived": _masked(found).shown()}

    def execute(self, sql: str, session: Any, tables: Tables | None) -> Rows:
        """Returns the statement's result. `tables` restricts SHOW and DESCRIBE. Raises StatementRefused or Spark's errors."""
        statement, attempt = parse(sql), current()
        assert statement is not None
        if isinstance(statement, Show):
            return self._show(statement, tables)
        if isinstance(statement, Describe):
            return self._describe(statement, tables)
        if attempt is None:
            raise StatementRefused(f"Only a running job or statement can change a {statement.kind}.")
        if attempt.rebuilds is not None:
            return []  # the job's original run has executed the statement
        permit = self._views.discardable(statement.name) if statement.discards_history else nullcontext()
        with self._turn(statement.name), permit:
            statement = replace(statement, name=self._spelling(statement.name))
            if isinstance(statement, Drop):
                return [[statement.name, self._drop(statement, attempt)]]
            self._change(statement, Origin(session, attempt.ref.job_id, attempt))
            found = self._existing(statement.kind, statement.name)
            reason = SECRETS.text(found.reason)
            if warning := self._derived.retention_warning(statement.name):
                attempt.warn(warning)
                reason += f" {warning}"
            return [[statement.name, found.kind, found.mode, reason]]

    def show_create(self, lower_name: str) -> Rows:
        """The result of SHOW CREATE TABLE. Raises StatementRefused."""
        if (found := self.describe(self._spelling(lower_name))) is None:
            raise StatementRefused(f"There is no materialized view or streaming table {lower_name}.")
        record = self._registry.record(self._spelling(lower_name))
        return [[create_text(lower_name, _masked(found), layout_of(record.table if record else None))]]

    def alter_columns(self, name: str, compute: ComputeAlteration) -> None:
        """Executes ALTER TABLE, so that the stream of a streaming table fills the new columns."""
        if (found := self.describe(name)) is None or found.stream is None:
            self._alter_table(name, compute)
            return
        job = attempt.ref.job_id if (attempt := current()) else found.created_by
        with self._turn(name.lower()), self.upkeep.after(name, job):
            cast(DerivedTables, self._kinds[found.kind]).alter_columns(
                name, compute, Origin(None, job, attempt)
            )

    @contextmanager
    def renaming(self, name: str, new_name: str) -> Iterator[None]:
        """Surrounds every rename, so that the stream of a streaming table continues under the new name."""
        first, second = sorted((name.lower(), new_name))
        with self._turn(first), self._turn(second):
            if (found := self.describe(name)) is None or found.stream is None:
                yield
                return
            parse(f"DESCRIBE STREAMING TABLE {new_name}")  # refuses a name that these statements cannot use
            job = attempt.ref.job_id if (attempt := current()) else found.created_by
            tables = cast(DerivedTables, self._kinds[found.kind])
            with self.upkeep.after(new_name, job), self.upkeep.after(name, job), tables.stopped(name):
                yield

    @contextmanager
    def removing(self, name: str) -> Iterator[None]:
        """Surrounds every removal of a named object, so that its stream, its schedule and its history end with it."""
        if (found := self.describe(name)) is None or not (found.schedule or found.stream):
            has_history = found and found.kind is DerivedKind.VIEW and found.properties
            with self._views.changing(name, None) if has_history else nullcontext():
                yield
            return
        with self._turn(name.lower()), self.upkeep.after(name, found.created_by):
            yield

    def _change(self, statement: Create | Refresh | Alter, origin: Origin) -> None:
        name, before = statement.name, self.describe(statement.name)
        schedule = (before and before.schedule) or (isinstance(statement, Create) and statement.schedule)
        if not isinstance(statement, Create):
            self._existing(statement.kind, name)
        elif not self._must_create(statement, origin):
            return
        if isinstance(statement, Refresh) and statement.full and statement.kind is DerivedKind.TABLE:
            self._derived.check_return(name)
        kind, needed = self._kinds[statement.kind], bool(schedule) or statement.kind is DerivedKind.TABLE
        with self.upkeep.after(name, origin.job_id, needed=needed):
            if isinstance(statement, Create):
                kind.create(statement, origin)
            elif isinstance(statement, Refresh):
                kind.refresh(statement, origin)
            else:
                kind.alter(statement, origin)

    def _must_create(self, statement: Create, origin: Origin) -> bool:
        name, before = statement.name, self.describe(statement.name)
        if (clause := statement.schedule) is not None:
            try:
                timing_of(clause.cron, clause.time_zone, clause.every, datetime.now(UTC))
            except BadRequest as error:
                raise StatementRefused(f"Invalid SCHEDULE clause: {error.message}.") from error
        if before is None or before.kind is not statement.kind:
            is_table = origin.session.catalog().tableExists(f"spark_catalog.default.`{name}`")
            if is_table or self._registry.show(name) is not None:
                what = before.kind if before else "table, view or named object"
                raise StatementRefused(
                    f"{name} already exists as a {what}. Drop it first, or choose another name."
                )
            return True
        if statement.existing is Existing.FAIL and not (
            before.created_by == origin.job_id and _is_retry(origin.attempt)
        ):
            clause_to_add = "OR REPLACE" if before.kind is DerivedKind.VIEW else "OR REFRESH"
            raise StatementRefused(
                f"The {before.kind} {name} already exists. Add {clause_to_add} or IF NOT EXISTS."
            )
        return statement.existing is Existing.REPLACE

    def _drop(self, statement: Drop, attempt: RunningAttempt) -> bool:
        if self._registry.show(statement.name) is None and (statement.if_exists or _is_retry(attempt)):
            return False
        self._existing(statement.kind, statement.name)
        self._registry.remove(statement.name, free=True, keep=Keep.DATAFRAMES)
        return True

    def _show(self, statement: Show, tables: Tables | None) -> Rows:
        pattern = "|".join(
            re.escape(part.strip()).replace(r"\*", ".*") for part in statement.pattern.split("|")
        )
        names = (name for name in self._registry.names() if re.fullmatch(pattern, name, re.IGNORECASE))
        found = (self._facts(name, tables) for name in names if covers(tables, name))
        return [
            [facts.get(column.split()[0]) for column in _columns(statement).split(",")]
            for facts in found
            if facts.get("kind") == statement.kind
        ]

    def _describe(self, statement: Describe, tables: Tables | None) -> Rows:
        name = self._spelling(statement.name)
        self._existing(statement.kind, name)
        return [[key, _text(value)] for key, value in self._facts(name, tables).items()]

    def _facts(self, name: str, tables: Tables | None) -> dict[str, Any]:
        found = self.describe(name)
        if found is None or (shown := self._registry.show(name)) is None:
            return {}
        derived, at = _masked(found).shown(), shown["changed_at"]
        return {
            "name": name,
            **(derived if tables is None else public_part(derived)),
            "changed_at": at,
            "age_seconds": at and age_of(datetime.fromisoformat(at), datetime.now(UTC)),
        }

    def _existing(self, kind: DerivedKind, name: str) -> Description:
        if (found := self.describe(name)) is not None and found.kind is kind:
            return found
        if found is None and self._registry.show(name) is None:
            raise StatementRefused(f"There is no {kind} {name}. SHOW {kind.upper()}S lists them.")
        raise StatementRefused(f"{name} is a {found.kind if found else 'named object'}, not a {kind}.")

    def _spelling(self, lower_name: str) -> str:
        known = self._registry.frame_columns(lower_name)
        return known[0] if known else lower_name

    def _turn(self, lower_name: str) -> threading.RLock:
        """The lock that orders the changes of one name."""
        with self._lock:
            return self._turns.setdefault(lower_name, threading.RLock())


def _is_retry(attempt: RunningAttempt | None) -> bool:
    return attempt is not None and attempt.ref.attempt > 1


def _masked(found: Description) -> Description:
    return replace(
        found,
        query=SECRETS.text(found.query),
        reason=SECRETS.text(found.reason),
        error=found.error and SECRETS.text(found.error),
        properties={key: SECRETS.text(value) for key, value in found.properties.items()},
    )


def _text(value: object) -> str | None:
    if isinstance(value, Mapping):
        value = [f"{key} = {item}" for key, item in value.items()]
    return ", ".join(value) if isinstance(value, list) else None if value is None else str(value)
