"""Brings back the versions in a table's history (`checkpoint/history.py`), or erases them. Does not depend on Spark.

Old files come back as a new version with a new lineage, so views, caches and concurrent writes treat that like an overwrite.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial

from checkpoint import layout
from checkpoint.appends import segments_of
from checkpoint.cleanup import reserve
from checkpoint.cleanup.leased import records_of
from checkpoint.contents import Changes, Keep, Operation
from checkpoint.data import check_data, without_damaged_indexes
from checkpoint.errors import Damaged
from checkpoint.history import PastVersion, number_of
from checkpoint.records import NamedObject
from checkpoint.replicated import live_sources
from jobserver.driver.objects.named_objects import Registry
from jobserver.driver.storage import columns
from jobserver.driver.storage.journal import Journal
from jobserver.driver.storage.readers import Readers
from jobserver.driver.storage.retention import inherit
from jobserver.driver.tables.commits import LOCK_TIMEOUT, Commits, WriteRefused, changed_now
from jobserver.driver.tables.derived import DerivedFrames, history_of, view_id
from jobserver.driver.tables.tables import Tables
from jobserver.driver.tables.turns import Turns
from jobserver.driver.threads.jobthreads import current
from jobserver.model.field_ids import carried_over, field_ids_of


@dataclass(frozen=True, slots=True)
class Undo:
    """Thread-safe. Raises the errors of `Appends.commit`."""

    registry: Registry
    commits: Commits
    turns: Turns
    tables: Tables
    derived: DerivedFrames
    journal: Journal
    erase_computed: Callable[[list[str], Readers], list[str]]
    """Deletes the temporary files that views have computed from these tables and views. Returns why some remain."""

    def history(self, name: str) -> list[PastVersion]:
        """The versions that can be restored, newest first."""
        return [each for each in self._entries(name) if not self.journal.has_expired(each)]

    def restore(self, name: str, number: int) -> None:
        """Gives a table the rows, columns and description of an earlier version. Its streams continue after their last batch."""
        commits = self.commits
        commits.writable_schema(name)
        with self.turns.take(name), commits.locked(name, LOCK_TIMEOUT) as now:
            if number == number_of(now.version):
                commits.amend(now, Operation.RESTORE)
                return
            past = next((each for each in self.history(name) if number_of(each.version) == number), None)
            if past is None:
                raise WriteRefused(f"{name} has no version {number}; DESCRIBE HISTORY lists its versions")
            self.derived.check_return(name, past.record.version)
            self._publish(past, _restored(past.record, now), Changes(operation=Operation.RESTORE))
            if now.batches and now.batches != past.record.batches and (attempt := current()):
                attempt.warn(
                    f"Streams have written to {name} since that version. They do not write those rows again."
                )

    def undrop(self, name: str) -> None:
        """Brings back the table of this name that was dropped last. A streaming table comes back without its stream."""
        past = next((each for each in self.history(name) if each.operation == Operation.DROP), None)
        if past is None:
            raise WriteRefused(f"the history has no dropped table {name}")
        record = replace(past.record, definition=None)
        with self.commits.lock(record.name):
            self.tables.admit(record)
            self._publish(past, record, Changes(discard=[past.version], operation=Operation.UNDROP))

    def dropped(self) -> list[PastVersion]:
        """The tables that `undrop` can bring back, the last dropped first."""
        drops = {each.name: each for each in self.journal.history() if each.operation == Operation.DROP}
        kept = (each for each in drops.values() if not self.journal.has_expired(each))
        return sorted(kept, key=lambda each: each.at, reverse=True)

    def erasable(self, name: str, retained: float) -> list[PastVersion]:
        """The versions that were replaced more than `retained` seconds ago. With 0, all of them, whatever the clock says."""
        return [each for each in self._entries(name) if not retained or each.at < time.time() - retained]

    def vacuum(self, name: str, retained: float = 0.0) -> list[str]:
        """Erases the `erasable` versions of a table, and the old ones of its views. Returns what still holds older rows."""
        view_ids, views, left = self._view_ids(name), self.derived.dependents(name), []
        for view in views:
            history = self.registry.record(history_of(self.derived.definition(view)) or "")
            if history and history.rows and history.name != name:
                left.append(f"the table {history.name} keeps the contribution of expired rows")
            if live_sources(self.registry.record(view)):
                self.registry.find_stored(view.lower())
            else:
                left.append(f"the snapshot view {view} keeps its rows until it is refreshed")
        folders = self._folders([name, *views])
        with reserve.allowed(reserve.Access.DROP):
            self.journal.commit(Changes(discard=[each.version for each in self.erasable(name, retained)]))
        if retained and (kept := self._entries(name)):
            left.append(f"RETAIN keeps {len(kept)} of the older versions")
        readers = Readers(partial(self.registry.readers_of, folders))
        left += [*self.registry.erase(folders, readers), *self.erase_computed([name, *views], readers)]
        changed = sorted({view for view, _ in view_ids ^ self._view_ids(name)})
        return [*left, *(f"the view {view} was created, replaced or dropped meanwhile" for view in changed)]

    def purge(self, name: str) -> list[str]:
        """Drops a table together with its history. Returns what still holds its rows."""
        folders = self._folders([name])
        self.registry.remove(name, free=True, keep=Keep.NOTHING)
        return [*self.registry.erase(folders, Readers()), *self.erase_computed([name], Readers())]

    def _view_ids(self, name: str) -> set[tuple[str, str]]:
        """The names and IDs of the views among `name` and its dependents."""
        names = [name, *self.derived.dependents(name)]
        return {(each, found) for each in names if (found := view_id(self.derived.definition(each)))}

    def _entries(self, name: str) -> list[PastVersion]:
        return [each for each in reversed(self.journal.history()) if each.name == name.lower()]

    def _folders(self, names: Iterable[str]) -> set[str]:
        """The folders that hold the segments of these tables, also under former names, and also if only a lease knows them."""
        paths, readers = [], self.journal.leased.readers().values()
        for name in names:
            paths.append(layout.object_path(name, layout.version(0, 0)))
            records = [
                *filter(None, [self.registry.record(name)]),
                *(each.record for each in self._entries(name)),
            ]
            uuids = {field_ids_of(each).table_uuid for each in records if readers and each.schema}
            leased = records_of(
                each for each in readers if each.table.name == name or each.table_uuid in uuids
            )
            paths += (path for each in (*records, *leased.values()) for path in each.paths)
        return {path.rpartition("/")[0] for path in paths}

    def _publish(self, past: PastVersion, record: NamedObject, changes: Changes) -> None:
        old, folder, commits = past.record, self.journal.folder, self.commits
        refusal = f"version {number_of(past.version)} of {record.name} cannot be restored"
        with ExitStack() as holds:
            for path in old.paths:
                self.journal.hold(folder_id := path.rpartition("/")[2])
                holds.callback(self.journal.release, folder_id)
            if past not in self.journal.history():
                raise WriteRefused(f"{refusal}: it has just left the history")
            old = without_damaged_indexes(folder.files, folder.context_id, old)
            try:
                check_data(folder.files, folder.context_id, old, "", contents=False)
            except Damaged as damage:
                raise WriteRefused(f"{refusal}: {damage.why}") from damage
            home = "" if old.name == record.name else old.name
            segments = [replace(each, home=each.home or home) for each in segments_of(commits.counted(old))]
            commits.publish(changed_now(record), segments, (), extends=False, changes=changes)


def _restored(old: NamedObject, now: NamedObject) -> NamedObject:
    if now.definition is not None and columns.difference(now.schema or "", old.schema or ""):
        raise WriteRefused(f"{now.name} is a {now.definition.kind}, and that version has other columns")
    table = now.table and replace(now.table, description=old.table.description if old.table else "{}")
    if table and columns.difference(now.schema or "", old.schema or ""):
        # Otherwise a stream would keep ignoring its values for a dropped column that has come back.
        table = replace(table, former_columns=old.table.former_columns if old.table else {})
    record = inherit(replace(now, schema=old.schema), now, sets_retention=False)
    if now.retention and not record.retention:
        raise WriteRefused(
            f"the retention period of {now.name} needs the time column {now.retention.column}; remove the period first"
        )
    return carried_over(now, replace(record, table=table or old.table))
