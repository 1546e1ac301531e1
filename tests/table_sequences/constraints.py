"""Generates changes of constraints and writes that may violate them, for a stored table and for Delta Lake. Pure."""

from random import Random

JOB = """
import re

REFUSED = "VIOLAT|ALREADY_EXISTS|DOES_NOT_EXIST|DELTA_CONSTRAINT_D|Drop the constraint first|value appeared in non-nullable"

def run(spark, env, config):
    table, results = f"constrained_{config['format']}", []
    for text in config["steps"]:
        try:
            spark.sql(text.replace("TABLE", table))
            outcome = "accepted"
        except Exception as error:
            outcome = "refused" if re.search(REFUSED, str(error)) else str(error)
        results.append([outcome, sorted(str(tuple(row)) for row in spark.table(table).collect())])
    return results
"""
_CONDITIONS = ["v < 9", "v + k > 0", "s in ('s0', 's1', 's2')", "p.a < 5", "id % 7 < 6 or k = 1"]
_DELTA = "delta tblproperties ('delta.columnMapping.mode' = 'name', 'delta.enableTypeWidening' = 'true')"


def generate(seed):
    """Pairs of our statement and Delta Lake's. Odd seeds have a partitioned table."""
    steps = _Steps(Random(seed))
    columns = "id int, v int, s string, p struct<a int>, k int"
    create = f"create or replace table TABLE ({columns}) using {{}} {'partitioned by (k)' * (seed % 2)}"
    writes = [steps.values, steps.insert, steps.overwrite, steps.replace_where, steps.update, steps.merge] * 2
    kinds = [*writes, steps.add, steps.add, steps.drop, steps.set_not_null, steps.change_column]
    steps.random.shuffle(kinds)
    start = [(create.format("jobserver"), create.format(_DELTA)), steps.add("c0", "v < 9"), steps.add("c1")]
    return [*start, *(step if isinstance(step := kind(), tuple) else (step, step) for kind in kinds)]


class _Steps:
    def __init__(self, random):
        self.random, self.pick = random, random.choice

    def add(self, name=None, condition=None):
        """Unlike Spark and the SQL standard, Delta Lake refuses a row for which the condition is null."""
        text = f"alter table TABLE add constraint {name or self.pick(['c1', 'c2', 'c3'])} check ({{}})"
        condition = condition or self.pick(_CONDITIONS)
        return text.format(condition), text.format(f"coalesce({condition}, true)")

    def drop(self):
        return f"alter table TABLE drop constraint {self.pick(['c1', 'c2', 'if exists c3'])}"

    def set_not_null(self):
        """Spark refuses this statement for Delta Lake."""
        start = "alter table TABLE"
        return f"{start} alter column s set not null", f"{start} add constraint given check (s is not null)"

    def change_column(self):
        clause = self.pick(["rename column v to w", "drop column v", "alter column v type bigint"])
        return f"alter table TABLE {clause}"

    def values(self):
        number, text = self.pick([0, 3, 9, "null"]), self.pick(["'s1'", "'s3'", "null"])
        return f"insert into TABLE values ({self.random.randrange(14)}, {number}, {text}, null, 1)"

    def insert(self):
        return f"insert into TABLE {self._rows()}"

    def overwrite(self):
        return f"insert overwrite TABLE {self._rows()}"

    def replace_where(self):
        return f"insert into TABLE replace where k = 1 select * from ({self._rows()}) where k = 1"

    def update(self):
        change = self.pick(["v = v + 4", "s = null", "s = 's3'", "v = -k", "v = null"])
        return f"update TABLE set {change} where id % 2 = {self.pick([0, 1])}"

    def merge(self):
        clauses = ["matched then update set v = t.v + u.v", "not matched then insert *"]
        chosen = " when ".join(self.pick([clauses, clauses[:1], clauses[1:]]))
        return f"merge into TABLE t using ({self._rows()}) u on t.id = u.id when {chosen}"

    def _rows(self):
        def number(limit):
            return f"nullif(pmod(hash(id, {self.random.randrange(1000)}), {limit + 2}), {limit + 1})"

        first = self.random.randrange(10)
        columns = f"int(id) id, {number(9)} v, 's' || {number(3)} s, named_struct('a', {number(5)}) p"
        return f"select {columns}, int(id % 2) k from range({first}, {first + 3})"
