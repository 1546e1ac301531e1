"""Checks that appends and scheduled runs stored their rows exactly once. No I/O. The drills' checker covers the stream."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise

from jobserver.drills.checker import Operation, judged
from jobserver.model.drills import Check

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


def scheduled_runs(runs: Sequence[Run], stored: Sequence[str], excused: str) -> Check:
    """Each scheduled time from the first run to the last must have one job, and each job one row.

    A job whose error matches `excused` was interrupted by a fault, and may have no row.
    """
    found, times = Counter(stored), sorted(run.due for run in runs)
    failed = [f"two runs are {b - a:g} s apart" for a, b in pairwise(times) if b - a != EVERY]
    for run in runs:
        count = found.pop(run.job_id, 0)
        if run.state != "FINISHED" and not re.search(excused, run.error):
            failed.append(f"run {run.job_id} is {run.state}: {run.error}")
        elif count > 1 or (run.state == "FINISHED" and not count):
            failed.append(f"run {run.job_id} has {count} rows")
    failed += [f"job {job_id} stored a row but is not a run" for job_id in found]
    finished = sum(run.state == "FINISHED" for run in runs)
    good = f"{len(runs)} runs, one for each time; {finished} finished; {len(stored)} rows, none lost or duplicated"
    return judged("schedule", good, failed, [] if finished else ["no run finished"])
