"""Measures how soon a materialized view shows appended rows and new files, and what views cost an append."""

from __future__ import annotations

import json
import math
import time
from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any

from benchmarks.cluster import GRACE, BenchCluster, Refused, cluster, job_result
from benchmarks.connection import Connection, http_request
from benchmarks.measure import Effort, Goal, GoalBasis, Section, Series
from benchmarks.plain import SETTINGS, Plain

CONTEXT = "bench"
BATCH = 1000
"""The number of rows in each append and in each file."""
SMALL, LARGE = 100_000, 10_000_000
HOURS, SITES = 720, 10
"""Each combination occurs in both tables, so their summaries have the same size."""
START = 1_767_225_600
"""The Unix time of the first hour."""
LIMIT = 600.0
"""The timeout of a statement, and of the wait for a file's rows, in seconds."""
QUERY_PAUSE = 0.05
HOURLY = "select date_trunc('hour', at) as hour, site, count(*) as n, avg(ms) as mean from {} group by all"
FIVE_VIEWS = (
    HOURLY,
    "select site, min(ms) as least, max(ms) as most from {} group by site",
    "select to_date(at) as day, sum(ms) as total from {} group by all having count(*) > 10",
    "select count(*) as n, max(at) as latest from {}",
    "select at, site, ms from {} where ms > 3590",
)
_MEMORY = {"spark.driver.memory": "2g"}
_METHOD = (
    f"One client times SQL statements over REST. Each summary has {HOURS * SITES:,} rows, of which the query returns the last "
    "hour. Plain PySpark computes the whole summary from a cached table, and streams the files into a summary in memory."
)

Query = Callable[[str], list[list[Any]]]


def plays(ids: range, partitions: int = 1, *, hours: int = HOURS) -> str:
    """The SQL that generates these rows. Their times are spread over the last `hours` hours."""
    first = START + (HOURS - hours) * 3600
    return (
        f"select timestamp_seconds({first} + pmod(hash(id, 1), {hours * 3600})) as at, "
        f"concat('site', pmod(hash(id, 2), {SITES})) as site, cast(pmod(hash(id, 3), 3600) as int) as ms "
        f"from range({ids.start}, {ids.stop}, 1, {partitions})"
    )


def run(effort: Effort) -> Section:
    """Measures the job server first, and then plain PySpark, whose summary the view must equal."""
    small, large = effort.times(SMALL, 10_000), effort.times(LARGE, SMALL)
    warm_up, times = effort.times(20, 1), effort.times(10, 2) * effort.rounds_of(4)
    recomputed = Series(f"plain PySpark, recomputing the summary of {large:,} rows")
    streamed = Series("plain PySpark, from a file's arrival to the summary")
    arrival = Series("from a file's arrival to the view", goals=(Goal(0.95, 3.0),), baseline=streamed)
    with cluster(1, "cold") as bench:
        bench.create_context(CONTEXT, {f"launcher.{key}": value for key, value in _MEMORY.items()})
        client = Client(bench)
        _, of_small = _current_results(client, "small", small, warm_up, times)
        append, of_large = _current_results(client, "large", large, warm_up // 2, times)
        summary = client.query("select unix_timestamp(hour), site, n, mean from large_hourly")
        appends = _appends(client, small, warm_up // 4, times)
        _arrivals(_streaming_table(client, bench.folder / "ours"), bench.folder / "ours", arrival, effort)
        client.close()
        bench.delete_context(CONTEXT)
        with Plain(bench.folder, SETTINGS | _MEMORY) as plain:
            _recompute(plain, large, warm_up // 2 + times, summary, recomputed, effort)
            _arrivals(_plain_stream(plain, bench.folder / "plain"), bench.folder / "plain", streamed, effort)
    compared = [
        Series(
            of_large.name,
            goals=(Goal(0.5, limit, GoalBasis.RATIO),),
            baseline=baseline,
            values=of_large.values,
        )
        for baseline, limit in ((append, 2), (of_small, 1.2), (recomputed, 0.1))
    ]
    return Section(
        "Materialized views", _METHOD, [append, of_small, recomputed, *compared, *appends, streamed, arrival]
    )


class Client:
    """Runs SQL statements on one connection."""

    def __init__(self, bench: BenchCluster) -> None:
        self._bench = bench
        self._connection = Connection(bench.local.url("s1"), LIMIT + GRACE)
        self.close = self._connection.close

    def query(self, text: str) -> list[list[Any]]:
        target = f"/jobs?context={CONTEXT}&sync=true&timeout={LIMIT:.0f}"
        request = http_request("POST", target, json.dumps({"sql": text}).encode())
        return list(job_result(self._connection.ask(request))["rows"])

    def create_table(self, name: str, rows: int) -> None:
        self._bench.run(CONTEXT, "build_table", {"name": name, "text": plays(range(rows), 2)}, limit=LIMIT)

    def create_view(self, name: str, definition: str) -> None:
        """Raises Refused unless the view is incremental."""
        [created] = self.query(f"create materialized view {name} as {definition}")
        if "incremental" not in created:
            raise Refused(f"the view {name} is not incremental: {created}")

    def append(self, table: str, turn: int) -> None:
        self.query(f"insert into {table} {_appended(range(turn, turn + 1))}")


def _appended(turns: range) -> str:
    """New rows belong to the last hour, as those of a log do."""
    return plays(range(LARGE + turns.start * BATCH, LARGE + turns.stop * BATCH), hours=1)


def _current_results(
    client: Client, table: str, rows: int, warm_up: int, times: int
) -> tuple[Series, Series]:
    """Times appends, and the query of the summary that follows each of them. Every result must include the new rows."""
    append = Series(f"appending {BATCH:,} rows to {rows:,}")
    result = Series(f"then a current result from the summary of {rows:,} rows")
    client.create_table(table, rows)
    client.create_view(f"{table}_hourly", HOURLY.format(table))
    last_hour = f"date_trunc('hour', timestamp_seconds({START + (HOURS - 1) * 3600}))"
    text = f"select site, n, mean from {table}_hourly where hour >= {last_hour}"
    before = sum(count for _, count, _ in client.query(text))
    for turn in range(warm_up + times):
        with append.timed():
            client.append(table, turn)
        with result.timed():
            found = client.query(text)
        if sum(count for _, count, _ in found) != before + (turn + 1) * BATCH:
            raise Refused(f"the summary of {table} is not current after append {turn + 1}: {found}")
    del append.values[:warm_up], result.values[:warm_up]
    return append, result


def _appends(client: Client, rows: int, warm_up: int, times: int) -> list[Series]:
    """Alternates between two equal tables. The views are read after every fifth append, so that they are in use."""
    alone = Series("an append to a table without views")
    viewed = Series(
        "an append to a table with five views", goals=(Goal(0.5, 1.3, GoalBasis.RATIO),), baseline=alone
    )
    tables = [("alone", alone), ("viewed", viewed)]
    for table, _ in tables:
        client.create_table(table, rows)
    for number, definition in enumerate(FIVE_VIEWS):
        client.create_view(f"view{number}", definition.format("viewed"))
    for turn in range(warm_up + times):
        # Each table gets rows of its own, so that neither profits from the code that Spark has compiled for the other.
        for offset, (table, series) in enumerate(tables[:: 1 if turn % 2 else -1]):
            with series.timed():
                client.append(table, 1000 + 2 * turn + offset)
        for number in range(len(FIVE_VIEWS)) if turn % 5 == 0 else ():
            client.query(f"select count(*) from view{number}")
    del alone.values[:warm_up], viewed.values[:warm_up]
    return [alone, viewed]


def _recompute(
    plain: Plain, rows: int, appends: int, view: list[list[Any]], series: Series, effort: Effort
) -> None:
    """Times the summary on the same rows. Raises Refused if it differs from the rows of `view`."""
    table = f"{plays(range(rows), 2)} union all {_appended(range(appends))}"
    plain.run("statement", [{"text": f"cache table plays as {table}"}])
    text = f"select unix_timestamp(hour), site, n, mean from ({HOURLY.format('plays')})"
    warm_up = effort.times(3, 1)
    seconds, results = plain.run("statement", [{"text": text}] * (warm_up + effort.times(10, 2)))
    series.values += seconds[warm_up:]
    if len(view) != len(results[0]) or not all(
        ours[:3] == theirs[:3] and math.isclose(ours[3], theirs[3])
        for ours, theirs in zip(sorted(view), sorted(results[0]), strict=True)
    ):
        raise Refused("the view differs from the summary that plain PySpark has computed")


def _streaming_table(client: Client, folder: Path) -> Query:
    folder.mkdir()
    source = f"read_files('{folder}', format => 'json', schema => 'at timestamp, site string, ms int')"
    client.query(f"create streaming table arrived as select * from stream {source}")
    client.create_view("hourly", HOURLY.format("arrived"))
    return client.query


def _plain_stream(plain: Plain, folder: Path) -> Query:
    folder.mkdir()
    config = {"folder": str(folder), "offsets": f"{folder}-offsets", "text": HOURLY.format("arrived")}
    plain.run("stream_to_summary", [config])
    return lambda text: plain.run("statement", [{"text": text}])[1][0]


def _arrivals(query: Query, folder: Path, series: Series, effort: Effort) -> None:
    """Moves one file after another into `folder`, and times each until the table `hourly` counts its rows."""
    random, warm_up = Random(1), effort.times(5, 1)
    for number in range(warm_up + effort.times(5, 2) * effort.rounds_of(4)):
        rows = [
            {"at": START + random.randrange(7200), "site": f"site{n % SITES}", "ms": n} for n in range(BATCH)
        ]
        draft = folder.with_suffix(".json")
        draft.write_text("".join(json.dumps(row) + "\n" for row in rows))
        time.sleep(random.random())  # so that files arrive at any moment of the stream's polling interval
        deadline, expected = time.monotonic() + LIMIT, (number + 1) * BATCH
        with series.timed():
            draft.rename(folder / f"{number}.json")
            while (found := query("select coalesce(sum(n), 0) from hourly")[0][0]) != expected:
                if found > expected or time.monotonic() > deadline:
                    raise Refused(f"the summary counts {found} rows instead of {expected}")
                time.sleep(QUERY_PAUSE)
    del series.values[:warm_up]
