"""Creates and changes streaming tables. Each change stores a new token, for which the owner starts a job (`owner/upkeep.py`)."""

from __future__ import annotations

import logging
import threading
import time
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

from checkpoint import layout
from checkpoint.copies import relocation
from checkpoint.errors import CheckpointError
from checkpoint.records import Definition, NamedObject, Retention, StreamBatch
from jobserver.driver.catalog.entries import NO_DETAILS, details_of
from jobserver.driver.catalog.statements import Derived, Origin
from jobserver.driver.ingest import column_changes, definition, source
from jobserver.driver.ingest.definition import OFFSETS, StreamingTable
from jobserver.driver.ingest.query import TableQuery
from jobserver.driver.jvm import java_classes
from jobserver.driver.masking import SECRETS
from jobserver.driver.objects.named_objects import Registry
from jobserver.driver.spark.root import Spark
from jobserver.driver.storage import build_settings, columns, frames
from jobserver.driver.storage.journal import ContextFolder
from jobserver.driver.storage.live_version import LiveVersion
from jobserver.driver.tables.commits import LOCK_TIMEOUT, Commits, layout_of
from jobserver.driver.tables.derived import DerivedFrames
from jobserver.driver.tables.rewrites import Rewrites
from jobserver.driver.tables.tables import Alteration, ComputeAlteration, Tables
from jobserver.model.derived import DerivedKind, Description, StatementRefused
from jobserver.model.layouts import NO_LAYOUT, Layout
from jobserver.model.secrets.kafka_credentials import encrypted_sql
from jobserver.model.sql.derived_statements import Alter, Create, Refresh
from jobserver.model.stream_problems import Problems
from jobserver.model.streams import StreamInfo, StreamState
from jobserver.pyspark_compat import handles

log = logging.getLogger(__name__)

START_TIME = 5.0
"""How long a table may lack a running job after a change, before its description reports that, in seconds."""
_CLEANED = "A full refresh loses the rows of all files that cleanSource has removed."


class StreamingTables:
    """Implements `statements.DerivedTables`. Thread-safe, if the statements for one name run one at a time.

    `check_views` gets a table and its new JSON schema, and returns the `views` whose columns grow with it, or raises.
    """

    def __init__(
        self,
        spark: Spark,
        registry: Registry,
        commits: Commits,
        derived: DerivedFrames,
        tables: Tables,
        rewrites: Rewrites,
        folder: ContextFolder | None,
        views: Derived,
        check_views: Callable[[str, str], list[str]],
    ) -> None:
        self._views, self._check_views = views, check_views
        self.keys = folder.keys if folder else None
        self.spark = spark
        self._registry, self._commits, self._derived = registry, commits, derived
        self._tables, self._rewrites = tables, rewrites
        self.folder = folder
        self._turns: defaultdict[str, threading.Lock] = defaultdict(threading.Lock)
        self._renaming = threading.Lock()
        self._queries: dict[str, Any] = {}
        self._running_tokens: list[str] = []
        self._observed: dict[str, tuple[int | None, str | None]] = {}
        self._start_deadlines: dict[str, float] = {}
        self._fully_refreshed_by: dict[str, object] = {}

    def find(self, name: str) -> StreamingTable | None:
        return StreamingTable.of(self._derived.definition(name))

    def describe(self, name: str) -> Description | None:
        table, record = self.find(name), self._registry.record(name)
        if table is None or record is None:
            return None
        read = source.parse(table.query)
        reason = f"It reads {read}."
        if table.is_cleaned or read.cleaning != "off":
            reason += f" {_CLEANED}"
        problems = self._problems(table)
        if problems.malformed:
            reason += f" Malformed records: {problems.malformed:,}, most recently in {problems.malformed_in}."
        error, is_starting = table.error, time.monotonic() < self._start_deadlines.get(name, 0)
        if error is None and not is_starting and table.stream not in self._running_tokens:
            error = f"The stream is not running. Unless its job is about to start, run REFRESH STREAMING TABLE `{name}`."
        return Description(
            DerivedKind.TABLE, read.masked, table.created_by, table.comment, mode="streaming", reason=reason,
            error=error, properties=table.properties(record.retention), stream=table.stream, problems=problems,
            origin=str(read),
        )  # fmt: skip

    def report(self) -> tuple[StreamInfo, ...] | None:
        """`Status.stream_tables`. Never waits. The owner would take a table that a partial list omits for dropped."""
        if (definitions := self._derived.loaded_definitions()) is None:
            return None
        return tuple(
            StreamInfo(table.id, name, StreamState.STOPPED, table_id=table.id, problems=self._problems(table))
            for name, stored in definitions.items()
            if (table := StreamingTable.of(stored))
        )

    def observe(self, token: str, unread_bytes: int | None, warning: str | None) -> None:
        """Sets the current state of the source, until the attempt for `token` ends. Does no I/O."""
        self._observed[token] = unread_bytes, warning

    def _problems(self, table: StreamingTable) -> Problems:
        unread_bytes, warning = self._observed.get(table.stream, (None, None))
        return replace(table.problems, unread_bytes=unread_bytes, warning=warning).masked(SECRETS.text)

    def create(self, statement: Create, origin: Origin) -> None:
        """An existing table keeps its rows, offsets and skipped files. Its columns may be added to and widened."""
        name, before = statement.name, self.find(statement.name)
        settings = build_settings.for_definition(self.spark, origin.session)
        table = before or StreamingTable("", {}, _new_id(), "", origin.job_id)
        text = (
            encrypted_sql(statement.query, self.keys.encrypt, substituted=True)
            if self.keys
            else statement.query
        )
        table = replace(table, query=text, settings=settings, comment=statement.comment)
        query = TableQuery(self.spark, _restarted(table), origin.attempt, self.keys)
        if before is not None and source.parse(before.query).identity != query.source.identity:
            raise StatementRefused(
                f"The source of {name} cannot change. Drop the table, and create it again."
            )
        if before is None or query.source.format == source.KAFKA or "schema" in query.source.options:
            query.inspect_source()
            if before is not None and _same_schema_options(source.parse(before.query), query.source):
                query.table = replace(query.table, schema=before.schema)  # with the changes of ALTER TABLE
        elif query.source.partition_columns not in (None, list(before.partitions)):
            raise StatementRefused(
                f"The partition columns of {name} ({', '.join(before.partitions) or 'none'}) cannot change, because "
                "they are part of its stored schema. Drop the table, and create it again."
            )
        else:
            column_changes.infer_again(query)
        empty = query.checked_empty_frame()
        schema = self._storable_schema(empty)
        if before is not None and (record := self._registry.record(name)) is not None:
            schema = column_changes.for_query(record, TableQuery(self.spark, before, origin.attempt), query)
        layout = java_classes.named(self.spark.context, "TableLayout").of(statement.layout.description())
        if objection := layout.objection(schema):
            raise StatementRefused(objection)
        retention, skipped = definition.apply(table.skipped, statement.properties, schema)
        cleans_in = self.folder.context_id if self.folder and query.source.cleaning != "off" else None
        was_cleaning = before is not None and source.parse(before.query).cleaning != "off"
        table = replace(
            query.table, skipped=skipped, cleans_in=cleans_in, is_cleaned=table.is_cleaned or was_cleaning
        )
        if before is None:
            self._start_from_scratch(name, table, empty, retention, statement.layout)
            return
        if columns.difference(self._commits.writable_schema(name), schema):
            self._change_columns(name, partial(column_changes.widened, query, schema), table, origin)
        else:
            self.update(name, table.id, lambda now: replace(table, problems=now.problems))
        self._set_retention(name, retention)
        self._set_layout(name, statement.layout)

    def _set_layout(self, name: str, layout: Layout) -> None:
        """Applies to new files only."""

        def alteration(_: LiveVersion, record: NamedObject) -> Alteration:
            details = details_of(record)
            details = replace(details, description=layout.description(details.description))
            return Alteration(record.schema or "", details, None, {})

        if (record := self._registry.record(name)) is not None and layout_of(record.table) != layout:
            self._tables.alter(name, alteration)

    def alter_columns(self, name: str, compute: ComputeAlteration, origin: Origin) -> None:
        self._change_columns(name, compute, None, origin)

    def _change_columns(
        self, name: str, compute: ComputeAlteration, given: StreamingTable | None, origin: Origin
    ) -> None:
        """Commits the columns together with the definition that fills them, which is derived unless it is `given`."""
        analyzed, views = partial(TableQuery, self.spark, attempt=origin.attempt), list[str]()

        def alteration(live: LiveVersion, record: NamedObject) -> Alteration:
            new, now = compute(live, record), self._existing(name)[0]
            if not columns.difference(record.schema or "", new.schema):
                return new
            views.extend(self._check_views(name, new.schema))
            if new.renamed:
                return new
            column_changes.check_digits(live.value, new.schema)
            table = given or column_changes.for_columns(record, new.schema, analyzed(now), analyzed)
            return (
                new
                if table == now
                else replace(new, definition=replace(_restarted(table), problems=now.problems).stored())
            )

        with self._turns[name]:
            token = self._existing(name)[0].stream
            self._tables.alter(name, alteration)
            if not self.is_current(
                name, token
            ):  # the old stream must not read what arrives after the statement
                self._stop(name)
                self._start_deadlines[name] = time.monotonic() + START_TIME
        for view in views:
            self._views.refresh(Refresh(DerivedKind.VIEW, view), origin)

    def refresh(self, statement: Refresh, origin: Origin) -> None:
        name = statement.name
        table, retention = self._existing(name)
        if not statement.full:
            self.update(name, table.id, _restarted)
            return
        # The ID starts with the job's ID, so that a retry finds its own refresh. A second one in the same attempt is no retry.
        prefix, attempt = f"{origin.job_id}-", origin.attempt and origin.attempt.ref
        is_repeated = self._fully_refreshed_by.get(name) == attempt
        self._fully_refreshed_by[name] = attempt
        if table.id.startswith(prefix) and not is_repeated:
            return
        if origin.attempt and (table.is_cleaned or source.parse(table.query).cleaning != "off"):
            origin.attempt.warn(_CLEANED)
        table = replace(_restarted(table), id=prefix + _new_id()[:8], problems=Problems(), kafka_ids={})
        empty = TableQuery(self.spark, table, origin.attempt).checked_empty_frame(
            self._commits.writable_schema(name)
        )
        self._start_from_scratch(name, table, empty, retention)

    def alter(self, statement: Alter, origin: Origin) -> None:
        name = statement.name
        table, retention = self._existing(name)
        if statement.clears_problems:
            self.update(name, table.id, lambda now: replace(now, problems=Problems()))
            return
        schema = self._commits.writable_schema(name)
        retention, skipped = definition.apply(table.properties(retention), statement.properties, schema)
        self._set_retention(name, retention)
        if skipped != table.skipped:
            self.update(name, table.id, lambda now: replace(_restarted(now), skipped=skipped))

    def update(self, name: str, table_id: str, change: Callable[[StreamingTable], StreamingTable]) -> None:
        """Commits a changed definition, unless the table has started from scratch. Raises WriteRefused if it is gone."""

        def changed(stored: Definition) -> Definition:
            table = StreamingTable.of(stored)
            return change(table).stored() if table is not None and table.id == table_id else stored

        self._derived.amend(name, changed)
        self._start_deadlines[name] = time.monotonic() + START_TIME

    @contextmanager
    def filling(self, token: str) -> Iterator[None]:
        """Surrounds an attempt of the job for `token`."""
        self._running_tokens.append(token)
        try:
            yield
        finally:
            self._running_tokens.remove(token)
            self._observed.pop(token, None)

    def start(self, name: str, token: str, start: Callable[[], Any]) -> Any:
        """Returns the StreamingQuery that `start` has started, or None if `token` is outdated."""
        with self._turns[name]:
            if not self.is_current(name, token):
                return None
            self._stop(name)
            query = self._queries[name] = start()
            return query

    @contextmanager
    def stopped(self, name: str) -> Iterator[None]:
        with self._turns[name]:
            self.update(name, self._existing(name)[0].id, _restarted)
            self._stop(name)
            with self._renaming:
                yield

    def batches(self, name: str) -> Sequence[StreamBatch]:
        return record.batches if (record := self._registry.record(name)) else ()

    def may_clean(self, table: StreamingTable) -> bool:
        """A restored copy must not remove the input of its original. Release 0.4.0 did not store `cleans_in`."""
        if table.cleans_in is None:
            return self._commits.journal.progress_of(relocation.KEY) is None
        return self.folder is not None and table.cleans_in == self.folder.context_id

    def begin_cleaning(self, name: str, table: StreamingTable) -> bool:
        """Whether the stream may remove files now. The commit is the fence: a replaced driver does not get past it."""
        self.update(name, table.id, lambda now: replace(now, is_cleaned=True))
        return self.is_current(name, table.stream)

    def is_current(self, name: str, token: str) -> bool:
        return (table := self.find(name)) is not None and table.stream == token

    def remove_unused_offsets(self) -> None:
        """Removes the Spark checkpoints of tables that were dropped or have started from scratch."""
        if self.folder is None:
            return
        files, parent = (
            self.folder.files,
            self.folder.path(layout.streaming_path(OFFSETS).rpartition("/")[0]),
        )
        try:
            stored = files.names(
                parent
            )  # list first, because a table is committed before its checkpoint exists
            with self._renaming:  # or a table could be missed under both of its names
                used = {OFFSETS + table.id for name in self._registry.names() if (table := self.find(name))}
            for folder in stored:
                if (text := layout.text_of(folder) or "").startswith(OFFSETS) and text not in used:
                    files.remove(f"{parent}/{folder}")
        except CheckpointError as error:
            log.warning("could not remove the offsets of a dropped streaming table: %s", error)

    def _start_from_scratch(
        self,
        name: str,
        table: StreamingTable,
        empty: Any,
        retention: Retention | None,
        layout: Layout = NO_LAYOUT,
    ) -> None:
        # The stream of an earlier table with this name may still be running, and must not append to the new table.
        with self._turns[name]:
            if (old := self.find(name)) is not None:
                self.update(name, old.id, _restarted)  # if the rest fails, the old table needs a new job
            self._stop(name)
            details = replace(NO_DETAILS, description=layout.description()) if layout else None
            self._derived.define(name, empty, table.stored(), retention, details)
            self._start_deadlines[name] = time.monotonic() + START_TIME
        self.remove_unused_offsets()

    def _stop(self, name: str) -> None:
        if (query := self._queries.get(name)) is not None:
            query.stop()
            del self._queries[name]

    def _existing(self, name: str) -> tuple[StreamingTable, Retention | None]:
        table, record = self.find(name), self._registry.record(name)
        if table is None or record is None:
            raise StatementRefused(f"There is no streaming table {name}.")
        return table, record.retention

    def _set_retention(self, name: str, retention: Retention | None) -> None:
        if retention != self._existing(name)[1]:
            self._rewrites.set_retention(name, retention, LOCK_TIMEOUT)

    def _storable_schema(self, frame: Any) -> str:
        try:
            frames.check_storable(self.spark, frame)
        except ValueError as error:
            raise StatementRefused(str(error)) from None
        return str(handles.java_frame(frame).schema().json())


def _same_schema_options(old: source.Source, new: source.Source) -> bool:
    return all(old.options.get(name) == new.options.get(name) for name in ("schema", "partitionColumns"))


def _new_id() -> str:
    return uuid.uuid4().hex


def _restarted(table: StreamingTable) -> StreamingTable:
    return replace(table, stream=_new_id(), error=None)
