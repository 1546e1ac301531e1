"""Creates tables, and changes the rows, columns and names of all stored DataFrames. Does not depend on Spark.

Each change takes effect in one manifest. A change of rows reads the version that is current when its turn begins, and keeps
what was appended since, so it is ordered before those appends. All methods raise the errors of `Appends.commit`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any

from checkpoint.appends import segments_of, with_files_replaced, with_segments
from checkpoint.contents import Changes, Operation
from checkpoint.index import IndexEntry
from checkpoint.manifest import Created
from checkpoint.records import VIEW, DataSegment, Definition, Kind, NamedObject, Retention, TableDetails
from jobserver.driver.storage import columns, retention
from jobserver.driver.storage.live_version import LiveVersion, ObjectStorage, WrittenSegment
from jobserver.driver.storage.options import DEFAULT_LEVEL
from jobserver.driver.storage.records import live_version_of
from jobserver.driver.storage.versions import Versions
from jobserver.driver.tables import former_columns
from jobserver.driver.tables.appends import Appends
from jobserver.driver.tables.commits import (
    LOCK_TIMEOUT,
    Commits,
    WriteRefused,
    changed_now,
    layout_of,
    new_revision,
    refuse_history,
    refuse_view,
    require_identity,
    require_table,
    with_empty,
)
from jobserver.driver.tables.derived import DerivedFrames
from jobserver.driver.tables.indexes import Indexes
from jobserver.driver.tables.tracked_writes import count_rows
from jobserver.driver.tables.turns import Turns
from jobserver.driver.tables.write_options import NO_OPTIONS, Evolve, WriteOptions
from jobserver.driver.threads.jobthreads import current
from jobserver.model import AttemptRef
from jobserver.model.affected_rows import AffectedRows
from jobserver.model.field_ids import carried_over
from jobserver.model.layouts import NO_LAYOUT, Arrangement, Layout

MAX_TRIES = 5
"""How often a change of rows is computed if overwrites, which do not wait for it, replace the rows that it has read."""


class IfExists(StrEnum):
    """What a new table does to an existing one of its name."""

    FAIL = "fail"
    APPEND = "append"  # like FAIL, because Spark turns such a write into an INSERT if it finds the table
    KEEP = "keep"
    REPLACE = "replace"


@dataclass(frozen=True, slots=True)
class NewRows:
    """The DataFrame `frame` replaces `files`, which are as in `with_files_replaced`.

    `inspect` gets the DataFrame of the written files before they are committed. It may return the table's empty partitions.
    `counts` then returns the argument of `AffectedRows.changed`.
    """

    frame: Any
    files: Mapping[str, Mapping[str, int]]
    inspect: Callable[[Any], list[Any] | None] | None = None
    counts: Callable[[], Mapping[str, int] | None] = lambda: None


@dataclass(frozen=True, slots=True)
class Alteration:
    """The result of ALTER TABLE. `frame` has all rows if the files must be rewritten. `renamed` maps old column names to new."""

    schema: str
    table: TableDetails | None
    frame: Any
    renamed: Mapping[str, str]
    definition: Definition | None = None
    """The new definition of a streaming table whose columns change."""


ComputeAlteration = Callable[[LiveVersion, NamedObject], Alteration]


class Tables:
    """Thread-safe. `admit` raises ValueError if a new name exceeds the object limit."""

    def __init__(
        self,
        versions: Versions,
        storage: ObjectStorage,
        commits: Commits,
        appends: Appends,
        derived: DerivedFrames,
        turns: Turns,
        indexes: Indexes,
        admit: Callable[[list[str]], None],
    ) -> None:
        self._versions = versions
        self._storage = storage
        self._appends = appends
        self._commits = commits
        self._derived = derived
        self._turns = turns
        self._indexes = indexes
        self._admit = admit

    def is_table(self, name: str) -> bool:
        """Whether SQL has created the object. Never waits."""
        return (record := self._versions.stored.get(name)) is not None and record.is_table

    def create(
        self,
        name: str,
        frame: Any,
        schema: str,
        table: TableDetails,
        if_exists: IfExists,
        options: WriteOptions = NO_OPTIONS,
    ) -> None:
        """Stores the rows of `frame` as a table with this JSON schema. Streams into a replaced table continue.

        If a retried job repeats a creation, the table is replaced. If that could lose rows, it is kept as it is.
        Otherwise a replaced table keeps the versions of its applications, as in Delta Lake.
        """
        record = NamedObject(
            name, Kind.DATAFRAME, "", "materialize", "sync", DEFAULT_LEVEL, schema, table=table
        )
        with _refusing():
            self._admit([name])
        read = self._appends.versions_read(name, frame)
        with self._written(name, frame, schema, layout_of(table)) as written, self._commits.lock(name):
            if "." in name and not self.is_table(name):
                self._claim(record)  # a job's DataFrame of this name is in the schema `default`
            created, attempt = None, current()
            if options.application is None:  # otherwise the version keeps a retry from repeating it
                created, if_exists = self._creation(
                    name, if_exists, written.segment.rows, replaceable=not read
                )
            if self._versions.known(name) and if_exists is IfExists.KEEP:
                return
            if (old := self._versions.stored.get(name)) is None or if_exists is not IfExists.REPLACE:
                self._claim(record)
                count_rows(AffectedRows.written(written.segment.rows))
                self._commits.overwrite(options.versioned(record), written, Operation.CREATE, created)
                return
            self._commits.writable_schema(name)
            if old.definition is not None:
                raise WriteRefused(f"{name} is a {old.definition.kind} and cannot be replaced; drop it first")
            refuse_history(name, self._versions.stored)
            if old.table and not (
                created and attempt and self._appends.job_records.left_over(name, attempt.ref)
            ):
                record = replace(record, table=replace(table, transactions=old.table.transactions))
            record = options.versioned(record)
            self._commits.check_unchanged(old, read)
            record = replace(record, version=old.version, used=old.used, batches=old.batches)
            count_rows(AffectedRows.written(written.segment.rows, old.rows))
            self._commits.overwrite(carried_over(old, record), written, Operation.REPLACE, created)

    def _creation(
        self, name: str, if_exists: IfExists, rows: int, *, replaceable: bool
    ) -> tuple[Created | None, IfExists]:
        """What to record for a retry of the calling job, and what to do if the table exists. Requires the build lock."""
        if (attempt := current()) is None or not attempt.records_tables:
            return None, if_exists
        earlier, number = self._appends.job_records.created_by(attempt.ref, name), attempt.ref.attempt
        if earlier is not None and earlier.attempt == number:
            return None, if_exists  # a retry repeats the first creation first
        created = Created(name, number, if_exists.value, rows, replaceable)
        if earlier is None or earlier.mode != if_exists or if_exists is IfExists.REPLACE:
            return created, if_exists
        if earlier.replaceable:
            attempt.warn(f"This attempt has replaced the table {name}, which an earlier attempt had created.")
            return created, IfExists.REPLACE
        attempt.warn(
            f"This attempt has kept the rows of the table {name}, which an earlier attempt had created."
        )
        self._appends.job_records.record_creation(replace(earlier, attempt=number))
        return None, IfExists.KEEP

    def change_rows(
        self,
        name: str,
        operation: Operation,
        compute: Callable[[LiveVersion], NewRows],
        once_for: AttemptRef | None,
        identity: str | None = None,
        options: WriteOptions = NO_OPTIONS,
    ) -> None:
        """Replaces the files that `compute` chooses from the current version. The last arguments are as in `Appends.commit`."""
        self._commits.writable_schema(name)
        was_table = self.is_table(name)
        with self._turns.take(name):
            for _ in range(MAX_TRIES):
                live, read = self._commits.current(name)
                if was_table:
                    require_table(read)
                require_identity(read, identity)
                new = compute(live)
                with (
                    self._written(name, new.frame, options.schema or read.schema or "") as written,
                    nullcontext(new.inspect(written.live.frame) if new.inspect else None) as empty,
                    self._indexes.without(read, new.files) as indexes,
                    self._commits.locked(name, LOCK_TIMEOUT) as now,
                ):
                    now, before = (
                        options.versioned(self._commits.counted(now)),
                        [each for each in segments_of(read) if each.rows],
                    )
                    if now.lineage_id == read.lineage_id and list(segments_of(now)[: len(before)]) == before:
                        changes = self._appends.job_records.changes(
                            operation, once_for, name, written.segment.rows
                        )
                        self._replace_files(
                            with_empty(now, empty), new, written, indexes, changes, options.evolution_of(now)
                        )
                        return
        raise WriteRefused(
            f"{name} was overwritten during each of {MAX_TRIES} tries of this statement, which has changed nothing; try again"
        )

    def _replace_files(
        self,
        record: NamedObject,
        new: NewRows,
        written: WrittenSegment,
        indexes: Mapping[str, IndexEntry],
        changes: Changes,
        evolve: Evolve | None,
    ) -> None:
        replaced = sum(rows for files in new.files.values() for rows in files.values())
        if changes.operation is Operation.UPDATE and written.segment.rows != replaced:
            raise WriteRefused(
                f"the condition gave another result each time that Spark evaluated it, so the update would lose or repeat "
                f"rows of {record.name}; nothing was changed. Use MERGE, which reads its source once"
            )
        if changes.operation is Operation.OPTIMIZE and written.segment.rows != replaced:
            raise RuntimeError(f"the new segment {written.segment.id} has the wrong number of rows")
        rows, overwrites = written.segment.rows, changes.operation is Operation.REPLACE_WHERE
        counts = {"kept": rows} if changes.operation is Operation.DELETE else new.counts()
        count_rows(AffectedRows.changed(replaced, rows, counts, overwrites=overwrites))
        if not (new.files or written.segment.rows or evolve):
            self._commits.amend(record, changes.operation)  # the acknowledgement must still pass the fence
            return
        segments = with_files_replaced(
            segments_of(record), new.files, written.segment, new_revision(), indexes
        )
        if evolve:
            evolve(
                record,
                segments,
                written,
                changes if new.files else replace(changes, operation=Operation.INSERT),
            )
            return
        self._commits.publish(
            changed_now(record), segments, [written], extends=not new.files, changes=changes
        )

    def truncate(self, name: str, no_rows: Any, partitions: list[Any] | None = None) -> None:
        """Removes all rows without reading any. `no_rows` is an empty DataFrame, and `partitions` are those that remain."""
        with self._commits.locked(name, LOCK_TIMEOUT) as record:
            refuse_view(record)
            refuse_history(name, self._versions.stored)
            with self._written(name, no_rows, record.schema or "") as written:
                count_rows(None if record.rows is None else AffectedRows(0, 0, record.rows, record.rows))
                self._commits.overwrite(with_empty(record, partitions), written, Operation.TRUNCATE)

    def alter(self, name: str, compute: ComputeAlteration) -> None:
        """Changes the columns or the details. Appends wait while files are rewritten, because they have the old columns."""
        self._commits.writable_schema(name)
        self._commits.current(name)  # makes an async version read its files
        with self._turns.take(name), self._commits.locked(name, LOCK_TIMEOUT) as old:
            refuse_view(old)
            new, old = compute(self._in_files(old), old), self._commits.counted(old)
            if columns.as_nullable(new.schema) == columns.as_nullable(old.schema or "") and new.frame is None:
                self._commits.amend(replace(old, table=new.table), Operation.ALTER)
                return
            record = _altered(old, new)
            if new.frame is not None:
                with self._written(name, new.frame, new.schema, layout_of(new.table)) as written:
                    self._commits.overwrite(record, written, Operation.CHANGE_COLUMNS)
                return
            segments, same = segments_of(old), columns.difference(old.schema or "", new.schema) is None
            if not same:
                segments = tuple(replace(each, revision=new_revision()) for each in segments)
            if any(each.revision for each in segments):
                self._storage.segments.write_schema(record, self._commits.journal.last_commit or "")
            self._commits.publish(
                changed_now(record), segments, (), extends=same, changes=Changes(operation=Operation.ALTER)
            )

    def turn(self, name: str) -> AbstractContextManager[None]:
        """For an append or an overwrite with new columns, which would make a running change of rows fail."""
        return self._turns.take(name)

    def evolve(
        self,
        compute: ComputeAlteration,
        old: NamedObject,
        segments: Sequence[DataSegment],
        written: WrittenSegment,
        changes: Changes,
    ) -> None:
        """Commits `segments` with the columns that `compute` adds, which only `written` has. Requires the turn and the lock.

        The other segments change as in `alter`. So do the history and the table's readers, if the operation is INSERT.
        """
        if old.definition is not None:
            raise WriteRefused(
                f"a write cannot add columns to the {old.definition.kind} {old.name}; use ALTER TABLE"
            )
        kept = [each for each in segments if each.rows and each.id != written.segment.id]
        if kept:
            self._commits.loaded(old)  # raises if the existing data is damaged
        with ExitStack() as stack:
            stack.callback(self._commits.journal.release, version := self._commits.journal.next_version())
            live = self._storage.segments.open(
                with_segments(old, version, kept or segments_of(self._commits.counted(old)), extends=False)
            )
            stack.callback(self._storage.discard, live)
            new, fresh = compute(live, old), [written]
            if not columns.is_part_of(self._storage.segments.schema_of(written.live.frame), new.schema):
                raise WriteRefused(
                    f"{old.name} got other columns during this write; nothing was changed. Try again"
                )
            record, segments = (
                _altered(old, new),
                [replace(each, revision=new_revision()) for each in segments],
            )
            if new.frame is not None and kept:
                fresh.append(
                    stack.enter_context(self._written(old.name, new.frame, new.schema, layout_of(new.table)))
                )
                segments = [fresh[1].segment, *(each for each in segments if each.id == written.segment.id)]
            if changes.operation is Operation.INSERT:
                changes = replace(
                    changes, operation=Operation.ALTER if new.frame is None else Operation.CHANGE_COLUMNS
                )
            self._storage.segments.write_schema(record, self._commits.journal.last_commit or "")
            self._commits.publish(changed_now(record), segments, fresh, extends=False, changes=changes)

    def rename(self, name: str, new_name: str, schema: str) -> None:
        """Gives a table the name `new_name`, which is in `schema`. No file moves."""
        self._commits.writable_schema(name)
        self._commits.current(name)  # commits an async version
        if name == new_name:
            raise WriteRefused(f"the named object {name} already exists; rename it in two steps")
        first, second = sorted((name, new_name))  # all callers take build locks in this order
        with self._turns.take(name), self._commits.lock(first), self._commits.lock(second):
            self._commits.writable_schema(name)
            old = self._commits.counted(self._versions.stored[name])
            if old.definition is not None and old.definition.kind == VIEW:
                raise WriteRefused(f"{name} is a {VIEW} and cannot be renamed")
            self._in_files(old)
            table = replace(old.table or TableDetails(schema, "{}"), schema=schema)
            record = changed_now(replace(old, name=new_name, table=table))
            self._claim(record)
            segments = [replace(each, home=each.home or name) for each in segments_of(old)]
            with self._derived.removing(name, "renamed"):
                changes = Changes(remove=[name], operation=Operation.RENAME)
                self._commits.publish(record, segments, (), extends=False, changes=changes)

    def admit(self, record: NamedObject) -> None:
        """Raises WriteRefused unless the record can be added as a new object. Requires its build lock."""
        with _refusing():
            self._admit([record.name])
        self._claim(record)

    def _in_files(self, record: NamedObject) -> LiveVersion:
        if not (live := self._commits.loaded(record)).segments:
            raise WriteRefused(
                f"{record.name} was updated during this statement, which has changed nothing; try again"
            )
        return live

    def _claim(self, record: NamedObject) -> None:
        with self._versions.lock, _refusing():
            if self._versions.known(record.name):
                raise ValueError(
                    f"a table or named object {record.name} already exists; drop it, or choose another name"
                )
            self._versions.tell_apart(live_version_of(record))

    @contextmanager
    def _written(
        self, name: str, frame: Any, schema: str, layout: Layout | None = None
    ) -> Iterator[WrittenSegment]:
        """`layout` is given if the rows begin a table anew."""
        with self._derived.segment(name, schema) as reserved:
            anew = replace(reserved, layout=layout or NO_LAYOUT, arrangement=Arrangement.DISTRIBUTED)
            self._storage.segments.write(pending := reserved if layout is None else anew, frame)
            yield self._storage.segments.seal(pending)


def _altered(old: NamedObject, new: Alteration) -> NamedObject:
    record = replace(old, schema=new.schema, table=new.table, retention=_retention_after(old, new))
    record = replace(record, definition=new.definition or old.definition)
    with _refusing():
        return carried_over(old, former_columns.noted(old, record, new.renamed), may_rename=True)


def _retention_after(record: NamedObject, new: Alteration) -> Retention | None:
    if (old := record.retention) is None:
        return None
    try:
        return retention.resolved(replace(old, column=new.renamed.get(old.column, old.column)), new.schema)
    except ValueError as error:
        text = f"the retention period of {record.name} needs the time column {old.column}; remove the period first"
        raise WriteRefused(text) from error


@contextmanager
def _refusing() -> Iterator[None]:
    try:
        yield
    except ValueError as error:
        raise WriteRefused(str(error)) from error
