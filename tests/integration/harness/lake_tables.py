"""Two Spark applications that share lake tables, and the checks that every table format must pass."""

from __future__ import annotations

import json
from contextlib import ExitStack, contextmanager

from tests.integration.harness.driver_client import CONTEXT, DriverProcess, Running, eventually

JOB = """
def run(spark, env, config):
    for key, value in config["settings"].items():
        spark.conf.set(key, value)
    exec(config["code"], {"spark": spark, "env": env})
    return [[str(value) for value in row] for row in spark.sql(config["sql"]).collect()]
"""
ROWS = """select id, cast(id % 4 as int) as part, concat('k', id % 7) as k, cast(id * 3 % 101 as decimal(9, 2)) as price,
    timestamp'2026-01-01 00:00:00' + make_dt_interval(0, 0, id) as at from range({}, {}, 1, 2)"""
TOTALS = "select k, count(*), sum(id) from {} where part <> 1 and id > 5 group by k order by k"


class Applications:
    """`own` has the accelerator. `other` has none: it changes the tables, and computes the expected rows."""

    def __init__(self, own, other):
        self.own, self.other = own, other

    def change(self, *statements, code=""):
        self._run(self.other, "select 1", "\n".join([code, *(f"spark.sql({each!r})" for each in statements)]))

    def query(self, sql, code="", settings=None):
        """The rows, and the job's `engine`, if any."""
        return self._run(self.own, sql, code, settings)

    def expected(self, sql, code="", settings=None):
        return self._run(self.other, sql, code, settings)[0]

    def settle(self, sql, code="", settings=None):
        """Repeats a query until no load is pending. Every response must have Spark's rows. Returns the last `engine`."""
        expected, engines = self.expected(sql, code, settings), []

        def is_settled():
            rows, engine = self.query(sql, code, settings)
            assert rows == expected, engine
            engines.append(engine)
            return engine is not None and not any(
                text in str(engine["reasons"]) for text in ("not loaded yet", "is starting", "not named")
            )

        assert eventually(is_settled, 90), engines[-1]
        return engines[-1]

    def assert_accelerated(self, sql, code="", settings=None):
        engine = self.settle(sql, code, settings)
        assert (engine["accelerated"], engine["reasons"]) == (1, []), sql

    def _run(self, running, sql, code, settings=None):
        outcome = running.run(JOB, sql=sql, code=code, settings=settings or {})
        assert outcome["kind"] == "finished", outcome
        return json.loads(outcome["result"]), outcome.get("engine")


@contextmanager
def applications(folder, spark_conf):
    settings = {"spark.master": "local[2]", "spark.sql.shuffle.partitions": "2", **spark_conf}
    with ExitStack() as stack:
        drivers = []
        for name, memory in ("own", "64MiB"), ("other", "0"):
            process = DriverProcess(folder / name, spark_conf=settings)
            stack.callback(process.stop)
            context = {**CONTEXT, "settings": {"accelerator-memory": memory, "accelerator-disk": "64MiB"}}
            drivers.append(Running(process, folder / name, context=context))
        yield Applications(*drivers)


class TableChecks:
    """A subclass provides the fixtures `apps` and `table`, a new table of `ROWS` 0 to 1000 in four partitions, and its writes."""

    def write(self, apps, table, rows, mode):
        raise NotImplementedError

    def delete(self, apps, table):
        raise NotImplementedError

    def change_schema(self, apps, table):
        """Gives the column `k` other values."""
        raise NotImplementedError

    def test_the_next_query_sees_what_another_application_has_changed(self, apps, table):
        sql = TOTALS.format(table)
        apps.assert_accelerated(sql)
        for change in (
            lambda: self.write(apps, table, ROWS.format(1000, 1100), "append"),
            lambda: self.delete(apps, table),
            lambda: self.write(apps, table, ROWS.format(50, 500), "overwrite"),
            lambda: self.change_schema(apps, table),
        ):
            before = apps.query(sql)[0]
            change()
            assert apps.query(sql)[0] == apps.expected(sql) != before
            apps.assert_accelerated(sql)

    def test_later_columns_other_partitions_subqueries_and_named_dataframes_line_up(self, apps, table):
        apps.assert_accelerated(f"select sum(id) from {table} where part = 2")
        apps.assert_accelerated(f"select id, k, price, at from {table} where part = 3 order by id")
        apps.assert_accelerated(
            f"select count(*) from {table} where id > (select max(id) - 9 from {table} where part = 1)"
        )
        named = "env.named_objects.update('parts', lambda: spark.sql('select id as part, id * 10 as w from range(4)'))"
        apps.query("select 1", named)
        apps.change(code=named)
        apps.assert_accelerated(f"select sum(w * price) from {table} join parts using (part)")

    def test_what_the_accelerator_cannot_run_gets_sparks_plan(self, apps, table):
        apps.assert_accelerated(TOTALS.format(table))
        refused = f"select count(*) from {table} where crc32(k) > (select min(crc32(k)) from {table} where part = 2)"
        assert apps.settle(refused)["accelerated"] == 0
        plan = apps.query(f"explain {refused}")[0][0][0]
        assert "Scan" in plan
        assert not any(text in plan for text in ("LakeScan", "Accelerated")), plan
        partly = f"select count(*) from {table} where crc32(k) > (select max(id) from {table}) group by part order by 1"
        assert apps.settle(partly)["accelerated"] == 1
        rdd = f"assert spark.sql('select id from {table} where part = 1').rdd.count() == 250"
        for _ in range(2):
            apps.query("select 1", rdd)
