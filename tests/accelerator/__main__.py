"""Compares generated queries with and without the accelerator. Fails if an outcome differs or too few were accelerated."""

from __future__ import annotations

import argparse
import sys
import time
from collections import Counter

import psutil

from tests.accelerator import inserts
from tests.accelerator.comparison import Tally, Verdict
from tests.accelerator.engines import QUERIES_PER_DATASET, generated_comparisons, started

LONG_RUN = 4000
PROGRESS = 200
"""Queries between two progress lines."""
QUERIES_PER_INSERT_TABLE = 50


def main() -> None:
    """The entry point of `python -m tests.accelerator`."""
    parser = argparse.ArgumentParser(prog="python -m tests.accelerator", description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument(
        "--queries", type=int, default=1000, help=f"the tables change every {QUERIES_PER_DATASET} queries"
    )
    parser.add_argument(
        "--first", type=int, default=0, help="the number of the first query, to repeat a part of a run"
    )
    parser.add_argument(
        "--spill", action="store_true", help="give DuckDB little memory, and make it use the disk"
    )
    parser.add_argument(
        "--stored",
        action="store_true",
        help="store each result and generated literals, and read the files with Spark",
    )
    options = parser.parse_args()
    if options.queries < 1 or options.first < 0:
        parser.error("--queries must be 1 or more, and --first must be 0 or more")
    numbers, tally, begin = range(options.first, options.first + options.queries), Tally(), time.monotonic()
    with started(long_run=options.queries >= LONG_RUN, spill=options.spill) as engines:
        for number, comparison in generated_comparisons(
            engines, options.seed, numbers, stored=options.stored
        ):
            tally.add(comparison)
            if comparison.verdict in (Verdict.DIFFERENT, Verdict.INTERPRETER, Verdict.INVALID):
                print(
                    f"{comparison.verdict.name} (--seed {options.seed} --first {number} --queries 1): {comparison}",
                    flush=True,
                )
            if tally.total % PROGRESS == 0:
                print(f"{time.monotonic() - begin:.0f} s, {_cpu_seconds():.0f} s of CPU: {tally}", flush=True)
    print("The most common reasons why Spark ran a query, each with an example:")
    for reason, count in tally.reasons.most_common(40):
        print(f"{count:6} {reason}\n         {tally.examples[reason]}")
    print(f"Seed {options.seed}, {time.monotonic() - begin:.0f} s: {tally}")
    inserts_pass = not options.stored or _inserts_pass(options.seed, numbers)
    sys.exit(1 if tally.differences or tally.accelerated <= tally.total / 2 or not inserts_pass else 0)


def _inserts_pass(seed: int, queries: range) -> bool:
    """Fails if an outcome differs, or if too few statements have bypassed Spark's parser."""
    first, last = (each // QUERIES_PER_INSERT_TABLE for each in (queries[0], queries[-1]))
    counts, begin = Counter[str](), time.monotonic()
    for difference in inserts.differences(seed, range(first, last + 1), counts):
        counts["differences"] += 1
        print(f"DIFFERENT: {difference}", flush=True)
    summary = ", ".join(f"{name}: {count}" for name, count in {"differences": 0, **counts}.items())
    print(f"Inserts of seed {seed}, {time.monotonic() - begin:.0f} s: {summary}")
    return not counts["differences"] and counts["with a reused plan"] >= counts["stored"] / 4


def _cpu_seconds() -> float:
    process = psutil.Process()
    return sum(sum(each.cpu_times()[:2]) for each in (process, *process.children(recursive=True)))


if __name__ == "__main__":
    main()
