"""Queries succeed when the accelerator has no room for a table or for temporary data, also on a standalone cluster."""

import json
import os
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path

import psutil
import pyspark
import pytest

from jobserver.local import small_disk
from jobserver.local.ports import busy_ports
from tests.integration.harness.driver_client import CONTEXT, DriverProcess, Running, eventually

JOB = """
def update(spark, env, config):
    items = [f"xxhash64(id, {seed}) as c{seed}" for seed in range(4)]
    rows = spark.range(0, config["rows"], 1, 4).selectExpr(*items)
    env.named_objects.update(config["name"], lambda: rows, **config.get("options", {}))

def run(spark, env, config):
    return [list(row) for row in spark.sql(config["sql"]).collect()]

def is_cached(spark, env, config):
    return env.named_objects.get(config["name"]).storageLevel.useDisk

def executors(spark, env, config):
    return spark._jsc.sc().getExecutorMemoryStatus().size() - 1
"""
ROWS = 5 * 10**6
"""They take 160 MB."""
LOCAL = {"spark.master": "local[2]", "spark.sql.shuffle.partitions": "2"}


@contextmanager
def driver(folder, settings, spark_conf, epoch=1):
    store = str(folder / "checkpoints")
    process = DriverProcess(folder / str(epoch), spark_conf=spark_conf, checkpoint_root=store)
    try:
        yield Running(process, folder, epoch=epoch, context={**CONTEXT, "settings": settings})
    finally:
        process.stop()


def query(running, sql):
    """The only value of the result, and why Spark ran the query."""
    outcome = running.run(JOB, sql=sql)
    assert outcome["kind"] == "finished", outcome
    return json.loads(outcome["result"])[0][0], outcome["engine"]["reasons"]


def test_tables_and_temporary_data_stay_within_the_limit(tmp_path):
    with driver(tmp_path, {"accelerator-memory": "128MiB", "accelerator-disk": "256MiB"}, LOCAL) as running:
        running.value(JOB, "job:update", name="large", rows=ROWS)
        assert query(running, "select count(c0) from large") == (ROWS, [])
        running.value(
            JOB, "job:update", name="more", rows=ROWS // 2, options={"storage_level": "MEMORY_AND_DISK"}
        )
        assert [running.value(JOB, "job:is_cached", name=name) for name in ("large", "more")] == [False, True]
        assert query(running, "select count(c0) from more") == (
            ROWS // 2,
            ["the accelerator's disk has no room for more"],
        )
        reason = "the accelerator's disk has no room for its temporary data"
        ordered = "select count(c0) from (table large order by c0, c1, c2, c3 offset 1)"
        assert query(running, ordered) == (ROWS - 1, [reason])
        assert query(running, "select count(c3) from large") == (ROWS, [])


def test_queries_succeed_on_a_full_disk(tmp_path):
    with small_disk.mounted(tmp_path / "disk") as mounted:
        if not mounted:
            pytest.skip("a small disk needs root or user namespaces")
        with driver(tmp_path, {}, LOCAL | {"spark.local.dir": str(tmp_path / "disk")}) as running:
            for name in "loaded", "other":
                running.value(JOB, "job:update", name=name, rows=1000)
            assert query(running, "select count(c0) from loaded") == (1000, [])
            with small_disk.filled(tmp_path / "disk"):
                assert query(running, "select count(c1) from loaded") == (1000, [])
                # This query needs no shuffle, for which Spark itself would need the disk.
                assert query(running, "select 1 from other where c0 <> 0 limit 1") == (
                    1,
                    ["the accelerator's disk has no room for other"],
                )


@pytest.fixture
def master(tmp_path):
    """A standalone cluster of two workers, which claim 16 cores each."""
    home = Path(pyspark.__file__).parent
    port = next(first for first in range(28100, 29000, 10) if not busy_ports(range(first, first + 1)))
    url, environment = (
        f"spark://127.0.0.1:{port}",
        os.environ | {"SPARK_HOME": str(home), "SPARK_LOCAL_IP": "127.0.0.1"},
    )
    environment["SPARK_MASTER_OPTS"] = "-Dspark.master.rest.enabled=false"
    workers = [("worker.Worker", "-c", "16", "-m", "1g", "-d", tmp_path / name, url) for name in ("w1", "w2")]
    with ExitStack() as stack, (tmp_path / "cluster.log").open("wb") as log:
        for name, *arguments in ("master.Master", "--port", str(port)), *workers:
            command = [
                home / "bin/spark-class",
                f"org.apache.spark.deploy.{name}",
                "--host",
                "127.0.0.1",
                "--webui-port",
                "0",
            ]
            process = subprocess.Popen([*command, *arguments], env=environment, stdout=log, stderr=log)
            stack.enter_context(process)
            stack.callback(process.terminate)
        assert eventually(
            lambda: (tmp_path / "cluster.log").read_text().count("Successfully registered") == 2, 180
        )
        yield url


def test_a_table_above_the_limit_is_queried_on_the_executors_and_survives_a_driver_kill(tmp_path, master):
    settings, spark_conf = (
        {"accelerator-disk": "100MiB"},
        {"spark.master": master, "spark.sql.shuffle.partitions": "2"},
    )
    narrow, wide = (
        "select count(c0) from large",
        "select greatest(max(c0), max(c1), max(c2), max(c3)) from large",
    )
    with driver(tmp_path, settings, spark_conf) as first:
        assert eventually(lambda: first.value(JOB, "job:executors") == 2, 120)
        first.value(JOB, "job:update", name="large", rows=ROWS)
        assert query(first, narrow) == (ROWS, ["large does not fit into accelerator-disk"])
        greatest, reasons = query(first, wide)
        assert reasons == ["it scans so much data that the 32 cores of the executors are faster"]
        psutil.Process(first.process.facts["jvm_pid"]).kill()
    with driver(tmp_path, settings, spark_conf, epoch=2) as second:
        assert query(second, narrow) == (ROWS, ["large does not fit into accelerator-disk"])
        assert query(second, wide)[0] == greatest
