"""Runs the named benchmarks and prints their results. Without a name, measures the headline figures."""

from __future__ import annotations

import argparse
import importlib
import json
import os
import platform
import re
import signal
import subprocess
import sys
import time
import traceback
from collections.abc import Mapping
from datetime import UTC, datetime
from importlib.metadata import version
from pathlib import Path

from rich.console import Console

from benchmarks import headline
from benchmarks.measure import Effort, Section
from benchmarks.report import plain_data, table
from jobserver import __version__
from jobserver.local.java import find_java

NAMES: dict[str, tuple[str, dict[str, str]]] = {
    "api_overhead": ("api_overhead", {}),
    "query_level": ("query_level", {}),
    "isolation": ("isolation", {}),
    "sync_jobs": ("sync_jobs", {}),
    "scala_jobs": ("scala_jobs", {}),
    "queries": ("queries", {}),
    "queries_mariadb": ("queries", {"database": "MariaDB"}),
    "dashboard": ("dashboard", {}),
    "dashboard_job": ("dashboard", {"run": "run_job"}),
    "dashboard_10m": ("dashboard", {"run": "run_large"}),
    "dashboard_bi": ("dashboard_bi", {}),
    "dashboard_relative": ("dashboard_relative", {}),
    "dashboard_delta": ("dashboard", {"run": "run_delta"}),
    "first_requests": ("first_requests", {}),
    "job_processes": ("job_processes", {}),
    "context_start": ("context_start", {}),
    "failover_adopted": ("failover", {"standby": "cold"}),
    "failover": ("failover", {"standby": "warm"}),
    "failover_hot": ("failover", {"standby": "hot"}),
    "failover_scala": ("scala_jobs", {"run": "run_failover"}),
    "failover_delta": ("failover_delta", {}),
    "failover_size": ("failover_size", {}),
    "failover_count": ("failover_size", {"run": "run_counts"}),
    "logs_latency": ("streaming_tables", {"run": "run_latency"}),
    "logs_backlog": ("streaming_tables", {"run": "run_backlog"}),
    "logs_history": ("streaming_tables", {"run": "run_history"}),
    "logs_idle": ("streaming_tables", {"run": "run_idle"}),
    "switchover": ("switchover", {}),
    "replicas": ("replicas", {}),
    "database_outage": ("database_outage", {}),
    "previous_release": ("previous_release", {}),
    "store_outage": ("store_outage", {}),
    "waking": ("sleep", {}),
    "sizing": ("sizing", {}),
    "job_list": ("job_list", {}),
    "idle": ("idle", {}),
    "checkpoint_speed": ("checkpoint_speed", {}),
    "checkpoint_speed_s3": ("checkpoint_speed", {"only": "S3"}),
    "appends": ("appends", {}),
    "appends_delta": ("appends", {"run": "run_delta"}),
    "appends_dashboard": ("appends_dashboard", {}),
    "appends_history": ("appends_history", {}),
    "small_inserts": ("small_inserts", {}),
    "small_inserts_sustained": ("small_inserts", {"run": "run_sustained"}),
    "table_dashboard": ("tables", {"run": "run_dashboard"}),
    "stored_queries": ("stored_queries", {}),
    "constraints": ("constraints", {}),
    "table_changes": ("tables", {"run": "run_changes"}),
    "table_changes_delta": ("tables", {"run": "run_changes", "lake": "delta"}),
    "table_failover": ("tables", {"run": "run_failover"}),
    "large_table": ("large_tables", {}),
    "large_table_delta": ("large_tables", {"other": "delta"}),
    "many_files": ("large_tables", {"run": "run_many"}),
    "catalog": ("catalog", {}),
    "bulk_load": ("large_tables", {"run": "run_load"}),
    "open_tables": ("open_tables", {}),
    "open_tables_load": ("open_tables", {"run": "run_load"}),
    "views": ("views", {}),
    "view_changes": ("view_changes", {}),
    "view_insert": ("view_changes", {"run": "run_insert"}),
    "backups": ("backups", {}),
    "file_loads": ("file_loads", {}),
    "frames": ("frames", {}),
}
"""Maps each benchmark's name to its module and keyword arguments. The key `run` overrides which function is called."""
WIDTH = 160
"""The minimum width of the tables, in characters. It applies even if the output is not a terminal."""


def main() -> None:
    """The entry point of `python -m benchmarks`. The exit code is 1 if a benchmark has failed."""
    # Exit normally on SIGTERM, so that the cleanup code stops all child processes.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    chosen = arguments(sys.argv[1:])
    console, environment = Console(), environment_text()
    machine = " ".join([environment, *_commit()])
    console.width = max(console.width, WIDTH)
    console.print(machine)
    named: Mapping[str, tuple[int | None, Mapping[str, object]]] = {name: (None, {}) for name in chosen.names}
    runs = named or headline.RUNS
    measured: dict[str, Section] = {}
    for name, (rounds, cases) in runs.items():
        begin = time.monotonic()
        try:
            measured[name] = measure(
                name, Effort(chosen.rounds or (None if chosen.quick else rounds), chosen.quick), cases
            )
        except Exception:  # noqa: BLE001
            # Continue after any error, because the results of the other benchmarks are still useful.
            traceback.print_exc()
            continue
        console.print(table(measured[name]), f"({name} took {time.monotonic() - begin:.0f} s)")
        if chosen.json:
            sections = plain_data(list(measured.values()))
            chosen.json.write_text(json.dumps({"machine": machine, "sections": sections}, indent=2) + "\n")
    if failed := [name for name in runs if name not in measured]:
        sys.exit(f"These benchmarks failed, so no page was updated: {', '.join(failed)}")
    if not chosen.names:
        console.print(headline.markdown(measured, environment), markup=False)
        for page in [] if chosen.quick else chosen.page:
            render = headline.for_readme if page.name == "README.md" else headline.markdown
            page.write_text(headline.with_table(page.read_text(), render(measured, environment)))


def measure(name: str, effort: Effort, cases: Mapping[str, object]) -> Section:
    """Runs one benchmark. `cases` holds further arguments for its function."""
    module, details = NAMES[name]
    given = dict(details)
    run = getattr(importlib.import_module(f"benchmarks.{module}"), given.pop("run", "run"))
    section: Section = run(effort, **given, **cases)
    return section


def arguments(words: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"one of {', '.join(NAMES)}")
    parser.add_argument("--rounds", type=int, help="number of rounds, instead of each benchmark's default")
    parser.add_argument(
        "--quick", action="store_true", help="check that the benchmarks work; the results are not meaningful"
    )
    parser.add_argument(
        "--page",
        type=Path,
        action="append",
        default=[],
        metavar="FILE",
        help="Markdown page whose table of headline figures is replaced; can be repeated; ignored with NAME or --quick",
    )
    parser.add_argument(
        "--json", type=Path, metavar="FILE", help="write all measured values to this JSON file"
    )
    chosen = parser.parse_args(words)
    if unknown := set(chosen.names) - set(NAMES):
        parser.error(f"no such benchmark: {', '.join(sorted(unknown))}")
    if chosen.rounds is not None and chosen.rounds < 1:
        parser.error("--rounds must be 1 or more")
    return chosen


def environment_text() -> str:
    model = re.search(r"^model name\s*: (.+)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    return (
        f"Measured on {datetime.now(UTC):%Y-%m-%d} on {os.cpu_count()} cores ({model[1] if model else platform.machine()}), "
        f"with a load average of {os.getloadavg()[0]:.1f} at the start.\n"
        f"Versions: job server {__version__}, Python {platform.python_version()}, PySpark {version('pyspark')}, "
        f"Java {find_java().version}."
    )


def _commit() -> list[str]:
    """Describes the current commit, if git is available. Changes to the documentation do not count as dirty."""
    try:
        version = _git("describe", "--always")
        changed = _git("status", "--porcelain", "--untracked-files=no", "--", ":/", ":(exclude,top)*.md")
    except (OSError, subprocess.CalledProcessError):
        return []
    return [f"Commit {version}{'-dirty' if changed else ''}."]


def _git(*arguments: str) -> str:
    folder = Path(__file__).parent
    return subprocess.run(
        ["git", *arguments], cwd=folder, capture_output=True, text=True, check=True
    ).stdout.strip()


if __name__ == "__main__":
    main()
