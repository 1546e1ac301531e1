"""Changes of stored tables from dbt with the shipped macros, from JDBC and from Spark Connect."""

import json
from importlib.resources import files

import pytest

from tests.clients.cluster import PASSWORD
from tests.clients.interpreter import ClientError
from tests.clients.test_dbt import DBT, PROJECT, statuses, thrift_target, write_files
from tests.clients.test_jdbc_writes import CONNECT, rows

SOURCE = "select * from changes.source"
SNAPSHOT = "{{% snapshot {} %}} {{{{ config(unique_key='id', {}) }}}} select * from changes.source {{% endsnapshot %}}"
MODELS = {
    "dbt_project.yml": PROJECT["dbt_project.yml"],
    "macros/jobserver.sql": (files("jobserver.client") / "dbt_macros.sql").read_text(),
    "models/replaced.sql": "{{ config(materialized='table') }} "
    "select id, if(v < 0, raise_error('negative'), v) v from changes.source",
    "models/in_files.sql": "{{ config(materialized='table', file_format='orc') }}" + SOURCE,
    "models/merged.sql": "{{ config(materialized='incremental', incremental_strategy='merge', unique_key='id', "
    "on_schema_change='append_new_columns') }}" + SOURCE,
    "snapshots/checked.sql": SNAPSHOT.format(
        "checked", "strategy='check', check_cols=['v'], hard_deletes='invalidate'"
    ),
    "snapshots/recorded.sql": SNAPSHOT.format(
        "recorded", "strategy='timestamp', updated_at='changed', hard_deletes='new_record'"
    ),
    "models/schema.yml": "models: [{name: replaced, config: {persist_docs: {columns: true}}, "
    "columns: [{name: id, description: The key}]}]",
    "snapshots/timed.sql": SNAPSHOT.format("timed", "strategy='timestamp', updated_at='changed'"),
}
CREATE = "create table changes.source as select id, id v, timestamp'2026-01-01' changed from range(1, 4)"
CHANGES = [
    "delete from changes.source where id = 1",
    "update changes.source set v = 20, changed = timestamp'2026-01-02' where id = 2",
    "merge into changes.source t using (select 4 id, 4 v, timestamp'2026-01-02' changed) s on t.id = s.id "
    "when matched then delete when not matched then insert *",
]
CHANGED = ["2 20", "3 3", "4 4"]


@pytest.fixture
def sql(shop, thrift_port, client):
    """Runs a statement over JDBC, and returns its sorted rows as strings. The schema `changes` is new."""
    python = client("jdbc")
    python.run(CONNECT, url=f"hive://ann:{PASSWORD}@127.0.0.1:{thrift_port}/default?auth=CUSTOM", shop=shop)
    rows(python, "create schema changes")
    yield lambda text: sorted(" ".join(map(str, row)) for row in rows(python, text))
    rows(python, "drop materialized view if exists replaced_total")
    rows(python, "drop schema changes cascade")


def test_dbt_replaces_merges_and_snapshots_what_jdbc_changes(sql, shop, thrift_port, client, tmp_path):
    write_files(tmp_path, thrift_target(thrift_port, shop, "changes"), MODELS)
    shell = client("dbt", DO_NOT_TRACK="1")
    shell.run(DBT)
    sql(CREATE)
    sql("create table changes.replaced using parquet as select 'of an earlier release' note")
    assert statuses(shell, tmp_path, "build") == ["success"] * 6
    assert "id bigint The key" in sql("describe changes.replaced")
    sql("create materialized view replaced_total as select sum(v) total from changes.replaced")

    for statement in (*CHANGES, "alter table changes.source add column note string"):
        sql(statement)
    assert statuses(shell, tmp_path, "build") == ["success"] * 6
    assert sql("table changes.replaced") == sql("select id, v from changes.in_files") == CHANGED
    assert sql("select id, v from changes.merged where note is null") == ["1 1", *CHANGED]
    history, later = "select id, v, dbt_valid_to is null from changes.", [f"{row} True" for row in CHANGED]
    assert sql(history + "checked") == ["1 1 False", "2 2 False", *later]
    assert sql(history + "timed") == ["1 1 True", "2 2 False", *later]
    assert sql(history + "recorded where dbt_is_deleted = 'True'") == ["1 1 True"]
    assert sql(history + "recorded where dbt_is_deleted = 'False'") == ["1 1 False", "2 2 False", *later]

    sql("update changes.source set v = -1 where id = 4")
    with pytest.raises(ClientError):
        shell.run("dbt('run --full-refresh')")
    assert "negative" in (tmp_path / "target/run_results.json").read_text()
    assert sql("table changes.replaced") == CHANGED
    assert sql("select id, v from changes.merged") == ["2 20", "3 3", "4 -1"]
    assert sql("table replaced_total") == ["27"]


def test_dbt_enforces_contracts_and_persists_docs(sql, shop, thrift_port, client, tmp_path):
    columns = [
        {"name": "id", "data_type": "bigint", "description": r"It's in C:\temp"}
        | {"constraints": [{"type": "not_null"}, {"type": "primary_key"}]},
        {"name": "v", "data_type": "bigint", "constraints": [{"type": "check", "expression": "v > 0"}]},
    ]
    documented = {"contract": {"enforced": True}, "persist_docs": {"relation": True, "columns": True}}
    configs = {
        "whole": {"materialized": "table"},
        "grown": {"materialized": "incremental", "file_format": "jobserver", "on_schema_change": "fail"},
    }
    model = {"description": "The stock", "columns": columns}
    model["constraints"] = [{"type": "check", "name": "small", "expression": "id + v < 100"}]
    models = [model | {"name": name, "config": documented | config} for name, config in configs.items()]
    project = {path: text for path, text in MODELS.items() if not path.startswith(("models", "snapshots"))}
    project |= {f"models/{name}.sql": "select id, v from changes.source" for name in configs}
    project["models/schema.yml"] = json.dumps({"models": models})
    write_files(tmp_path, thrift_target(thrift_port, shop, "changes"), project)
    shell = client("dbt", DO_NOT_TRACK="1")
    shell.run(DBT)
    sql(CREATE)
    for _ in range(2):
        assert statuses(shell, tmp_path, "run") == ["success"] * 2
    assert "has no primary_key constraint" in (tmp_path / "logs/dbt.log").read_text()
    for name in configs:
        described = {row.strip() for row in sql(f"describe extended changes.{name}")}
        assert {r"id bigint It's in C:\temp", "Comment The stock", "small CHECK (id + v < 100)"} <= described
        for values, error in {"null, 1": "NOT_NULL", "1, 0": "v > 0", "99, 1": "small"}.items():
            with pytest.raises(ClientError, match=error):
                sql(f"insert into changes.{name} values ({values})")

    sql("update changes.source set v = -1 where id = 3")
    with pytest.raises(ClientError):
        shell.run("dbt('run')")
    results = json.loads((tmp_path / "target/run_results.json").read_text())["results"]
    assert ["CHECK_CONSTRAINT_VIOLATION" in each["message"] for each in results] == [True] * 2
    assert sql("select count(*), min(v) from changes.grown") == ["6 1"]


def test_spark_connect_saves_and_changes_a_table(sql, live, shop, client):
    python, port = client("connect"), live.cluster.connect_ports[live.owner(shop)]
    found = python.run(
        """
        from pyspark.sql import SparkSession, functions as f

        spark = SparkSession.builder.remote(address).getOrCreate()
        rows = spark.range(1, 4).selectExpr("id", "id v", "timestamp'2026-01-01' changed")
        rows.write.saveAsTable("changes.source")
        rows.where("id < 3").write.saveAsTable("changes.source", mode="overwrite")
        rows.where("id = 3").write.saveAsTable("changes.source", mode="append")
        for statement in changes:
            spark.sql(statement)
        table = spark.table("changes.source")
        rows.alias("s").mergeInto("changes.source", f.expr("s.id = source.id")).whenNotMatched().insertAll().merge()
        [[row[0] for row in table.select("_metadata.file_name").collect()], list(table.inputFiles())]
        """,
        address=f"sc://localhost:{port}/;context={shop};token={live.token('ann')}",
        changes=CHANGES,
    )
    assert sql("select id, v from changes.source") == ["1 1", *CHANGED]
    assert set() < set(found[0]) <= {path.rpartition("/")[2] for path in found[1]}


def test_spark_connect_reads_old_versions(live, shop, client):
    python, port = client("connect"), live.cluster.connect_ports[live.owner(shop)]
    found = python.run(
        """
        from datetime import datetime, timezone
        from pyspark.sql import SparkSession

        spark = SparkSession.builder.remote(address).getOrCreate()
        spark.sql("create table prices as select id from range(4)")
        number, at = spark.sql("describe detail prices").first().version, datetime.now(timezone.utc).isoformat()
        spark.sql("delete from prices where id = 3")
        new = spark.table("prices")
        olds = [
            spark.read.option("versionAsOf", number).table("prices"),
            spark.read.option("timestampAsOf", at).table("prices"),
            spark.sql(f"select * from prices version as of {number}"),
            spark.sql("select * from prices timestamp as of :at", args={"at": at}),
        ]
        gone = [[row.id for row in old.join(new, old.id == new.id, "anti").select(old.id).collect()] for old in olds]
        erased = spark.sql("vacuum prices").first().erased  # the client's DataFrames keep no files
        spark.sql("drop table prices")
        [gone, erased]
        """,
        address=f"sc://localhost:{port}/;context={shop};token={live.token('ann')}",
    )
    assert found == [[[3]] * 4, True]
