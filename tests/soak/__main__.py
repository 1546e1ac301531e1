"""Runs a steady workload with random faults on three servers with MariaDB, and fails on growth or on a lost or duplicated row.

Two contexts get the same workload (`clients.py`). One takes the faults (`faults.py`). The owner and the driver of the other,
`steady`, stay alive throughout, so that no restart can hide a leak, and their growth is judged (`growth.py`).

The output directory gets the samples, the plots and the report. The cluster's directory is kept there unless the test passes.
The exit code is 0 if the test passes, 1 if it fails, and 5 if it is inconclusive, as a run that is too short is.
"""

from __future__ import annotations

import argparse
import contextlib
import secrets
import shutil
import signal
import sys
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from random import Random

from jobserver.cli.db import upgrade_url
from jobserver.cli.drill import EXIT_CODES, reached
from jobserver.client.core import TYPES
from jobserver.drills import context as drill_context
from jobserver.drills import jobs as drill_jobs
from jobserver.drills.checker import NO_ERROR, judged
from jobserver.local.ports import free_row
from jobserver.local.up import LocalCluster, Plan
from jobserver.model.drills import CONTEXT, Check, Verdict, worst
from tests import mariadb
from tests.soak import growth, jobs, report, samples
from tests.soak.clients import BINARY, INTERRUPTED, Clients
from tests.soak.faults import Faults

PATIENCE = 300.0
FAULT_PAUSE = 100.0
"""The mean time between faults, in seconds. A short run uses an eighth of its duration."""
SETTINGS = {
    # The timeouts are long, so that a busy machine does not cause a failover of the steady context.
    "zookeeper": {"session_timeout": "10s", "call_timeout": "8s"},
    "ha": {"standby": "cold", "watchdog_timeout": "60s", "takeover_timeout": "5m", "incumbent_grace": "5s"},
    "driver": {
        **{"warm_drivers": 0, "rehearsal_rounds": 1, "start_timeout": "4m"},
        **{"adopt_timeout": "10s", "driver_timeout": "60s", "orphan_timeout": "3m"},
    },
    "contexts": {"creation_timeout": "4m"},
    "retention": {
        "interval": "1m",
        "jobs_age": f"{growth.RETENTION}s",
        "drivers_age": f"{growth.RETENTION}s",
    },
    "drills": {"enabled": True},
}
STEADY = {
    "reuse-memory": "256KiB",  # full within the warm-up
    # With the whole heap resident from the start, any growth of the JVM's resident memory is outside the heap.
    # By default, a full collection may leave dead objects in 5% of the old generation, which would count as live heap.
    "spark.driver.extraJavaOptions": "-Xms1g -XX:+AlwaysPreTouch -XX:MarkSweepDeadRatio=0",
}
FAULTY = {"spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1 -XX:ReservedCodeCacheSize=240m"}
"""These drivers live for minutes, so Java's optimizing compiler would only add load."""


def soak(local: LocalCluster, seconds: float, seed: int, output: Path) -> list[Check]:
    """Runs the workload and the faults, writes the samples and the plots, and returns all checks."""
    cluster, database = reached([local.url("s1")], PATIENCE), mariadb.of_server(local.database)
    for name, module in ((drill_context.BINARY, drill_jobs), (BINARY, jobs)):
        cluster.ask(
            "POST", f"/binaries/{name}", Path(module.__file__).read_bytes(), {"Content-Type": TYPES[".py"]}
        )
    steady, faulty = (
        Clients(cluster, "steady", STEADY, NO_ERROR),
        Clients(cluster, CONTEXT, FAULTY, INTERRUPTED),
    )
    before = steady.context.place()
    survivor, server = before.owner, local.servers[before.owner]
    print(f"Server {survivor} (pid {server.id.pid}) and driver {before.driver} stay alive.", flush=True)
    faults, stop = Faults(faulty, survivor, Random(seed)), threading.Event()
    with contextlib.ExitStack() as running:
        for clients in (steady, faulty):
            clients.start()
            running.enter_context(clients.queries)
            running.enter_context(clients.jobs)
        where = local.url(survivor), local.connect_ports[survivor]
        tasks = [
            partial(
                samples.Sampler(local, database, steady, faulty).record, output / "samples.jsonl", stop.wait
            ),
            partial(faults.inject, min(FAULT_PAUSE, seconds / 8), stop.wait),
            *(partial(clients.open_sessions, *where, stop.wait) for clients in (steady, faulty)),
        ]
        checks = [_supervise(local, tasks, seconds, stop)]
    after = steady.context.place()
    kept = server.running and (after.owner, after.driver) == (survivor, before.driver)
    checks.append(
        judged(
            "survivors", f"{survivor} and its driver stayed alive", [f"{before} became {after}"] * (not kept)
        )
    )
    none = ["no fault was injected"] * (not faults.periods)
    checks += faults.failed or [judged("faults", f"recovered from {len(faults.periods)} faults", none)]
    for clients in (steady, faulty):
        print(f"Jobs of {clients.context.name}: {dict(Counter(one.kind for one in clients.history))}")
        checks += clients.check(database, faults.periods)
    found = samples.read(output / "samples.jsonl")
    report.plot(found, output)
    return checks + report.growth_checks(found, survivor)


def _supervise(
    local: LocalCluster, tasks: list[Callable[[], None]], seconds: float, stop: threading.Event
) -> Check:
    """Runs the tasks for `seconds`, or until one fails. Meanwhile, restarts the servers and the ZooKeeper that faults kill."""
    deadline = time.monotonic() + seconds
    with ThreadPoolExecutor(len(tasks)) as pool:
        futures = [pool.submit(task) for task in tasks]
        try:
            while not all(future.done() for future in futures):
                if time.monotonic() > deadline or any(future.done() for future in futures):
                    stop.set()
                local.start_ended()
                time.sleep(1)  # the interval for restarting processes that faults have killed
        finally:
            stop.set()
    errors = [error for future in futures if (error := future.exception())]
    for error in errors:
        traceback.print_exception(error)
    return judged("run", f"ran for {seconds / 60:g} minutes", [f"stopped by {error!r}" for error in errors])


def main() -> int:
    """Runs the soak test and returns the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tests.soak", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60, help="the duration of the workload")
    parser.add_argument(
        "--seed", type=int, default=secrets.randbelow(10**6), help="decides the order of the faults"
    )
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    output = Path("build/soak").absolute()
    shutil.rmtree(output, ignore_errors=True)
    port = free_row(6)
    plan = Plan(output / "cluster", 3, port, {**SETTINGS, "server": {"connect_port": port + 3}}, mysql=True)
    print(f"Soak test of {options.minutes:g} minutes with seed {options.seed}, in {output}", flush=True)
    with LocalCluster(plan, prepare_database=upgrade_url) as local:
        checks = soak(local, options.minutes * 60, options.seed, output)
    verdict = worst(check.verdict for check in checks)
    lines = [f"{check.verdict:8}{check.name}: {check.evidence}" for check in checks]
    text = "\n".join([*lines, f"Verdict: {verdict} (seed {options.seed})\n"])
    (output / "report.txt").write_text(text)
    print(text, end="")
    if verdict is Verdict.OK:
        shutil.rmtree(plan.directory)
    return EXIT_CODES[verdict]


if __name__ == "__main__":
    sys.exit(main())
