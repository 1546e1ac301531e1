"""Turns the files that release 0.4.0 has read into tracks. It used Spark's file source, which logs only paths and times. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import islice

from jobserver.driver.ingest import identity
from jobserver.driver.ingest.file_facts import UNMEASURED, DamagedFile, Folder, Head, Scan, Track


def tracks(folder: Folder, times: Mapping[str, int]) -> Iterator[Track]:
    """`times` are in milliseconds. A file that has changed since counts as read, but `is_doubtful`. Raises DamagedFile."""
    remaining = iter(times)
    while paths := list(islice(remaining, 1000)):
        heads = folder.heads(paths)
        plain = {path: one for path, one in heads.items() if isinstance(one, Head) and not one.is_packed}
        scans = folder.scans({path: (head.key(), b"\n", ()) for path, head in plain.items() if head.data})
        for path, head in heads.items():
            if isinstance(head, str) or isinstance(scan := scans.get(path), str):
                raise DamagedFile(path, str(scans.get(path, head)))
            if head.data and (scan or head.is_packed):
                precision = 1000 if head.stat.modified % 10**6 == 0 else 1
                has_changed = head.stat.modified // 1000 // precision != times[path] // precision
                yield _track(
                    path, head, scan or Scan(head.stat, 1, 1, {1: UNMEASURED}), has_changed or head.is_open
                )


def _track(path: str, head: Head, scan: Scan, has_changed: bool) -> Track:
    offset = scan.end if has_changed else scan.length
    return Track(
        path, scan.stat, head.key(), head.lines(), scan.length, offset, scan.marks[offset],
        "live" if identity.is_log_name(path) else "delivered",
        is_cut=offset != scan.end, is_open=head.is_open, is_doubtful=has_changed,
    )  # fmt: skip
