"""The accelerator follows appends in a driver and in its hot standby. The tests run in order."""

from __future__ import annotations

import json

import pytest

from tests.integration.harness.driver_client import CONTEXT, DriverProcess, Running, eventually

pytestmark = pytest.mark.matrix

SETTINGS = {
    "spark.master": "local[2]",
    "spark.sql.shuffle.partitions": "2",
    # Equal digits then show that the copy has the same rows, order and partitions as Spark.
    "spark.jobserver.accelerator.sumInSparkOrder": "true",
}
JOB = """
import time

def numbers(spark, first, end):
    return spark.sql(f"select id, hash(id) / 977D as d from range({first}, {end}, 1, 2)")

def create(spark, env, config):
    env.named_objects.update("numbers", lambda: numbers(spark, 0, config["rows"]))

def append(spark, env, config):
    env.named_objects.append("numbers", numbers(spark, config["first"], config["first"] + 100))

def totals(rows):
    return list(rows.selectExpr("count(*)", "sum(id)", "sum(d)").collect()[0])

def run(spark, env, config):
    spark.conf.set("spark.jobserver.accelerator", config.get("accelerate", "true"))
    return totals(spark.table("numbers"))

def hold(spark, env, config):
    old = env.named_objects.get("numbers")
    before = totals(old)
    append(spark, env, config)
    totals(spark.table("numbers"))
    return before, totals(old)

def append_by_age(spark, env, config):
    rows = spark.sql(f"select id, id / 2D d, now() - make_dt_interval(id % 20) at from range({config['rows']})")
    env.named_objects.update("numbers", lambda: rows)
    env.named_objects.append("numbers", rows)

def overwrite(spark, env, config):
    spark.sql("insert overwrite numbers select id, 0.5D from range(10)")
"""


def query(running, main="job:run", **config):
    """The result, and why Spark ran any of the job's queries."""
    outcome = running.run(JOB, main, **config)
    assert outcome["kind"] == "finished", outcome
    # A Python job has no engine report while the accelerator is still being compiled.
    reasons = outcome["engine"]["reasons"] if "engine" in outcome else ["no engine was reported"]
    return json.loads(outcome["result"]), set(reasons)


def accelerated_totals(running):
    assert eventually(lambda: not query(running)[1], 120)
    totals, reasons = query(running)
    assert not reasons
    return totals


def data(running):
    return running.client.ask("ping")["data"]


def append(running):
    """Appends 100 rows, and checks that the next query has them and does not cause a new load."""
    rows = query(running)[0][0] + 100
    running.value(JOB, "job:append", first=rows - 100)
    totals, reasons = query(running)
    assert totals[:2] == [rows, rows * (rows - 1) // 2]
    assert not reasons


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    return tmp_path_factory.mktemp("appended")


@pytest.fixture(scope="module")
def running(folder):
    process = DriverProcess(folder, spark_conf=SETTINGS)
    try:
        running = Running(process, folder)
        running.value(JOB, "job:create", rows=50_000)
        accelerated_totals(running)
        yield running
    finally:
        process.stop()


def test_appends_and_compactions_cause_no_new_load(running):
    for _ in range(10):
        append(running)
    assert eventually(lambda: running.client.ask("objects")["objects"][0]["segments"] < 8, 60)
    append(running)
    assert accelerated_totals(running) == query(running, accelerate="false")[0]
    assert data(running)["accelerator"]["tables"] == 1


def test_a_job_that_holds_an_older_version_gets_its_rows(running):
    expected = query(running, accelerate="false")[0]
    totals, reasons = query(running, "job:hold", first=expected[0])
    assert totals == [expected, expected]
    assert not reasons


def test_an_overwrite_replaces_the_table(running):
    running.value(JOB, "job:overwrite")
    assert query(running)[0] == [10, 45, 5.0]
    assert accelerated_totals(running) == [10, 45, 5.0]
    assert eventually(lambda: data(running)["accelerator"]["tables"] == 1)


def test_queries_stop_returning_the_rows_that_retention_has_removed(running):
    running.value(JOB, "job:append_by_age", rows=1000)
    assert accelerated_totals(running) == [2000, 999_000, 499_500.0]
    order = {"name": "numbers", "do": "retain", "retention": "228h", "column": "at", "seconds": 30}
    assert running.client.ask("object", **order)["ok"]
    assert eventually(lambda: running.client.ask("objects")["objects"][0]["rows"] == 1000, 60)
    kept = sum(number for number in range(1000) if number % 20 < 10)
    assert query(running)[0] == accelerated_totals(running) == [1000, 2 * kept, float(kept)]
    assert eventually(lambda: data(running)["accelerator"]["tables"] == 1)
    running.value(JOB, "job:create", rows=10)
    accelerated_totals(running)


@pytest.mark.extended("test_a_standby_that_skipped_versions_continues_inside_a_merged_segment")
def test_a_hot_standby_keeps_its_table_through_appends(running, folder):
    for _ in range(8):  # a standby preloads what jobs use often
        query(running)
    store = str(folder / "checkpoints")
    second = DriverProcess(folder / "second", driver_id="second", checkpoint_root=store, spark_conf=SETTINGS)
    try:
        watcher = second.connect()
        assert watcher.ask("bind", context=CONTEXT)["ok"]
        assert eventually(lambda: watcher.ask("ping")["standby"]["preloaded"] == 1, 120)
        for _ in range(3):
            append(running)
        expected = query(running, accelerate="false")[0]
        running.process.stop()
        successor = Running(second, folder, epoch=2)
        totals, reasons = query(successor)
        assert totals == expected
        assert not reasons
        assert accelerated_totals(successor) == expected
    finally:
        second.stop()
