"""Generates queries over the tables of `tables.py`, each with its session settings. Pure.

Every query has one correct result, up to the order of rows: a LIMIT follows only a total order or a scan in stored order.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, replace
from random import Random

from tests.accelerator import nested
from tests.accelerator.expressions import KINDS, Expressions
from tests.accelerator.tables import COLUMNS, TRANSITIONS

DEFAULTS_SHARE = 0.04
"""The share of queries that Spark runs with code generation and adaptive execution, which takes several times longer."""

_JOINS = (
    "join",
    "join",
    "left join",
    "left join",
    "right join",
    "full join",
    "left semi join",
    "left anti join",
)
_IN_ORDER = "/* in Spark's order */ "
"""Marks a sum whose last digits depend on the order of addition. Its query asks for Spark's order."""
_ROUNDED = (
    *(("sum({x})", "count(*) * {max_x}"), ("sum(distinct {x})", "count(*) * {max_x}")),
    *(("sum({x})", "count(*) * {max_x}"), ("avg({x})", "2 * {max_x}")),
    *((f"{name}({{x}})", "8 * {max_x}") for name in ("stddev", "stddev_pop")),
    *((f"{name}({{x}})", "8 * {max_x} * {max_x}") for name in ("variance", "var_pop")),
)
"""Aggregates with rounding errors, each with a magnitude m such that the error of n rows is below n * m * 2^-53.

These follow from the bounds for recursive summation and for Welford's method (Higham, Accuracy and Stability of Numerical
Algorithms, sections 1.9 and 4.2).
"""
_GROUPING_SETS = ("rollup({0})", "cube({0})", "rollup({0}, {1})", "grouping sets (({0}), ({1}), ())")
"""`{0}` stands for all keys, and `{1}` repeats the first."""
_DIRECTIONS = ("", "", " desc", " desc", " nulls last", " desc nulls first")
_AGGREGATES = (
    *(("int", "count(*)"), ("int", "count({any})"), ("int", "count(distinct {any})")),
    *(
        ("int", "count(distinct {any})"),
        ("int", "count(distinct {any}, {any})"),
        ("int", "sum(distinct {int})"),
    ),
    *(("int", "sum({int})"), ("int", "sum({int})"), ("dec", "sum({dec})"), ("dec", "sum({dec})")),
    *(("dec", "avg({dec})"), ("dbl", "avg({int} % 100000)")),
    *(("dbl", f"{name}({_IN_ORDER}{{{kind}}})") for name, kind in (("sum", "dbl"), ("avg", "num"))),
    *(("dbl", f"{name}(floor({{dbl}} % 1000 * 8) / 8D)") for name in ("sum", "avg")),  # exact in any order
    *(("dbl", "percentile({num}, {share})"), ("dbl", "median({num})")),
    ("dbl", "percentile_{spread}({share}) within group (order by {num} {direction})"),
    *(("int", "count_if({bool})"), ("bool", "bool_and({bool})"), ("bool", "bool_or({bool})")),
    *(("dbl", "max_by({dbl}, {any})"), ("int", "min_by({int}, {any})"), ("str", "max_by({str}, {num})")),
    *((kind, f"{name}({{{kind}}})") for kind, name in zip(KINDS, ("min", "max") * 4, strict=False)),
    *(("dbl", "max({dbl})"), ("str", "min({str})")),
)
_SUBQUERIES = (
    "{int} {compare} (select max(z.k) from TABLE z where z.i > {int!})",
    "{num} {compare} (select avg(z.m) from TABLE z)",
    "{int} {compare} (select z.k from TABLE z where z.id <= {small})",
    "{int} {not} in (select z.k from TABLE z where z.l > {int!})",
    "{str} {not} in (select z.s from TABLE z where z.s is not null)",
    "{not} exists (select 1 from TABLE z where z.k = a.k and z.i {compare} a.i)",
    "{int} {compare} (select count(*) from TABLE z where z.k = a.k)",
    "{int} {compare} (select z.i from TABLE z where z.id = a.k)",
    "{int} {compare} (select z.i from TABLE z where z.k = a.k and z.id <= {small})",
    "{int} {not} in (select z.k from TABLE z where z.o = a.o)",
    "(a.k, a.o) {not} in (select z.k, z.o from TABLE z where z.i > {int!})",
    "{num} between (select min(z.m) from TABLE z) and (select max(z.i) from TABLE z)",
)
_GUARDED = (
    "case when DIVISOR {compare} 0 then QUOTIENT end {compare} {num!}",
    "case when DIVISOR = 0 then null when {bool} then QUOTIENT else 1 end {compare} {num!}",
    "if({bool}, 0, QUOTIENT) {compare} {num!}",
    "DIVISOR {compare} 0 and QUOTIENT {compare} {num!}",
    "DIVISOR = 0 or QUOTIENT {compare} {num!}",
    "DIVISOR <> 0 and QUOTIENT between {num!} and {num!}",
    "DIVISOR = 0 or (QUOTIENT > {num!} and QUOTIENT < {num!})",
    "{bool} and QUOTIENT is not null",
)
_OVER_FRAMES = [
    text for _, text in _AGGREGATES if not re.search("distinct|order|percentile|median|_by", text)
]
_RANKS = ("rank()", "dense_rank()", "percent_rank()", "cume_dist()")
_NUMBERINGS = ("row_number()", "row_number()", "ntile(3)", "ntile(7)")
_SHIFTS = ("lag(X)", "lead(X)", "lag(X, {small})", "lead(X, {small}, Y)", "lag(X, {small}, Y)")
_PICKS = ("first_value(X)", "last_value(X)", "nth_value(X, 1)", "nth_value(X, 2)", "nth_value(X, 5)")
_FRAMES = (
    ("unbounded preceding", "current row"),
    ("unbounded preceding", "unbounded following"),
    ("current row", "unbounded following"),
    ("current row", "current row"),
    ("FAR preceding", "current row"),
    ("NEAR preceding", "FAR following"),
    ("FAR preceding", "NEAR preceding"),
    ("NEAR following", "FAR following"),
    ("unbounded preceding", "NEAR preceding"),
    ("NEAR following", "unbounded following"),
)
_RANGES = (
    *(
        ("a.k", "1", "2"),
        ("a.i", "0", "300"),
        ("a.xi", "1", "2"),
        ("a.xy", "1", "100"),
        ("a.m", "0.5", "150.25"),
    ),
    *(("a.dt", "1", "90"), ("a.d", "1", "200"), ("a.ts", "interval 1 second", "interval 7200 seconds")),
    *(("a.ts", "interval 1 day", "interval 30 days"), ("a.ntz", "interval 1 hour", "interval 168 hours")),
)
"""Sort keys of RANGE frames, each with two offsets."""


@dataclass(frozen=True, slots=True)
class Query:
    """`order`: the positions of the columns whose sequence Spark defines; None if it defines the order of whole rows.

    `defaults`: whether Spark uses code generation and adaptive execution. `precision_loss`: Spark's setting for decimals.
    `in_spark_order`: whether the accelerator adds doubles in Spark's order. `tolerance`: the allowed difference between two
    doubles, relative to the largest double of their row. It requires a defined order of rows.
    `stored`: the accelerator writes the result to files, from which Spark reads it.
    """

    text: str
    order: tuple[int, ...] | None = None
    ansi: bool = True
    zone: str = "UTC"
    defaults: bool = False
    precision_loss: bool = True
    in_spark_order: bool = False
    tolerance: float = 0.0
    stored: bool = False


def generate(random: Random) -> Query:
    """A random query."""
    zone = random.choice(list(TRANSITIONS))
    builder = _Builder(random, random.choices((0.0, 0.15, 0.6), (11, 6, 3))[0], zone)
    shapes = (
        builder.scan,
        builder.join,
        builder.aggregate,
        builder.above_aggregate,
        builder.union,
        builder.distinct,
        builder.subqueries,
        builder.windows,
        builder.with_subquery,
        builder.guarded_division,
        builder.nested_values,
        builder.exploded,
        builder.time_windows,
        builder.pivot,
        builder.first_and_last,
    )
    if random.random() < 0.08:
        return Query(builder.rounded(), ansi=random.random() < 0.5, zone=zone, tolerance=2**-52)
    shape = random.choices(shapes, (28, 10, 38, 7, 4, 4, 2, 12, 4, 2, 5, 5, 2, 2, 2))[0]
    text, order = shape()
    # Whether a guard protects a division depends on code generation.
    ansi, defaults = (
        random.random() < 0.5,
        random.random() < DEFAULTS_SHARE or shape == builder.guarded_division,
    )
    return Query(text, order, ansi, zone, defaults, random.random() < 0.9, _IN_ORDER in text)


_Shape = tuple[str, tuple[int, ...] | None]


class _Builder:
    """Each public method returns the text and the `order` of one shape of query."""

    def __init__(self, random: Random, edge: float, zone: str) -> None:
        self._random, self._edge, self._zone = random, edge, zone
        self._nested = self._chance(0.3)

    def scan(self) -> _Shape:
        """Expressions of one table, in stored or sorted order."""
        over = self._over("a")
        items = [over.of("any", self._depth()) for _ in range(self._random.randint(1, 3))]
        source = f"from {self._table('a')} a{self._where(over)}"
        if self._chance(0.5):
            return f"select {_named(items)} {source}{self._limit(0.3)}", None
        return self._sorted(f"select {_named([*items, 'a.id'])} {source}", len(items) + 1)

    def join(self) -> _Shape:
        """Rows of a join."""
        source, aliases = self._joined()
        over = self._over(*aliases)
        items = [over.of("any", self._random.randint(0, 1)), *(f"{alias}.id" for alias in aliases)]
        return self._maybe_sorted(f"select {_named(items)} from {source}{self._where(over)}", len(items))

    def aggregate(self) -> _Shape:
        """Groups of a table or of a join."""
        text, kinds = self._grouped()
        return self._maybe_sorted(text, len(kinds))

    def rounded(self) -> str:
        """An aggregate with rounding errors, and their bound for the comparison. Nothing else depends on its digits."""
        source, aliases = self._joined() if self._chance(0.4) else (f"{self._table('a')} a", ["a"])
        over = self._over(*aliases)
        x = f"double({over.of('num', self._random.randint(0, 2))})"
        result, magnitude = (
            each.format(x=x, max_x=f"max(abs({x}))") for each in self._random.choice(_ROUNDED)
        )
        key = self._random.choice(("a.k", "a.k", "a.s", "a.id"))
        return (
            f"select {key}, count(*), {result}, double(count(*) * {magnitude}) from {source}{self._where(over)} "
            f"group by {f'rollup({key})' if self._chance(0.2) else key} order by 1, 2"
        )

    def above_aggregate(self) -> _Shape:
        """Expressions, a window or a second aggregation over groups."""
        text, kinds = self._grouped()
        columns = defaultdict(list)
        for at, kind in enumerate(kinds):
            columns[kind, False].append(f"g.c{at}")
        over = Expressions(self._random, columns, self._edge, self._zone)
        last = f"g.c{len(kinds) - 1}"
        items = self._random.choice(
            (
                [over.of(kinds[-1], 2), over.of(kinds[0], 1)],
                ["g.c0", f"rank() over (order by {last} desc)", "count(*) over (partition by g.c0)"],
                ["count(*)", f"count(distinct {last})", "max(g.c0)"],
            )
        )
        inline = " cross join values (1), (2) v(n)" if self._chance(0.2) else ""
        return self._maybe_sorted(
            f"select {_named(items)} from ({text}) g{inline}{self._where(over, 0.3)}", len(items)
        )

    def subqueries(self) -> _Shape:
        """Scalar subqueries without a FROM clause around them."""
        over = self._over("a")
        items = [
            f"(select {over.filled(text, 1)} from {self._table('a')} a{self._where(over)})"
            for _, text in self._random.choices(_AGGREGATES, k=self._random.randint(1, 2))
        ]
        return f"select {_named(items)}", None

    def with_subquery(self) -> _Shape:
        """A subquery under OR, or as a column."""
        over = self._over("a")
        test = over.filled(self._random.choice(_SUBQUERIES).replace("TABLE", self._table("b")), 0)
        if self._chance(0.3):
            return self._maybe_sorted(f"select {_named(['a.id', test])} from {self._table('a')} a", 2)
        return self._maybe_sorted(
            f"select a.id as c0 from {self._table('a')} a where {over.of('bool', 1)} or {test}", 1
        )

    def guarded_division(self) -> _Shape:
        """A division by a column with zeros, under a condition that may or may not protect it."""
        random, over = self._random, self._over("a")
        divisor = random.choice(("a.k", "a.k", "(a.k - 2)", "(a.k * 0.5)", "(a.k * a.q)"))
        quotient = f"({random.choice(('a.i', 'a.m', 'a.l'))} {random.choice('///%')} {divisor})"
        test = (
            over.filled(random.choice(_GUARDED), 0).replace("QUOTIENT", quotient).replace("DIVISOR", divisor)
        )
        text = random.choice(
            (
                f"select count(*) from a where {test}",
                f"select count(*) from a where {test}",
                f"select count(*) from a group by {test}",
                f"select count(*) from a left join b on a.p = b.id and (b.o or {test})",
                f"select a.id from a where {test} order by 1 limit 2",
            )
        )
        return text, ()

    def nested_values(self) -> _Shape:
        """Structs, arrays and maps as results, or as keys."""
        random, over = self._random, self._over("a")
        value, key = (over.filled(random.choice(each), 0) for each in (nested.VALUES, nested.KEYS))
        source = f"from {self._table('a')} a{self._where(over)}"
        return random.choice(
            (
                (f"select {value} as c0, a.id {source}{self._limit(0.3)}", None),
                (f"select {value} as c0, b.tags from a left join b on a.k = b.id{self._where(over)}", ()),
                (f"select {value} as c0 {source} union all select {value} from b a", None),
                (f"select a.id, lag({value}) over (order by a.id) as c0 {source}", ()),
                (f"select {key} as c0, count(*) {source} group by 1", ()),
                (f"select a.o, count(distinct {key}) as c0 {source} group by 1", ()),
                (f"select a.id, {key} as c0 {source} order by c0{random.choice(_DIRECTIONS)}, 1", None),
            )
        )

    def exploded(self) -> _Shape:
        """The elements of arrays or maps as rows, which may be grouped."""
        function, operand, names, kind = self._random.choice(nested.GENERATORS)
        table, outer = self._over("a"), self._random.choice(("", " outer"))
        over = replace(table, columns={**table.columns, (kind, False): ["v.x"]})
        view = f"lateral view{outer} {function}({table.filled(operand, 0)}) v as {names}"
        source = f"from {self._table('a')} a {view}{self._where(over, 0.4)}"
        if self._chance(0.5):
            return f"select a.id, v.* {source}{self._limit(0.3)}", None
        return f"select v.x, count(*), max({over.of(kind, 1)}) as c0 {source} group by 1", ()

    def time_windows(self) -> _Shape:
        """Groups by tumbling or sliding windows."""
        over = self._over("a")
        window = f"window({over.of('ts', self._random.randint(0, 1))}, {self._random.choice(nested.WINDOWS)})"
        item = self._random.choice(("window", "window.start", "window.end"))
        source = f"from {self._table('a')} a{self._where(over)}"
        return self._maybe_sorted(f"select {item} as c0, count(*) as c1 {source} group by {window}", 2)

    def pivot(self) -> _Shape:
        """One column for each of some values."""
        random, over = self._random, self._over("a")
        key, values = random.choice(
            (("a.k", "1, 0, 9"), ("a.s", "'a', 'tv', null"), ("a.o", "true, false"), ("a.n", "0.5, 3"))
        )
        calls = random.choice(("count(*)", "max(x)", "count(x) as n, min(x) as least", "count(distinct x)"))
        group = random.choice(("", "a.id % 3 as g, "))
        rows = (
            f"select {group}{key} as y, {over.of('any', random.randint(0, 1))} as x from {self._table('a')} a"
        )
        return f"select * from ({rows}{self._where(over)}) pivot ({calls} for y in ({values}))", ()

    def first_and_last(self) -> _Shape:
        """Spark sorts the rows to aggregate strings, and moves some if a numeric key is null. These keys are never null."""
        random, over = self._random, self._over("a")
        calls = (
            f"{random.choice(('first', 'last'))}({over.of('any', 0)}, {random.choice(('true', 'false'))})"
            + over.filled(self._filter(), 0)
            for _ in range(2)
        )
        rows = random.choice(("a", "a", "e", "(select * from a order by s desc, id limit 30)"))
        key = random.choice(("a.id % 4", "a.k is null", "'all'"))
        return f"select {_named([key, *calls])} from {rows} a{self._where(over)} group by 1", ()

    def windows(self) -> _Shape:
        """Window functions over one table, and sometimes a filter on one of them."""
        over = self._over("a")
        items = [self._window(over) for _ in range(self._random.choice((1, 1, 2)))]
        text = f"select {_named([*items, 'a.id'])} from {self._table('a')} a{self._where(over, 0.3)}"
        if items[0].startswith(("rank", "dense_rank", "row_number")) and self._chance(0.6):
            text = f"select * from ({text}) where c0 {self._random.choice(('= 1', '<= 3', '> 2'))}"
        return self._maybe_sorted(text, len(items) + 1)

    def _window(self, over: Expressions) -> str:
        """A function that depends on the order of ties gets a unique sort key."""
        random, kind = self._random, self._random.choice(KINDS)
        partition = random.choice(
            ("", "partition by a.k", "partition by a.o", f"partition by {over.of('any', 1)}, a.o")
        )
        ties = f"{over.of('any', random.randint(0, 1))}{random.choice(_DIRECTIONS)}"
        unique = f"{ties}, a.id{random.choice(_DIRECTIONS)}"
        between = "between {} and {}".format(*random.choice(_FRAMES))
        key, near, far = random.choice(_RANGES)
        rows = f"order by {unique} rows {between.replace('NEAR', '1').replace('FAR', '3')}"
        values = f"order by {key}{random.choice(_DIRECTIONS)} range {between.replace('NEAR', near).replace('FAR', far)}"
        nulls = random.choice(("", " ignore nulls"))
        aggregate = random.choice(_OVER_FRAMES)
        function, order = random.choice(
            (
                (random.choice(_RANKS), f"order by {ties}"),
                (random.choice(_NUMBERINGS), f"order by {unique}"),
                (random.choice(_SHIFTS) + nulls, f"order by {unique}"),
                (random.choice(_PICKS) + nulls, random.choice((rows, rows, f"order by {unique}"))),
                (aggregate, random.choice((rows, f"order by {ties}", ""))),
                (aggregate, random.choice((rows, values, values))),
            )
        )
        default = random.choice(("{kind}", "{kind!}")).replace("kind", kind)
        call = over.filled(function.replace("X", f"{{{kind}}}").replace("Y", default), 0)
        return f"{call} over ({partition} {order})"

    def union(self) -> _Shape:
        """Two scans, one after the other."""
        kinds, over = self._random.choices(KINDS, k=2), self._over("a")
        first, second = (
            f"select {_named([*(over.of(kind, self._random.randint(0, 1)) for kind in kinds), f'a.id * 2 + {at}'])} "
            f"from {self._table(name)} a{self._where(over)}"
            for at, name in enumerate("ab")
        )
        text = f"{first} union all {second}"
        if self._chance(0.3):
            return f"select c0, count(*) c1, max(c2) c2 from ({text}) group by c0", ()
        return (text + self._limit(0.3), None) if self._chance(0.5) else self._sorted(text, 3)

    def distinct(self) -> _Shape:
        """DISTINCT, or a set operation."""
        kinds, over = self._random.choices(KINDS, k=self._random.randint(1, 2)), self._over("a")
        first, second = (
            f"{_named([over.of(kind, self._random.randint(0, 1)) for kind in kinds])} from {self._table(name)} a"
            for name in "ab"
        )
        operator = self._random.choice(("", "", "", "union", "intersect", "except"))
        text = f"select {first} {operator} select {second}" if operator else f"select distinct {first}"
        return self._maybe_sorted(text, len(kinds))

    def _grouped(self) -> tuple[str, list[str]]:
        """An aggregation, and the kinds of its columns."""
        random = self._random
        source, aliases = self._joined() if self._chance(0.25) else (f"{self._table('a')} a", ["a"])
        over = self._over(*aliases)
        kinds = random.choices(KINDS, (4, 1, 1, 3, 2, 2, 1), k=random.choice((0, 1, 1, 1, 2)))
        keys = [over.of(kind, random.randint(0, 1)) for kind in kinds]
        keys = [
            f"({key})" if "." in key else f"if(a.o, {key}, null)" for key in keys
        ]  # an integer would be a position
        aggregates = random.choices(_AGGREGATES, k=random.randint(1, 3))
        items = [over.filled(text + self._filter(), random.randint(0, 1)) for _, text in aggregates]
        grouping = random.choices(("{0}", *_GROUPING_SETS), (16, 1, 1, 1, 1))[0]
        if keys and grouping != "{0}" and self._chance(0.5):
            items, aggregates = [*items, f"grouping({keys[0]})"], [*aggregates, ("int", "")]
        text = f"select {_named(keys + items)} from {source}{self._where(over)}"
        if keys:
            text += " group by " + grouping.format(", ".join(keys), keys[0])
            text += over.filled(" having count(*) {compare} {small}", 0) if self._chance(0.1) else ""
        return text, kinds + [kind for kind, _ in aggregates]

    def _filter(self) -> str:
        return " filter (where {bool})" if self._chance(0.15) else ""

    def _joined(self) -> tuple[str, list[str]]:
        """A join of two tables, and the aliases that are visible above it."""
        random, left, right = self._random, self._over("a"), self._over("b")
        how, kind = random.choice(_JOINS), random.choice(KINDS)
        condition = random.choice(
            (
                "a.k = b.k",
                "a.k = b.id",
                f"a.k = b.k and {self._over('a', 'b').of('bool', 1)}",
                f"{left.of(kind, random.randint(0, 1))} {random.choice(('=', '=', '<=>', '<'))} {right.of(kind, 0)}",
            )
        )
        tables = f"{self._table('a')} a {{}} {self._table(random.choice('bbba'))} b"
        if self._chance(0.08):
            rows = ", ".join(left.filled(f"({{small}}, {{{kind}!}})", 0) for _ in range(random.randint(1, 3)))
            test = f"a.k = v.k and {left.of(kind, 0)} {random.choice(('<', '<>', '>='))} v.x"
            return (
                f"{self._table('a')} a {how} (select * from values {rows}, (null, null) v(k, x)) v on {test}",
                ["a"],
            )
        if self._chance(0.04):
            return tables.format("cross join"), ["a", "b"]
        return f"{tables.format(how)} on {condition}", ["a"] if "semi" in how or "anti" in how else ["a", "b"]

    def _where(self, over: Expressions, share: float = 0.5) -> str:
        if not self._chance(share):
            return ""
        if share == 0.5 and self._chance(0.1):
            return " where " + over.filled(
                self._random.choice(_SUBQUERIES).replace("TABLE", self._table("b")), 0
            )
        return f" where {over.of('bool', self._depth())}"

    def _maybe_sorted(self, text: str, width: int) -> _Shape:
        return self._sorted(text, width) if self._chance(0.6) else (text, ())

    def _sorted(self, text: str, width: int) -> _Shape:
        """Sorts by all columns, or by only one, which leaves ties."""
        positions = self._random.sample(range(width), width)
        if self._chance(0.2):
            return f"{text} order by {self._sort_keys(positions[:1])}", tuple(positions[:1])
        return f"{text} order by {self._sort_keys(positions)}{self._limit(0.5)}", tuple(positions)

    def _sort_keys(self, positions: Sequence[int]) -> str:
        return ", ".join(f"c{at}{self._random.choice(_DIRECTIONS)}" for at in positions)

    def _limit(self, share: float) -> str:
        if not self._chance(share):
            return ""
        limit, offset = (
            f" limit {self._random.choice((1, 3, 10, 25))}",
            f" offset {self._random.choice((1, 2, 15))}",
        )
        return self._random.choice((limit, limit, limit, limit + offset, offset))

    def _over(self, *aliases: str) -> Expressions:
        columns = defaultdict(list)
        for column in COLUMNS:
            columns[column.kind, column.edge] += [f"{alias}.{column.name}" for alias in aliases]
        over = Expressions(self._random, columns, self._edge, self._zone)
        if self._nested:
            for edge, leaves in ((False, nested.LEAVES), (True, nested.EDGE_LEAVES)):
                for kind, templates in leaves.items():
                    for each in self._random.choices(templates, k=3):
                        alias = self._random.choice(aliases)
                        columns[kind, edge].append(over.filled(each.replace("T.", f"{alias}."), 0))
        return over

    def _table(self, name: str) -> str:
        return "e" if self._chance(0.02) else name

    def _depth(self) -> int:
        return self._random.choice((1, 1, 1, 2, 2, 3))

    def _chance(self, share: float) -> bool:
        return self._random.random() < share


def _named(items: Sequence[str]) -> str:
    return ", ".join(f"{item} as c{at}" for at, item in enumerate(items))
