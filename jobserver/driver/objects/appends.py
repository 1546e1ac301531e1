"""Appends rows to named DataFrames, and commits every other change to their segments. Does not depend on Spark.

* A segment is written without a lock. Only its commit takes the name's build lock, so no concurrent append is lost. Each append
  extends the version that is current at its commit, even if an update or a compaction has created that version meanwhile.
* The manifest is committed before readers see the new version, whatever the object's durability.
* A stream's batch number is checked and stored under the same lock and in the same manifest as its rows. So is a job's
  count of appended rows (`retried_appends.py`).
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

from checkpoint import appends, layout
from checkpoint.appends import BatchOutOfOrder, StreamBatch, segments_of, with_batch, with_segments
from checkpoint.contents import Changes, Operation
from checkpoint.errors import StoreUnavailable
from checkpoint.manifest import Appended, Created, Kind, NamedObject
from checkpoint.records import VIEW, DataSegment, Retention
from checkpoint.row_numbers import renumbered
from jobserver.driver.objects import columns, retention
from jobserver.driver.objects.held import LiveVersion, ObjectStorage, PendingSegment, WrittenSegment
from jobserver.driver.objects.journal import Journal
from jobserver.driver.objects.origins import Origin
from jobserver.driver.objects.restoration import Restoration
from jobserver.driver.objects.retried_appends import retry_refusal
from jobserver.driver.objects.seals import Seals, refuse_if_killed
from jobserver.driver.objects.versions import Versions
from jobserver.driver.threads.unkillable import UnkillableThreads
from jobserver.model import AttemptRef

LOCK_TIMEOUT = 600.0
"""How long an append waits for a running update of the same name, in seconds."""
KILL_CHECK_INTERVAL = 0.2
"""How often a waiting append checks whether its job is being killed, in seconds."""

_OTHER_STRATEGIES = {
    "none": "exists only in memory",
    "recipe": "is rebuilt from its recipe after a failover",
    "source": "is read from its source files",
}


class AppendRefused(ValueError):
    """Rows cannot be written to the named object. Nothing was changed. The message is meant for the user."""


class Appends:
    """Changes the segments of one context's DataFrames. After each commit, `changed` is called with the DataFrame's name.

    `read_through_views` is as in `DerivedFrames`.
    """

    def __init__(
        self,
        versions: Versions,
        storage: ObjectStorage,
        journal: Journal | None,
        seals: Seals,
        restoration: Restoration,
        background: UnkillableThreads,
        changed: Callable[[str], None],
        read_through_views: Callable[[str, Any], list[str]],
    ) -> None:
        self._versions = versions
        self._storage = storage
        self._checkpoint = journal
        self._seals = seals
        self._restoration = restoration
        self._background = background
        self._changed = changed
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
    ) -> int | None:
        """Writes the rows of `frame` in the calling thread, then calls `commit`. The columns must match the named DataFrame's."""
        table, given = self.check(name), self._storage.segments.schema_of(frame)
        self._check_columns(name, table, given)
        pending = self.reserve(
            name, columns.as_nullable(given) if columns.difference(table, given) else table
        )
        try:
            read = self.versions_read(name, frame) if replace else []
            self._storage.segments.write(pending, frame)
        except BaseException:
            self.abort(pending)
            raise
        return self.commit(
            pending, replace=replace, batch=batch, timeout=timeout, read=read, once_for=once_for
        )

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
            raise AppendRefused(
                f"the rows do not match the columns of named DataFrame {name!r}: {difference}"
            )

    def check(self, name: str) -> str:
        """Returns the JSON schema for new rows of `name`, or raises AppendRefused if it cannot be appended to. Does no I/O."""
        refuse_view(self._versions.stored.get(name))
        return self._segment_schema(name)

    def _segment_schema(self, name: str) -> str:
        with self._versions.lock:
            found = self._versions.held(name) or self._versions.stored.get(name)
        if found is None:
            raise AppendRefused(
                f"named DataFrame {name!r} does not exist; create it first, if need be without rows"
            )
        if found.kind != Kind.DATAFRAME or found.schema is None:
            raise AppendRefused(f"named object {name!r} is not a DataFrame, so it has no rows to change")
        if self._checkpoint is None:
            raise AppendRefused(f"named DataFrame {name!r} cannot be changed without a checkpoint store")
        if found.strategy != "materialize":
            why = _OTHER_STRATEGIES.get(found.strategy, "has no files of its own")
            raise AppendRefused(
                f"named DataFrame {name!r} has strategy {found.strategy!r} and {why}, so changes to its rows would be "
                "lost; store it with strategy 'materialize' first"
            )
        return columns.as_nullable(found.schema)

    def begin(self, name: str) -> PendingSegment:
        """Reserves a folder for a segment, or raises AppendRefused. Write Parquet files there, then call `commit` or `abort`."""
        return self.reserve(name, self._segment_schema(name))

    def reserve(self, name: str, schema: str) -> PendingSegment:
        """Like `begin`, for a DataFrame that need not exist yet."""
        segment_id = self._journal.next_version()
        try:
            url = self._journal.folder.url_to_write(layout.object_path(name, segment_id))
        except BaseException:
            self._journal.release(segment_id)
            raise
        record = self._versions.stored.get(name)
        return PendingSegment(name, segment_id, url, schema, record is not None and record.is_table)

    def abort(self, pending: PendingSegment) -> None:
        """Lets checkpoint cleanup remove the segment's files. Has no effect on a segment that was committed."""
        self._journal.release(pending.id)

    def commit(
        self,
        pending: PendingSegment,
        *,
        replace: bool = False,
        batch: StreamBatch | None = None,
        timeout: float = LOCK_TIMEOUT,
        read: Sequence[str] = (),
        once_for: AttemptRef | None = None,
    ) -> int | None:
        """Durably adds a written segment to its DataFrame. If `replace` is set, the segment replaces all existing segments.

        If the replacement rows were computed from the DataFrame itself, `read` holds the IDs of the versions that were read.
        An append is recorded for the attempt `once_for`, and is refused if an earlier attempt has appended to the DataFrame.

        Returns the segment's row count, or None if `batch` was already stored. After AppendRefused, TimeoutError or
        ObjectDamaged, nothing has changed. After StoreUnavailable, the rows may or may not appear following a failover.
        """
        try:
            written = self._storage.segments.seal(pending)
            with self.locked(pending.name, timeout) as record:
                refuse_view(record)
                if pending.for_table:
                    require_table(record)
                if columns.difference(record.schema or "", pending.schema):
                    self._check_columns(pending.name, record.schema or "", pending.schema)
                    written = _revised(written)
                if batch is not None and _is_repeat(record, batch):
                    return None
                record = with_batch(record, batch)
                if replace:
                    self.check_unchanged(record, read)
                    self.overwrite(record, written, None if batch else Operation.OVERWRITE)
                elif written.segment.rows:
                    self._extend(record, written, once_for, None if batch else Operation.INSERT)
                elif batch is not None:
                    self.amend(record)
            return written.segment.rows
        finally:
            self.abort(pending)

    def set_retention(self, name: str, wanted: Retention | None, timeout: float) -> None:
        """Sets or removes a retention period. Raises ValueError if its column is not a time column, or the errors of `commit`."""
        with self.locked(name, timeout) as record:
            refuse_view(record)
            self.amend(replace(record, retention=wanted and retention.resolved(wanted, record.schema or "")))

    def discard_damaged(self, name: str, timeout: float) -> int:
        """Commits a version without the segments that were reported and are still damaged. Returns the number of lost rows.

        Streams continue after their last batch. Raises AppendRefused if no segment is intact, or the errors of `commit`.
        """
        self.check(name)
        self._restoration.integrity.synchronize()
        damaged = self._restoration.integrity.check(name, self._versions.damaged_folders.get(name, {}))
        with self.locked(name, timeout) as record:
            if damaged.keys().isdisjoint(record.paths):
                return 0
            intact = [each for each in record.segments if each.path_in(name) not in damaged]
            if not intact:
                raise AppendRefused("it has no intact segment; overwrite, revert, refresh or delete it")
            self.publish(changed_now(record), intact, (), extends=False)
        self._restoration.integrity.check(name, damaged)  # withdraws the reports
        return sum(each.rows for each in record.segments) - sum(each.rows for each in intact)

    def current(self, name: str) -> tuple[LiveVersion, NamedObject]:
        """Returns the current version, restored if necessary, and its record with an exact row count. Raises as `commit` does."""
        with self.locked(name, LOCK_TIMEOUT) as record:
            held, record = self.loaded(record), self.counted(record)
            if not held.segments:  # an async version may still use the job's plan, not the written files
                held = self.publish(_nullable(record), segments_of(record), (), extends=True, same_data=True)
                record = self._versions.stored[name]
            return held, record

    def swap(
        self,
        record: NamedObject,
        rewritten: Mapping[tuple[str, ...], WrittenSegment],
        *,
        same_rows: bool,
    ) -> bool:
        """Replaces segments with rewritten ones. Each key of `rewritten` lists the IDs of the consecutive segments to replace.

        Rows that were appended since `record` was read are kept. Returns False and changes nothing if the segments to replace
        are gone, or if `same_rows` is false and the retention period has changed.
        """
        with self.locked(record.name, LOCK_TIMEOUT) as now:
            if (
                columns.difference(now.schema or "", record.schema or "")
                or now.lineage_id != record.lineage_id
            ):
                return False  # a rollback can bring back a segment with other files or columns
            now = self.counted(now)
            segments = _swapped(segments_of(now), {ids: each.segment for ids, each in rewritten.items()})
            if segments is None or not (same_rows or now.retention == record.retention):
                return False
            self.publish(
                _nullable(now), segments, list(rewritten.values()), extends=same_rows, same_data=True
            )
            return True

    @contextmanager
    def lock(self, name: str) -> Iterator[None]:
        """Holds the build lock of a name. Raises TimeoutError."""
        self._take_lock(name, time.monotonic() + LOCK_TIMEOUT)
        try:
            yield
        finally:
            self._versions.unlock_build(name)

    # Callers of the methods below that take a record must hold the name's build lock.

    def store(self, record: NamedObject, written: WrittenSegment | None, *, extends: bool) -> None:
        """Commits `record` with the rows of `written` after its rows, or in place of them."""
        if written is not None and not extends:
            self.overwrite(record, written)
        elif written is not None and written.segment.rows:
            self._extend(record, written, None, None)
        else:
            self.amend(record)

    def _extend(
        self,
        record: NamedObject,
        written: WrittenSegment,
        once_for: AttemptRef | None,
        operation: Operation | None,
    ) -> None:
        changes = self.changes(operation, once_for, record.name, written.segment.rows)
        self.loaded(record)  # raises if the existing data is damaged, so that the append is not acknowledged
        record = self.counted(record)
        segments = (*segments_of(record), written.segment)
        self.publish(changed_now(record), segments, [written], extends=True, changes=changes)

    def changes(self, operation: Operation | None, job: AttemptRef | None, name: str, rows: int) -> Changes:
        """What to commit beside the record. Raises AppendRefused if an earlier attempt of `job` has written to `name`."""
        if job is None:
            return Changes(operation=operation)
        before = [each for each in self._journal.appended_by(job.job_id) if each.name == name]
        if (
            not before
            and (table := self.created_by(job, name))
            and table.rows
            and table.attempt < job.attempt
        ):
            before = [
                Appended(name, table.attempt, table.rows)
            ]  # the retry may append what that attempt has created
        if refusal := retry_refusal(before, job.attempt):
            raise AppendRefused(refusal)
        total = Appended(name, job.attempt, rows + sum(each.rows for each in before))
        return Changes(appended={job.job_id: total}, operation=operation)

    def created_by(self, job: AttemptRef | None, name: str) -> Created | None:
        """The record of the table `name`, if any attempt of the job has created it since the job last saved its progress."""
        progress = self._checkpoint.progress_of(job.job_id) if job and self._checkpoint else None
        return next((table for table in progress.created if table.name == name), None) if progress else None

    def left_over(self, name: str, job: AttemptRef) -> str | None:
        """The `IfExists` with which an earlier attempt has created the table, unless `job` has repeated that."""
        table = self.created_by(job, name)
        return table.mode if table and table.attempt < job.attempt else None

    def record_creation(self, table: Created) -> None:
        """Commits that the calling attempt uses an existing table as if it had created it."""
        self._journal.commit(Changes(created=table))

    def record_stream_read(self, name: str) -> None:
        """Keeps a retry from replacing a table that its job has created, because the stream would read the same rows again."""
        jobs = map(self._journal.progress_of, self._journal.progress_keys())
        if any(table.name == name and table.replaceable for job in jobs if job for table in job.created):
            with self.lock(name):  # a retry may have just decided to replace the table
                self._journal.commit(Changes(streamed=[name]))

    def check_unchanged(self, record: NamedObject, read: Sequence[str]) -> None:
        """Refuses an overwrite that would undo an append, update or rollback that followed one of the versions in `read`."""
        held = self._versions.held(record.name)
        first, second = (held and held.rows_since) or (record.version, record.version)
        if not all(version == first or second <= version <= record.version for version in read):
            raise AppendRefused(
                f"named DataFrame {record.name!r} was changed after this overwrite read it, and that change would be lost; "
                "nothing was written. Try again, or use `update` of the named objects API, which makes other writers wait"
            )

    def overwrite(
        self,
        record: NamedObject,
        written: WrittenSegment,
        operation: Operation | None = None,
        created: Created | None = None,
    ) -> None:
        """Commits `record` with only the rows of `written`."""
        record, segment, changes = (
            changed_now(record),
            written.segment,
            Changes(operation=operation, created=created),
        )
        # Another version may have been committed meanwhile, and version IDs must increase.
        if segment.id < record.version or segment.revision:
            self.publish(record, (segment,), [written], extends=False, changes=changes)
            return
        # Store the overwrite like an update, without segments, so that all releases can read the manifest.
        record = with_segments(record, segment.id, (segment,), extends=False)
        path = layout.object_path(record.name, segment.id)
        self._commit(replace(record, segments=(), path=path, files=written.files), [written], None, changes)

    def publish(
        self,
        record: NamedObject,
        segments: Sequence[DataSegment],
        written: Sequence[WrittenSegment],
        *,
        extends: bool,
        same_data: bool = False,
        changes: Changes | None = None,
    ) -> LiveVersion:
        """Commits a version made of `segments`. `same_data` marks maintenance, which does not conflict with an overwrite."""
        previous = self._versions.held(record.name)
        filled = [segment for segment in segments if segment.rows] or segments[:1]
        version = self._journal.next_version()
        rows_since = ((previous and previous.rows_since) or (record.version, version)) if same_data else None
        try:
            return self._commit(
                with_segments(record, version, filled, extends=extends),
                written,
                rows_since,
                changes or Changes(),
            )
        finally:
            self._journal.release(version)

    def _commit(
        self,
        record: NamedObject,
        written: Sequence[WrittenSegment],
        rows_since: tuple[str, str] | None,
        changes: Changes,
    ) -> LiveVersion:
        """Commits a new version and makes it visible to readers."""
        old = self._versions.stored.get(
            next(iter(changes.remove), record.name)
        )  # a rename removes the old name
        # Maintenance begins a lineage only when it deletes expired rows.
        record = renumbered(old, record, Operation.DELETE if rows_since else changes.operation, time.time())
        held = self._storage.segments.open(record, written)
        held.rows_since = rows_since
        try:
            refuse_if_killed(record.name)
            self._journal.commit(replace(changes, put=[record]))
        except BaseException:
            self._background.submit(partial(self._storage.discard, held))
            raise
        try:
            self._storage.segments.announce(held)
        finally:  # memory must agree with the manifest
            with self._versions.lock:
                if (previous := self._versions.held(record.name)) is not None:
                    held.uses, held.used_at = previous.uses, previous.used_at
                self._versions.publish([held])
                for name in changes.remove:
                    self._versions.forget(name, free=True)
        self._changed(record.name)
        return held

    def amend(self, record: NamedObject, operation: Operation | None = None) -> None:
        """Commits a changed record without creating a new version. The rows must be unchanged."""
        held = self.loaded(record)
        refuse_if_killed(record.name)
        self._journal.commit(Changes(put=[record], operation=operation))
        with self._versions.lock:
            self._versions.keep([(held, record)])
        self._changed(record.name)

    def loaded(self, record: NamedObject) -> LiveVersion:
        """The record's version in memory. Raises ObjectDamaged."""
        self._restoration.integrity.require_intact(record.name)
        return self._versions.held(record.name) or self._restoration.load(self._versions.stored[record.name])

    def counted(self, record: NamedObject) -> NamedObject:
        """The record with an exact row count."""
        return (
            record if record.rows is not None else replace(record, rows=self._storage.segments.count(record))
        )

    @contextmanager
    def locked(self, name: str, timeout: float) -> Iterator[NamedObject]:
        """Holds the build lock of an appendable DataFrame whose current version is committed, and yields its record."""
        end = time.monotonic() + timeout
        while True:
            self._take_lock(name, end)
            try:
                self._segment_schema(name)
                held = self._versions.held(name)
                if held is None or held.record is not None:
                    yield self._versions.stored[name]
                    return
            finally:
                self._versions.unlock_build(name)
            # The current version is async and not written yet. Wait without the build lock, because `AsyncWriter` needs the lock.
            self._seals.late.flush(max(end - time.monotonic(), 0.0))
            if held.record is None and self._versions.held(name) is held:
                why = self._seals.late.trouble(held) or "the checkpoint store did not accept it in time"
                raise StoreUnavailable(
                    f"the current version of {name!r} is not checkpointed yet, because {why}"
                )

    def _take_lock(self, name: str, end: float) -> None:
        locks = self._versions.build_locks
        with self._versions.lock:
            while not locks.is_free(name):
                refuse_if_killed(name)
                now = time.monotonic()
                if now >= end:
                    raise TimeoutError(f"timed out waiting for an update of {name!r}; nothing was changed")
                self._versions.changed.wait(min(end - now, KILL_CHECK_INTERVAL))
            locks.begin(name)

    @property
    def _journal(self) -> Journal:
        assert self._checkpoint is not None, "`check` refuses every change without a checkpoint"
        return self._checkpoint


def refuse_view(record: NamedObject | None) -> None:
    """Raises AppendRefused if the record is that of a materialized view, whose rows only a refresh may change."""
    if record is not None and record.definition is not None and record.definition.kind == VIEW:
        sources = ", ".join(sorted(record.definition.positions))
        raise AppendRefused(
            f"{record.name} is a materialized view and cannot be changed directly; "
            + (f"write to its sources ({sources}), or " if sources else "refresh it, or ")
            + "use CREATE OR REPLACE MATERIALIZED VIEW"
        )


def require_table(record: NamedObject) -> None:
    """Raises AppendRefused if a job's DataFrame has taken the name of the table that a write began on (`name_conflicts.py`)."""
    if not record.is_table:
        raise AppendRefused(
            f"a named DataFrame took the name of the table {record.name} during this write; nothing was changed"
        )


def _is_repeat(record: NamedObject, batch: StreamBatch) -> bool:
    try:
        return appends.is_repeat(record.batches, batch)
    except BatchOutOfOrder as error:
        raise AppendRefused(
            f"the stream into {record.name!r} cannot continue without losing or duplicating rows: {error}. "
            "To start a new stream, use another checkpoint location or query name"
        ) from error


def new_revision() -> str:
    return secrets.token_hex(6)


def _revised(written: WrittenSegment) -> WrittenSegment:
    return replace(written, segment=replace(written.segment, revision=new_revision()))


def _nullable(record: NamedObject) -> NamedObject:
    return replace(record, schema=columns.as_nullable(record.schema or ""))


def changed_now(record: NamedObject) -> NamedObject:
    """Sets the record's change time to now, and removes its recipe and source, because a rebuild would drop the new rows."""
    return replace(_nullable(record), origin=Origin(changed_at=time.time()).text())


def _swapped(
    segments: Sequence[DataSegment], rewritten: Mapping[tuple[str, ...], DataSegment]
) -> list[DataSegment] | None:
    """Replaces the consecutive segments that each key of `rewritten` lists. Returns None if any such sequence is missing."""
    result = list(segments)
    for run, segment in rewritten.items():
        ids = [each.id for each in result]
        start = ids.index(run[0]) if run[0] in ids else len(ids)
        if tuple(ids[start : start + len(run)]) != run:
            return None
        result[start : start + len(run)] = [segment]
    return result
