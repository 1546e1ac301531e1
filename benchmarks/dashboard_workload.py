"""A video dashboard: two tables, and queries whose values differ in every request. Pure.

Half of the sums are over `revenue`, which is a double, like the amounts of a loaded file. The others are over integers.
"""

from __future__ import annotations

from collections.abc import Iterable
from random import Random

QUERIES = {
    "lookup": "select id, country, seconds from plays where id = {id}",
    "totals": "select count(*) n, sum(seconds) s from plays where customer = {customer} and seconds > {least}",
    "by day": "select day, count(*) n, sum(revenue) r from plays where customer = {customer} and seconds > {least} "
    "group by day order by day",
    "top ten": "select country, sum(seconds) s from plays where seconds > {least} and customer <> {customer} "
    "group by country order by s desc, country limit 10",
    "distinct": "select device, count(distinct video) n from plays "
    "where day between date'2026-{month:02}-01' and date'2026-{month:02}-28' and seconds > {least} "
    "group by device order by device",
    "join": "select plan, sum(revenue) r from plays join customers using (customer) "
    "where seconds > {least} and id <> {id} group by plan order by plan",
}
PLAYS_BY_DEVICE = (
    "select device, count(*), sum(seconds) from plays "
    "where seconds > {least} and customer <> {customer} group by device"
)
"""The query of the DataFrame job `plays_by_device`."""
NOT_ACCELERATED = {
    "no named data": "select {id} + 1 as n",
    "unsupported function": "select max(crc32(plan) + customer) n from customers where customer < {id}",
}
"""Queries that the accelerator leaves to Spark. They are cheap, so that a small overhead is measurable."""


def tables(rows: int) -> dict[str, str]:
    """Returns the Spark SQL that generates each table, by table name."""
    return {
        "plays": plays(range(rows), rows, partitions=2),
        "customers": "select cast(id as int) as customer, concat('plan', id % 5) as plan from range(0, 2000, 1, 1)",
    }


def plays(ids: range, rows_per_year: int, partitions: int = 1) -> str:
    """Returns the Spark SQL that generates the rows of the table `plays` with these IDs."""
    return f"""select id, date_add(date'2026-01-01', cast(id * 360 / {rows_per_year} as int)) as day,
        cast(pmod(hash(id, 1), 2000) as int) as customer, concat('c', pmod(hash(id, 2), 110)) as country,
        elt(1 + pmod(hash(id, 3), 4), 'phone', 'tv', 'desktop', 'tablet') as device,
        pmod(xxhash64(id, 4), 50000) as video, cast(pmod(hash(id, 5), 3600) as int) as seconds,
        pmod(hash(id, 6), 10000) / 100 as revenue
        from range({ids.start}, {ids.stop}, 1, {partitions})"""


class Requests:
    """Generates queries that never repeat, so neither the result cache nor Spark's cache of compiled code helps."""

    def __init__(self, rows: int) -> None:
        self._rows, self._random = rows, Random(1)
        self._used: set[str] = set()

    def values(self) -> dict[str, int]:
        draw = self._random.randrange
        return {"id": draw(self._rows), "customer": draw(2000), "least": draw(1800), "month": draw(1, 13)}

    def texts(self, templates: Iterable[str], times: int = 1) -> list[str]:
        """All templates in order, repeated `times` times."""
        return [self._new(template) for template in list(templates) * times]

    def _new(self, template: str) -> str:
        while (text := template.format(**self.values())) in self._used:
            pass
        self._used.add(text)
        return text
