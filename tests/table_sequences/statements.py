"""Generates the statements of a sequence, and the queries that are compared after each. Pure."""

from dataclasses import dataclass
from random import Random

TABLE, VIEW = "changed", "changed_totals"
TOTALS = f"select k, count(*) n, sum(v) total, max(s) last from {TABLE} group by k"
CREATE_VIEW, DROP_VIEW = f"create materialized view {VIEW} as {TOTALS}", f"drop materialized view {VIEW}"
ALL_VALUES = f"select to_json(struct(*), map('ignoreNullFields', 'false')) from {TABLE}"
SCALARS = f"select id, k, v, s, p.a, get(xs, 0) from {TABLE} where coalesce(id, 0) >= 0"
"""The accelerator runs this query. Its text never changes, so an outdated cache entry would show."""
EARLIER_VERSION = "<version>"
"""Stands for the version that the last destructive change has replaced."""


@dataclass(frozen=True)
class Step:
    """Our statements, and those with the same effect on Iceberg."""

    ours: tuple[str, ...]
    oracle: tuple[str, ...]


def generate(seed, *, merges_fields=True):
    """Creates the table, and then has each kind of step once, in random order.

    `merges_fields` lets a MERGE assign a field of a struct, which Delta Lake's extension refuses for other tables than its own.
    """
    table = _Table(Random(seed), merges_fields)
    kinds = [
        table.replace, table.insert, table.insert_own_rows, table.overwrite, table.truncate, table.replace_where,
        table.delete, table.delete_by_subquery, table.update, table.update_by_subquery,
        table.merge_all_clauses, table.upsert, table.merge_some_clauses, table.merge_twice,
        table.add_column, table.add_field, table.rename_column, table.widen_column, table.drop_column, table.rename,
        table.restore, table.undrop,
    ]  # fmt: skip
    table.random.shuffle(kinds)
    kinds.insert(kinds.index(table.truncate) + 1, table.insert)
    first = table.replace()
    return [Step((*first.ours, CREATE_VIEW), first.oracle), *(kind() for kind in kinds)]


def _same(text):
    return Step((text,), (text,))


class _Table:
    """Tracks the columns. Only the `extras` and the `fields` of the struct change, so that the view stays valid."""

    def __init__(self, random, merges_fields):
        self.merges_fields = merges_fields
        self.random, self.pick = random, random.choice
        self.extras, self.fields = [], []

    def replace(self):
        self.extras, self.fields = ["e1", "e2"], ["a", "b"]
        start, rows = f"create or replace table {TABLE}", self._rows(18)
        return Step((f"{start} as {rows}",), (f"{start} using iceberg as {rows}",))

    def insert(self):
        return _same(f"insert into {TABLE} {self._rows(12)}")

    def insert_own_rows(self):
        return _same(f"insert into {TABLE} select * from {TABLE} t where {self._condition()}")

    def overwrite(self):
        kept = self.pick(["", f"union all select * from {TABLE} t where {self._condition()}"])
        return _same(f"insert overwrite {TABLE} {self._rows(15)} {kept}")

    def truncate(self):
        return _same(f"truncate table {TABLE}")

    def replace_where(self):
        """Iceberg can replace only whole files."""
        condition = self.pick(["k = 1", "k is null", "id >= 12", "v < 5 or s = 's1'"])
        rows = f"select * from ({self._rows(9)}) where {condition}"
        oracle = f"delete from {TABLE} where {condition}", f"insert into {TABLE} {rows}"
        return Step((f"insert into {TABLE} replace where {condition} {rows}",), oracle)

    def delete(self):
        return _same(f"delete from {TABLE} t where {self._condition()}")

    def delete_by_subquery(self):
        return _same(f"delete from {TABLE} t where {self._subquery()}")

    def update(self):
        return _same(
            f"update {TABLE} t set {self._assignments()} where {self._condition()} or {self._condition()}"
        )

    def update_by_subquery(self):
        return _same(f"update {TABLE} t set {self._assignments()} where {self._subquery()}")

    def merge_all_clauses(self):
        return self._merge(self._rows(9), self._clauses())

    def merge_some_clauses(self):
        clauses = self._clauses()
        chosen = self.random.sample(clauses, self.pick([1, 2, 3]))
        return self._merge(self._rows(6), sorted(chosen, key=clauses.index))

    def upsert(self):
        return self._merge(self._rows(6), ["matched then update set *", "not matched then insert *"])

    def merge_twice(self):
        return self._merge(
            f"{self._rows(24)} union all {self._rows(24)}", ["matched then update set v = u.v"]
        )

    def add_column(self):
        """Reuses the name of a dropped or renamed column if there is one. Its old values must not return."""
        name, after = (
            next(each for each in ("e1", "e2", "e3") if each not in self.extras),
            self.pick([True, False]),
        )
        self.extras.insert(0 if after else len(self.extras), name)
        return _same(f"alter table {TABLE} add column {name} int{' after m' if after else ''}")

    def add_field(self):
        self.fields.append("c")
        return _same(f"alter table {TABLE} add column p.c int")

    def rename_column(self):
        old, self.extras[0] = self.extras[0], "renamed"
        return _same(f"alter table {TABLE} rename column {old} to renamed")

    def widen_column(self):
        return _same(f"alter table {TABLE} alter column {self.pick([*self.extras, 'p.b', 'id'])} type bigint")

    def drop_column(self):
        return _same(f"alter table {TABLE} drop column {self.extras.pop()}")

    def rename(self):
        """Changes the table while it has another name. Iceberg's Hadoop catalog cannot rename tables."""
        change = f"t set {self._assignments()} where {self._condition()}"
        away, back = f"alter table {TABLE} rename to moved", f"alter table moved rename to {TABLE}"
        return Step(
            (DROP_VIEW, away, f"update moved {change}", back, CREATE_VIEW), (f"update {TABLE} {change}",)
        )

    def restore(self):
        """The view is read in between, so that it must follow the table back."""
        insert = self.insert().ours
        mistake = self.pick(
            [f"delete from {TABLE} where id = 11", *self.overwrite().ours, *self.truncate().ours]
        )
        restore = f"restore table {TABLE} to version as of {EARLIER_VERSION}"
        return Step((*insert, mistake, f"table {VIEW}", restore), insert)

    def undrop(self):
        return Step((DROP_VIEW, f"drop table {TABLE}", f"undrop table {TABLE}", CREATE_VIEW), ())

    def _number(self, limit):
        return f"nullif(pmod(hash(n, {self.random.randrange(1000)}), {limit + 1}), {limit})"

    def _rows(self, count):
        """Rows for three files, with unique IDs, and nulls at every level."""
        number, first = self._number, self.random.randrange(12)
        fields = ", ".join(f"'{name}', {number(4)}" for name in self.fields)
        columns = [
            "int(nullif(n, 13)) id",
            f"{number(4)} k",
            f"bigint({number(9)}) v",
            f"'s' || {number(4)} s",
            f"if({number(5)} is null, null, named_struct({fields})) p",
            f"slice(array({number(4)}, {number(4)}), 1, {number(3)}) xs",
            f"if({number(5)} is null, null, map('x', {number(4)})) m",
            *(f"{number(4)} {name}" for name in self.extras),
        ]
        return f"select {', '.join(columns)} from range({first}, {first + count}, 1, 3) r(n)"

    def _condition(self):
        value, extra = self.random.randrange(4), self.pick(self.extras)
        return self.pick([
            f"t.k = {value}", f"not (t.v > {value})", "t.k <=> null", f"t.id between {5 * value} and {5 * value + 4}",
            f"t.s in ('s{value}', null)", f"t.p.a = {value}", "t.p.b is null", f"array_contains(t.xs, {value})",
            f"t.m['x'] = {value}", f"t.{extra} = {value}", f"(t.{extra} is null and t.id % 2 = 0)",
        ])  # fmt: skip

    def _subquery(self):
        return self.pick([
            f"t.id in (select max(id) from {TABLE} group by k)",
            f"t.v > (select avg(v) from {TABLE})",
            f"t.k not in (select k from ({self._rows(3)}))",
            f"exists (select 1 from {TABLE} o where o.id = t.id + 1 and o.v > t.v)",
            f"t.k = 0 or not exists (select 1 from ({self._rows(18)}) o where o.id = t.id)",
        ])  # fmt: skip

    def _assignments(self, *, fields=True):
        choices = [
            "v = t.v + 1", "k = t.p.a", "s = null",
            "p.a = t.k" if fields else "p = null", "xs = array(t.k, null)", "m = map('x', t.k)",
            f"{self.pick(self.extras)} = t.k",
        ]  # fmt: skip
        return ", ".join(self.random.sample(choices, 3))

    def _clauses(self):
        return [
            f"matched and {self._condition()} then delete",
            "matched and u.v > t.v then update set *",
            f"matched then update set {self._assignments(fields=self.merges_fields)}",
            "not matched and u.k > 0 then insert *",
            "not matched then insert (id, p) values (u.id, u.p)",
            f"not matched by source and {self._condition()} then delete",
            f"not matched by source then update set {self._assignments(fields=self.merges_fields)}",
        ]

    def _merge(self, source, clauses):
        on = self.pick(
            ["t.id = u.id", "u.id = t.id and t.k > 0", "t.id <=> u.id", "t.id = u.id and u.s = t.s"]
        )
        return _same(f"merge into {TABLE} t using ({source}) u on {on} when {' when '.join(clauses)}")
