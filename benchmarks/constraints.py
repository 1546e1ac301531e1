"""The cost of two CHECK constraints for small inserts and for accelerated queries whose results are stored.

Each statement runs on a table with the constraints and on an equal table without them, after a warm-up. The order is random,
because periodic work of the driver would always delay the same table in a fixed pattern.
"""

from __future__ import annotations

from random import Random

from benchmarks.cluster import Refused, cluster
from benchmarks.dashboard_sides import ACCELERATED, CONTEXT, OverRest
from benchmarks.dashboard_workload import tables
from benchmarks.measure import Effort, Goal, GoalBasis, Section, Series
from benchmarks.small_inserts import Events
from benchmarks.stored_queries import JOIN, SUMMARY

EVENTS = "(id bigint, at timestamp, visitor string, amount double, status int)"
CHECKS = {
    "events": ("amount >= 0", "status between 100 and 599"),
    "summary": ("n >= videos", "device is not null"),
    "joined": ("seconds >= 0", "plan <> ''"),
}
SIDES = ("plain", "checked")


def run(effort: Effort) -> Section:
    """Raises Refused if a query is not accelerated."""
    rows, events, goals = effort.times(5_000_000, 200_000), Events(), (Goal(0.5, 1.1, GoalBasis.RATIO),)
    labels = {"events": "10-row insert", "summary": "storing a summary", "joined": "storing a join"}
    series = {(name, "plain"): Series(f"{label}, no constraints") for name, label in labels.items()}
    for name, label in labels.items():
        series[name, "checked"] = Series(
            f"{label}, two constraints", goals=goals, baseline=series[name, "plain"]
        )
    with cluster(1, "cold") as bench:
        bench.create_context(CONTEXT)
        rest, queries = OverRest(bench, "&reuse=false"), {"summary": SUMMARY, "joined": JOIN}
        rest.run([f"create table {name} as {text}" for name, text in tables(rows).items()])
        rest.wait_until_accelerated(SUMMARY.format(-each) for each in range(1, rows))
        for name, conditions in CHECKS.items():
            columns = f"as {queries[name].format(-1)} limit 0" if name in queries else EVENTS
            rest.run([f"create table {name}_{side} {columns}" for side in SIDES])
            add = f"alter table {name}_checked add constraint"
            rest.run([f"{add} c{number} check ({each})" for number, each in enumerate(conditions)])

        def alternate(name: str, statements: list[str], warm_up: int) -> None:
            for turn, text in enumerate(statements):
                for side in Random(turn).sample(SIDES, 2):
                    (response,) = rest.run([text.replace(name, f"{name}_{side}", 1)])
                    if name in queries and response.engine != ACCELERATED:
                        raise Refused(f"this statement was not accelerated: {response.text}")
                    if turn >= warm_up:
                        series[name, side].values.append(response.seconds)

        warm_up = effort.times(500, 50)
        alternate("events", [events.insert(10) for _ in range(warm_up + 100 * effort.rounds_of(5))], warm_up)
        for name, query in queries.items():
            turns = range(2 + 2 * effort.rounds_of(5))
            alternate(name, [f"insert overwrite {name} {query.format(turn)}" for turn in turns], 2)
    return Section(
        "Constraints",
        f"INSERT with new values, and INSERT OVERWRITE of a summary and of a join of {rows:,} rows, over REST. "
        "Each alternates between a table with two CHECK constraints and a table without any.",
        [series[name, side] for name in labels for side in SIDES],
    )
