"""Measures whether failover time grows with the size or number of named objects: kills the driver, then queries one row."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Sequence
from typing import Any

from benchmarks.cluster import Refused, cluster
from benchmarks.failover import (
    Question,
    counted,
    failover_after,
    note,
    parts_of,
    run_until_result,
    running_context,
    series_of,
)
from benchmarks.measure import Effort, Goal, GoalBasis, Section, Series

MEGABYTES = (1, 2000)
"""The sizes of the named DataFrame to test, as total megabytes on disk. The data is random, so it cannot be compressed."""
OBJECTS = (1, 100, 10_000)
"""The numbers of named values to test, with one context per number. Each context also has a DataFrame of 1 MB."""
BUILD_LIMIT = 600.0
"""The timeout for writing the rows, in seconds. Two gigabytes take more than a minute on two cores."""
GROWTH = Goal(0.5, 1.2, GoalBasis.RATIO)


def run(effort: Effort) -> Section:
    """For each size, measures the time from the kill to the first correct result, and the phases of the failover."""
    sizes = [(f"{size} MB", {"megabytes": size}, 0) for size in MEGABYTES]
    about = "on a named DataFrame, with a warm standby."
    return _section(effort, "Failovers as data grows", about, sizes)


def run_counts(effort: Effort) -> Section:
    """Like `run`, but varies the number of named objects."""
    counts = [(f"{count} named objects", {"megabytes": 1}, count) for count in OBJECTS]
    about = "on a named DataFrame of 1 MB in a context with this many named values, with a warm standby."
    return _section(effort, "Failovers as the number of named objects grows", about, counts)


def _section(
    effort: Effort, title: str, about: str, cases: Sequence[tuple[str, dict[str, int], int]]
) -> Section:
    smallest: Series | None = None
    shown, notes = [], []
    with cluster(2, "warm") as bench:
        for number, (case, size, values) in enumerate(cases[: 1 if effort.quick else None]):
            name, what = f"bench{number}", f"{case}: driver killed"
            parts = parts_of(what, GROWTH if smallest else None, smallest)
            smallest = smallest or parts.whole
            bench.create_context(name)
            bench.run(name, "build_size", size, limit=BUILD_LIMIT)
            bench.run(name, "build_values", {"count": values})
            wanted = bench.run(name, "row_of_size", {})
            for _ in range(effort.rounds_of(20)):
                bench.wait_warm(1)
                bench.wait_filled(name)
                note(parts, *kill_driver(bench, name, ("row_of_size", {}), wanted))
            bench.delete_context(name)
            shown += series_of(parts)
            notes.append(f"{what}: {counted(parts.kinds)}")
    return Section(
        title, f"Time from killing the driver to the correct result of a point query {about}", shown, notes
    )


def kill_driver(
    bench: Any, name: str, question: Question, wanted: Any
) -> tuple[float, float, dict[str, Any]]:
    """Kills the driver once. Returns the Unix time of the kill, the seconds until the result, and the failover record."""
    before = running_context(bench, "s1", name)
    asked = bench.other_than(before["owner"])
    began, began_clock = time.time(), time.perf_counter()
    os.kill(before["driver"]["pid"], signal.SIGKILL)
    row = run_until_result(bench, asked, name, *question)
    seconds = time.perf_counter() - began_clock
    if row != wanted:
        raise Refused(f"the row after the failover: {row}, before: {wanted}")
    return began, seconds, failover_after(bench, asked, began, name)
