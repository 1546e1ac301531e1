"""Ordinary work leaves room in the driver's heap: caches have a budget, and uploads that cannot fit are refused."""

from __future__ import annotations

import os
import signal
from contextlib import contextmanager

import pytest

from tests.integration.harness.driver_client import CONTEXT, DriverProcess, Running, eventually

JOB = """
import os

def run(spark, env, config):
    return [[list(row) for row in spark.sql(text).collect()] for text in config["texts"]]

def cached(spark, env, config):
    spark._jsc.sc().listenerBus().waitUntilEmpty()  # a listener records the sizes
    return sum(rdd.memSize() + rdd.diskSize() for rdd in spark._jsc.sc().getRDDStorageInfo())

def caches(spark, env, config):
    return len(spark._jsc.getPersistentRDDs())

def heap(spark, env, config):
    spark._jvm.System.gc()
    runtime = spark._jvm.Runtime.getRuntime()
    return runtime.totalMemory() - runtime.freeMemory()

def name(spark, env, config):
    frame = env.named_objects.update(config["name"], lambda: spark.sql(config["sql"]), **config.get("options", {}))
    return frame.storageLevel.useMemory

def upload(spark, env, config, kept=None):
    kept = [] if kept is None else kept
    for _ in range(config["times"]):
        rows = [(os.urandom(500).hex(),) for _ in range(1000 * config["megabytes"])]
        try:
            frame = spark.createDataFrame(rows, "text string")
        except RuntimeError as error:
            return [len(kept), str(error)]
        frame.write.mode("overwrite").saveAsTable("uploaded")
        kept.append(frame if config["keep"] else None)
    return [len(kept), None]

def fill(spark, env, config):
    cycle = [kept := []]
    cycle.append(cycle)
    return [os.getpid(), *upload(spark, env, config, kept)]
"""
MIB = 2**20


def long_strings(megabytes):
    return f"select id, repeat(md5(string(id)), 3125) text from range(0, {10 * megabytes}, 1, 2)"


@contextmanager
def started(folder, settings, **config):
    process = DriverProcess(folder, **config)
    try:
        yield Running(process, folder, context={**CONTEXT, "settings": settings})
    finally:
        process.stop()


@pytest.fixture(scope="module")
def small(tmp_path_factory):
    """A driver without the accelerator, whose budget for caches is 39 MiB."""
    with started(
        tmp_path_factory.mktemp("small"), {"accelerator-memory": "0"}, driver_memory="512m"
    ) as running:
        yield running


def run(running, *texts):
    return running.value(JOB, texts=texts)


def has_caches(running, count):
    """Whether there are so many caches once the driver has handled all earlier reads, which it does before later ones."""
    for _ in range(2):
        run(running, "create or replace table marker as select 1 n")
        assert eventually(
            lambda: (
                "cached segments" in str(plan := run(running, "explain select sum(n) from marker"))
                or "InMemoryRelation" in str(plan)
            )
        )
    run(running, "drop table marker")
    return eventually(lambda: running.value(JOB, "job:caches") == count)


def change_long_strings(running, megabytes):
    rows = 10 * megabytes
    run(running, f"create table documents as {long_strings(megabytes)}")
    # `rand` keeps the accelerator out.
    total = "select count(*), sum(length(text)) from documents"
    assert run(running, total, f"{total} where rand() + 1 > 0.5") == [[[rows, rows * 100_000]]] * 2
    assert len(run(running, "select * from documents limit 10")[0]) == 10
    run(
        running,
        "update documents set text = 'short' where id = 7",
        "delete from documents where id % 10 = 0",
        "merge into documents d using (select 1 id) s on d.id = s.id when matched then update set text = ''",
    )
    rows -= megabytes
    assert run(running, total) == [[[rows, (rows - 2) * 100_000 + 5]]]


def test_only_a_query_that_computes_with_a_table_caches_it(small):
    run(
        small,
        "create table empty (id int)",
        "create table previewed as select id from range(1000)",
        "create materialized view unread as select id, -id negative from previewed",
        "insert into previewed select id from previewed",
        "select * from previewed limit 10",
        "select id + 1 from previewed where id > 5 limit 10",
        "select sum(id) from empty",
    )
    assert has_caches(small, 0)
    run(small, "create table summed as select id from range(1000)", "select sum(id) from summed")
    assert has_caches(small, 1)
    run(small, "drop table summed", "drop materialized view unread")
    assert has_caches(small, 0)


def test_the_budget_counts_the_decoded_bytes_of_all_tables_and_spares_explicit_caches(small):
    repeated = "select cast(repeat('x', 100000) as binary) text from range(1000)"
    assert small.value(JOB, "job:name", name="dictionary", sql=repeated) is False
    assert small.value(JOB, "job:name", name="first", sql=long_strings(25)) is True
    run(small, f"create table second as {long_strings(25)}")
    run(small, *(f"select max(length(text)) from {name}" for name in ("first", "second", "dictionary")))
    assert has_caches(small, 1)
    assert 23 * MIB < small.value(JOB, "job:cached") < 25 * MIB

    options = {"storage_level": "MEMORY_AND_DISK"}
    assert small.value(JOB, "job:name", name="chosen", sql=long_strings(25), options=options) is True
    run(small, "cache table second")
    assert small.value(JOB, "job:cached") > 69 * MIB
    run(small, *(f"drop table {name}" for name in ("dictionary", "first", "second", "chosen")))
    assert has_caches(small, 0)


@pytest.mark.sample
def test_a_table_of_long_strings_that_would_fill_the_heap_is_queried_and_changed(small):
    change_long_strings(small, 300)


@pytest.mark.sample
def test_an_upload_is_refused_if_it_cannot_fit_alone_or_beside_earlier_ones(small):
    stored, refusal = small.value(JOB, "job:upload", megabytes=110, times=1, keep=False)
    assert (stored, "`jobserver load`" in refusal) == (0, True)
    pid, stored, refusal = small.value(JOB, "job:fill", megabytes=40, times=12, keep=True)
    assert (1 < stored < 12, "`jobserver load`" in refusal) == (True, True)
    # The rows of an ended job are free even if its process gets no more CPU time. Other code runs in another process.
    os.kill(pid, signal.SIGSTOP)
    try:
        later = small.value(f"{JOB}# other code", "job:upload", megabytes=40, times=stored + 1, keep=False)
    finally:
        os.kill(pid, signal.SIGCONT)
    assert later == [stored + 1, None]


@pytest.mark.extended("test_a_table_of_long_strings_that_would_fill_the_heap_is_queried_and_changed")
@pytest.mark.timeout(1800)
def test_a_default_driver_survives_many_tables_long_strings_and_large_uploads(tmp_path):
    columns = ", ".join(f"c{number} int" for number in range(100))
    with started(tmp_path, {}, optimizing=True) as running:
        for first in range(0, 2000, 50):
            run(running, *(f"create table t{number} ({columns})" for number in range(first, first + 50)))
        heaps = [running.value(JOB, "job:heap")]
        change_long_strings(running, 600)
        heaps.append(running.value(JOB, "job:heap"))
        for _ in range(3):
            stored, refusal = running.value(JOB, "job:upload", megabytes=200, times=1, keep=False)
            assert (stored, "`jobserver load`" in refusal) == (0, True)
        heaps.append(running.value(JOB, "job:heap"))
        print("MiB of heap after a collection:", [each // MIB for each in heaps])
        assert max(heaps) < 256 * MIB
        assert run(running, "select count(*) from t0") == [[[0]]]


@pytest.mark.extended("test_a_table_of_long_strings_that_would_fill_the_heap_is_queried_and_changed")
def test_the_accelerator_does_not_convert_long_rows_that_are_only_cached(tmp_path):
    with started(tmp_path, {}) as running:
        run(running, "create table first as select 1 n")
        assert eventually(lambda: "Accelerated" in str(run(running, "explain select max(n) from first")), 120)
        running.value(JOB, "job:name", name="cached", sql=long_strings(600), options={"strategy": "none"})
        query = "select sum(length(text)) from cached"
        assert run(running, query) == [[[600_000_000]]]
        log = running.process.folder / "jvm.log"
        assert eventually(lambda: "its cached rows are too long" in log.read_text(), 60)
        assert run(running, query) == [[[600_000_000]]]
