"""The headline figures: the benchmark runs that measure them, their goals, and their Markdown table. Pure.

In the documentation, the table is between the lines `<!-- measured -->` and `<!-- end -->`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from benchmarks.measure import Section, Series, percentile
from benchmarks.report import quantity

RUNS: dict[str, tuple[int, dict[str, object]]] = {
    "dashboard": (4, {"complete": False}),
    "first_requests": (1, {"with_plain": False}),
    "large_table": (1, {}),
    "appends": (5, {}),
    "sync_jobs": (5, {"functions": ("answer", "totals")}),
    "scala_jobs": (20, {}),
    "queries": (3, {"statements": ("group-by",)}),
    "waking": (3, {}),
    "failover_adopted": (5, {"kinds": ("server",)}),
    "failover_hot": (5, {"kinds": ("driver",)}),
    "failover": (5, {"kinds": ("driver",)}),
    "switchover": (3, {}),
}
"""Maps each benchmark to its number of rounds and to the arguments that restrict it to the cases in the headline table."""


@dataclass(frozen=True, slots=True)
class Figure:
    """One row of the table.

    `benchmark` and `series` identify the series to show. `baseline` is the label of that series' baseline, or empty to omit the
    baseline. `peers` has the names and labels of further series to compare with. If `rate` is true, the values are seconds per
    response, and the row shows responses per second.
    """

    label: str
    benchmark: str
    series: str
    baseline: str = ""
    rate: bool = False
    peers: tuple[tuple[str, str], ...] = ()


FIGURES = (
    Figure(
        "Dashboard query on a million rows",
        "dashboard",
        "mean, warm, over REST",
        "in plain PySpark",
        peers=(("mean, warm, Sail", "in Sail"), ("mean, warm, DuckDB alone", "in DuckDB alone")),
    ),
    Figure(
        "Dashboard queries, 8 clients", "dashboard", "8 clients, over REST", "in plain PySpark", rate=True
    ),
    Figure(
        "First requests of 27 queries on ten million rows, in total",
        "first_requests",
        "all rows: total, against DuckDB in memory",
        peers=(
            ("all rows: total, repeated", "when repeated without the result cache"),
            ("all rows: total, DuckDB in memory", "in DuckDB alone"),
            ("all rows: total, Sail", "in Sail"),
        ),
    ),
    Figure(
        "One day of a table with 100 million rows in 1,000 days",
        "large_table",
        "a query of one day",
        "with 100 days",
    ),
    Figure(
        "One week of that table, first query",
        "large_table",
        "a week, accelerated: first query",
        "in DuckDB on partitioned files",
    ),
    Figure(
        "Appending 1,000 rows to ten million",
        "appends",
        "1,000 rows to a named DataFrame of 10,000,000",
        "as a Parquet file",
    ),
    Figure("Failover: server killed", "failover_adopted", "owner server killed", "without a failure"),
    Figure("Failover: driver killed, hot standby", "failover_hot", "driver killed", "without a failure"),
    Figure("Failover: driver killed, warm standby", "failover", "driver killed", "without a failure"),
    Figure("Switchover: longest response", "switchover", "switchover: longest response", "without a move"),
    Figure("Trivial Python job", "sync_jobs", "trivial Python job, through the owner"),
    Figure(
        "Python query that Spark executes",
        "sync_jobs",
        "group-by, 1M cached rows, through the owner",
        "in patched PySpark",
    ),
    Figure(
        "Scala query that Spark executes",
        "scala_jobs",
        "scan of 1M cached elements, through the owner",
        "in patched Spark",
    ),
    Figure("Result cache hit", "queries", "group-by, cache hit"),
    Figure("Result cache hits, 64 clients", "queries", "group-by, cache hit, 64 clients", rate=True),
    Figure("First query of a sleeping context", "waking", "group-by that wakes its context", "when awake"),
)
README_LABELS = (
    "Dashboard query on a million rows",
    "Dashboard queries, 8 clients",
    "First requests of 27 queries on ten million rows, in total",
    "One day of a table with 100 million rows in 1,000 days",
    "One week of that table, first query",
    "Appending 1,000 rows to ten million",
    "Failover: server killed",
    "Failover: driver killed, hot standby",
    "Failover: driver killed, warm standby",
    "Trivial Python job",
)
"""The figures that matter most to a new user."""


@dataclass(frozen=True, slots=True)
class Target:
    """A goal for the percentile `share` of a figure. In `text`, `{}` stands for the limit.

    The limit is a minimum for a rate or a speedup, and otherwise a maximum. Times are in seconds. Unlike `measure.Goal`, a target
    always compares with the median that the table shows: that of the series `peer`, or else that of the figure's baseline.
    `allowance` is the number of seconds that is first subtracted from the figure.
    """

    text: str
    kind: Literal["time", "rate", "difference", "ratio", "speedup"]
    limit: float
    share: float = 0.5
    peer: str = ""
    allowance: float = 0.0


TARGETS = {
    "Dashboard query on a million rows": [
        Target("At least {} as fast as PySpark", "speedup", 20),
        Target("At most {} more than DuckDB", "difference", 0.003, peer="mean, warm, DuckDB alone"),
    ],
    "Dashboard queries, 8 clients": [Target("At least {} the throughput", "speedup", 30)],
    "First requests of 27 queries on ten million rows, in total": [
        Target("At most {} as long as DuckDB", "ratio", 1.3, peer="all rows: total, DuckDB in memory"),
        Target("Faster than Sail", "speedup", 1, peer="all rows: total, Sail"),
    ],
    "One day of a table with 100 million rows in 1,000 days": [Target("At most {} as long", "ratio", 1.2)],
    "One week of that table, first query": [
        Target("At most {} as long, after subtracting 5 ms", "ratio", 1.3, allowance=0.005)
    ],
    "Appending 1,000 rows to ten million": [Target("At most {} as long", "ratio", 2)],
    "Failover: server killed": [Target("The p95 adds at most {}", "difference", 0.15, share=0.95)],
    "Failover: driver killed, hot standby": [
        Target("The p95 adds at most {}", "difference", 0.25, share=0.95)
    ],
    "Failover: driver killed, warm standby": [Target("The p95 is at most {}", "time", 3, share=0.95)],
    "Switchover: longest response": [Target("At most {} in every round", "time", 0.5, share=1)],
    "Trivial Python job": [Target("At most {}", "time", 0.003)],
    "Python query that Spark executes": [Target("At most {} more", "difference", 0.003)],
    "Scala query that Spark executes": [Target("At most {} more", "difference", 0.006)],
    "Result cache hit": [Target("At most {}", "time", 0.003)],
    "Result cache hits, 64 clients": [Target("At least {}", "rate", 1000)],
    "First query of a sleeping context": [Target("At most {} more", "difference", 1.5)],
}
"""Maps the label of each figure to its goals."""
FAILED_REQUESTS = ("switchover", "failed requests per move")
_HEAD = "| Measurement | Median | p95 | Baseline (median) |"
_BLOCK = re.compile(r"(?<=<!-- measured -->\n).*?(?=<!-- end -->)", re.DOTALL)


def markdown(measured: Mapping[str, Section], environment: str) -> str:
    """Returns the table of all figures and their goals, followed by `environment`. Raises ValueError if a figure is missing."""
    lines = [f"{_HEAD} Goal and result |", "|---" * 5 + "|"]
    for figure in FIGURES:
        goals = "<br>".join(_result(one, figure, measured) for one in TARGETS[figure.label])
        lines.append(f"{_row(figure, measured)} {goals} |")
    failed = sum(_series(measured, *FAILED_REQUESTS).values)
    return "\n".join([*lines, "", f"Failed requests during the switchovers: {failed:.0f}.", environment, ""])


def for_readme(measured: Mapping[str, Section], environment: str) -> str:
    """Like `markdown`, with only `README_LABELS` and without the goals."""
    rows = [_row(figure, measured) for figure in FIGURES if figure.label in README_LABELS]
    return "\n".join([_HEAD, "|---" * 4 + "|", *rows, "", environment, ""])


def with_table(page: str, table: str) -> str:
    """Replaces the table of figures in a Markdown page. Raises ValueError if the comments that delimit the table are missing."""
    text, found = _BLOCK.subn(lambda _: table, page, count=1)
    if not found:
        raise ValueError("the page has no lines <!-- measured --> and <!-- end -->")
    return text


def _series(measured: Mapping[str, Section], benchmark: str, name: str) -> Series:
    for series in measured[benchmark].series if benchmark in measured else ():
        if series.name == name and series.values:
            return series
    raise ValueError(f"the benchmark {benchmark} did not measure {name!r}")


def _result(target: Target, figure: Figure, measured: Mapping[str, Section]) -> str:
    """Formats a goal, the measured value, and whether the unrounded value meets the goal."""
    ours = _series(measured, figure.benchmark, figure.series)
    value = percentile(ours.values, target.share) - target.allowance
    if target.kind == "rate":
        value = 1 / value
    elif target.kind != "time":
        other = _series(measured, figure.benchmark, target.peer) if target.peer else ours.baseline
        if other is None:
            raise ValueError(f"the benchmark {figure.benchmark} did not measure a baseline for {ours.name!r}")
        base = percentile(other.values, 0.5)
        value = {"difference": value - base, "ratio": value / base, "speedup": base / value}[target.kind]

    def shown(number: float) -> str:
        if target.kind in ("time", "difference"):
            return f"{number:.3g} s" if abs(number) >= 0.9995 else f"{number * 1000:.3g} ms"
        return f"{number:,.0f}/s" if target.kind == "rate" else f"{number:.3g} times"

    met = value >= target.limit if target.kind in ("rate", "speedup") else value <= target.limit
    return f"{target.text.format(shown(target.limit))}: {'met' if met else '**missed**'} ({shown(value)})"


def _row(figure: Figure, measured: Mapping[str, Section]) -> str:
    def shown(series: Series, share: float = 0.5) -> str:
        value = percentile(series.values, share)
        return f"{1 / value:,.{0 if value < 0.1 else 1}f}/s" if figure.rate else quantity(value, series.unit)

    ours = _series(measured, figure.benchmark, figure.series)
    others = [(ours.baseline, figure.baseline)] if figure.baseline and ours.baseline else []
    others += [(_series(measured, figure.benchmark, name), label) for name, label in figure.peers]
    baselines = ", ".join(f"{shown(series)} {label}" for series, label in others)
    p95 = shown(ours, 0.95) if len(ours.values) > 1 else "-"
    return f"| {figure.label} | {shown(ours)} | {p95} | {baselines or '-'} |"
