"""Chooses the segments of an appended DataFrame to merge. No I/O.

Only neighbors are merged, which preserves the order of rows. A run (a sequence of neighboring segments) is merged if no segment
has more than half of the run's rows. Each rewrite therefore at least doubles the size of a row's segment, and after n appends of
similar size, a row has been rewritten at most log2(n) times.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from checkpoint.records import DataSegment

MIN_RUN = 8
"""The minimum number of neighboring segments in one merge."""
MAX_SEGMENTS = 32
"""With more small segments than this, the run with the fewest rows is merged even if one segment has most of the run's rows."""
MAX_BYTES = 1024 * 2**20
"""The maximum size of a merged segment. This limits the duration of a merge and its extra space in the cache and the store."""
MAX_SHARE = 0.2
"""The largest share of a DataFrame that one merge rewrites. Older manifests retain its inputs, which take extra space."""
SMALL_BYTES = 2**20
"""A merge up to this size may exceed `MAX_SHARE`."""


def next_merge(segments: Sequence[DataSegment]) -> slice | None:
    """The run of segments to merge next, or None if no merge is due."""
    runs = list(_runs(segments))
    limit = max(SMALL_BYTES, MAX_SHARE * _size(segments))
    balanced = [run for run, rows, largest in runs if 2 * largest <= rows and _size(segments[run]) <= limit]
    if balanced:
        return max(balanced, key=lambda run: run.stop - run.start)
    if runs and sum(segment.size * MIN_RUN <= MAX_BYTES for segment in segments) > MAX_SEGMENTS:
        return min(runs, key=lambda each: each[1])[0]
    return None


def _size(segments: Sequence[DataSegment]) -> int:
    return sum(segment.size for segment in segments)


def _runs(segments: Sequence[DataSegment]) -> Iterator[tuple[slice, int, int]]:
    """Yields (run, total rows, rows of its largest segment) for each run that is long enough and fits into one segment."""
    for start in range(len(segments)):
        rows = size = largest = 0
        for stop in range(start + 1, len(segments) + 1):
            segment = segments[stop - 1]
            rows, size, largest = rows + segment.rows, size + segment.size, max(largest, segment.rows)
            if size > MAX_BYTES:
                break
            if stop - start >= MIN_RUN:
                yield slice(start, stop), rows, largest
