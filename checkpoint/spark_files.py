"""Selects a consistent set from the files that Spark manages itself: stream checkpoints and tables. No I/O.

A listing maps paths that are relative to a context's folder to sizes, like `FileStore.tree`.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Container, Iterable, Mapping
from typing import NamedTuple

from checkpoint import layout
from checkpoint.records import NamedObject
from checkpoint.tables import STAGING

Listing = Mapping[str, int]

_LOG = re.compile(r"(.+)/(offsets|commits)/(\d+)")
_STATE = re.compile(
    r"(.+?)/state/\d+/\d+/(?:[^/]+/)?(\d+)(?:_[\w-]+)?\.(?:delta|snapshot|zip|changelog)(?:\.crc)?"
)
_SOURCE = re.compile(r"(.+/sources/[^/]+)/(\d+)(?:\.compact)?")
_LAYER = re.compile(r"streaming/[^/]+/files/[0-9a-f]{16}")
_TABLE = re.compile(rf"{layout.TABLES}/(?:[^/]+\.db/)?+[^/]+/")
_LOGS_KEPT = 3
"""Spark restarts a query from the last two entries of its logs, and regularly deletes the oldest ones."""


class Position(NamedTuple):
    """The last batch whose offsets a query has chosen, and the last that it has completed. -1 stands for none."""

    offsets: int = -1
    commits: int = -1


def visible(listing: Listing) -> dict[str, int]:
    """Omits folders, hidden files and unfinished writes."""
    return {
        path: size
        for path, size in listing.items()
        if path.rpartition("/")[2][:1] not in ("", ".") and not STAGING.search(path)
    }


def positions(listing: Listing) -> dict[str, Position]:
    """The position of each query, by its checkpoint location."""
    found: dict[str, Position] = {}
    for log in filter(None, map(_LOG.fullmatch, listing)):
        known = found.get(log[1], Position())
        found[log[1]] = known._replace(**{log[2]: max(getattr(known, log[2]), int(log[3]))})
    # A listing is not atomic, so it can include a commit but miss the offsets that were written before it.
    return {location: Position(max(one), one.commits) for location, one in found.items()}


def stored_batches(objects: Iterable[NamedObject]) -> dict[str, int]:
    """The last batch that the named DataFrames have from each checkpoint location."""
    return dict(sorted((batch.location, batch.number) for item in objects for batch in item.batches))


def advanced(before: Mapping[str, Position], batches: Mapping[str, int]) -> dict[str, Position]:
    """The positions that match a manifest with these batches. `before` was listed before the manifest was read."""
    stored = {
        location: Position(*(max(number, each) for each in before.get(location, Position())))
        for location, number in batches.items()
    }
    return {**before, **stored}


def rewound(listing: Listing, to: Mapping[str, Position], layers: Container[str] = ()) -> dict[str, int]:
    """The files that the queries had at these positions. Batch n writes version n + 1 of a query's state.

    `layers` are the `stream_positions.paths` of the manifest.
    """
    chosen, logs = visible(listing), defaultdict[tuple[str, str], list[int]](list)
    for path in list(chosen):
        if log := _LOG.fullmatch(path):
            logs[log[1], log[2]].append(int(log[3]))
        elif (state := _STATE.fullmatch(path)) and int(state[2]) > to.get(state[1], Position()).commits + 1:
            del chosen[path]
    for (location, name), numbers in logs.items():
        last = getattr(to.get(location, Position()), name)
        for number in set(numbers) - set(sorted(each for each in numbers if each <= last)[-_LOGS_KEPT:]):
            del chosen[f"{location}/{name}/{number}"]
    return {path: size for path, size in chosen.items() if path in layers or not _LAYER.fullmatch(path)}


def without_gaps(first: Listing, second: Listing) -> dict[str, int]:
    """The second of two listings, without the entries that sources have logged since the first.

    A listing is not atomic, so it can include a new entry but miss the one before it.
    """
    last = dict(sorted((log[1], int(log[2])) for log in map(_SOURCE.fullmatch, first) if log))
    return {
        path: size
        for path, size in second.items()
        if not (log := _SOURCE.fullmatch(path)) or int(log[2]) <= last.get(log[1], -1)
    }


def overtaken(listing: Listing, to: Mapping[str, Position]) -> list[str]:
    """The queries that cannot be rewound, because Spark has already deleted offsets that they need."""

    def is_whole(location: str, batch: int) -> bool:
        other = f"{location}/commits/{batch}" in listing or f"{location}/offsets/{batch - 1}" in listing
        return f"{location}/offsets/{batch}" in listing and (other or batch == 0)

    return [
        location
        for location, now in positions(listing).items()
        if 0 <= (batch := to.get(location, Position()).offsets) < now.offsets
        and not is_whole(location, batch)
    ]


def outrun(listing: Listing, to: Mapping[str, Position], objects: Iterable[NamedObject]) -> list[str]:
    """The queries that may have written a `txnVersion` in a batch after their positions in `to`.

    Rewound, they would put other rows into a batch of that number, and the table would skip them.
    """
    versions = {version for item in objects if item.table for _, version in item.table.transactions}
    return [
        location
        for location, now in positions(listing).items()
        if any(to.get(location, Position()).offsets < version <= now.offsets for version in versions)
    ]


def unsettled_tables(earlier: Listing, now: Listing) -> list[str]:
    """The folders of the tables that Spark may be overwriting, judged from two listings that are a moment apart.

    Every write has a temporary folder, but with Spark's own commit protocol, an overwrite deletes the old files first. A table
    without such a folder is therefore whole if it is unchanged, has only gained files, or has just had an atomic write.
    """
    old, new = by_table(earlier), by_table(now)
    return [
        table
        for table in sorted({*old, *new})
        if any(map(STAGING.search, new[table]))
        or (old[table] != new[table] and not _lasting_files(old[table]) < visible(new[table]).keys())
    ]


def _lasting_files(table: Listing) -> set[str]:
    """The files that the table's running write will keep. An atomic one (`FileTable.java`) may still replace any of them."""
    return set() if any("/.spark-staging-jobserver/" in path for path in table) else set(visible(table))


def table_of(path: str) -> str:
    """The folder of the table that contains `path`, or "" if there is none."""
    return table[0] if (table := _TABLE.match(path)) else ""


def folders(paths: Iterable[str]) -> set[str]:
    """All folders that contain these paths, each with a trailing "/"."""
    return {path[: slash.end()] for path in paths for slash in re.finditer("/", path)}


def empty_folders(listing: Listing) -> set[str]:
    """The tables and partitions without any complete file."""
    empty = folders(listing) - folders(visible(listing))
    return {one for one in empty if table_of(one) and not STAGING.search(one)}


def by_table(listing: Listing) -> dict[str, dict[str, int]]:
    tables = defaultdict[str, dict[str, int]](dict)
    for path, size in listing.items():
        if table := table_of(path):
            tables[table][path] = size
    return tables
