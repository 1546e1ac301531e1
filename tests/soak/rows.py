"""Checks that rows are stored exactly once, that no query is stale, and that a restored backup is complete. No I/O.

The drills' checker covers the stream and its view.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass, replace
from itertools import pairwise

from jobserver.drills.checker import Operation, judged
from jobserver.drills.linearizability import Append, Read, violations
from jobserver.drills.stream_workload import READER
from jobserver.model.drills import Check
from tests.soak import growth

APPEND, TABLE_QUERY, VIEW_QUERY = "append", "table query", "view query"
QUERIES = {
    TABLE_QUERY: "select number, count(*) as n from appended where number >= :least group by number",
    VIEW_QUERY: "select number, n from append_counts where number >= :least",
}
WINDOW = 500
"""A query reads the appends among the last one or two multiples of this many requests, so that its result does not grow."""
APPEND_ROWS = 10
"""Each append stores its request number this many times."""
EVERY = 10
"""Seconds between scheduled runs."""


@dataclass(frozen=True, slots=True)
class Run:
    """The job of a scheduled run. `due` is its scheduled time in seconds."""

    job_id: str
    due: float
    state: str
    error: str = ""
    is_excused: bool = False


def appends(history: Sequence[Operation], stored: Sequence[int]) -> Check:
    """An acknowledged append must have all its rows once. Any other append must have all of them or none."""
    found, failed = Counter(stored), []
    for one in history:
        count = found.pop(one.number, 0)
        if count != APPEND_ROWS and (count or one.acknowledged):
            failed.append(f"{one} has {count} rows instead of {APPEND_ROWS}")
    failed += [f"append {number} is stored but was never sent" for number in found]
    acknowledged = sum(one.acknowledged for one in history)
    good = f"{acknowledged} of {len(history)} appends were acknowledged; {len(stored)} rows, none lost or duplicated"
    return judged("appends", good, failed, [] if acknowledged else ["no append was acknowledged"])


def window_start(number: int) -> int:
    """The lowest append that the query with this request number reads. It rarely changes, so the result cache gets hits."""
    return (number // WINDOW - 1) * WINDOW


def freshness(history: Sequence[Operation], stored: Sequence[int]) -> Check:
    """Each query of the table or its view must see the appends that were acknowledged before it began, whole and once."""
    sent = {
        one.number: Append(one.begun, one.ended if one.acknowledged else math.inf)
        for one in history
        if one.kind == APPEND
    }
    failed, reads, final = [], [], set(stored)
    for one in _answered(history):
        name, found = f"{one} on {one.replica or 'the owner'}", one.result["rows"]
        failed += [f"{name} saw {n} rows of append {number}" for number, n in found if n != APPEND_ROWS]
        older = [number for number in final if number < window_start(one.number)]
        reads.append(Read(name, one.begun, one.ended, [*older, *(number for number, _ in found)]))
    failed += violations(sent, reads)
    good = (
        f"{len(reads)} queries of the table and its view saw every append that was acknowledged before them"
    )
    return judged("freshness", good, failed, [] if reads else ["no query succeeded"])


def replica(history: Sequence[Operation]) -> Check:
    """A replica must have answered queries of the table and of its view, or `freshness` says nothing about replicas."""
    queries = _answered(history)
    found = Counter(one.kind for one in queries if one.replica)
    good = f"it answered {found.total()} of {len(queries)} queries, including {found[VIEW_QUERY]} on the view"
    return judged("replica", good, [f"no replica answered a {kind}" for kind in QUERIES if not found[kind]])


def _answered(history: Sequence[Operation]) -> list[Operation]:
    return [one for one in history if one.kind in QUERIES and one.acknowledged]


def view(found: Sequence[Sequence[int]], defined: Sequence[Sequence[int]], stored: Sequence[int]) -> Check:
    """The view's rows must equal those that Spark computes from its definition, and the counts of the `stored` values."""
    rows, failed = Counter(map(tuple, found)), []
    for name, other in (("its definition", map(tuple, defined)), ("the table", Counter(stored).items())):
        expected = Counter(other)
        failed += [f"the view lacks the row {row} of {name}" for row in expected - rows]
        failed += [f"the view has a row {row} more than {name}" for row in rows - expected]
    return judged("view of appends", f"its {len(found)} rows equal its definition and the table", failed)


def scheduled_runs(runs: Sequence[Run], stored: Sequence[str], excused: str) -> Check:
    """Each scheduled time from the first run to the last must have one job, and each job one row.

    A job whose error matches `excused` was interrupted by a fault, and may have no row.
    """
    found, times = Counter(stored), sorted(run.due for run in runs)
    failed = [f"two runs are {b - a:g} s apart" for a, b in pairwise(times) if b - a != EVERY]
    for run in runs:
        count = found.pop(run.job_id, 0)
        if run.state != "FINISHED" and not (run.is_excused or re.search(excused, run.error)):
            failed.append(f"run {run.job_id} is {run.state}: {run.error}")
        elif count > 1 or (run.state == "FINISHED" and not count):
            failed.append(f"run {run.job_id} has {count} rows")
    failed += [f"job {job_id} stored a row but is not a run" for job_id in found]
    finished = sum(run.state == "FINISHED" for run in runs)
    good = f"{len(runs)} runs, one for each time; {finished} finished; {len(stored)} rows, none lost or duplicated"
    return judged("schedule", good, failed, [] if finished else ["no run finished"])


# Restored backups


def as_of(history: Sequence[Operation], began: float, ended: float) -> list[Operation]:
    """The requests whose effects a backup may contain. It must contain the effects of those that stay acknowledged."""
    return [
        one if one.ended < began else replace(one, error="it had not ended when the backup began")
        for one in history
        if one.begun < ended
    ]


def restored_jobs(history: Sequence[Operation], began: float, states: Mapping[str, str]) -> Check:
    """The acknowledged jobs must be FINISHED in `states`, except those that the cleanup may have deleted before the backup."""
    ids = [one.job_id for one in history if one.acknowledged and one.ended > began - growth.RETENTION / 2]
    failed = [f"job {one} is {states.get(one, 'lost')}" for one in ids if states.get(one) != "FINISHED"]
    return judged(
        "jobs", f"the last {len(ids)} acknowledged jobs are FINISHED", failed, ["no job"] * (not ids)
    )


def restored_runs(finished: Set[str], stored: Sequence[str]) -> Check:
    """Each run that had finished before the backup must have one row, and any later run at most one."""
    found = Counter(stored)
    wrong = [job for job in sorted({*finished, *found}) if found[job] != 1]
    good = f"the {len(finished)} runs before the backup have one row each"
    failed = [f"run {job} has {found[job]} rows" for job in wrong]
    return judged("schedule", good, failed, [] if finished else ["no run had finished"])


def streamed(history: Sequence[Operation]) -> int:
    """The most rows of the stream that a client has seen."""
    reads = (one for one in history if one.kind == READER and one.acknowledged)
    return max((one.result["rows"][0][0] for one in reads), default=0)


def restored_stream(history: Sequence[Operation], stored: int) -> Check:
    """The backup's `stored` rows of the stream must be at least as many as a client had seen before it began."""
    seen = f"the backup has {stored} rows of the stream, and clients had seen {streamed(history)}"
    return judged("stream rows", seen, [seen] * (stored < streamed(history)))
