"""Records and verifies the checksums of the data files of managed catalog tables.

Spark changes a table in place, so a record can be outdated. Three facts tell damage from a write:

* Spark never reuses a file name that contains a UUID, so such a file with another content is damaged.
* The driver deletes a record's marker file before Spark may delete files of the table. Missing files count only while it exists.
* A completed write has deleted all files of a folder or none. This also holds for writers that ignore the marker.
"""

from __future__ import annotations

import json
import re
from base64 import b64decode
from collections.abc import Container, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from posixpath import basename, dirname, join

from checkpoint import layout
from checkpoint.base import Base
from checkpoint.data import READERS, fault_of
from checkpoint.errors import Corrupt, Damaged, Missing
from checkpoint.files import FileStore, digest_of
from checkpoint.manifest import FileEntry
from checkpoint.sealing import persist, seal

REFERENCE = "checksums:"
"""Precedes the digest of a record in the saved catalog's `reads`. The first save by release 0.3.0 drops these entries."""
MARKERS = "table-markers"
STAGING = re.compile(r"/(_temporary|__magic[^/]*|\.spark-staging-[^/]*|\.hive-staging[^/]*)/")
_UNIQUE = re.compile(r"([^/]+=[^/]*/)*part-\d+-[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}[^/]*")
_LOGS = ("_spark_metadata/", "_delta_log/")
"""The writer of such a log deletes single files."""


@dataclass(frozen=True, slots=True)
class Table:
    """The recorded files of the table `name`, which has the form "schema.table"."""

    name: str
    marker: str = ""
    files: tuple[FileEntry, ...] = ()

    @property
    def path(self) -> str:
        schema, _, table = self.name.partition(".")
        return f"{layout.TABLES}/{'' if schema == 'default' else f'{schema}.db/'}{table}"

    def encode(self) -> bytes:
        files = [(one.name, one.size, one.sha256) for one in self.files]
        return json.dumps({"name": self.name, "marker": self.marker, "files": files}).encode()

    @classmethod
    def decode(cls, data: bytes) -> Table:
        fields = json.loads(data)
        return cls(fields["name"], fields["marker"], tuple(FileEntry(*one) for one in fields["files"]))


def referenced(reads: Iterable[str]) -> list[str]:
    """The digests of the records among the parts of a saved state."""
    return [one.removeprefix(REFERENCE) for one in reads if one.startswith(REFERENCE)]


def missing(table: Table, listing: Mapping[str, int]) -> dict[str, bool]:
    """The recorded files that are gone and were not replaced. The value is true if no completed Spark write can explain that."""
    if not listing or any(name.startswith(_LOGS) for name in listing):
        return {}
    recorded = {one.name for one in table.files}
    surviving = {dirname(name) for name in recorded & listing.keys()}
    written = {dirname(name) for name in listing.keys() - recorded if basename(name)[:1] not in "._"}
    replaced = _is_staging(listing) or (written and not surviving)
    return {
        name: dirname(name) in surviving or ("/" not in name and "_SUCCESS" in listing)
        for name in recorded - listing.keys()
        if _accepted(name) not in listing
        and (dirname(name) in surviving or not (replaced or dirname(name) in written))
    }


@dataclass(frozen=True, slots=True)
class TableFiles:
    """The tables of one context in a store or a backup. Methods raise StoreUnavailable."""

    files: FileStore
    context_id: str

    def path(self, *names: str) -> str:
        return layout.in_context(self.context_id, "/".join(names))

    def listing(self, table: Table) -> Mapping[str, int]:
        return persist(lambda: self.files.tree(self.path(table.path)))

    def exists(self, *names: str) -> bool:
        return fault_of(self.files, self.path(*names), FileEntry("", -1)) is None

    def is_marked(self, table: Table) -> bool:
        return bool(table.marker) and self.exists(MARKERS, table.marker)

    def saved(self, base: Base) -> list[Table]:
        """The records in the saved catalog. Omits damaged ones, which the check of the catalog reports."""
        entry = base.progress.get("cells.catalog")
        state = json.loads(entry.inline) if entry and entry.inline else {}
        return [
            Table.decode(data)
            for index in map(json.loads, self._part(state, state["digest"]) if "file" in state else ())
            for digest in referenced(index["saved"].get("reads", ()))
            for data in self._part(index["parts"][digest], digest)
        ]

    def scan(self, table: Table) -> tuple[FileEntry, ...] | None:
        """The entries after a write, or None during one. Reads only new files, and retains the entries of damaged ones."""
        listing, known = self.listing(table), {one.name: one for one in table.files}
        if any(name.startswith(_LOGS) for name in listing):
            return ()
        if _is_staging(listing):
            return None

        def entry(name: str) -> FileEntry:
            path = self.path(table.path, name)
            return FileEntry(name, listing[name], persist(lambda: self.files.digest(path)))

        names, marked = set(filter(_UNIQUE.fullmatch, listing)), self.is_marked(table)
        with ThreadPoolExecutor(READERS, "checksum") as readers:
            known |= {one.name: one for one in readers.map(entry, names - known.keys())}
        lost = {name for name, certain in missing(table, listing).items() if marked or (certain and names)}
        return tuple(known[name] for name in sorted(names | lost)) if self.listing(table) == listing else None

    def faults(
        self, table: Table, read: Container[str] | None, live: TableFiles | None = None
    ) -> dict[str, str]:
        """Describes each damaged file. Reads the files in `read`, or all if it is None. For a backup, `live` has the marker."""
        listing, found = self.listing(table), {}
        for one in table.files:
            if one.name in listing and (listing[one.name] != one.size or read is None or one.name in read):
                why = fault_of(self.files, self.path(table.path, one.name), one)
                if why and self.exists(table.path, one.name):
                    found[one.name] = why
        if gone := set(missing(table, listing)):
            gone &= missing(table, self.listing(table)).keys()
            if (live or self).is_marked(table):  # last, because a write may have begun during the listings
                found |= dict.fromkeys(sorted(gone), "the file is missing")
        return found

    def error(self, table: Table, faults: Mapping[str, str]) -> Damaged:
        name, more = min(faults), f" ({len(faults)} files are damaged)" if len(faults) > 1 else ""
        why = f"file {self.path(table.path, name)}: {faults[name]}{more}"
        return Damaged(f"table {table.name}", "", why, table.path)

    def abandon(self, table: Table, name: str) -> None:
        """Deletes a damaged file, and notes its loss in a file that Spark ignores and that backups include."""
        seal(self.files, self.path(table.path, _accepted(name)), b"")
        self.files.remove(self.path(table.path, name))

    def _part(self, place: Mapping[str, str], digest: str) -> Iterator[bytes]:
        if "data" in place:
            yield b64decode(place["data"])
            return
        with suppress(Missing, Corrupt):
            data = persist(lambda: self.files.read(self.path(layout.cells_path("catalog"), place["file"])))
            if digest_of(data) == digest:
                yield data


def _is_staging(listing: Iterable[str]) -> bool:
    return any(STAGING.search(f"/{name}") for name in listing)


def _accepted(name: str) -> str:
    return join(dirname(name), f"_{basename(name)}{layout.LOSS_ACCEPTED}")
