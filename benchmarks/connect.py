"""Dashboard queries over Spark Connect, compared with Sail through the same client, and with the REST API."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import geometric_mean, median

from benchmarks.cluster import Refused, cluster
from benchmarks.dashboard_sides import (
    ACCELERATED,
    CONTEXT,
    InPySpark,
    OverRest,
    Response,
    check_equal,
    in_sail,
)
from benchmarks.dashboard_workload import QUERIES, Requests, tables
from benchmarks.measure import Effort, Goal, GoalBasis, Section, Series
from benchmarks.plain import Plain

CONNECT, SAIL, REST = "over Spark Connect", "Sail", "over REST"


def run(effort: Effort) -> Section:
    """Runs the same new queries on the three sides alternately, and compares their results. Raises Refused."""
    rows = effort.times(1_000_000, 100_000)
    with cluster(1, "cold", connect=True) as bench:
        bench.create_context(CONTEXT, {})
        rest, requests = OverRest(bench), Requests(rows)
        folders = {name: bench.folder / name for name in tables(rows)}
        for name, text in tables(rows).items():
            bench.run(CONTEXT, "build_table", {"name": name, "text": text}, limit=600)
            rest.run([f"insert overwrite directory '{folders[name]}' using parquet table {name}"])
        address = f"sc://localhost:{bench.local.connect_ports['s1']}/;context={CONTEXT}"
        with in_sail(folders, bench.folder) as sail, Plain(bench.folder, remote=address) as client:
            sides = {SAIL: sail, REST: rest, CONNECT: InPySpark(client)}
            found: dict[str, list[Response]] = {name: [] for name in sides}
            for turn in range(-effort.times(6, 1), effort.rounds_of(4)):  # negative turns are the warm-up
                texts = requests.texts(QUERIES.values(), effort.times(10, 3))
                responses = {name: side.run(texts) for name, side in sides.items()}
                for name, each in responses.items():
                    check_equal(responses[REST], each)
                    found[name] += each if turn >= 0 else []
    if slow := [each.text for each in found[REST] if each.engine != ACCELERATED]:
        raise Refused(f"this query was not accelerated: {slow[0]}")
    sails = Series(f"mean, {SAIL}", values=[_mean(found[SAIL])])
    goals = (Goal(0.5, 2, GoalBasis.RATIO),)
    return Section(
        "Dashboard queries over Spark Connect",
        f"Six queries on {rows:,} rows, with new values in every request. `spark.sql(text).collect()` is timed in "
        "pyspark-client, for the job server and for Sail. A mean is the geometric mean of the queries' medians.",
        [
            *(each for name in sides for each in _by_query(name, found[name])),
            sails,
            Series(f"mean, {REST}", baseline=sails, values=[_mean(found[REST])]),
            Series(f"mean, {CONNECT}", "s", goals, sails, [_mean(found[CONNECT])]),
        ],
    )


def _by_query(side: str, responses: Sequence[Response]) -> list[Series]:
    return [
        Series(f"{name}, {side}", values=[each.seconds for each in responses[at :: len(QUERIES)]])
        for at, name in enumerate(QUERIES)
    ]


def _mean(responses: Sequence[Response]) -> float:
    return geometric_mean(median(each.values) for each in _by_query("", responses))
