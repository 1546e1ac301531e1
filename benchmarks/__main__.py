"""Runs benchmarks by name (all without one), shows their tables, and keeps the numbers where `--page` and `--json` say."""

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
from datetime import UTC, datetime
from importlib.metadata import version
from pathlib import Path

from rich.console import Console

from benchmarks.measure import Effort, Section
from benchmarks.report import page, plain_data, table
from jobserver.local.java import find_java

NAMES: dict[str, tuple[str, dict[str, str]]] = {
    "api_overhead": ("api_overhead", {}),
    "sync_jobs": ("sync_jobs", {}),
    "scala_jobs": ("scala_jobs", {}),
    "queries": ("queries", {}),
    "clients": ("clients", {}),
    "throughput": ("throughput", {}),
    "job_processes": ("job_processes", {}),
    "context_start": ("context_start", {}),
    "failover_adopted": ("failover", {"standby": "cold"}),
    "failover": ("failover", {"standby": "warm"}),
    "failover_hot": ("failover", {"standby": "hot"}),
    "failover_scala": ("scala_jobs", {"run": "run_failover"}),
    "failover_size": ("failover_size", {}),
    "failover_count": ("failover_size", {"run": "run_counts"}),
    "switchover": ("switchover", {}),
    "waking": ("sleep", {}),
    "sleepers": ("sleep", {"run": "run_many"}),
    "metadata": ("metadata", {}),
    "submissions": ("submissions", {}),
    "job_list": ("job_list", {}),
    "idle": ("idle", {}),
    "checkpoint_speed": ("checkpoint_speed", {}),
    "named_objects": ("named_objects", {}),
    "soak": ("soak", {}),
}
"""By name: the benchmark's module, and the arguments of its `run` besides the effort. `run` among them names another function."""
WIDTH = 160
"""Least width of the tables in columns, also without a terminal."""


def main() -> None:
    """The entry point of `python -m benchmarks`. The exit code is 1 if a benchmark has failed."""
    # exits normally, so that all started processes are ended
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    chosen = arguments(sys.argv[1:])
    console, machine = Console(), machine_text()
    console.width = max(console.width, WIDTH)
    console.print(machine)
    measured: dict[str, Section] = {}
    failed = False
    for name in chosen.names:
        begin = time.monotonic()
        try:
            module, details = NAMES[name]
            found = importlib.import_module(f"benchmarks.{module}")
            given = dict(details)
            run = getattr(found, given.pop("run", "run"))
            section: Section = run(Effort(chosen.rounds, chosen.quick), **given)
        except Exception:  # noqa: BLE001
            # go on after any error: the numbers of the other benchmarks are still useful
            traceback.print_exc()
            failed = True
            continue
        measured[name] = section
        console.print(table(section), f"({name} took {time.monotonic() - begin:.0f} s)")
        keep(chosen, measured, machine)
    sys.exit(1 if failed else 0)


def arguments(words: list[str]) -> argparse.Namespace:
    """The command line."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks", description=__doc__)
    parser.add_argument(
        "names", nargs="*", metavar="NAME", help=f"one of {', '.join(NAMES)}; all without one"
    )
    parser.add_argument(
        "--rounds", type=int, help="how often each thing is measured, instead of its own count"
    )
    parser.add_argument(
        "--quick", action="store_true", help="hardly any rounds: shows that it runs, not how fast"
    )
    parser.add_argument(
        "--page",
        type=Path,
        metavar="FILE",
        help="page with a table of figures, in which those that were measured replace the older ones",
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="file for all values as JSON")
    chosen = parser.parse_args(words)
    if unknown := set(chosen.names) - set(NAMES):
        parser.error(f"no such benchmark: {', '.join(sorted(unknown))}")
    if chosen.rounds is not None and chosen.rounds < 1:
        parser.error("--rounds must be 1 or more")
    chosen.names = chosen.names or list(NAMES)
    return chosen


def keep(chosen: argparse.Namespace, measured: dict[str, Section], machine: str) -> None:
    """Writes what there is so far, after each benchmark."""
    if chosen.page:
        chosen.page.write_text(page(measured, hardware(), chosen.page.read_text()))
    if chosen.json:
        sections = plain_data(list(measured.values()))
        chosen.json.write_text(json.dumps({"machine": machine, "sections": sections}, indent=2) + "\n")


def hardware() -> str:
    """What numbers depend on, as pages tell it."""
    releases = [
        ".".join(release.split(".")[:2]) for release in (platform.python_version(), version("pyspark"))
    ]
    model = re.search(r"^model name\s*: (.+)", Path("/proc/cpuinfo").read_text(), re.MULTILINE)
    cores = f"{os.cpu_count()} cores ({model[1] if model else platform.machine()})"
    return f"{cores}, Python {releases[0]}, pyspark {releases[1]}, Java {find_java().version}"


def machine_text() -> str:
    """Says in one sentence where and when the numbers were measured, since numbers of two runs can hardly be compared."""
    parts = [
        f"Measured {datetime.now(UTC):%Y-%m-%d %H:%M} UTC",
        f"{os.cpu_count()} cores ({platform.machine()}), load {os.getloadavg()[0]:.1f} at the start",
        f"Python {platform.python_version()}, pyspark {version('pyspark')}, Java {find_java().version}",
    ]
    return "; ".join([*parts, *_commit()]) + "."


def _commit() -> list[str]:
    """The code's version, where there is git to ask; figures on a page are no change of it."""
    try:
        version = _git("describe", "--always")
        changed = _git("status", "--porcelain", "--untracked-files=no", "--", ":/", ":(exclude,top)docs")
    except (OSError, subprocess.CalledProcessError):
        return []
    return [f"commit {version}{'-dirty' if changed else ''}"]


def _git(*arguments: str) -> str:
    folder = Path(__file__).parent
    return subprocess.run(
        ["git", *arguments], cwd=folder, capture_output=True, text=True, check=True
    ).stdout.strip()


if __name__ == "__main__":
    main()
