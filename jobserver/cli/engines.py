"""Reports, in command output, which engine ran a job's queries on named DataFrames, and on which replica."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from typing import Any

from jobserver.cli import shown
from jobserver.client import EndedJob


def show(job: EndedJob) -> None:
    """Prints the job's replica and engine, and why queries were not accelerated. Only on a terminal: scripts use `--json`."""
    lines = [f"replica: {job.replica}"] if job.replica else []
    if job.engine is not None:
        counts = f" ({job.engine['accelerated']} accelerated, {job.engine['spark']} on Spark)"
        lines.append(f"engine: {job.engine['name']}{counts if job.engine['name'] == 'mixed' else ''}")
        lines += [f"not accelerated: {reason}" for reason in job.engine["reasons"]]
    if lines and sys.stderr.isatty():
        print(shown.harmless("\n".join(lines)), file=sys.stderr)


def field(job: EndedJob) -> dict[str, Any]:
    """The fields `engine` and `replica` to add to a command's JSON output, if the job reports them."""
    return {key: value for key, value in (("engine", job.engine), ("replica", job.replica)) if value}


def with_column(
    jobs: Sequence[Mapping[str, Any]], rows: Sequence[Sequence[str]], names: Sequence[str]
) -> tuple[Sequence[Sequence[str]], Sequence[str]]:
    """Returns the rows and column names of a job table, with the columns `replica` and `engine` if any job reports them."""
    if any("replica" in job for job in jobs):
        rows = [[*row, job.get("replica", "-")] for row, job in zip(rows, jobs, strict=True)]
        names = [*names, "replica"]
    if not any("engine" in job for job in jobs):
        return rows, names
    engines = [job["engine"]["name"] if "engine" in job else "-" for job in jobs]
    return [[*row, engine] for row, engine in zip(rows, engines, strict=True)], [*names, "engine"]
