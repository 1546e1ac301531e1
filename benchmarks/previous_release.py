"""Compares dashboard queries on MariaDB with those of the previous release, which is taken from the repository's history."""

from __future__ import annotations

import contextlib
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

from benchmarks.cluster import Refused, cluster
from benchmarks.dashboard_sides import OverRest
from benchmarks.dashboard_workload import QUERIES, Requests
from benchmarks.database_outage import prepare_dashboard
from benchmarks.measure import Effort, Goal, GoalBasis, Section, Series


def run(effort: Effort) -> Section:
    """The environment variable RELEASED, which `make bench` sets, names the commit. Raises Refused if a query fails."""
    rows, commit = effort.times(1_000_000, 100_000), os.environ.get("RELEASED")
    if not commit:
        raise Refused("set RELEASED to a commit, or use `make bench BENCH=previous_release`")
    requests, before = Requests(rows), Series(f"commit {commit}")
    now = Series("this release", goals=(Goal(0.5, 1.0, GoalBasis.RATIO),), baseline=before)
    with (
        _source(commit) as source,
        cluster(1, "cold", mysql=True, prefix=("env", f"PYTHONPATH={source}")) as old,
        cluster(1, "cold", mysql=True) as new,
    ):
        sides = [(before, old), (now, new)]
        for _, bench in sides:
            prepare_dashboard(bench, rows, requests, effort)
        for _ in range(effort.times(800, 10)):
            texts = requests.texts(QUERIES.values())
            sides.reverse()
            for series, bench in sides:
                series.values += [one.seconds for one in OverRest(bench).run(texts)]
    return Section(
        "The previous release",
        f"Two clusters of one server on MariaDB take turns to answer the same six queries on {rows:,} rows, with new values in "
        "each turn. Both use the packages of this environment.",
        [before, now],
    )


@contextlib.contextmanager
def _source(commit: str) -> Iterator[str]:
    with tempfile.TemporaryDirectory(prefix="jobserver-bench-") as folder:
        archive = subprocess.check_output(["git", "archive", commit], cwd=Path(__file__).parents[1])
        subprocess.run(["tar", "-x", "-C", folder], input=archive, check=True)
        yield folder
