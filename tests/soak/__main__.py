"""Runs two teams' work with random faults on one cluster (`site.py`), and fails on growth or on a lost, duplicated or wrong row.

Each team has a context with a replica and the same basic workload (`clients.py`, `sessions.py`). One team also builds its tables
on a web server's logs (`story`), and its context takes the faults (`faults.py`). The other context, `steady`, gets a short
session every second. Its owner, driver and replica stay alive throughout, so that no restart can hide a leak, and their growth is
judged (`growth.py`). At the end, the last backup is restored to an empty site (`second_site.py`).

The output directory gets the samples, the plots, the logs and the report.
The exit code is 0 if the test passes, 1 if it fails, and 5 if it is inconclusive, as a run that is too short is.
"""

from __future__ import annotations

import argparse
import contextlib
import copy
import itertools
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

import psutil

from jobserver.cli.drill import EXIT_CODES
from jobserver.client.core import TYPES, Send
from jobserver.daemon.from_settings import checkpoint_files
from jobserver.drills import context as drill_context
from jobserver.drills import jobs as drill_jobs
from jobserver.drills.checker import NO_ERROR, Operation, Place, judged
from jobserver.drills.workload import Workload
from jobserver.local.up import LocalCluster
from jobserver.model.drills import CONTEXT, Check, worst
from jobserver.settings import load
from tests import mariadb
from tests.isolation.cluster import MEMBERS
from tests.isolation.users import SERVICE
from tests.soak import jobs, report, rows, samples, second_site, sessions
from tests.soak.backups import Backups
from tests.soak.clients import BINARY, INTERRUPTED, Clients, Standby
from tests.soak.faults import Faults
from tests.soak.rotation import Rotation
from tests.soak.samples import STEADY_TEAM
from tests.soak.sessions import Sessions
from tests.soak.site import PATIENCE, Site, machine
from tests.soak.story import erasure, oracle, readers
from tests.soak.story.team import ACCELERATOR_DISK, Team
from tests.soak.story.visitors import SITE, Visitors
from tests.sources.nginx import Nginx, nginx

OUTPUT = Path("build/soak").absolute()
STEADY = {
    "replicas": "1",
    "reuse-memory": "256KiB",  # full within the warm-up
    "spark.cleaner.periodicGC.interval": "1min",
}
STEADY_JVM = "-Xms1g -XX:+AlwaysPreTouch -XX:MarkSweepDeadRatio=0"
"""With the whole heap resident from the start, any growth of the JVM's resident memory is outside the heap. By default, a full
collection may leave dead objects in 5% of the old generation, which would count as live heap."""
FAULTY = {
    "replicas": "1",
    "accelerator-disk": f"{ACCELERATOR_DISK // 2**20}MiB",
    "spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1 -XX:ReservedCodeCacheSize=240m",
}
"""These drivers live for minutes, so Java's optimizing compiler would only add load."""


class Soak:
    """Creates the two contexts on a running cluster, and chooses the server that faults may kill."""

    def __init__(self, local: Site, web_server: Nginx, seed: int) -> None:
        self._local, self._database = local, mariadb.of_server(local.database)
        cluster = local.client()
        for name, module in ((drill_context.BINARY, drill_jobs), (BINARY, jobs)):
            code = Path(module.__file__).read_bytes()
            cluster.ask("POST", f"/binaries/{name}", code, {"Content-Type": TYPES[".py"]})
        log = local.users.home(STEADY_TEAM) / samples.GC_LOG.format(pid="%p")
        jvm = {"spark.driver.extraJavaOptions": f"{STEADY_JVM} -Xlog:gc:file={log}"}
        self._steady = Clients(local, STEADY_TEAM, "steady", STEADY | jvm, NO_ERROR)
        faulty = Clients(local, readers.TEAM, CONTEXT, FAULTY, INTERRUPTED, slower=6)
        self._contexts = self._steady, faulty
        self._place, self._replica = self._steady.context.place(), self._steady.standby()
        self._survivor = survivor = self._place.owner
        self._server = local.servers[survivor]
        [victim] = local.servers.keys() - {survivor, self._replica.server}
        print(f"Servers {survivor} (owner) and {self._replica.server} (replica) stay alive.", flush=True)
        other = local.client(MEMBERS[STEADY_TEAM])
        member, only_survivor = local.client(readers.USER), copy.copy(other)
        only_survivor.away = local.servers.keys() - {survivor}
        for client in (cluster, other, member, self._steady.cluster):
            client.away = faulty.cluster.away  # the faults update this set
        self._sessions = {
            "steady": Sessions(other, "steady", local, survivor, MEMBERS[STEADY_TEAM]),
            CONTEXT: Sessions(member, CONTEXT, local, survivor, readers.USER),
            "steady, short": Sessions(only_survivor, "steady", local, survivor, MEMBERS[STEADY_TEAM]),
        }
        self._visitors = Visitors(web_server, Random(seed))
        self.team = Team(local, survivor, self._visitors, Random(seed))
        urls, options = list(member.urls.values()), {"patience": PATIENCE, "exchange": member.exchange}
        self._over_rest = Workload(lambda: urls, [readers.OVER_REST], pause=readers.REFRESH, **options)
        self._over_jdbc: list[Operation] = []
        self.backups = Backups(local, local.users.home(SERVICE) / "backups", self._database, self._contexts)
        rotation = Rotation(local, cluster, local.url(survivor))
        self._faults = Faults(faulty, victim, survivor, Random(seed), self.backups, rotation, self.team)

    def run(self, seconds: float) -> Check:
        """Runs the workload and the faults, and writes the samples."""
        stop, (steady, faulty, short) = threading.Event(), self._sessions.values()
        self.team.create_tables()
        for clients in self._contexts:
            clients.start()
        print(f"{time.strftime('%X')} the workload starts", flush=True)
        with contextlib.ExitStack() as running:
            for workload in (self._over_rest, *(one for each in self._contexts for one in each.workloads)):
                running.enter_context(workload)
            sampler = samples.Sampler(
                self._local, self._database, self._contexts, self._replica, (steady.history, short.history)
            )
            tasks = [
                partial(sampler.record, OUTPUT / "samples.jsonl"),
                partial(self._faults.inject, seconds),
                *(steady.repeat, faulty.repeat, self._visitors.browse, self.team.work),
                partial(readers.over_jdbc, self._local, self._survivor, self._over_jdbc),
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
        yield self._isolation()
        file_starts = self._visitors.server.first_requests(SITE)
        yield oracle.dashboard(
            "dashboard over REST",
            self._local.kills.others(self._over_rest.history),
            self._visitors.visits,
            self.team.arrivals,
            file_starts,
        )
        on_replica = sum(bool(one.replica) for one in self._over_rest.history)
        answered = f"it answered {on_replica} of {len(self._over_rest.history)} queries over REST"
        yield judged("dashboard's replica", answered, [answered] * (not on_replica))
        yield oracle.dashboard(
            "dashboard over JDBC",
            self._local.kills.others(self._over_jdbc),
            self._visitors.visits,
            self.team.arrivals,
            file_starts,
        )
        yield self.team.check_events()
        yield from self.team.check_tables()
        yield from self.team.check_replica()

    def check_erasure(self) -> Check:
        """Reads the first site's store. Call it after the site has stopped, so that no file is deleted meanwhile."""
        files = checkpoint_files(load(self._local.layout.settings_file("s1")), readers.TEAM)
        users = (one.visitor for one in reversed(self._visitors.visits))
        remaining = next(user for user in users if user and user not in self.team.erased)
        return erasure.check(files, self.team.erased, remaining)

    def _isolation(self) -> Check:
        failed = []
        for own, other in itertools.permutations(self._contexts):
            user = psutil.Process(own.context.place().driver).username()
            failed += [f"the driver of {own.team} runs as {user}"] * (
                user != self._local.users.name(own.team)
            )
            path = f"/jobs?context={own.context.name}"
            query = Send(self._local.url(self._survivor), "POST", path, b'sql = "select 1"', {}, PATIENCE)
            for team, expected in ((own.team, 202), (other.team, 403)):
                status = self._local.client(MEMBERS[team]).exchange(query).status
                failed += [f"{team} got {status} in the context of {own.team}"] * (status != expected)
        return judged(
            "isolation", "each team's driver runs as its user, and the other team is refused", failed
        )

    def _survivors(self, place: Place, replica: Standby) -> Check:
        kept = self._server.running and (place.owner, place.driver) == (self._survivor, self._place.driver)
        failed = [f"{self._place} became {place}"] * (not kept)
        failed += [f"the replica {self._replica} became {replica}"] * (replica != self._replica)
        return judged("survivors", f"{self._survivor}, its driver and the replica stayed alive", failed)


def soak(seconds: float, seed: int) -> Iterator[Check]:
    """Runs the test at the first site, restores its last backup at the second, and yields all checks."""
    with machine(OUTPUT / "logs") as (users, hadoop), nginx(users.folder / "nginx") as web_server:
        with Site(users, hadoop, "first", {}) as site:
            test = Soak(site, web_server, seed)
            yield test.run(seconds)
            yield from test.checks(seconds)
        yield test.check_erasure()
        yield from second_site.restore(test.backups, test.team)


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
    OUTPUT.mkdir(parents=True)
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
    return EXIT_CODES[verdict]


if __name__ == "__main__":
    sys.exit(main())
