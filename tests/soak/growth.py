"""Decides whether the samples of one quantity show a leak. No I/O.

The first `WARM_UP` seconds are ignored. The rest is divided into thirds, and the *floor* of the last third is compared with the
floor of the first. The floor is the first quartile, so garbage collection cycles, compaction cycles and spikes during faults do
not affect it, but a leak raises it. The two thirds are 17 minutes apart in a run of 45 minutes, and 27 in an hour. That is at
least several thousand jobs, a thousand sessions, hundreds of stream batches and view refreshes, and six faults and backups. The
limits below are chosen against these numbers.
"""

from __future__ import annotations

import statistics
from collections.abc import Sequence
from dataclasses import dataclass

from jobserver.model.drills import Check, Verdict

Series = Sequence[tuple[float, float]]
"""Pairs of (seconds since the start, value), in order."""

RETENTION = 600
"""How long the cluster keeps ended jobs, sessions and drivers, in seconds. History stops growing within the warm-up."""
WARM_UP = 1200
"""Seconds in which history, Spark's lists of recent work and the caches fill up, and the JVM compiles its code."""
SHORTEST = 2700
"""The shortest run whose growth is judged, in seconds."""
MIN_SAMPLES = 5
"""The fewest samples in a third."""


@dataclass(frozen=True, slots=True)
class Limit:
    """The permitted rise of a floor: `fixed`, plus `share` of the first floor, plus `per_row` for each row that was added.

    With `up_to_median`, a floor may also rise to the median of the first third.
    """

    fixed: float
    share: float = 0.0
    per_row: float = 0.0
    up_to_median: bool = False


ROW = 32e-6
"""Megabytes for a row of 8 to 16 bytes, which may exist in a segment and in a merged segment, or in a cache and its buffers."""
PYTHON_MEMORY = Limit(8)
"""Eight of the allocator's arenas. A leak of 2 KB per job exceeds it.

Some bounded caches are still filling after the warm-up: pydantic's cache of JSON strings in a server (1.4 MB), and the recent
job IDs (`MAX_TRACKED_JOBS`), query shapes (`MAX_SHAPES`) and closed Livy sessions (`CLOSED_REMEMBERED`) in a driver.
"""
HEAP = Limit(12, per_row=ROW)
"""The heap after a full collection. One query plan or Spark session that leaks per batch or per client session exceeds it."""
NATIVE_MEMORY = Limit(48, per_row=ROW)
"""For DuckDB, and for a JVM whose whole heap is resident from the start. Class metadata and malloc's arenas grow slowly."""
THREADS = FILES = Limit(5)
"""Pools vary by a few. One thread or file that leaks per fault exceeds it."""
PROCESSES = Limit(2)
"""The number of idle job processes and Python workers varies."""
DISK = Limit(2, per_row=ROW / 2)
"""One block of 4 KB that leaks per stream batch exceeds it."""
DATABASE_DISK = Limit(32)
"""InnoDB extends each table's file in steps of 4 MB, and never shrinks it. `EXPIRED` is the stricter check."""
EXPIRED = Limit(0)
"""Jobs and sessions that the cleanup should have deleted."""
LATENCY = Limit(5, share=0.5)
"""Milliseconds."""
VIEW_LATENCY = Limit(5, share=0.5, up_to_median=True)
"""A query of a view is fast if the view is current, and slow if it must process appends first. If about a quarter of the samples
are fast, chance decides which of the two the floor shows."""


def growth(
    name: str, values: Series, limit: Limit, end: float, rows: Series = (), load: Series = ()
) -> Check:
    """Judges one quantity in a run of `end` seconds. `rows` is the number of stored rows.

    Pass `load`, the runnable processes per core, for a quantity that depends on it. A rise that is over the limit is then
    inconclusive if the machine became busier by enough to explain it.
    """
    if end < SHORTEST:
        return Check(
            name, Verdict.UNKNOWN, f"too short to judge growth, which takes {SHORTEST // 60} minutes"
        )
    if min(map(len, _thirds(values, end))) < MIN_SAMPLES:
        return Check(name, Verdict.UNKNOWN, "too few samples to judge growth")
    first, last = _floors(values, end)
    rows_first, rows_last = _floors(rows, end) if rows else (0.0, 0.0)
    allowed = limit.fixed + limit.share * first + limit.per_row * (rows_last - rows_first)
    if limit.up_to_median:
        allowed = max(allowed, statistics.median(_thirds(values, end)[0]) - first)
    evidence = f"{first:.1f} to {last:.1f}, limit +{allowed:.1f}"
    if last <= first + allowed:
        return Check(name, Verdict.OK, evidence)
    load_first, load_last = (max(1.0, each) for each in _floors(load, end)) if load else (1.0, 1.0)
    if last <= (first + allowed) * load_last / load_first:
        busier = f"the load per core rose from {load_first:.1f} to {load_last:.1f}"
        return Check(name, Verdict.UNKNOWN, f"{evidence}, but {busier}")
    return Check(name, Verdict.FAILED, evidence)


def _thirds(values: Series, end: float) -> tuple[list[float], list[float]]:
    """The values in the first and in the last third after the warm-up."""
    third = (end - WARM_UP) / 3
    return (
        [value for at, value in values if WARM_UP <= at < WARM_UP + third],
        [value for at, value in values if at > end - third],
    )


def _floors(values: Series, end: float) -> tuple[float, float]:
    first, last = (sorted(third)[len(third) // 4] for third in _thirds(values, end))
    return first, last
