"""Commits the results of maintenance: merged segments, and the removal of expired or damaged rows. Does not depend on Spark."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace

from checkpoint.appends import listed_segments_of, segments_of, with_segments
from checkpoint.contents import Changes
from checkpoint.manifest import NamedObject
from checkpoint.records import DataSegment, Retention
from jobserver.driver.storage import columns, retention
from jobserver.driver.storage.integrity import Integrity
from jobserver.driver.storage.live_version import PendingSegment, WrittenSegment
from jobserver.driver.storage.versions import Versions
from jobserver.driver.tables.commits import (
    LOCK_TIMEOUT,
    Commits,
    WriteRefused,
    changed_now,
    refuse_view,
    with_nullable_columns,
)


class Rewrites:
    """Thread-safe."""

    def __init__(self, versions: Versions, commits: Commits, integrity: Integrity) -> None:
        self._versions = versions
        self._commits = commits
        self._integrity = integrity

    def set_retention(self, name: str, wanted: Retention | None, timeout: float) -> None:
        """Sets or removes a retention period. Raises ValueError if its column is not a time column."""
        with self._commits.locked(name, timeout) as record:
            refuse_view(record)
            self._commits.amend(
                replace(record, retention=wanted and retention.resolved(wanted, record.schema or ""))
            )

    def discard_damaged(self, name: str, timeout: float) -> int:
        """Commits a version without the segments that were reported and are still damaged. Returns the number of lost rows.

        Streams continue after their last batch. Raises WriteRefused if no segment is intact.
        """
        self._commits.writable_schema(name)
        self._integrity.synchronize()
        damaged = self._integrity.check(name, self._versions.damaged_folders.get(name, {}))
        with self._commits.locked(name, timeout) as record:
            if damaged.keys().isdisjoint(record.paths):
                return 0
            intact = [each for each in record.segments if each.path_in(name) not in damaged]
            if not intact:
                raise WriteRefused("it has no intact segment; overwrite, revert, refresh or delete it")
            self._commits.publish(changed_now(record), intact, (), extends=False)
        self._integrity.check(name, damaged)  # withdraws the reports
        return sum(each.rows for each in record.segments) - sum(each.rows for each in intact)

    def swap(
        self,
        record: NamedObject,
        rewritten: Mapping[tuple[str, ...], WrittenSegment],
        *,
        same_rows: bool,
        appended: Mapping[PendingSegment, WrittenSegment] = {},
    ) -> bool:
        """Replaces segments with rewritten ones. Each key of `rewritten` lists the IDs of the consecutive segments to replace.

        Rows that were appended since `record` was read are kept. Returns False and changes nothing if the segments to replace
        are gone, or if `same_rows` is false and the retention period has changed. The same commit adds `appended` to others.
        """
        with self._commits.locked(record.name, LOCK_TIMEOUT) as now, ExitStack() as locks:
            if (
                columns.difference(now.schema or "", record.schema or "")
                or now.lineage_id != record.lineage_id
            ):
                return False  # a rollback can bring back a segment with other files or columns
            now = self._commits.counted(now)
            # The other segments keep their lists of files, so that maintenance alone does not prevent a rollback.
            segments = _swapped(
                listed_segments_of(now), {ids: each.segment for ids, each in rewritten.items()}
            )
            if segments is None or not (same_rows or now.retention == record.retention):
                return False
            others = [
                self._extended(pending, each, locks)
                for pending, each in appended.items()
                if each.segment.rows
            ]
            self._commits.publish(
                with_nullable_columns(now),
                segments,
                list(rewritten.values()),
                extends=same_rows,
                same_data=True,
                changes=Changes(put=others),
            )
            return True

    def _extended(self, pending: PendingSegment, written: WrittenSegment, locks: ExitStack) -> NamedObject:
        record = self._commits.counted(locks.enter_context(self._commits.locked(pending.name, LOCK_TIMEOUT)))
        if difference := columns.difference(record.schema or "", pending.schema):
            raise WriteRefused(f"the columns of {pending.name} have changed: {difference}")
        locks.callback(self._commits.journal.release, version := self._commits.journal.next_version())
        segments = [each for each in (*segments_of(record), written.segment) if each.rows]
        return with_segments(changed_now(record), version, segments, extends=True)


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
