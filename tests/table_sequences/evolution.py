"""Generates writes that change a table's columns or have a version, and that run on a stored table and on Delta Lake. Pure."""

from pathlib import Path
from random import Random

SAMPLE = Path(__file__).with_name("evolution.json")
"""Delta Lake's results for seed 0. REWRITE_SAMPLE=1 makes tests/lake/test_schema_evolution.py record them."""
JOB = """
import json
from pyspark.errors import AnalysisException
from pyspark.sql.functions import expr

def run(spark, env, config):
    kind, results = config["format"], []
    table = f"evolved_{kind}"
    for step in config["steps"]:
        try:
            exec(step, {"sql": spark.sql, "expr": expr, "T": table, "F": kind})
        except AnalysisException:
            if "overwriteSchema=False" not in step:
                raise
        rows = spark.table(table)
        # Only a stored table keeps its partition column last.
        columns = [field.simpleString() for field in rows.schema if field.name != "k"]
        values = rows.selectExpr("to_json(struct(*), map('ignoreNullFields', 'false'))").collect()
        results.append([columns, sorted(json.dumps(json.loads(row[0]), sort_keys=True) for row in values)])
    return results
"""


def generate(seed, *, merges=True):
    """Python statements. Odd seeds have a partitioned table. The merges, which need Spark 4, come last."""
    table = _Table(Random(seed), is_partitioned=seed % 2 == 1)
    writes = [
        table.append, table.append, table.append_nothing, table.overwrite, table.keep_columns, table.replace_where,
        table.write_to, table.overwrite_some, table.insert_into, table.versioned_append, table.versioned_append,
        table.versioned_append, table.versioned_replacement,
    ]  # fmt: skip
    if table.is_partitioned:
        # Delta Lake fails on these with Spark's in-memory catalog, and a stored table refuses new columns by position.
        unfit = (
            table.overwrite,
            table.keep_columns,
            table.replace_where,
            table.versioned_replacement,
            table.insert_into,
        )
        writes = [table.overwrite_some if kind in unfit else kind for kind in writes]
    later = [table.upsert, table.upsert, table.merge_by_api, table.merge_columns, table.merge_only_inserts]
    table.random.shuffle(writes)
    table.random.shuffle(later)
    steps = [table.create(), *(kind() for kind in writes)]
    return [*steps, table.create(), *(kind() for kind in later)] if merges else steps


class _Table:
    """A name always has one type. Each query has some of the names so far, and a new one."""

    def __init__(self, random, is_partitioned):
        self.random, self.pick, self.is_partitioned, self.count = random, random.choice, is_partitioned, 1

    def create(self):
        layout = "partitioned by (k)" if self.is_partitioned else ""
        return f'sql(f"drop table if exists {{T}}"); sql(f"create table {{T}} using {{F}} {layout} as {self._rows()}")'

    def append(self):
        return self._save("append", "mergeSchema=True")

    def append_nothing(self):
        return self._save("append", "mergeSchema=True", "where false")

    def overwrite(self):
        return self._save("overwrite", "mergeSchema=True")

    def keep_columns(self):
        rows = self.pick(["select 1 k, 2 id", self._rows()])
        return f'sql("{rows}").write.saveAsTable(T, F, "overwrite", overwriteSchema=False)'

    def replace_where(self):
        return self._save("overwrite", "mergeSchema=True, replaceWhere='k = 1'", "where n % 3 = 1")

    def write_to(self):
        return f'sql("{self._rows()}").writeTo(T).option("mergeSchema", "true").append()'

    def overwrite_some(self):
        writer = f'sql("{self._rows()} where n % 3 = 2").writeTo(T).option("mergeSchema", "true")'
        is_dynamic = self.is_partitioned and self.pick([True, False])
        return f"{writer}.overwritePartitions()" if is_dynamic else f'{writer}.overwrite(expr("k = 2"))'

    def insert_into(self):
        """Only the position of an existing column counts."""
        self.count += 1
        option, overwrites = self.pick(
            [("mergeSchema", False), ("mergeSchema", True), ("overwriteSchema", True)]
        )
        rows = (
            f'sql(f"select *, id + 1 c{self.count} from {{T}} where k > 0").withColumnRenamed("id", "other")'
        )
        return f'{rows}.write.format(F).option("{option}", True).insertInto(T, {overwrites})'

    def versioned_append(self):
        return self._save("append", f"mergeSchema=True, {self._version()}")

    def versioned_replacement(self):
        return self._save("overwrite", f"overwriteSchema=True, {self._version()}")

    def upsert(self):
        return self._merge("when matched then update set * when not matched then insert *")

    def merge_by_api(self):
        merge = (
            f'sql("{self._rows()}").alias("u").mergeInto(T, expr(f"{{T}}.id = u.id")).withSchemaEvolution()'
        )
        return f"{merge}.whenMatched().updateAll().whenNotMatched().insertAll().merge()"

    def merge_columns(self):
        new = f"c{self.count + 1}"
        return self._merge(
            f"when matched and u.k = 0 then delete when matched then update set {new} = u.{new} + 1, p = u.p"
            " when not matched then insert (id, k, p) values (u.id, u.k, u.p)"
        )

    def merge_only_inserts(self):
        return self._merge("when not matched then insert *")

    def _merge(self, clauses):
        source = self._rows()
        return f'sql(f"merge with schema evolution into {{T}} t using ({source}) u on t.id = u.id {clauses}")'

    def _save(self, mode, options, condition=""):
        return f'sql("{self._rows()} {condition}").write.saveAsTable(T, F, "{mode}", {options})'

    def _version(self):
        return f"txnAppId={self.pick('aab')!r}, txnVersion={self.random.randrange(3)}"

    def _rows(self):
        self.count += 1
        names = {self.count, *self.random.sample(range(self.count), 2)}
        columns = [f"{self._value()} c{name}" for name in sorted(names)]
        columns += ["int(n) id", "int(n % 3) k", f"{self._struct()} p"]
        columns += self.random.sample(
            [f"array({self._struct()}) xs", f"map('x', {self._struct()}) m"], self.pick([0, 1, 2])
        )
        self.random.shuffle(columns)
        first = self.random.randrange(6)
        return f"select {', '.join(columns)} from range({first}, {first + 6}, 1, 2) r(n)"

    def _struct(self):
        names = self.random.sample(range(2 + self.count // 4), 2)
        fields = ", ".join(f"'f{name}', {self._value()}" for name in names)
        return f"if({self._value()} is null, null, named_struct({fields}))"

    def _value(self):
        return f"nullif(pmod(hash(n, {self.random.randrange(1000)}), 4), 3)"
