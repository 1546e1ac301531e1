"""Computes the expected tables in DuckDB from the client's record, and compares them. It gets nothing from the cluster."""

from __future__ import annotations

import itertools
import json
import re
from bisect import bisect_left
from collections import Counter
from collections.abc import Mapping, Sequence
from datetime import date, datetime
from typing import Any

import duckdb
import pyarrow

from jobserver.drills.checker import Operation, judged
from jobserver.model.drills import Check
from tests.soak.story.visitors import PROBE, Visit

Rows = Sequence[Sequence[Any]]
TABLES = {
    "requests": "select n, visitor, path, agent, day, amount, time, campaign from recent",
    "pages": "from pages",
    "refunds": "from refunds",
    "daily": "select day, path, count(*), sum(n), sum(amount), count(distinct visitor) from requests group by all",
    "by_team": "select team, day, count(*), sum(amount) from recent join pages using (path) group by all",
    "marts.revenue": "select team, sum(amount) from recent join pages using (path) group by all",
    "marts.days": "select day, count(*), sum(amount) from requests group by all",
}
"""DuckDB's query for each table. No row expires from DuckDB's `requests`."""
_TIME = re.compile(r"\d{4}-\d\d-\d\d[T ]\d\d:")


def expected(visits: Sequence[Visit], changes: Sequence[str], oldest: date) -> dict[str, Rows]:
    """The rows of `TABLES` after the statements `changes`. The days before `oldest` have expired."""
    with duckdb.connect(config={"autoinstall_known_extensions": False}) as database:
        database.from_arrow(pyarrow.Table.from_pylist([one._asdict() for one in visits])).create("requests")
        for statement in changes:
            database.execute(statement)
        database.execute(f"create view recent as from requests where day >= '{oldest}'")
        tables = {name: database.sql(query).to_arrow_table() for name, query in TABLES.items()}
        return {name: [tuple(row.values()) for row in table.to_pylist()] for name, table in tables.items()}


def compare(name: str, found: Rows, wanted: Rows) -> Check:
    """`found` may have any value as text, as JDBC prints it. A time without an offset is local."""
    ours, theirs = (Counter(tuple(map(_text, row)) for row in rows) for rows in (found, wanted))
    failed = [f"the row {row} is missing" for row in theirs - ours]
    failed += [f"the row {row} is unexpected" for row in ours - theirs]
    return judged(name, f"its {len(found)} rows equal DuckDB's", failed, ["it is empty"] * (not wanted))


def _text(value: Any) -> str:
    if isinstance(value, str) and _TIME.match(value):
        value = datetime.fromisoformat(value)
    if isinstance(value, datetime):
        return str(value.timestamp())
    return json.dumps(value) if value is None or isinstance(value, bool) else str(value)


def dashboard(
    name: str,
    reads: Sequence[Operation],
    visits: Sequence[Visit],
    arrivals: Mapping[int, float],
    file_starts: Sequence[int] = (),
) -> Check:
    """One client's `reads` count and sum the probes. Each must see the first ones once, and no fewer than before.

    `arrivals` has the times at which another client saw some of the probes, which later reads must include. `file_starts` has
    the first request of each log file. A stream may store a file before the end of the previous one, so a read may lack that end.
    """
    probes = [one.n for one in visits if one.path == PROBE]
    sums, starts = [0, *itertools.accumulate(probes)], [bisect_left(probes, n) for n in file_starts]
    failed, counts = [f"{one} failed with {one.error}" for one in reads if not one.acknowledged], [0]
    complete = overtaken = 0
    for one in (one for one in reads if one.acknowledged):
        [[count, total]] = one.result["rows"]
        count = count or 0
        complete = max([complete, *(probes.index(n) + 1 for n, at in arrivals.items() if at < one.begun)])
        gaps = [
            gap
            for start in starts
            for gap in range(complete, min(start, count))
            if (end := start + count - gap) < len(sums) and sums[gap] + sums[end] - sums[start] == total
        ]
        if count < len(sums) and sums[count] == total:
            least, complete = max(counts[-1], complete), max(count, complete)
        else:
            failed += [f"{one} saw {count} probes with the sum {total} of {probes[: count + 9]}"] * (not gaps)
            least, complete, overtaken = counts[-1], min(gaps, default=complete), overtaken + 1
        failed += [f"{one} saw {count} probes after {least}"] * (count < least)
        counts.append(count)
    good = f"{len(reads)} queries were correct, and saw {len(set(counts)) - 1} versions of the view"
    good += f"; {overtaken} lacked the end of a rotated file"
    return judged(name, good, failed, ["it saw no change"] * (len(set(counts)) < 3))
