"""`python -m tests.views`: runs sequences, and fails if a view differs from its definition or a part compared nothing."""

from __future__ import annotations

import argparse
import shutil
import signal
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from random import Random

from jobserver.cli.db import upgrade_url
from jobserver.local.up import LocalCluster
from tests.differential import sides
from tests.differential.report import Report
from tests.integration.harness.live_cluster import Live
from tests.views.comparison import PARTS, Comparison
from tests.views.sequences import random_steps


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.views", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the first seed; odd seeds use ANSI mode")
    parser.add_argument("--sequences", type=int, default=10, help="the number of consecutive seeds")
    parser.add_argument("--views", type=int, default=15, help="the number of views in each sequence")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that both sides are stopped
    folder, report = Path(tempfile.mkdtemp(prefix="views-")), Report(PARTS)
    print(f"The logs are in {folder}, which is removed if the run passes.", flush=True)
    with ExitStack() as stack:
        cluster = stack.enter_context(
            LocalCluster(sides.plan(folder / "cluster"), prepare_database=upgrade_url)
        )
        both = stack.enter_context(sides.beside(Live(cluster), folder))
        stack.callback(lambda: print(f"\n{report.summary()}"))  # also if a sequence fails or is interrupted
        for seed in range(options.seed, options.seed + options.sequences):
            settings = {"spark.sql.ansi.enabled": str(seed % 2 == 1).lower()}
            with both.applications(**settings) as context:
                Comparison(both, context, report, seed, options.views).run(
                    random_steps(Random(seed)), settings
                )
            print(f"Compared the views of seed {seed}.", flush=True)
    if report.passed:
        shutil.rmtree(folder)
    return 0 if report.passed else 1


if __name__ == "__main__":
    sys.exit(main())
