"""Updates the checksums of managed tables (`checkpoint/tables.py`), and rejects queries of damaged tables.

`TableAccess.java` announces each write before it runs, and the reads of the tables that this module asks it to watch.
"""

from __future__ import annotations

import logging
import threading
import uuid
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import Any

from checkpoint import damage, layout
from checkpoint.errors import CheckpointError
from checkpoint.files import digest_of
from checkpoint.sealing import persist, seal
from checkpoint.tables import MARKERS, Table, TableFiles, missing

log = logging.getLogger(__name__)


class TableChecksums:
    """Thread-safe, but only one thread may call `records`. Methods raise CheckpointError."""

    def __init__(self, store: TableFiles, java: Any, records: Iterable[bytes]) -> None:
        self._store = store
        self._java = java
        self._lock = threading.Lock()
        self._tables = {table.name: table for table in map(Table.decode, records)}
        self._encoded: dict[str, tuple[str, bytes]] = {}
        # The files that the next check of a table must read. None stands for all. Sizes are always checked.
        self._suspects: dict[str, Collection[str] | None] = dict.fromkeys(self._tables, ())
        self._reported: set[damage.Report] = set()
        self._written: set[str] = set()
        if self._tables:
            markers = persist(lambda: store.files.names(store.path(MARKERS)))
            self._written = {name for name, table in self._tables.items() if table.marker not in markers}
            java.watch(",".join(self._tables))
            self._suspect(damage.reports(store.files, store.context_id))

    def before_write(self, name: str, *, deletes: bool) -> None:
        with self._lock:
            self._written.add(name)
            table = self._tables.get(name)
        if deletes and table:
            self._unmark(table)

    def before_read(self, name: str) -> None:
        """Raises Damaged if the table is certainly damaged now."""
        if faults := self._check(table := self._tables.get(name, Table(name))):
            listing = self._store.listing(table)
            gone = missing(table, listing)
            if certain := {file: why for file, why in faults.items() if file in listing or gone.get(file)}:
                raise self._store.error(table, certain)

    def notice(self, reports: Iterable[damage.Report]) -> None:
        """Verifies each newly reported table. This withdraws the report if a write has replaced the damaged files since."""
        self._suspect(reports)
        for name, read in list(self._suspects.items()):
            if read is None and (table := self._tables.get(name)):
                self._check(table)

    def _suspect(self, reports: Iterable[damage.Report]) -> None:
        """Makes the next query of each newly reported table verify it."""
        current = {one for one in reports if one.path.startswith(f"{layout.TABLES}/")}
        for report in current:
            if (name := report.name.removeprefix("table ")) not in self._tables:
                damage.withdraw(self._store.files, report)
            elif report not in self._reported:
                self._suspects[name] = self._suspects.get(name) or None
                self._java.suspect(name)
        self._reported = current

    def records(self, existing: Collection[str]) -> dict[str, bytes]:
        """Updates the records of the tables that were written, and returns the records of all `existing` tables by digest."""
        dropped = [table for name, table in self._tables.items() if name not in existing]
        for name in self._written - {table.name for table in dropped}:
            try:
                self._update(name, dropped)
            except CheckpointError as error:  # the outdated record is safe, and the next save retries
                self._written.add(name)
                log.warning("failed to record the checksums of table %s: %s", name, error)
        for table in dropped:
            self._unmark(table)
            self._tables.pop(table.name, None)
            self._encoded.pop(table.name, None)
        for name in self._tables.keys() - self._encoded.keys():
            data = self._tables[name].encode()
            self._encoded[name] = digest_of(data), data
        return dict(self._encoded.values())

    def _update(self, name: str, dropped: Collection[Table]) -> None:
        store = self._store
        self._written.discard(name)
        if self._java.isWriting(name):
            self._written.add(name)
            return
        old = self._tables.get(name, Table(name))
        supported = self._java.isSupported(name)
        if supported and dropped and not old.files:  # a renamed table retains its checksums
            listing = store.listing(old)
            sources = (one.files for one in dropped if any(file.name in listing for file in one.files))
            old = Table(name, old.marker, next(sources, ()))
        files = store.scan(old) if supported else ()
        if files is None or not (files or name in self._tables):
            return
        new = Table(name, old.marker if store.is_marked(old) else uuid.uuid4().hex, files)
        with self._lock:
            if name in self._written:  # another write has begun during the scan
                return
            if new.marker != old.marker:
                seal(store.files, store.path(MARKERS, new.marker), b"")
            self._tables[name] = new
            self._encoded.pop(name, None)
        if dropped:
            self._suspects.setdefault(name, ())
            self._java.watch(name)
        self._check(new)

    def _check(self, table: Table) -> dict[str, str]:
        """Checks a table if it is suspect, and publishes or withdraws its report."""
        store = self._store
        try:
            read = self._suspects[table.name]
        except KeyError:
            return {}
        if faults := store.faults(table, read):
            self._suspects[table.name] = faults
            self._java.suspect(table.name)
            damage.report(store.files, store.context_id, store.error(table, faults))
        elif self._suspects.get(table.name) is read:  # otherwise a report has arrived during the check
            self._suspects.pop(table.name, None)
            if read != ():
                self._reported = {one for one in self._reported if one.path != table.path}
                with suppress(CheckpointError):  # a read-only store must not fail the query
                    damage.withdraw(store.files, damage.Report(store.context_id, "", table.path, ""))
        return faults

    def _unmark(self, table: Table) -> None:
        persist(lambda: self._store.files.remove(self._store.path(MARKERS, table.marker)))
