"""Random definitions of materialized views, over the tables and over each other. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from random import Random

Columns = Mapping[str, str]
"""The role of each column or expression, which is a key of `_AGGREGATES`."""

_EVENTS = {
    **{"at": "time", "site": "text", "paid": "flag", "level": "key", "ms": "integer"},
    **{"score": "double", "price": "decimal", "big": "large", "huge": "decimal"},
}
_SITES = {"region": "text", "weight": "integer"}
_EXPRESSIONS = {
    "time": {"date_trunc('hour', {})": "time", "to_date({})": "time", "year({})": "integer"},
    "text": {"upper({})": "text", "coalesce({}, 'none')": "text", "length({})": "integer"},
    "integer": {"{} % 3": "integer", "{} * 2": "integer", "nullif({}, 0)": "integer", "{} > 1": "flag"},
    "double": {"{} * 2": "double", "isnan({})": "flag", "nanvl({}, 0.5D)": "double"},
    "decimal": {"abs({})": "decimal", "{} + 1": "decimal", "try_cast({} AS decimal(5,1))": "decimal"},
}
_ORDERED = {"count({})": "integer", "min({})": None, "max({})": None}
_AGGREGATES: Mapping[str, Mapping[str, str | None]] = {
    # None stands for the role of the argument. Sums of `rounded` values and averages of `large` ones depend on the row order.
    **dict.fromkeys(("time", "text", "flag", "rounded"), _ORDERED),
    "key": {"count({})": "integer"},  # the minimum of 0.0 and -0.0 is whichever comes first
    "integer": {**_ORDERED, "sum({})": "integer", "avg({})": "rounded", "sum({}) / count(*)": "rounded"},
    "double": {**_ORDERED, "sum({})": None, "avg({})": "rounded"},
    "decimal": {**_ORDERED, "sum({})": None, "avg({})": None},
    "large": {**_ORDERED, "sum({})": None},
}
_DISTINCT = {"count(DISTINCT {})": "integer", "approx_count_distinct({})": "integer"}
_SKETCH = {"hll_sketch_estimate(hll_sketch_agg({}))": "integer"}
_FURTHER_AGGREGATES = {
    **dict.fromkeys(("time", "decimal"), _DISTINCT),
    "key": {"count(DISTINCT {})": "integer", "count_if({} > 1)": "integer"},
    "flag": {"count_if({})": "integer", "bool_and({})": None, "bool_or({})": None},
    "text": {**_DISTINCT, **_SKETCH, "max_by(length({0}), {0})": "integer", "bool_or({} = 'a')": "flag"},
    "integer": {**_DISTINCT, **_SKETCH, "median({})": "rounded", "bit_or({})": None},
}
_UNMERGEABLE = re.compile(r"approx_count_distinct|max_by|median")
_CONDITIONS = {
    "time": ("{} > TIMESTAMP'1990-03-02'", "year({}) = 1990"),
    "text": ("{} <> 'b'", "{} IN ('a', 'north')", "{} = 'absent'"),
    "flag": ("{}", "NOT {}"),
    **dict.fromkeys(("key", "integer", "double", "decimal", "large", "rounded"), ("{} > 1", "{} <= 2")),
}
_KEYS = ("time", "text", "flag", "key", "integer")


@dataclass(frozen=True, slots=True)
class Source:
    """A FROM clause. `views` names the views that it reads, also indirectly. `grows` means that appends only add rows to it."""

    text: str
    columns: Columns
    views: tuple[str, ...] = ()
    grows: bool = True


@dataclass(frozen=True, slots=True)
class View:
    """`template` has the place `{rows}` for the filtered source. If `incremental` is false, the server may choose any mode."""

    name: str
    source: Source
    condition: str
    template: str
    columns: Columns
    incremental: bool
    grows: bool = False
    has_history: bool = False

    @property
    def modes(self) -> tuple[str, ...]:
        if not self.incremental:
            return "incremental", "groups", "full"
        return ("groups", "full") if _UNMERGEABLE.search(self.template) else ("incremental",)

    @property
    def query(self) -> str:
        return self.template.format(rows=f"{self.source.text} WHERE {self.condition}")


def random_views(random: Random, prefix: str, count: int) -> list[View]:
    """Views over the tables `events` and `sites`. `prefix` starts every name. The first six cover the main shapes."""
    events, sites = f"{prefix}events", f"{prefix}sites"
    table = Source(events, _EVENTS)
    joins = [
        Source(f"{events} JOIN {sites} USING (site)", _EVENTS | _SITES),
        Source(f"{events} LEFT JOIN {sites} USING (site)", _EVENTS | _SITES),
        Source(f"{events} LEFT SEMI JOIN {sites} USING (site)", _EVENTS, grows=False),
        Source(f"{events} LEFT ANTI JOIN {sites} USING (site)", _EVENTS, grows=False),
        Source(f"{events} FULL JOIN {sites} USING (site)", _EVENTS | _SITES, grows=False),
        Source(f"{events} JOIN (SELECT site, ms AS other FROM {events}) USING (site)", _EVENTS, grows=False),
    ]
    views: list[View] = []

    def add(shape: Callable[[Random, str, Source], View], source: Source) -> None:
        views.append(shape(random, f"{prefix}view{len(views)}", source))

    def add_with_history(shape: Callable[[Random, str, Source], View]) -> None:
        """Omits the columns with extreme values, because an overflow would keep all rows from expiring."""
        add(
            shape,
            Source(
                events, {name: role for name, role in _EVENTS.items() if name not in ("ms", "big", "huge")}
            ),
        )
        views[-1] = replace(views[-1], has_history=True)

    add(_totals, table)
    add(_projection, table)
    add(_grouping, joins[0])
    add(_grouping, _source_of(views[1]))
    add(_recomputed, _source_of(views[2]))
    add_with_history(_visitors)
    while len(views) < count:
        if random.random() < 0.25:
            add_with_history(random.choice([_projection, _grouping, _grouping, _grouping]))
            continue
        source = random.choice([table, random.choice(joins), _source_of(random.choice(views))])
        add(random.choice([_projection, _grouping, _grouping, _grouping, _recomputed]), source)
    return views


def with_other_filter(random: Random, view: View) -> View:
    """A definition with the same columns, and probably with other rows."""
    return replace(view, condition=_condition(random, view.source.columns))


def _source_of(view: View) -> Source:
    # A join is recomputed when its other side changes, so its view does not only grow.
    grows = view.grows and " JOIN " not in view.source.text
    return Source(view.name, view.columns, (*view.source.views, view.name), grows)


def _totals(random: Random, name: str, source: Source) -> View:
    """The sums that overflow, without a filter that could hide the extreme rows."""
    items = {"site": "text", "sum(big)": "large", "sum(huge)": "decimal", "avg(price)": "decimal"}
    items |= {"avg(score)": "rounded", "max(score)": "double"}
    select, columns = _named(items)
    return View(name, source, "true", f"SELECT {select} FROM {{rows}} GROUP BY site", columns, True)


def _visitors(random: Random, name: str, source: Source) -> View:
    """Distinct counts by day, whose values recur in appended, expired and late rows."""
    items = {
        "to_date(at)": "time",
        "count(DISTINCT site)": "integer",
        "count(DISTINCT price, paid)": "integer",
    }
    items |= {"count_if(paid)": "integer", "bool_or(paid)": "flag"}
    select, columns = _named(items | {"hll_sketch_estimate(hll_sketch_agg(site))": "integer"})
    return View(name, source, "true", f"SELECT {select} FROM {{rows}} GROUP BY 1", columns, True)


def _projection(random: Random, name: str, source: Source) -> View:
    select, columns = _named(dict(_expression(random, source.columns) for _ in range(random.randint(3, 7))))
    condition = _filter(random, source.columns)
    return View(
        name, source, condition, f"SELECT {select} FROM {{rows}}", columns, source.grows, source.grows
    )


def _grouping(random: Random, name: str, source: Source) -> View:
    """A grouping by up to two keys, of which one may not be selected. Without keys, it has a row even if its source has none."""
    candidates = dict(_expression(random, source.columns) for _ in range(8))
    keys = dict([item for item in candidates.items() if item[1] in _KEYS][: random.choice((0, 1, 1, 2))])
    values = dict(_aggregate(random, source.columns) for _ in range(random.randint(1, 5)))
    shown = dict(list(keys.items())[1:]) if random.random() < 0.15 else keys
    select, columns = _named(shown | values)
    by = "ALL" if shown == keys and random.random() < 0.5 else ", ".join(keys)
    template = f"SELECT {select} FROM {{rows}}" + (f" GROUP BY {by}" if keys else "")
    if random.random() < 0.4:
        template += f" HAVING {_condition(random, dict([_aggregate(random, source.columns)]))}"
    return View(name, source, _filter(random, source.columns), template, columns, source.grows)


def _recomputed(random: Random, name: str, source: Source) -> View:
    """A definition that need not be incremental."""
    column = random.choice([column for column, role in source.columns.items() if role != "key"] or ["1"])
    template = random.choice(
        (
            f"SELECT {column} AS c0, count(DISTINCT {column}) AS c1 FROM {{rows}} GROUP BY 1",
            f"SELECT {column} AS c0, rank() OVER (ORDER BY {column}) AS c1 FROM {{rows}}",
            f"SELECT {column} AS c0, count(*) AS c1 FROM {{rows}} GROUP BY 1 ORDER BY 1 LIMIT 2",
            f"SELECT {column} AS c0, 1 AS c1 FROM {{rows}} UNION SELECT {column}, 2 FROM {{rows}}",
            f"SELECT {column} AS c0, 1 AS c1 FROM {{rows}} UNION ALL SELECT {column}, 2 FROM {{rows}}",
            f"SELECT DISTINCT {column} AS c0, 1 AS c1 FROM {{rows}}",
            f"SELECT c0, count(*) AS c1 FROM (SELECT {column} AS c0 FROM {{rows}}) GROUP BY ROLLUP (c0)",
            f"SELECT max(c0) AS c0, n AS c1 FROM (SELECT {column} AS c0, count(*) AS n FROM {{rows}} GROUP BY 1) GROUP BY n",
        )
    )
    columns = {"c0": source.columns.get(column, "integer"), "c1": "integer"}
    return View(name, source, _filter(random, source.columns), template, columns, False)


def _named(items: Columns) -> tuple[str, Columns]:
    """The select list, and the columns that it gives."""
    select = ", ".join(f"{text} AS c{number}" for number, text in enumerate(items))
    return select, {f"c{number}": role for number, role in enumerate(items.values())}


def _expression(random: Random, columns: Columns) -> tuple[str, str]:
    name, role = _one(random, columns)
    if role not in _EXPRESSIONS or random.random() < 0.6:
        return name, role
    template, role = _one(random, _EXPRESSIONS[role])
    return f"({template.format(name)})", role


def _aggregate(random: Random, columns: Columns) -> tuple[str, str]:
    if random.random() < 0.15:
        return "count(*)", "integer"
    text, role = _expression(random, columns)
    is_further = role in _FURTHER_AGGREGATES and random.random() < 0.4
    template, result = _one(random, (_FURTHER_AGGREGATES if is_further else _AGGREGATES)[role])
    return template.format(text), result or role


def _filter(random: Random, columns: Columns) -> str:
    return "true" if random.random() < 0.5 else _condition(random, columns)


def _condition(random: Random, columns: Columns) -> str:
    text, role = _one(random, columns)
    templates: Sequence[str] = (*_CONDITIONS[role], "{} IS NOT NULL")
    return random.choice(templates).format(text)


def _one(random: Random, choices: Mapping[str, str | None]) -> tuple[str, str]:
    return random.choice(list(choices.items()))
