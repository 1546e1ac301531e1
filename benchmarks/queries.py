"""Measures SQL queries over REST, both when Spark executes them and when they hit the result cache.

The same statements run on the same rows in a plain PySpark process, and on the Kyuubi server at `KYUUBI_URL` if that is set. All
systems get the same number of warm-up statements, are measured alternately, and must return the same rows.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from typing import Any, Protocol

import psutil

from benchmarks.cluster import ON_SPARK, BenchCluster, Refused, cluster, job_result
from benchmarks.connection import Connection, http_request
from benchmarks.kyuubi import KyuubiSession
from benchmarks.load import load
from benchmarks.measure import Effort, Goal, Section, Series, percentile
from benchmarks.plain import SETTINGS, Plain

CONTEXT = "bench"
TABLE = "bench_sales"
ROWS = "select id, id % 4 as region, pmod(hash(id), 1000) as amount from range(0, 1000000, 1, 2)"
STATEMENTS = {
    "point filter": f"select id, amount from {TABLE} where id = 777777",
    "group-by": f"select region, count(*), sum(amount) from {TABLE} group by region",
}
SOME, MANY = 8, 64
"""`SOME` clients concurrently send queries that Spark executes. `MANY` clients concurrently send queries that hit the cache."""


class Client(Protocol):
    """Runs statements on one of the compared systems, one at a time."""

    def ask(self, text: str) -> tuple[float, list[list[Any]]]:
        """Runs a statement, and returns its latency in seconds and its rows."""


@dataclass(frozen=True, slots=True)
class _InProcess:
    plain: Plain

    def ask(self, text: str) -> tuple[float, list[list[Any]]]:
        (seconds,), (rows,) = self.plain.run("statement", [{"text": text}])
        return seconds, rows


@dataclass(frozen=True, slots=True)
class _OverRest:
    connection: Connection
    reuse: bool

    def ask(self, text: str) -> tuple[float, list[list[Any]]]:
        request, begin = _request(text, self.reuse), time.perf_counter()
        rows = job_result(self.connection.ask(request))["rows"]
        return time.perf_counter() - begin, rows


@dataclass(frozen=True, slots=True)
class _Sides:
    """The clients of each compared system. `kyuubi` is empty if no Kyuubi server is configured."""

    process: Client
    spark: Sequence[Client]
    reused: Client
    kyuubi: Sequence[Client]


def run(effort: Effort, database: str = "SQLite", statements: Collection[str] = tuple(STATEMENTS)) -> Section:
    """Measures each of the `statements` with one client, and then the group-by with several concurrent clients."""
    with (
        cluster(1, "cold", mysql=database == "MariaDB") as bench,
        Plain(bench.folder) as plain,
        ExitStack() as opened,
    ):
        bench.create_context(CONTEXT, ON_SPARK)
        bench.run(CONTEXT, "build_table", {"name": TABLE, "text": ROWS})
        connections = [opened.enter_context(closing(bench.connect("s1"))) for _ in range(SOME)]
        spark = [_OverRest(each, reuse=False) for each in connections]
        sides = _Sides(_InProcess(plain), spark, _OverRest(connections[0], reuse=True), _kyuubi(opened))
        # Spark caches identical plans only once, so all Kyuubi sessions share one copy of the rows.
        for client in (sides.process, *sides.kyuubi):
            client.ask(f"cache table {TABLE} as {ROWS}")
        series = [each for name in statements for each in _one_client(sides, name, effort)]
        series += _some_clients(sides, "group-by", effort)
        many, *processors = _many_clients(bench, "group-by", effort)
    return Section(
        "SQL queries and the result cache",
        "The same SQL query, repeated on a million cached rows. With several clients, the value is the inverse of the total "
        f"throughput. One server runs on {database} with durable commits, and every query is recorded as a job.",
        [*series, many, *processors],
        [f"{many.name}: {1 / percentile(many.values, 0.5):.0f} per second"],
    )


def _kyuubi(opened: ExitStack) -> list[Client]:
    if not (url := os.environ.get("KYUUBI_URL")):
        return []
    settings = {key: value for key, value in SETTINGS.items() if key.startswith("spark.sql.")}
    return [opened.enter_context(closing(KyuubiSession(url, settings))) for _ in range(SOME)]


def _one_client(sides: _Sides, name: str, effort: Effort) -> list[Series]:
    text, process, kyuubi = STATEMENTS[name], Series(f"{name}, in process"), Series(f"{name}, Kyuubi")
    turns = [
        (sides.process, process),
        (sides.spark[0], Series(f"{name}, run by Spark", baseline=process, kyuubi=kyuubi)),
        (
            sides.reused,
            Series(f"{name}, cache hit", goals=(Goal(0.5, 0.003),), baseline=process, kyuubi=kyuubi),
        ),
        *((client, kyuubi) for client in sides.kyuubi[:1]),
    ]
    wanted = sorted(sides.process.ask(text)[1])
    for client, _ in turns:
        _asked(client, text, effort.times(60, 2), wanted)
    for _ in range(effort.rounds_of(4)):
        for client, series in turns:
            # Cache hits get more repetitions. A few would all finish while the JIT is still compiling for the previous client.
            times = effort.times(300 if client is sides.reused else 15, 3)
            series.values += _asked(client, text, times, wanted)
    return [series for _, series in turns]


def _some_clients(sides: _Sides, name: str, effort: Effort) -> list[Series]:
    text, times = STATEMENTS[name], effort.times(3, 1)
    kyuubi = Series(f"{name}, Kyuubi, {SOME} clients")
    spark = Series(f"{name}, run by Spark, {SOME} clients", kyuubi=kyuubi)
    wanted = sorted(sides.process.ask(text)[1])
    with ThreadPoolExecutor(SOME) as threads:
        for turn in range(effort.rounds_of(3) + 1):
            for clients, series in ((sides.spark, spark), (sides.kyuubi, kyuubi)):
                begin = time.perf_counter()
                list(threads.map(lambda client: _asked(client, text, times, wanted), clients))
                if turn and clients:  # the first round only warms up
                    series.values.append((time.perf_counter() - begin) / (SOME * times))
    return [spark, kyuubi]


def _many_clients(bench: BenchCluster, name: str, effort: Effort) -> list[Series]:
    """Measures the elapsed time per cache hit, and the server's and driver's CPU time, which other load affects less."""
    request = _request(STATEMENTS[name], reuse=True)
    each = Series(f"{name}, cache hit, {MANY} clients", goals=(Goal(0.5, 0.001),))
    pids = {"server": bench.pid("s1"), "driver": bench.context(CONTEXT)["driver"]["pid"]}
    costs = {pid: Series(f"{each.name}: CPU time of the {who}") for who, pid in pids.items()}
    for _ in range(effort.rounds_of(5)):
        before = {pid: _processor_time(pid) for pid in costs}
        loaded = load(
            bench.local.url("s1"),
            lambda _: request,
            lambda *answer: job_result(answer),
            clients=MANY,
            seconds=1.5,
        )
        each.values.append(1 / loaded.per_second)
        for pid, cost in costs.items():
            cost.values.append((_processor_time(pid) - before[pid]) / len(loaded.seconds))
    return [each, *costs.values()]


def _asked(client: Client, text: str, times: int, wanted: list[list[Any]]) -> list[float]:
    """Runs a statement `times` times and returns the latencies. Raises Refused if a result differs from `wanted`."""
    answers = [client.ask(text) for _ in range(times)]
    for _, rows in answers:
        if sorted(rows) != wanted:
            raise Refused(f"{text}: {type(client).__name__} returned {rows}; plain PySpark returned {wanted}")
    return [seconds for seconds, _ in answers]


def _request(text: str, reuse: bool) -> bytes:
    target = f"/jobs?context={CONTEXT}&sync=true&timeout=100{'' if reuse else '&reuse=false'}"
    return http_request("POST", target, json.dumps({"sql": text}).encode())


def _processor_time(pid: int) -> float:
    return sum(psutil.Process(pid).cpu_times()[:2])
