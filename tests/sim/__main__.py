"""`python -m tests.sim`: many seeds, or one with its story."""

from __future__ import annotations

import argparse
import multiprocessing
import os
import sys
import time
from collections.abc import Callable
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from tests.sim.aims import AIMS, ENOUGH, SEEDS
from tests.sim.replica_scenarios import replica_scenario_of
from tests.sim.scenario import Scenario, from_json, partly_isolated, scenario_of, to_json
from tests.sim.simulation import run

CHUNK = 25
"""Seeds that a process is handed at once: two seconds of work."""
TOLD_EVERY = 1000
"""Seeds between two lines that say how far it is: half a minute."""


@dataclass(frozen=True, slots=True)
class Shown:
    """What one seed showed, for the summary. `story`: of one that broke a promise; `worked`: seconds of processor time."""

    seed: int
    story: str
    steps: int
    acknowledgements: int
    owned_after: float
    worked: float
    wakings: int


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sim", description=__doc__)
    parser.add_argument("--seeds", type=int, default=500, help="how many seeds to run")
    parser.add_argument("--first", type=int, default=1, help="the first of them")
    parser.add_argument(
        "--jobs", type=int, default=os.cpu_count(), help="processes; all processors if absent"
    )
    parser.add_argument("--story", type=int, metavar="SEED", help="run one seed and print its story")
    parser.add_argument("--file", type=Path, help="run a kept scenario and print its story")
    parser.add_argument(
        "--keep", type=Path, metavar="FOLDER", help="write scenarios that broke something there"
    )
    parser.add_argument("--fences", action="store_true", help="switch each fence off: which seeds notice it")
    parser.add_argument(
        "--replicas", action="store_true", help="use the scenarios for contexts with replicas"
    )
    options = parser.parse_args()
    generate = partial(_generated, options.replicas)
    if options.fences:
        return _fences()
    if options.story is not None or options.file is not None:
        scenario = from_json(options.file.read_text()) if options.file else generate(options.story)
        report = run(scenario, tell=True)
        sys.stdout.write(report.text + "\n")
        return bool(report.broken)
    return _many(generate, options.first, options.seeds, options.jobs, options.keep)


def _generated(with_replicas: bool, seed: int) -> Scenario:
    return partly_isolated(replica_scenario_of(seed) if with_replicas else scenario_of(seed))


def _fences() -> int:
    missed = 0
    for name, aim in AIMS.items():
        noticed = list(aim.noticed())
        missed += len(noticed) < ENOUGH
        sys.stdout.write(f"{name}: noticed by {len(noticed)} of {SEEDS} seeds ({ENOUGH} must), {noticed}\n")
    return bool(missed)


def _many(generate: Callable[[int], Scenario], first: int, seeds: int, jobs: int, keep: Path | None) -> int:
    began, shown = time.perf_counter(), []
    # A process that is not forked cannot import the functions of a package's `__main__`.
    with ProcessPoolExecutor(jobs, multiprocessing.get_context("fork")) as processes:
        for one in processes.map(partial(_one, generate), range(first, first + seeds), chunksize=CHUNK):
            shown.append(one)
            if one.story:
                _tell(one, generate(one.seed), keep)
            if len(shown) % TOLD_EVERY == 0 and len(shown) < seeds:
                sys.stderr.write(f"{len(shown)} of {seeds} after {time.perf_counter() - began:.0f} s\n")
    took, worked = time.perf_counter() - began, sum(one.worked for one in shown)
    failed = sum(1 for one in shown if one.story)
    steps, acknowledged = (
        sum(one.steps for one in shown) / seeds,
        sum(one.acknowledgements for one in shown) / seeds,
    )
    sys.stdout.write(
        f"{seeds} seeds from {first}: {failed} broke a promise; "
        f"{seeds / took * 60:.0f} seeds a minute by the clock in {jobs} processes, "
        f"{seeds / worked * 60:.0f} a minute of processor time; "
        f"{steps:.0f} steps and {acknowledged:.1f} acknowledged updates each; "
        f"{sum(one.wakings for one in shown)} wakings; "
        f"owned at most {max(one.owned_after for one in shown):.1f} s after healing\n"
    )
    return bool(failed)


def _one(generate: Callable[[int], Scenario], seed: int) -> Shown:
    began = time.process_time()
    report = run(generate(seed))
    story = run(report.scenario, tell=True).text if report.broken else ""
    return Shown(
        seed,
        story,
        report.steps,
        report.acknowledgements,
        report.owned_after,
        time.process_time() - began,
        report.wakings,
    )


def _tell(shown: Shown, scenario: Scenario, keep: Path | None) -> None:
    sys.stdout.write(f"{shown.story}\n")
    if keep is not None:
        keep.mkdir(parents=True, exist_ok=True)
        file = keep / f"{'replicas' if scenario.replicas else 'seed'}_{shown.seed}.json"
        file.write_text(to_json(scenario))
        sys.stdout.write(f"kept: python -m tests.sim --file {file}\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
