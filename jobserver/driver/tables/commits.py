"""Commits new versions of stored DataFrames, and makes them visible to readers. Does not depend on Spark.

* A segment is written without a lock. Only its commit takes the name's build lock, so no concurrent change is lost.
* The manifest is committed before readers see the new version, whatever the object's durability.
"""

from __future__ import annotations

import logging
import secrets
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

from checkpoint import layout
from checkpoint.appends import segments_of, with_segments
from checkpoint.contents import Changes, Operation
from checkpoint.data import without_damaged_indexes
from checkpoint.errors import StoreUnavailable
from checkpoint.manifest import Created, Kind, NamedObject
from checkpoint.records import VIEW, DataSegment, TableDetails
from checkpoint.streams.row_numbers import renumbered
from checkpoint.view_details import HISTORY_SUFFIX, view_details
from jobserver.driver.storage import columns
from jobserver.driver.storage.journal import Journal
from jobserver.driver.storage.live_version import LiveVersion, ObjectStorage, PendingSegment, WrittenSegment
from jobserver.driver.storage.origins import Origin, origin_of
from jobserver.driver.storage.restoration import Restoration
from jobserver.driver.storage.seals import Seals, refuse_if_killed
from jobserver.driver.storage.timeline import dated
from jobserver.driver.storage.versions import Versions
from jobserver.driver.tables.identity import identity_of
from jobserver.driver.threads.unkillable import UnkillableThreads
from jobserver.model.layouts import NO_LAYOUT, Layout, layout_in, with_empty_partitions

log = logging.getLogger(__name__)

LOCK_TIMEOUT = 600.0
"""How long an append waits for a running update of the same name, in seconds."""
KILL_CHECK_INTERVAL = 0.2
"""How often a waiting append checks whether its job is being killed, in seconds."""

_OTHER_STRATEGIES = {
    "none": "exists only in memory",
    "recipe": "is rebuilt from its recipe after a failover",
    "source": "is read from its source files",
}


class WriteRefused(ValueError):
    """Rows cannot be written to the named object. Nothing was changed. The message is meant for the user."""


class Commits:
    """Changes the segments of one context's DataFrames. After each commit, `changed` is called with the DataFrame's name."""

    def __init__(
        self,
        versions: Versions,
        storage: ObjectStorage,
        journal: Journal | None,
        seals: Seals,
        restoration: Restoration,
        background: UnkillableThreads,
        changed: Callable[[str], None],
    ) -> None:
        self._versions = versions
        self._storage = storage
        self._checkpoint = journal
        self._seals = seals
        self._restoration = restoration
        self._background = background
        self._changed = changed

    def writable_schema(self, name: str) -> str:
        """Returns the JSON schema for new rows of `name`, or raises WriteRefused if its rows cannot change. Does no I/O."""
        refuse_view(self._versions.stored.get(name))
        return self._segment_schema(name)

    def _segment_schema(self, name: str) -> str:
        with self._versions.lock:
            found = self._versions.live(name) or self._versions.stored.get(name)
        if found is None:
            raise WriteRefused(
                f"named DataFrame {name!r} does not exist; create it first, if need be without rows"
            )
        if found.kind != Kind.DATAFRAME or found.schema is None:
            raise WriteRefused(f"named object {name!r} is not a DataFrame, so it has no rows to change")
        if self._checkpoint is None:
            raise WriteRefused(f"named DataFrame {name!r} cannot be changed without a checkpoint store")
        if found.strategy != "materialize":
            why = _OTHER_STRATEGIES.get(found.strategy, "has no files of its own")
            raise WriteRefused(
                f"named DataFrame {name!r} has strategy {found.strategy!r} and {why}, so changes to its rows would be "
                "lost; store it with strategy 'materialize' first"
            )
        return columns.as_nullable(found.schema)

    def begin(self, name: str) -> PendingSegment:
        """Reserves a folder for a segment, or raises WriteRefused. Write Parquet files there, then commit it or call `abort`."""
        return self.reserve(name, self._segment_schema(name))

    def reserve(self, name: str, schema: str) -> PendingSegment:
        """Like `begin`, for a DataFrame that need not exist yet."""
        segment_id = self.journal.next_version(name)
        try:
            url = self.journal.folder.url_to_write(layout.object_path(name, segment_id))
        except BaseException:
            self.journal.release(segment_id)
            raise
        record = self._versions.stored.get(name)
        is_table, table = (record.is_table, record.table) if record else (False, None)
        return PendingSegment(name, segment_id, url, schema, is_table, layout_of(table))

    def abort(self, pending: PendingSegment) -> None:
        """Lets checkpoint cleanup remove the segment's files. Has no effect on a segment that was committed."""
        self.journal.release(pending.id)

    def current(self, name: str) -> tuple[LiveVersion, NamedObject]:
        """Returns the current version, restored if necessary, and its record with an exact row count. Raises as `locked` does."""
        with self.locked(name, LOCK_TIMEOUT) as record:
            live, record = self.loaded(record), self.counted(record)
            if not live.segments:  # an async version may still use the job's plan, not the written files
                live = self.publish(
                    with_nullable_columns(record), segments_of(record), (), extends=True, same_data=True
                )
                record = self._versions.stored[name]
            live.segments[-1].is_tail = False  # the caller may rewrite it
            return live, record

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
            self.extend(record, written, Changes())
        else:
            self.amend(record)

    def extend(self, record: NamedObject, written: WrittenSegment, changes: Changes) -> None:
        """Commits `record` with the rows of `written` after its rows."""
        self.loaded(record)  # raises if the existing data is damaged, so that the append is not acknowledged
        record = self.counted(record)
        segments = (*segments_of(record), written.segment)
        self.publish(changed_now(record), segments, [written], extends=True, changes=changes)

    def check_unchanged(self, record: NamedObject, read: Sequence[str]) -> None:
        """Refuses an overwrite that would undo an append, update or rollback that followed one of the versions in `read`."""
        live = self._versions.live(record.name)
        first, second = (live and live.rows_since) or (record.version, record.version)
        if not all(version == first or second <= version <= record.version for version in read):
            raise WriteRefused(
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
        is_view = record.definition is not None and record.definition.kind == VIEW  # its state is in `files`
        is_unlisted = segment.index and not segment.checksums and not is_view
        # Another version may have been committed meanwhile, and version IDs must increase.
        if segment.id < record.version or segment.revision or is_unlisted:
            self.publish(record, (segment,), [written], extends=False, changes=changes)
            return
        # Store the overwrite like an update, without segments, so that all releases can read the manifest.
        record = with_segments(record, segment.id, (segment,), extends=False)
        path = layout.object_path(record.name, segment.id)
        record = replace(record, segments=(), path=path, files=written.files, index=segment.index)
        self._commit(record, [written], None, changes)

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
        previous = self._versions.live(record.name)
        filled = [segment for segment in segments if segment.rows] or segments[:1]
        version = self.journal.next_version()
        rows_since = ((previous and previous.rows_since) or (record.version, version)) if same_data else None
        is_only_successor = previous is not None and previous.is_branch_tip
        try:
            return self._commit(
                with_segments(record, version, filled, extends=extends, is_only_successor=is_only_successor),
                written,
                rows_since,
                changes or Changes(),
            )
        finally:
            self.journal.release(version)

    def _commit(
        self,
        record: NamedObject,
        written: Sequence[WrittenSegment],
        rows_since: tuple[str, str] | None,
        changes: Changes,
    ) -> LiveVersion:
        """Commits a new version, together with those in `changes.put`, and makes them visible to readers in one step."""
        old = self._versions.stored.get(
            next(iter(changes.remove), record.name)
        )  # a rename removes the old name
        # Maintenance begins a lineage only when it deletes expired rows.
        record = renumbered(old, record, Operation.DELETE if rows_since else changes.operation, time.time())
        record, *others = (dated(each, time.time()) for each in (record, *changes.put))
        live = self._storage.segments.open(record, written)
        # An overwrite that has read expired rows must not bring them back once they are in the history of a view.
        live.rows_since, made = None if changes.put else rows_since, [live]
        live.is_branch_tip = True
        for changed in (record, *changes.put):
            if (previous := self._versions.live(changed.name)) is not None:
                previous.is_branch_tip = False
        try:
            made += map(self._storage.segments.open, others)
            refuse_if_killed(record.name)
            self.journal.commit(replace(changes, put=[record, *others]))
        except BaseException:
            for each in made:
                self._background.submit(partial(self._storage.discard, each))
            raise
        try:
            for each in made:
                self._storage.segments.announce(each)
        finally:  # memory must agree with the manifest
            with self._versions.lock:
                if (previous := self._versions.live(record.name)) is not None:
                    live.uses, live.used_at = previous.uses, previous.used_at
                self._versions.publish(made)
                for name in changes.remove:
                    self._versions.forget(name, free=True)
        for each in made:
            self._changed(each.name)
        return live

    def amend(self, record: NamedObject, operation: Operation | None = None) -> None:
        """Commits a changed record without creating a new version. The rows must be unchanged."""
        live = self.loaded(record)
        refuse_if_killed(record.name)
        self.journal.commit(Changes(put=[record], operation=operation))
        with self._versions.lock:
            self._versions.keep([(live, record)])
        self._changed(record.name)

    def _drop_damaged_indexes(self, record: NamedObject) -> NamedObject:
        """Commits the current version without the damaged indexes of listed folders, if it has any. Returns its record.

        It precedes every change, because a change may give up a long list in favor of the index (`without_long_list`).
        """
        live, folder = self._versions.live(record.name), self.journal.folder
        suspects = self._restoration.integrity.suspect_indexes
        if live is not None and live.is_branch_tip and suspects.isdisjoint(record.paths):
            return record  # this driver has written or checked the indexes
        usable = without_damaged_indexes(folder.files, folder.context_id, record)
        if usable != record:
            self.journal.commit(Changes(put=[usable]))
            with self._versions.lock:
                self._versions.stored = self._versions.stored.changed([usable])
                if live is not None:
                    live.record = usable
            log.warning("removed a damaged index of %r; no rows are lost", record.name)
            self._changed(record.name)
            if live is not None:
                self._storage.segments.announce(live)
        suspects.difference_update(record.paths)
        return usable

    def loaded(self, record: NamedObject) -> LiveVersion:
        """The record's version in memory. Raises ObjectDamaged."""
        self._restoration.integrity.require_intact(record.name)
        return self._versions.live(record.name) or self._restoration.load(self._versions.stored[record.name])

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
                live = self._versions.live(name)
                if live is None or live.record is not None:
                    yield self._drop_damaged_indexes(self._versions.stored[name])
                    return
            finally:
                self._versions.unlock_build(name)
            # The current version is async and not written yet. Wait without the build lock, because `AsyncWriter` needs the lock.
            self._seals.late.flush(max(end - time.monotonic(), 0.0))
            if live.record is None and self._versions.live(name) is live:
                why = self._seals.late.trouble(live) or "the checkpoint store did not accept it in time"
                raise StoreUnavailable(
                    f"the current version of {name!r} is not checkpointed yet, because {why}"
                )

    def _take_lock(self, name: str, end: float) -> None:
        def wait() -> None:
            refuse_if_killed(name)
            if (left := end - time.monotonic()) <= 0:
                raise TimeoutError(f"timed out waiting for an update of {name!r}; nothing was changed")
            self._versions.changed.wait(min(left, KILL_CHECK_INTERVAL))

        with self._versions.lock:
            self._versions.build_locks.await_turn(name, wait)
            self._versions.build_locks.begin(name)

    @property
    def journal(self) -> Journal:
        assert self._checkpoint is not None, "`writable_schema` refuses every change without a checkpoint"
        return self._checkpoint


def refuse_view(record: NamedObject | None) -> None:
    """Raises WriteRefused if the record is that of a materialized view, whose rows only a refresh may change."""
    if record is not None and record.definition is not None and record.definition.kind == VIEW:
        sources = ", ".join(sorted(record.definition.positions))
        raise WriteRefused(
            f"{record.name} is a materialized view and cannot be changed directly; "
            + (f"write to its sources ({sources}), or " if sources else "refresh it, or ")
            + "use CREATE OR REPLACE MATERIALIZED VIEW"
        )


def refuse_history(name: str, stored: Mapping[str, NamedObject]) -> None:
    """Raises WriteRefused if `name` is the history of a view. Call it before all rows of a DataFrame are replaced."""
    view = stored.get(name.removesuffix(HISTORY_SUFFIX))
    if view and (details := view_details(view.definition)) and details.history == name:
        raise WriteRefused(
            f"{name} cannot be replaced, because it has what the materialized view {view.name} has kept of expired rows. "
            f"Use DELETE with a condition, or REFRESH MATERIALIZED VIEW {view.name} FULL DISCARD HISTORY."
        )


def require_table(record: NamedObject) -> None:
    """Raises WriteRefused if a job's DataFrame has taken the name of the table that a write began on (`name_conflicts.py`)."""
    if not record.is_table:
        raise WriteRefused(
            f"a named DataFrame took the name of the table {record.name} during this write; nothing was changed"
        )


def require_identity(record: NamedObject, planned: str | None) -> None:
    """Raises WriteRefused unless the table has the identity that a write was planned against. None accepts any."""
    if planned is not None and planned != identity_of(record):
        raise WriteRefused(
            f"the table {record.name} was replaced or got other columns or constraints during this write; "
            "nothing was changed. Try again"
        )


def layout_of(table: TableDetails | None) -> Layout:
    return layout_in(table.description) if table else NO_LAYOUT


def with_empty(record: NamedObject, partitions: list[Any] | None) -> NamedObject:
    """Replaces the list of a table's empty partitions, unless `partitions` is None."""
    if record.table is None or partitions is None:
        return record
    description = with_empty_partitions(record.table.description, partitions)
    return replace(record, table=replace(record.table, description=description))


def new_revision() -> str:
    return secrets.token_hex(6)


def with_nullable_columns(record: NamedObject) -> NamedObject:
    return replace(record, schema=columns.as_nullable(record.schema or ""))


def changed_now(record: NamedObject) -> NamedObject:
    """Sets the record's change time to now, and removes its recipe and source, because a rebuild would drop the new rows."""
    origin = Origin(changed_at=time.time(), level_chosen=origin_of(record.origin).level_chosen)
    return replace(with_nullable_columns(record), origin=origin.text())
