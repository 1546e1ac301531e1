"""Runs a steady workload with random faults on three servers with MariaDB, and fails on growth or on a lost or duplicated row.

Two contexts get the same workload (`clients.py`, `sessions.py`). One has a hot standby and takes the faults (`faults.py`), which
coincide with backups and a rotation of the secret. The other, `steady`, has a replica and gets a short session every second. Its
owner, driver and replica stay alive throughout, so that no restart can hide a leak, and their growth is judged (`growth.py`).
At the end, the last backup is restored to an empty site (`second_site.py`).

The output directory gets the samples, the plots and the report. It keeps the clusters and the backups unless the test passes.
The exit code is 0 if the test passes, 1 if it fails, and 5 if it is inconclusive, as a run that is too short is.
"""

from __future__ import annotations

import argparse
import contextlib
import copy
import secrets
import shutil
import signal
import sys
import threading
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random

from jobserver.cli.db import upgrade_url
from jobserver.cli.drill import EXIT_CODES, reached
from jobserver.client.core import TYPES
from jobserver.drills import context as drill_context
from jobserver.drills import jobs as drill_jobs
from jobserver.drills.checker import NO_ERROR, Place, judged
from jobserver.local.ports import free_row
from jobserver.local.up import LocalCluster, Plan
from jobserver.model.drills import CONTEXT, Check, Verdict, worst
from tests import mariadb
from tests.soak import growth, jobs, report, rows, samples, second_site, sessions
from tests.soak.backups import Backups
from tests.soak.clients import BINARY, INTERRUPTED, Clients, Standby
from tests.soak.faults import Faults
from tests.soak.rotation import Rotation
from tests.soak.sessions import Sessions

PATIENCE = 300.0
OUTPUT = Path("build/soak").absolute()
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
    "memory": {"budget": "64GiB"},  # other clusters on the machine must not displace a standby
    "drills": {"enabled": True},
}
STEADY = {
    "replicas": "1",
    "reuse-memory": "256KiB",  # full within the warm-up
    "spark.cleaner.periodicGC.interval": "1min",
    # With the whole heap resident from the start, any growth of the JVM's resident memory is outside the heap.
    # By default, a full collection may leave dead objects in 5% of the old generation, which would count as live heap.
    "spark.driver.extraJavaOptions": "-Xms1g -XX:+AlwaysPreTouch -XX:MarkSweepDeadRatio=0"
    f" -Xlog:gc:file={OUTPUT / samples.GC_LOG.format(pid='%p')}",
}
FAULTY = {
    "standby": "hot",
    "spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1 -XX:ReservedCodeCacheSize=240m",
}
"""These drivers live for minutes, so Java's optimizing compiler would only add load."""


class Soak:
    """Creates the two contexts on a running cluster, and chooses the server that faults may kill."""

    def __init__(self, local: LocalCluster, seed: int) -> None:
        self._local, self._database = local, mariadb.of_server(local.database)
        cluster = reached([local.url("s1")], PATIENCE)
        for name, module in ((drill_context.BINARY, drill_jobs), (BINARY, jobs)):
            code = Path(module.__file__).read_bytes()
            cluster.ask("POST", f"/binaries/{name}", code, {"Content-Type": TYPES[".py"]})
        self._steady = Clients(cluster, "steady", STEADY, NO_ERROR)
        faulty = Clients(cluster, CONTEXT, FAULTY, INTERRUPTED)
        self._contexts = self._steady, faulty
        self._place, self._replica = self._steady.context.place(), self._steady.standby()
        self._survivor = survivor = self._place.owner
        self._server = local.servers[survivor]
        [victim] = local.servers.keys() - {survivor, self._replica.server}
        print(f"Servers {survivor} (owner) and {self._replica.server} (replica) stay alive.", flush=True)
        where, only_survivor = (local.url(survivor), local.connect_ports[survivor]), copy.copy(cluster)
        only_survivor.away = local.servers.keys() - {survivor}
        self._sessions = {
            "steady": Sessions(cluster, "steady", *where),
            CONTEXT: Sessions(cluster, CONTEXT, *where),
            "steady, short": Sessions(only_survivor, "steady", *where),
        }
        self.backups = Backups(
            local.layout.settings_file(survivor), OUTPUT / "backups", self._database, self._contexts
        )
        rotation = Rotation(local, cluster, local.url(survivor))
        self._faults = Faults(faulty, victim, survivor, Random(seed), self.backups, rotation)

    def run(self, seconds: float) -> Check:
        """Runs the workload and the faults, and writes the samples."""
        stop, (steady, faulty, short) = threading.Event(), self._sessions.values()
        with contextlib.ExitStack() as running:
            for clients in self._contexts:
                clients.start()
                for workload in clients.workloads:
                    running.enter_context(workload)
            sampler = samples.Sampler(
                self._local, self._database, self._contexts, self._replica, (steady.history, short.history)
            )
            tasks = [
                partial(sampler.record, OUTPUT / "samples.jsonl"),
                partial(self._faults.inject, seconds),
                *(steady.repeat, faulty.repeat),
                *(partial(short.repeat_short, client) for client in range(sessions.SHORT_CLIENTS)),
            ]
            return _supervise(self._local, [partial(task, stop.wait) for task in tasks], seconds, stop)

    def checks(self, seconds: float) -> Iterator[Check]:
        """Writes the plots, and yields all checks of the first site."""
        found = samples.read(OUTPUT / "samples.jsonl")
        report.plot(found, OUTPUT)
        yield from report.growth_checks(found, self._survivor, seconds)
        yield self._survivors(self._steady.context.place(), self._steady.standby())
        yield from self._faults.checks()
        yield self._faults.rotation.check()
        yield self.backups.check()
        for name, each in self._sessions.items():
            yield replace(sessions.answers(each.history, self._faults.periods), name=f"{name}: sessions")
        yield sessions.count([one for each in self._sessions.values() for one in each.history], seconds)
        yield rows.replica(self._steady.history)
        for clients in self._contexts:
            print(f"Jobs of {clients.context.name}: {dict(Counter(one.kind for one in clients.history))}")
            yield from clients.check(self._database)

    def _survivors(self, place: Place, replica: Standby) -> Check:
        kept = self._server.running and (place.owner, place.driver) == (self._survivor, self._place.driver)
        failed = [f"{self._place} became {place}"] * (not kept)
        failed += [f"the replica {self._replica} became {replica}"] * (replica != self._replica)
        return judged("survivors", f"{self._survivor}, its driver and the replica stayed alive", failed)


def soak(seconds: float, seed: int) -> Iterator[Check]:
    """Runs the test at the first site, restores its last backup at the second, and yields all checks."""
    port = free_row(6)
    plan = Plan(OUTPUT / "cluster", 3, port, {**SETTINGS, "server": {"connect_port": port + 3}}, mysql=True)
    with LocalCluster(plan, prepare_database=upgrade_url) as local:
        test = Soak(local, seed)
        yield test.run(seconds)
        yield from test.checks(seconds)
    yield from second_site.restore(test.backups, local.layout, OUTPUT / "restored", SETTINGS)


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
    shutil.rmtree(OUTPUT, ignore_errors=True)
    print(f"Soak test of {options.minutes:g} minutes with seed {options.seed}, in {OUTPUT}", flush=True)
    checks: list[Check] = []
    try:
        checks.extend(soak(options.minutes * 60, options.seed))
    except Exception as error:  # noqa: BLE001 - the checks so far are still reported
        traceback.print_exception(error)
        checks.append(judged("end", "", [f"stopped by {error!r}"]))
    verdict = worst(check.verdict for check in checks)
    lines = [f"{check.verdict:8}{check.name}: {check.evidence}" for check in checks]
    text = "\n".join([*lines, f"Verdict: {verdict} (seed {options.seed})\n"])
    (OUTPUT / "report.txt").write_text(text)
    print(text, end="")
    if verdict is Verdict.OK:
        for folder in ("cluster", "backups", "restored"):
            shutil.rmtree(OUTPUT / folder)
    return EXIT_CODES[verdict]


if __name__ == "__main__":
    sys.exit(main())
