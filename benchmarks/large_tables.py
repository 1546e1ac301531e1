"""Measures whether a statement costs what it touches: on a table of 1,000 days, beside many files or tables, and in a bulk load.

Each statement alternates with its baseline, after a warm-up, over REST and without the result cache.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from datetime import date, timedelta
from importlib.metadata import distribution
from pathlib import Path

import duckdb
import psutil

from benchmarks.cluster import QUIET_LIMIT, BenchCluster, Refused, cluster
from benchmarks.dashboard_sides import ACCELERATED, CONTEXT, OverRest, Response, check_equal
from benchmarks.failover import running_context
from benchmarks.failover_delta import DELTA
from benchmarks.failover_size import kill_driver
from benchmarks.measure import Effort, Goal, GoalBasis, Section, Series, percentile
from jobserver.jvm.build import scala_version
from jobserver.local.processes import wait_until

FIRST_DAY = date(2024, 1, 1)
WEEK = "select site, count(*), sum(ms) from {table} where day between date'{first}' and date'{last}' group by 1 order by 1"
LOAD_TIMEOUT = 3600
WARM_UP = 5
WEEK_ALLOWANCE = 0.005
"""The seconds that an accelerated week may take beyond 1.3 times DuckDB's time."""


def _events(days: int, rows: int) -> str:
    """`rows` for each day, in the order of the days. A row takes about eight bytes."""
    return (
        f"select id, pmod(hash(id, 1), 20) site, pmod(hash(id, 2), 100000) ms, date'{FIRST_DAY}' + int(id div {rows}) day "
        f"from range(0, {days * rows}, 1, 10)"
    )


def _days(table: str, first: int, count: int) -> str:
    return WEEK.format(
        table=table, first=FIRST_DAY + timedelta(first), last=FIRST_DAY + timedelta(first + count - 1)
    )


def against(baseline: Series, name: str, limit: float) -> Series:
    return Series(name, baseline.unit, (Goal(0.5, limit, GoalBasis.RATIO),), baseline)


def driver_of(bench: BenchCluster, context: str = CONTEXT) -> list[psutil.Process]:
    """The driver's Python process and its JVM."""
    found = running_context(bench, "s1", context)["driver"]
    return [psutil.Process(found[key]) for key in ("pid", "jvm_pid")]


def bytes_read(processes: Sequence[psutil.Process]) -> int:
    return sum(each.io_counters().read_chars for each in processes)


def wait_until_quiet() -> None:
    if not wait_until(lambda: psutil.cpu_percent(1.0) < 15, QUIET_LIMIT):
        raise Refused(f"the machine is still busy after {QUIET_LIMIT:g} s")


def _by_turns(rounds: int, steps: Mapping[str, Callable[[int], float]]) -> dict[str, list[float]]:
    """Each step gets the number of the round, and returns its value. The order is reversed in every other round."""
    values: dict[str, list[float]] = {name: [] for name in steps}
    for turn in range(WARM_UP + rounds):
        for name in list(steps)[:: 1 if turn % 2 else -1]:
            values[name].append(steps[name](turn))
    return {name: each[WARM_UP:] for name, each in values.items()}


def run(effort: Effort, other: str = "parquet") -> Section:
    """`other` is the format of the table that Spark's queries are compared with. Raises Refused."""
    days, rows, rounds = effort.times(1000, 200), effort.times(100_000, 2000), effort.times(20, 2)
    settings = {"accelerator-disk": "64MiB", "launcher.spark.driver.memory": "2g"}
    with cluster(1, "cold") as bench:
        bench.create_context(CONTEXT, settings | (DELTA if other == "delta" else {}))
        rest, folder = OverRest(bench, timeout=LOAD_TIMEOUT), bench.folder / "other"
        rest.run(
            [
                f"create table other using {other} partitioned by (day) location '{folder}' as {_events(days, rows)}"
            ]
        )
        for table, count in (("large", days), ("tenth", days // 10)):
            rest.run([
                f"create table {table} partitioned by (day) as {_events(count, rows)}",
                f"create materialized view {table}_days as select day, count(*) n, sum(ms) total from {table} group by day",
            ])  # fmt: skip
        wait_until_quiet()
        series = [
            *_week_on_spark(bench, other, days, rounds),
            *_week_accelerated(bench, folder, days, rounds),
        ]
        series += _one_day(bench, min(rounds, days // 10 - WARM_UP))
    return Section(
        "A table of any size",
        f"{days * rows:,} rows in {days:,} daily partitions, with 64 MiB of `accelerator-disk`. Each round reads other days.",
        series,
    )


def _week_on_spark(bench: BenchCluster, other: str, days: int, rounds: int) -> list[Series]:
    rest, driver = OverRest(bench, "&reuse=false&accelerate=false"), driver_of(bench)
    read: dict[str, list[float]] = {"other": [], "large": []}
    responses: dict[str, list[Response]] = {"other": [], "large": []}

    def week(table: str) -> Callable[[int], float]:
        def step(turn: int) -> float:
            before = bytes_read(driver)
            responses[table] += rest.run([_days(table, days - 7 * (turn + 1), 7)])
            read[table].append((bytes_read(driver) - before) / 1e6)
            return responses[table][-1].seconds

        return step

    seconds = _by_turns(rounds, {table: week(table) for table in read})
    check_equal(*([replace(each, text="a week") for each in own] for own in responses.values()))
    series = []
    for measure, unit, values, limit in (("time", "s", seconds, 1.1), ("bytes read", "MB", read, 1.5)):
        baseline = Series(f"a week on Spark, {other}: {measure}", unit, values=values["other"][-rounds:])
        series += [baseline, against(baseline, f"a week on Spark: {measure}", limit)]
        series[-1].values = values["large"][-rounds:]
    return series


def _week_accelerated(bench: BenchCluster, folder: Path, days: int, rounds: int) -> list[Series]:
    """The first query of a week copies its files. A dashboard then repeats it."""
    rest, database = (
        OverRest(bench, "&reuse=false"),
        duckdb.connect(config={"autoinstall_known_extensions": False}),
    )
    database.read_parquet(f"{folder}/*/*.parquet", hive_partitioning=True).create_view("other")
    rest.wait_until_accelerated(_days("large", each, 7) for each in range(days))
    baseline = Series("a week, DuckDB on partitioned Parquet files")
    first, again = (
        Series(f"a week, accelerated: {each}", baseline=baseline) for each in ("first query", "repeated")
    )
    for turn in range(WARM_UP + rounds):
        start, began = days - 7 * (turn + 1), time.perf_counter()
        expected = database.execute(_days("other", start, 7)).fetchall()
        baseline.values.append(time.perf_counter() - began)
        for series, response in zip((first, again), rest.run([_days("large", start, 7)] * 2), strict=True):
            if response.engine != ACCELERATED:
                raise Refused(f"this query was not accelerated: {response.text}")
            check_equal([response], [replace(response, rows=expected)])
            series.values.append(response.seconds)
    for series in (baseline, first, again):
        del series.values[:WARM_UP]
    limit = 1.3 + WEEK_ALLOWANCE / percentile(baseline.values, 0.5)
    first.goals = again.goals = (Goal(0.5, limit, GoalBasis.RATIO),)
    return [baseline, first, again]


def _one_day(bench: BenchCluster, rounds: int) -> list[Series]:
    rest = OverRest(bench, "&reuse=false")
    statements: dict[str, Callable[[str, int], str]] = {
        "a query of one day": lambda table, turn: _days(table, turn, 1),
        "a DELETE in one day": lambda table, turn: (
            f"delete from {table} where day = date'{FIRST_DAY + timedelta(turn)}' and site = 1"
        ),
        "the view after that DELETE": lambda table, _: f"select sum(n) from {table}_days",
    }
    values: dict[tuple[str, str], list[float]] = {}
    for turn in range(WARM_UP + rounds):
        for table in sorted(("large", "tenth"), reverse=turn % 2 == 0):
            for name, text in statements.items():
                values.setdefault((name, table), []).append(rest.run([text(table, turn)])[0].seconds)
    series = []
    for name in statements:
        baseline = Series(f"{name}, a tenth of the days", values=values[name, "tenth"][WARM_UP:])
        series += [baseline, against(baseline, name, 1.2)]
        series[-1].values = values[name, "large"][WARM_UP:]
    return series


def run_many(effort: Effort) -> Section:
    """Small inserts and warm failovers in three contexts: with one small table, with many files, and with many tables."""
    files, tables = effort.times(100_000, 2000), effort.times(5000, 200)
    names = {"small": "one small table", "files": f"{files:,} files", "tables": f"{tables:,} other tables"}
    question = "statement", {"text": "select id from target where part = 0"}
    with cluster(2, "warm") as bench:
        clients = {name: OverRest(bench, context=name, timeout=LOAD_TIMEOUT) for name in names}
        for name, client in clients.items():
            bench.create_context(name)
            rows = f"select id, id part from range(0, {files if name == 'files' else 1}, 1, 10)"
            client.run([f"create table target partitioned by (part) as {rows}"])
        clients["tables"].run_concurrently(
            [f"create table t{number} as select 1 id" for number in range(tables)], 3
        )
        wait_until_quiet()
        inserts = effort.times(200, 20)
        drivers = {name: driver_of(bench, name)[0] for name in names}
        before = {name: each.io_counters().write_chars for name, each in drivers.items()}

        def insert(name: str) -> Callable[[int], float]:
            return lambda turn: clients[name].run([f"insert into target values ({turn}, -1)"])[0].seconds

        seconds = _by_turns(inserts, {name: insert(name) for name in names})
        written = {
            name: [(each.io_counters().write_chars - before[name]) / (WARM_UP + inserts) / 1e3]
            for name, each in drivers.items()
        }
        failovers: dict[str, list[float]] = {name: [] for name in names}
        for _ in range(effort.rounds_of(3)):
            for name in names:
                bench.wait_warm(len(names))
                wait_until_quiet()
                failovers[name].append(kill_driver(bench, name, question, [[0]])[1])
    series = []
    for measure, unit, values, limit in (
        ("a small insert", "s", seconds, 1.5),
        ("bytes that it stores", "kB", written, 2.0),
        ("the first result after a warm failover", "s", failovers, 1.5),
    ):
        baseline = Series(f"{measure}, {names['small']}", unit, values=values["small"])
        series.append(baseline)
        for name in ("files", "tables"):
            series.append(against(baseline, f"{measure}, {names[name]}", limit))
            series[-1].values = values[name]
    return Section(
        "Many files and many tables",
        "One-row inserts alternate between three contexts. The bytes are the mean of all that the driver's Python process wrote.",
        series,
    )


def run_load(effort: Effort) -> Section:
    """Loads a partitioned table with an executor in a process of its own."""
    days, rows = effort.times(100, 10), effort.times(100_000, 10_000)
    baseline, share = (
        Series("writing partitioned Parquet"),
        Series("share that the driver reads", "%", (Goal(0.5, 2),)),
    )
    load = against(baseline, "loading a partitioned table", 1.2)
    home = str(distribution("pyspark").locate_file("pyspark"))
    os.environ.update(SPARK_HOME=home, SPARK_SCALA_VERSION=scala_version())  # for the worker of local-cluster
    with cluster(1, "cold") as bench:
        bench.create_context(CONTEXT, {"launcher.spark.master": "local-cluster[1,2,2048]"})
        rest, driver = OverRest(bench, timeout=LOAD_TIMEOUT), driver_of(bench)
        for turn in range(1 + effort.rounds_of(4)):
            folder, source = bench.folder / f"plain{turn}", f"partitioned by (day) as {_events(days, rows)}"
            (plain,) = rest.run([f"create table plain{turn} using parquet location '{folder}' {source}"])
            before = bytes_read(driver)
            (stored,) = rest.run([f"create table stored{turn} {source}"])
            size = sum(each.stat().st_size for each in folder.glob("*/*.parquet"))
            if turn:
                share.values.append(100 * (bytes_read(driver) - before) / size)
                baseline.values.append(plain.seconds)
                load.values.append(stored.seconds)
    return Section(
        "A bulk load",
        f"CREATE TABLE AS with {days * rows:,} rows in {days} partitions, on one executor with two cores.",
        [baseline, load, share],
    )
