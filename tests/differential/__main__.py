"""`python -m tests.differential`: runs the suite, and fails if a difference is unexplained or a part compared nothing."""

from __future__ import annotations

import argparse
import shutil
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from tests.differential import appends, functions, programs, replay, sides
from tests.differential.report import Report

PARTS = {
    "functions": (functions.compare, None, "examples of SQL functions (default: all)"),
    "doctests": (programs.compare_doctests, 60, "docstrings of PySpark (default: %(default)s)"),
    "examples": (
        programs.compare_examples,
        8,
        "example programs of PySpark whose output is compared (default: %(default)s)",
    ),
    "appends": (appends.compare, 2, "random writes through each interface (default: %(default)s)"),
    "sequences": (replay.compare, 2, "generated sequences (default: %(default)s)"),
}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.differential", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="selects the samples and the sequences")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS), help="the parts to run")
    for part, (_, size, what) in PARTS.items():
        parser.add_argument(f"--{part}", type=int, default=size, metavar="N", help=f"the number of {what}")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that both sides are stopped
    folder, report = Path(tempfile.mkdtemp(prefix="differential-")), Report(options.only)
    print(f"Seed {options.seed}. The logs are in {folder}, which is removed if the run passes.", flush=True)
    with sides.started(folder) as both, ExitStack() as at_exit:
        at_exit.callback(lambda: print(f"\n{report.summary()}"))  # also if a part fails or is interrupted
        for part in options.only:
            began = time.monotonic()
            PARTS[part][0](both, report, options.seed, getattr(options, part))
            print(f"Compared the {part} in {time.monotonic() - began:.0f} s.", flush=True)
    if report.passed:
        shutil.rmtree(folder)
    return 0 if report.passed else 1


if __name__ == "__main__":
    sys.exit(main())
