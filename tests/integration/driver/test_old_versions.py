"""A job that keeps running releases the old versions of named objects, except for those that it can still read."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from tests.integration.harness.driver_client import DriverProcess, Running

JOB = """
import os, time

class Watch:
    def __init__(self, spark, env, config):
        self.context, self.objects, self.root = spark.sparkContext, env.named_objects, config["root"]
        self.before = set(self.context._jsc.getPersistentRDDs().keySet())

    def cached(self):
        return set(self.context._jsc.getPersistentRDDs().keySet()) - self.before

    def caches(self):
        return len(self.cached())

    def folders(self, path):
        return len(os.listdir(f"{self.root}/{path}"))

    def until(self, count, expected, step=None):
        # Commits cheap changes, which move the old versions out of the retained manifests and trigger cleanups.
        deadline = time.monotonic() + 120
        while count() > expected and time.monotonic() < deadline:
            (step or (lambda: self.objects.update("tick", lambda: 1)))()
        return count()

def numbers(spark, first):
    return spark.range(first, first + 3, numPartitions=1)

def ids(frame):
    return [row[0] for row in frame.collect()]

def frames(spark, env, config):
    watch = Watch(spark, env, config)
    update = lambda first: env.named_objects.update("looped", lambda: numbers(spark, first))
    held = update(0)
    derived = update(10).where("id > 10")
    update(20)
    spark.sql("select * from looped").createTempView("earlier")
    rdd = update(30).rdd.map(lambda row: row.id)
    update(40).where("id > 0").cache().unpersist()
    read = []
    for first in (50, 60, 70):
        update(first)
        read.append(spark.sql("select min(id) from looped").first()[0])
    kept = [watch.until(lambda: watch.folders("objects/looped"), 5), watch.until(watch.caches, 1)]
    old = [ids(held), ids(derived), ids(spark.table("earlier")), rdd.collect()]
    return {"read": read, "kept": kept, "old": old}

def rdds(spark, env, config):
    watch = Watch(spark, env, config)
    update = lambda n: env.named_objects.update("looped_rdd", lambda: spark.sparkContext.parallelize([n], 1))
    derived = update(1).map(lambda n: -n)
    for n in (2, 3):
        update(n)
    kept = [watch.until(lambda: watch.folders("objects/looped_rdd"), 2), watch.until(watch.caches, 1)]
    return {"kept": kept, "old": derived.collect()}

def unstored(spark, env, config):
    watch = Watch(spark, env, config)
    changing = lambda: numbers(spark, 0).selectExpr("reflect('java.util.UUID', 'randomUUID')")
    update = lambda: env.named_objects.update("unstored", changing, strategy="none")
    derived = update().limit(5)
    first = ids(derived.select("*"))
    held = watch.cached()
    for _ in range(6):
        update()
    # Follow these particular caches. The total depends on how many updates fit between two garbage collections.
    unreferenced = watch.cached() - held
    assert unreferenced
    left = watch.until(lambda: len(unreferenced & watch.cached()), 0, update)
    return {"unreferenced": left, "held": len(held & watch.cached()), "same": ids(derived.select("*")) == first}

def progress(spark, env, config):
    watch = Watch(spark, env, config)
    env.progress.save(numbers(spark, 0))
    held = env.progress.load()
    for first in (10, 20):
        env.progress.save(numbers(spark, first))
        env.progress.load().count()
    return {"kept": watch.until(lambda: watch.folders(f"progress/{env.job_id}"), 2), "old": ids(held)}
"""


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    """The tests count Spark's caches, so the background must not fill those of other tests' objects."""
    folder = tmp_path_factory.mktemp("versions")
    process = DriverProcess(folder)
    try:
        yield Running(process, folder)
    finally:
        process.stop()


def run(running: Running, function: str) -> dict[str, object]:
    root = Path(running.files.url("ctx-1").removeprefix("file://"))
    outcome = running.outcome(running.start(JOB, f"job:{function}", root=str(root)), 400)
    assert outcome["kind"] == "finished", outcome["error"]
    result: dict[str, object] = json.loads(outcome["result"])
    return result


def test_only_the_dataframes_that_a_job_can_still_read_keep_their_files(running: Running) -> None:
    assert run(running, "frames") == {
        "read": [50, 60, 70],
        "kept": [5, 1],
        "old": [[0, 1, 2], [11, 12], [20, 21, 22], [30, 31, 32]],
    }


def test_only_the_rdds_that_a_job_can_still_read_keep_their_files(running: Running) -> None:
    assert run(running, "rdds") == {"kept": [2, 1], "old": [-1]}


def test_rows_that_exist_only_in_the_cache_stay_the_same_while_a_job_holds_them(running: Running) -> None:
    assert run(running, "unstored") == {"unreferenced": 0, "held": 1, "same": True}


def test_only_the_saved_progress_that_a_job_can_still_read_keeps_its_files(running: Running) -> None:
    assert run(running, "progress") == {"kept": 2, "old": [0, 1, 2]}
