"""Measures dashboard queries while MariaDB is frozen, killed or replaced by its replica, and the cost of being ready for that."""

from __future__ import annotations

import contextlib
import itertools
import json
import signal
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial

import pymysql

from benchmarks.cluster import QUIET_LIMIT, BenchCluster, Refused, cluster, job_result
from benchmarks.connection import http_request
from benchmarks.dashboard_sides import CONTEXT, OverRest
from benchmarks.dashboard_workload import QUERIES, Requests, tables
from benchmarks.measure import Effort, Goal, GoalBasis, Section, Series
from jobserver.local.mariadb import MariaDbServer
from jobserver.local.mariadb_replica import BINARY_LOG, LocalReplica
from jobserver.local.processes import send, wait_until

MARGIN = 2.0
"""The clients run for this many seconds before a fault and after it."""
_GOALS = (Goal(0.5, 1.5, GoalBasis.RATIO), Goal(1.0, 1.0, GoalBasis.DIFFERENCE))


def run(effort: Effort) -> Section:
    """Raises Refused if a query fails."""
    rows, seconds = effort.times(1_000_000, 100_000), effort.times(60, 4)
    requests = Requests(rows)
    with cluster(2, "cold", mysql=True, mysql_options=BINARY_LOG) as bench, contextlib.ExitStack() as stack:
        primary = bench.local.database
        assert isinstance(primary, MariaDbServer)
        replica = LocalReplica(primary)
        stack.callback(replica.stop)
        replica.start()
        bench.create_context(CONTEXT)
        for name, text in tables(rows).items():
            bench.run(CONTEXT, "build_table", {"name": name, "text": text}, limit=600)
        for query in QUERIES.values():
            OverRest(bench).wait_until_accelerated(requests.texts([query], 1)[0] for _ in itertools.count())
        OverRest(bench).run(requests.texts(QUERIES.values(), effort.times(100, 10)))
        series = _without_fault(bench, requests, effort)
        faults = {
            "promoted": _promoted(primary, replica),
            "frozen": _frozen(primary),
            "killed": _killed(primary),
        }
        for name, fault in faults.items():
            series += _with_fault(bench, requests, name, fault, seconds)
    return Section(
        "Database outages",
        f"Two servers on MariaDB. One client of each sends six queries on {rows:,} rows with new values, without pauses or "
        f"retries. Each fault lasts {seconds} s. In a promotion, the primary is read-only, and its replica then takes its port.",
        series,
        ["No query failed."],
    )


def _without_fault(bench: BenchCluster, requests: Requests, effort: Effort) -> list[Series]:
    """A query with `onFailover=fail` always needs the database, and so skips the code that prepares for an outage."""
    baseline = Series("no fault, onFailover=fail")
    usual = Series("no fault", goals=(Goal(0.5, 1.0, GoalBasis.RATIO),), baseline=baseline)
    for _ in range(effort.times(100, 5)):
        for one, options in ((baseline, "&onFailover=fail"), (usual, "")):
            one.values += [
                each.seconds for each in OverRest(bench, options).run(requests.texts(QUERIES.values(), 1))
            ]
    return [baseline, usual]


def _with_fault(
    bench: BenchCluster,
    requests: Requests,
    name: str,
    fault: contextlib.AbstractContextManager[None],
    seconds: float,
) -> list[Series]:
    with _clients(bench, requests) as before:
        time.sleep(seconds / 4)
    with _clients(bench, requests) as during:
        time.sleep(MARGIN)
        with fault:
            time.sleep(seconds)
        back = Series(f"{name}: until a write succeeds again", goals=(Goal(1.0, 10.0),))
        with back.timed():
            _await(lambda: bench.run(CONTEXT, "answer", {}), "no job has run")
        time.sleep(MARGIN)
    if not during.unrecorded:
        raise Refused(f"no query ran without the database while it was {name}")
    for job_id in during.unrecorded.values():
        for server in bench.server_ids:
            _await(partial(bench.ask, "GET", f"/jobs/{job_id}", server=server), "a query is not recorded")
    usual = Series(f"{name}: before the fault", values=before.seconds)
    return [usual, Series(f"{name}: queries", goals=_GOALS, baseline=usual, values=during.seconds), back]


def _await(request: Callable[[], object], failure: str) -> None:
    def succeeds() -> bool:
        with contextlib.suppress(Refused):
            request()
            return True
        return False

    if not wait_until(succeeds, QUIET_LIMIT):
        raise Refused(f"{failure} after {QUIET_LIMIT:g} s")


@dataclass(slots=True)
class _Load:
    """The latencies of all queries, and the ID of each server's last query that ran without the database."""

    seconds: list[float] = field(default_factory=list)
    unrecorded: dict[str, str] = field(default_factory=dict)


@contextlib.contextmanager
def _clients(bench: BenchCluster, requests: Requests) -> Iterator[_Load]:
    load, ends, drawing = _Load(), threading.Event(), threading.Lock()

    def client(server: str) -> None:
        with contextlib.closing(bench.connect(server)) as connection:
            while not ends.is_set():
                with drawing:
                    texts = requests.texts(QUERIES.values(), 1)
                for text in texts:
                    body, began = json.dumps({"sql": text}).encode(), time.perf_counter()
                    response = connection.ask(
                        http_request("POST", f"/jobs?context={CONTEXT}&sync=true", body)
                    )
                    load.seconds.append(time.perf_counter() - began)
                    job_result(response)
                    if "warnings" in (fields := json.loads(response[1])):
                        load.unrecorded[server] = fields["jobId"]

    with ThreadPoolExecutor(len(bench.server_ids)) as pool:
        clients = [pool.submit(client, server) for server in bench.server_ids]
        try:
            yield load
        finally:
            ends.set()
    for one in clients:
        one.result()


@contextlib.contextmanager
def _frozen(server: MariaDbServer) -> Iterator[None]:
    assert server.child is not None
    send(server.child.id, signal.SIGSTOP)
    try:
        yield
    finally:
        send(server.child.id, signal.SIGCONT)


@contextlib.contextmanager
def _killed(server: MariaDbServer) -> Iterator[None]:
    server.stop(0)
    yield
    server.launch()
    server.wait_serving()


@contextlib.contextmanager
def _promoted(primary: MariaDbServer, replica: LocalReplica) -> Iterator[None]:
    with pymysql.connect(user="root", unix_socket=str(primary.socket)) as connection:
        connection.cursor().execute("SET GLOBAL read_only = 1")
    yield
    replica.fall_behind()  # waits until it has all transactions
    replica.promote()
