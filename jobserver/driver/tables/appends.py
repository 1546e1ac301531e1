"""Appends rows to named DataFrames, or overwrites their rows. Does not depend on Spark.

* Each append extends the version that is current at its commit, even if an update or a compaction has created it meanwhile.
* A stream's batch number is checked and stored under the same lock and in the same manifest as its rows. So is a job's
  count of appended rows (`job_records.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

from checkpoint import appends
from checkpoint.appends import BatchOutOfOrder, StreamBatch, with_batch
from checkpoint.contents import Changes, Operation
from checkpoint.manifest import NamedObject
from jobserver.driver.storage import columns
from jobserver.driver.storage.live_version import ObjectStorage, PendingSegment, WrittenSegment
from jobserver.driver.storage.versions import Versions
from jobserver.driver.tables.commits import (
    LOCK_TIMEOUT,
    Commits,
    WriteRefused,
    new_revision,
    refuse_history,
    refuse_view,
    require_identity,
    require_table,
    with_empty,
)
from jobserver.driver.tables.job_records import JobRecords
from jobserver.driver.tables.small_appends import SmallAppends
from jobserver.driver.tables.tracked_writes import count_rows
from jobserver.driver.tables.write_options import NO_OPTIONS, WriteOptions
from jobserver.model import AttemptRef
from jobserver.model.affected_rows import AffectedRows
from jobserver.model.layouts import Arrangement


class Appends:
    """Thread-safe. `read_through_views` is as in `DerivedFrames`."""

    def __init__(
        self,
        versions: Versions,
        storage: ObjectStorage,
        commits: Commits,
        job_records: JobRecords,
        small: SmallAppends,
        read_through_views: Callable[[str, Any], list[str]],
    ) -> None:
        self._versions = versions
        self._storage = storage
        self._commits = commits
        self._small = small
        self.job_records = job_records
        self._read_through_views = read_through_views

    def append(
        self,
        name: str,
        frame: Any,
        *,
        replace: bool = False,
        batch: StreamBatch | None = None,
        timeout: float = LOCK_TIMEOUT,
        once_for: AttemptRef | None = None,
        identity: str | None = None,
        options: WriteOptions = NO_OPTIONS,
    ) -> int | None:
        """Computes the rows of `frame` in the calling thread, and commits them. The columns must match the named DataFrame's."""
        table, given = self._commits.writable_schema(name), self._storage.segments.schema_of(frame)
        self._check_columns(name, options.schema or table, given)
        if (
            not replace
            and batch is None
            and options is NO_OPTIONS
            and (count := self._append_small(name, frame, given, once_for, identity))
        ):
            return count
        pending = self._commits.reserve(
            name, columns.as_nullable(given) if columns.difference(table, given) else table
        )
        if batch is None:
            pending = _distributed(pending)
        try:
            read = self.versions_read(name, frame) if replace else []
            self._storage.segments.write(pending, frame)
        except BaseException:
            self._commits.abort(pending)
            raise
        return self.commit(
            pending,
            replace=replace,
            batch=batch,
            timeout=timeout,
            read=read,
            once_for=once_for,
            identity=identity,
            options=options,
        )

    def _append_small(
        self, name: str, frame: Any, schema: str, once_for: AttemptRef | None, identity: str | None
    ) -> int:
        """Returns the number of stored rows, or 0 if they need a Spark job."""
        record = self._versions.stored.get(name)
        if record is None or (rows := self._storage.segments.small_rows(frame)) is None:
            return 0
        require_identity(record, identity)
        return rows.count if self._small.append(replace(record, schema=schema), rows, once_for) else 0

    def versions_read(self, name: str, frame: Any) -> list[str]:
        """The IDs of the versions of `name` that a query reads, also through materialized views."""
        return [*self._storage.segments.versions_read(name, frame), *self._read_through_views(name, frame)]

    def _check_columns(self, name: str, table: str, rows: str) -> None:
        """Rows may lack the columns that were added while they were computed."""
        record = self._versions.stored.get(name)
        is_table = record is not None and (record.table or any(each.revision for each in record.segments))
        if (difference := columns.difference(table, rows)) and not (
            is_table and columns.is_part_of(rows, table)
        ):
            raise WriteRefused(f"the rows do not match the columns of named DataFrame {name!r}: {difference}")

    def commit(
        self,
        pending: PendingSegment,
        *,
        replace: bool = False,
        batch: StreamBatch | None = None,
        timeout: float = LOCK_TIMEOUT,
        read: Sequence[str] = (),
        once_for: AttemptRef | None = None,
        identity: str | None = None,
        options: WriteOptions = NO_OPTIONS,
    ) -> int | None:
        """Durably adds a written segment to its DataFrame. If `replace` is set, the segment replaces all existing segments.

        If the replacement rows were computed from the DataFrame itself, `read` holds the IDs of the versions that were read.
        An append is recorded for the attempt `once_for`, and is refused if an earlier attempt has appended to the DataFrame.
        `identity` is as in `require_identity`. A write with new columns in `options` requires the table's turn.

        Returns the segment's row count, or None if `batch` was already stored. After WriteRefused, TimeoutError or
        ObjectDamaged, nothing has changed. After StoreUnavailable, the rows may or may not appear following a failover.
        """
        try:
            written = self._storage.segments.seal(pending)
            with self._commits.locked(pending.name, timeout) as record:
                refuse_view(record)
                if pending.for_table:
                    require_table(record)
                require_identity(record, identity)
                record, evolve = options.versioned(record), options.evolution_of(record)
                if not evolve and columns.difference(record.schema or "", pending.schema):
                    self._check_columns(pending.name, record.schema or "", pending.schema)
                    written = _revised(written)
                if batch is not None and _is_repeat(record, batch):
                    return None
                record = with_batch(record, batch)
                count_rows(AffectedRows.written(written.segment.rows, record.rows if replace else 0))
                if replace:
                    refuse_history(record.name, self._versions.stored)
                    self._commits.check_unchanged(record, read)
                    record, operation = with_empty(record, []), None if batch else Operation.OVERWRITE
                    if evolve:
                        evolve(record, [written.segment], written, Changes(operation=operation))
                    else:
                        self._commits.overwrite(record, written, operation)
                elif written.segment.rows or evolve:
                    operation = Operation.INSERT if evolve or not batch else None
                    changes = self.job_records.changes(operation, once_for, record.name, written.segment.rows)
                    if evolve:
                        segments = appends.segments_of(self._commits.counted(record))
                        evolve(record, [*segments, written.segment], written, changes)
                    else:
                        self._commits.extend(record, written, changes)
                elif batch is not None or options.application is not None:
                    self._commits.amend(record)
            return written.segment.rows
        finally:
            self._commits.abort(pending)


def _is_repeat(record: NamedObject, batch: StreamBatch) -> bool:
    try:
        return appends.is_repeat(record.batches, batch)
    except BatchOutOfOrder as error:
        raise WriteRefused(
            f"the stream into {record.name!r} cannot continue without losing or duplicating rows: {error}. "
            "To start a new stream, use another checkpoint location or query name"
        ) from error


def _distributed(pending: PendingSegment) -> PendingSegment:
    return replace(pending, arrangement=Arrangement.DISTRIBUTED)


def _revised(written: WrittenSegment) -> WrittenSegment:
    return replace(written, segment=replace(written.segment, revision=new_revision()))
