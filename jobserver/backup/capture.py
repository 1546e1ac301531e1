"""Captures one state of a running context: a manifest, with the stream checkpoints, tables and saved states that match it.

A hold protects the files of named objects, so they can be copied later. Spark and the sessions delete the other files whenever
they like, so those are staged at once, and the capture is repeated if one of them has disappeared.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence, Set
from dataclasses import dataclass, replace
from pathlib import Path

from checkpoint import layout, spark_files
from checkpoint.base import Base, newest_good, self_contained
from checkpoint.contents import full_manifest
from checkpoint.copies.context_files import REPORTS, STREAMS, ContextFiles
from checkpoint.epoch import list_manifests
from checkpoint.keys import Secret
from checkpoint.manifest import encode
from checkpoint.spark_files import Listing, visible
from checkpoint.streams import positions as stream_positions
from checkpoint.tables import TableFiles
from jobserver.backup.copying import Copier, Staged
from jobserver.backup.settling import Settling

POLL = 0.25
TIMEOUT = 900.0
"""How long a capture waits for a consistent state, in seconds. After that, it takes what there is and reports a problem."""


def new_deadline() -> float:
    return time.monotonic() + TIMEOUT


@dataclass(frozen=True, slots=True)
class Capture:
    base: Base
    staged: Staged
    problems: Sequence[str]
    warnings: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class Capturer:
    """`running_jobs` returns the IDs of the context's running jobs. `say` reports why the capture waits."""

    context: ContextFiles
    copier: Copier
    secret: Secret
    running_jobs: Callable[[], Set[str]]
    say: Callable[[str], None]

    def capture(self, shared_deadline: float | None = None) -> Capture:
        """Raises Damaged or UnknownFormat if no manifest can be loaded."""
        deadline = new_deadline() if shared_deadline is None else shared_deadline
        while True:
            tables, absent, unsettled = self._settled_tables(deadline)
            found = self._attempt(tables, absent)
            if not found.problems or time.monotonic() > deadline:
                problems = [*unsettled, *found.problems, *map(str, found.base.damaged)]
                return replace(found, problems=problems, warnings=self._doubts(found.base, tables, absent))
            self.say(f"trying again, because {found.problems[0]}")
            for content in found.staged.values():
                if isinstance(content, Path):
                    content.unlink()
            time.sleep(POLL)

    def _settled_tables(self, deadline: float) -> tuple[Listing, Set[str], list[str]]:
        """Waits until no table is being written. Returns the tables' files, their absent folders, and the problems."""
        now = self.context.listing(layout.TABLES)
        if not now and not self.context.absent_folders(self._newest(), now):
            return now, set(), []
        settling = Settling(now, self.running_jobs)
        while True:
            time.sleep(POLL)
            now = self.context.listing(layout.TABLES)
            base = self._newest()
            absent, emptied = self.context.absent_folders(base, now), self.context.emptied_tables(base, now)
            if not (unsettled := settling.unsettled(now, absent, emptied)):
                missing = sorted(absent & set(map(spark_files.table_of, absent)))
                return now, absent, [f"the table in {self.context.path(one)} is missing" for one in missing]
            if time.monotonic() > deadline:
                advice = "was being written throughout the backup; if no job writes it, delete its temporary folder"
                return now, absent, [f"the table in {self.context.path(one)} {advice}" for one in unsettled]
            self.say(f"waiting for a write to {unsettled[0]}")

    def _doubts(self, base: Base, tables: Listing, absent: Set[str]) -> list[str]:
        """An overwrite of a table without checksums can stall between its deletion and its temporary folder."""
        empty = {*absent, *spark_files.empty_folders(tables)}
        if not empty or not self.running_jobs():
            return []
        checked = {f"{table.path}/" for table in TableFiles(self.context.files, self.context.id).saved(base)}
        return [
            f"the table in {self.context.path(table)} or one of its partitions has no files. "
            "If a running job is overwriting it, the backup lacks those rows, so create another one"
            for table in sorted(set(map(spark_files.table_of, empty)) - checked)
        ]

    def _attempt(self, tables: Listing, absent: Set[str]) -> Capture:
        context = self.context
        # The tables are listed before and after these two steps. If they are unchanged, they match the streams and the catalog.
        before = spark_files.positions(context.listing(STREAMS))
        base = self_contained(self._newest())
        is_steady = visible(context.listing(layout.TABLES)) == visible(tables)
        is_steady &= context.absent_folders(base, tables) <= absent
        problems = [] if is_steady else ["its tables changed while they were listed"]
        positions = spark_files.advanced(before, spark_files.stored_batches(base.objects.values()))
        streams = spark_files.without_gaps(context.listing(STREAMS), context.listing(STREAMS))
        problems += [
            f"Spark deleted the offsets in {one}" for one in spark_files.overtaken(streams, positions)
        ]
        problems += [
            f"the stream in {one} wrote a txnVersion while its offsets were listed"
            for one in spark_files.outrun(streams, positions, base.objects.values())
        ]
        states, stored = context.states(base), context.listing("cells")
        # A file of a saved state is either damaged, which the caller finds, or has been replaced by a later commit.
        if (gone := states.keys() - stored.keys()) and not gone <= context.states(self._newest()).keys():
            problems.append("a saved session changed while it was read")
        layers = stream_positions.paths(base.objects.values())
        problems += [f"{path} is missing" for path in sorted(layers - streams.keys())]
        wanted = spark_files.rewound(streams, positions, layers) | {
            one: stored[one] for one in states.keys() - gone
        }
        wanted = context.absolute(
            wanted | visible(context.listing(REPORTS)) | visible(tables) | context.moved_aside()
        )
        staged = self.copier.stage(wanted)
        problems += [
            f"{path} could not be read"
            for path in sorted(wanted.keys() - staged.keys() - self.copier.unusable.keys())
        ]
        return Capture(base, {**staged, **self._generated(base, tables)}, problems)

    def _newest(self) -> Base:
        files, context_id = self.context.files, self.context.id
        base = newest_good(files, context_id, list_manifests(files, context_id), self.secret)
        return replace(base, history=(), receipts={})

    def _generated(self, base: Base, tables: Listing) -> dict[str, bytes]:
        """The backup's only manifest, which is a full one without the history or metadata files, and its empty files."""
        context_id = self.context.id
        found = {self.context.path(f"{one}_EMPTY"): b"" for one in spark_files.empty_folders(tables)}
        if numbers := layout.parse_pair(base.name or ""):
            manifest = full_manifest(context_id, *numbers, None, base.contents)
            found[layout.manifest_path(context_id, manifest.name)] = encode(manifest, self.secret)
        return found
