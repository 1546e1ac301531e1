"""Drivers on a real standalone cluster whose master restarts, or whose cores become free."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from jobserver.local.java import find_java
from jobserver.local.spark_cluster import LocalSpark
from tests.integration.harness.driver_client import CONTEXT, DriverProcess, Running, eventually

pytestmark = [
    pytest.mark.spark,
    pytest.mark.extended(
        "tests/unit/driver/spark/test_executors.py covers the decisions, but no real master"
    ),
]

SECURE = {"spark.authenticate": "true", "spark.authenticate.secret": "secret-of-the-test"}
JOB = """
def run(spark, env, config):
    numbers = spark.sparkContext.parallelize(range(4), 2).map(lambda n: (n % 2, n))
    return sorted(numbers.reduceByKey(lambda a, b: a + b).values().collect())
"""
"""Its executors fetch blocks from the driver, which Spark's authentication allows only within one application."""
LIMIT = 120.0
Start = Callable[..., DriverProcess]


@pytest.fixture
def spark(tmp_path: Path) -> Iterator[LocalSpark]:
    with ExitStack() as stack:
        cluster = LocalSpark(tmp_path / "spark", find_java().command, SECURE)
        stack.callback(cluster.stop)
        cluster.start_master()
        cluster.start_worker(1)
        yield cluster


@pytest.fixture
def start(spark: LocalSpark, tmp_path: Path) -> Iterator[Start]:
    def started(name: str, conf: dict[str, str] | None = None) -> DriverProcess:
        settings = {"spark.master": spark.url, "spark.cores.max": "1", "spark.executor.memory": "512m"}
        process = DriverProcess(
            tmp_path / name,
            spark_conf=settings | SECURE | (conf or {}),
            unbound_timeout=600,
            orphan_timeout=600,
        )
        stack.callback(process.stop)
        assert "error" not in process.facts, process.facts
        return process

    with ExitStack() as stack:
        yield started


def cores(spark: LocalSpark) -> list[int]:
    return [one["cores"] for one in spark.applications()]


def test_a_driver_and_its_standby_get_executors_from_a_restarted_master(
    spark: LocalSpark, start: Start, tmp_path: Path
) -> None:
    active = Running(start("active"), tmp_path / "active")
    assert active.value(JOB) == [2, 4]
    standby = start("standby")

    spark.stop()
    waiting = active.start(JOB)
    spark.start_master()
    assert eventually(lambda: cores(spark) == [0, 0], LIMIT)
    spark.start_worker(1)
    assert json.loads(active.outcome(waiting, LIMIT)["result"]) == [2, 4]
    assert cores(spark) == [1, 0]

    assert eventually(lambda: "only spare cores" in (tmp_path / "standby/out.log").read_text(), LIMIT)
    spark.start_worker(1)
    assert eventually(lambda: cores(spark) == [1, 1], LIMIT)

    replaces = active.process.facts["application_id"]
    kept = spark.applications()[1]["id"]
    reply = standby.connect().ask(
        "activate", context=CONTEXT, epoch=2, token="t2", base=None, replaces=replaces
    )
    assert reply["ok"], reply
    assert eventually(lambda: [one["id"] for one in spark.applications()] == [kept], LIMIT)


def test_dynamic_allocation_continues_after_a_restart_of_only_the_master(
    spark: LocalSpark, start: Start, tmp_path: Path
) -> None:
    dynamic = {
        "spark.dynamicAllocation.enabled": "true",
        "spark.dynamicAllocation.shuffleTracking.enabled": "true",
    }
    active = Running(start("active", dynamic), tmp_path / "active")
    assert active.value(JOB) == [2, 4]

    spark.stop_master()
    spark.start_master()
    assert eventually(lambda: "Asked to kill executor" in spark.workers[0].log.read_text(), LIMIT)
    assert active.value(JOB) == [2, 4]
    assert cores(spark) == [1]
