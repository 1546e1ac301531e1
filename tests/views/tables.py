"""The source tables, and random rows for them. Pure.

No result may depend on the order in which rows are added up. Doubles are therefore multiples of a quarter, and the values that
make a sum overflow are all positive and far from the limit.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from random import Random

Row = Mapping[str, object]
EXPIRED, CURRENT = "1990", "2090"
"""The years of all times. A retention period of a few days removes exactly the rows of the first."""


@dataclass(frozen=True, slots=True)
class Column:
    """`extremes` holds values of which one or two make a sum or a product overflow."""

    type: str
    values: Sequence[object]
    extremes: Sequence[object] = ()


_SITES = ("a", "b", "B", "", "ü'")
_TIMES = [
    f"{year}-03-0{day} {hour}:{day}5:00" for year in (EXPIRED, CURRENT) for day in (1, 2) for hour in (10, 23)
]
TABLES = {
    "events": {
        "at": Column("timestamp", _TIMES),
        "site": Column("string", _SITES),
        "paid": Column("boolean", ("true", "false")),
        "level": Column("double", ("0.0", "-0.0", "NaN", "1.5")),
        "ms": Column("int", (-7, 0, 1, 2, 30, 500), (2**31 - 1,)),
        "score": Column("double", (*(n / 4 for n in range(-9, 20)), "NaN", "Infinity", "-Infinity")),
        "price": Column("decimal(9,2)", ("0.01", "-3.33", "19.99", "100", "9999999.99")),
        "big": Column("bigint", (-1, 0, 3, 2**40), (5 * 10**18,)),
        "huge": Column("decimal(38,0)", (-1, 1, 7, 10**20), (6 * 10**37,)),
    },
    "sites": {
        "site": Column("string", (*_SITES, "unused")),
        "region": Column("string", ("north", "south")),
        "weight": Column("int", (0, 1, 2, 3)),
    },
}


def random_rows(random: Random, table: str, count: int) -> list[Row]:
    """A fifth of the values are null. Sometimes a whole column is, so that groups without any value occur."""
    columns = TABLES[table]
    null = {name: 1 if random.random() < 0.1 else 0.2 for name in columns}
    return [
        {
            name: None if random.random() < null[name] else random.choice(column.values)
            for name, column in columns.items()
        }
        for _ in range(count)
    ]


def extreme_event(random: Random) -> Row:
    """A row with the largest values, which retention removes. All such rows fall into the same groups."""
    extremes = {name: column.extremes[0] for name, column in TABLES["events"].items() if column.extremes}
    keys = {"at": _TIMES[0], "site": "a", "paid": "true", "level": "1.5"}
    return {**random_rows(random, "events", 1)[0], **keys, **extremes}


def is_extreme(row: Row) -> bool:
    return row["huge"] in TABLES["events"]["huge"].extremes


def has_expired(row: Row) -> bool:
    return str(row["at"]).startswith(EXPIRED)


def query_of(table: str, rows: Sequence[Row]) -> str:
    """A query that returns these rows."""
    columns = TABLES[table]
    casts = ", ".join(f"CAST(`{name}` AS {column.type}) AS `{name}`" for name, column in columns.items())
    values = ", ".join(f"({', '.join(literal(row.get(name)) for name in columns)})" for row in rows or [{}])
    names = ", ".join(f"`{name}`" for name in columns)
    return f"SELECT {casts} FROM VALUES {values} AS given({names}){'' if rows else ' WHERE false'}"


def literal(value: object) -> str:
    return "NULL" if value is None else "'{}'".format(str(value).replace("'", "\\'"))
