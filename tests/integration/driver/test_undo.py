"""UNDROP, DESCRIBE HISTORY, RESTORE, VACUUM and PURGE on Spark."""

import json
from contextlib import suppress

import pytest

from tests.integration.harness.driver_client import LIMIT, eventually

pytestmark = [pytest.mark.spark35, pytest.mark.sample]


def files_with(folder, text):
    """The Parquet files with this text. Their footers have the least and the greatest value uncompressed."""
    found = []
    for path in folder.rglob("*"):
        with suppress(OSError):
            if path.is_file() and (data := path.read_bytes()).startswith(b"PAR1") and text.encode() in data:
                found.append(path)
    return found


def test_vacuum_erases_a_row_from_a_partly_used_folder_from_views_and_from_the_accelerator(context):
    context.sql(
        "create table people as select id, concat('person-', id) name from range(0, 2, 1, 2)",
        "create materialized view names as select name, count(*) n from people group by name",
    )
    assert context.sql("select max(name) from people") == [["person-1"]]
    context.sql("delete from people where id = 1")
    assert files_with(context.checkpoint, "person-1")
    assert context.sql("vacuum people") == [["people", True, None]]
    assert not files_with(context.checkpoint, "person-1")
    assert eventually(lambda: not files_with(context.folder, "person-1"), LIMIT)
    assert context.results("table people", "table names") == [[[0, "person-0"]], [["person-0", 1]]]
    assert len(context.sql("describe history people")) == 1


def test_purge_erases_a_table_and_its_history(context):
    context.sql(
        "create table secrets as select 'secret-1' s", "update secrets set s = 'secret-2'", "table secrets"
    )
    context.sql("drop table secrets purge")
    assert not files_with(context.checkpoint, "secret-")
    assert "nor in the history" in context.error("undrop table secrets")


def test_vacuum_spares_and_reports_the_files_that_a_job_still_reads(context):
    assert context.python("""
    old = env.named_objects.update("numbers", lambda: spark.range(0, 2, 1, 2))
    spark.sql("delete from numbers where id = 1")
    return [spark.sql("vacuum numbers").first().erased, sorted(row.id for row in old.collect())]
    """) == [False, [0, 1]]


def test_vacuum_waits_for_a_job_that_reads_an_older_version(context, tmp_path):
    context.sql("create table notes as select 'first' s", "update notes set s = 'second'")
    reader = """
import os, time
def run(spark, env, config):
    rows = env.named_objects.get("notes")
    open(config["folder"] + "/started", "w").close()
    while not os.path.exists(config["folder"] + "/continue"):
        time.sleep(0.05)
    return rows.first().s
"""
    reading = context.driver.start(reader, "job:run", folder=str(tmp_path))
    assert eventually((tmp_path / "started").exists, LIMIT)
    context.sql("update notes set s = 'third'")
    code = "def run(spark, env, config): return list(spark.sql('vacuum notes').first())"
    erasing = context.driver.start(code, "job:run")
    assert eventually(lambda: not files_with(context.checkpoint, "first"), LIMIT)
    assert files_with(context.checkpoint, "second")
    (tmp_path / "continue").touch()
    assert json.loads(context.driver.outcome(reading)["result"]) == "second"
    assert json.loads(context.driver.outcome(erasing)["result"]) == ["notes", True, None]
    assert not files_with(context.checkpoint, "second")


def test_vacuum_spares_only_the_files_that_a_stream_of_another_job_reads(context, tmp_path):
    context.sql(
        "create table joined as select 0L id, 'joined-0' name",
        "create table target as select 0L id, 'target-0' name",
        "create table source (id long)",
    )
    code = """
def run(spark, env, config):
    rows = spark.readStream.table("source").join(spark.table("joined"), "id")
    query = rows.writeStream.option("checkpointLocation", config["folder"] + "/offsets").toTable("target")
    query.processAllAvailable()
    open(config["folder"] + "/started", "w").close()
    while not any(batch["numInputRows"] for batch in query.recentProgress):
        query.awaitTermination(0.1)
    query.stop()
"""
    context.driver.start(code, "job:run", folder=str(tmp_path))
    assert eventually((tmp_path / "started").exists, LIMIT)
    context.sql("update joined set name = 'joined-1'", "delete from target")
    assert context.sql("vacuum target") == [["target", True, None]]
    assert not files_with(context.checkpoint, "target-0")
    assert context.sql("vacuum joined")[0][:2] == ["joined", False]
    assert files_with(context.checkpoint, "joined-0")
    context.sql("insert into source values (0)")
    assert eventually(lambda: context.sql("select id from target") == [[0]], LIMIT)


def test_changes_are_undone_across_a_rename_a_dropped_schema_and_a_failover(context):
    context.sql(
        "create schema shop",
        "create table shop.a as select id, id * 2 twice from range(0, 3, 1, 3)",
        "delete from shop.a where id = 0",
        "alter table shop.a drop column twice",
        "alter table shop.a rename to shop.b",
        "drop schema shop cascade",
    )
    context.fail_over()
    assert "Create it first" in context.error("undrop table shop.b")
    assert context.sql("create schema shop", "use shop", "undrop table B", "table b") == [[1], [2]]
    assert "already exists" in context.error("undrop table shop.b")
    versions = {row[1]: row[0] for row in context.sql("describe history spark_catalog.shop.b")}
    assert versions.keys() == {None, "DELETE", "CHANGE COLUMNS"}
    for cause, ids in (("CHANGE COLUMNS", [1, 2]), ("DELETE", [0, 1, 2])):
        restore = f"restore table shop.b to version as of {versions[cause]}"
        assert context.sql("table shop.b", restore, "table shop.b") == [[n, n * 2] for n in ids]
    assert "has no version 7" in context.error("restore shop.b version as of 7")
    assert "supported syntax" in context.error("vacuum shop.b lite")
