"""VERSION AS OF, TIMESTAMP AS OF, and the statements that show dropped tables and details, on Spark."""

import re
from datetime import UTC, datetime
from importlib.metadata import version

import pytest

from tests.integration.driver.test_limited_sql import REFUSAL, jdbc, message, rest, rows
from tests.integration.driver.test_undo import files_with

pytestmark = [pytest.mark.spark35, pytest.mark.sample]


def now():
    return f"'{datetime.now(UTC).isoformat()}'"


def versions(context, table):
    """The numbers, by the operation that has replaced each."""
    return {row[1]: row[0] for row in context.sql(f"describe history {table}")}


def test_a_version_has_its_own_rows_and_columns_in_queries_and_writes(context):
    context.sql(
        "create table t as select id, cast(id as char(3)) c from range(0, 3, 1, 3)",
        "delete from t where id = 0",
        "alter table t add column n int default 7",
        "update t set n = 8 where id = 1",
    )
    numbers = versions(context, "t")
    first, second, current = (f"t version as of {numbers[cause]}" for cause in ("DELETE", "UPDATE", None))
    assert context.results(
        f"select id from {first} where id not in (select id from t)",
        f"select id, a.n, b.n from {second} a join t b using (id)",
        f"select id, n from {current}",
        f"select count(distinct _metadata.file_name) from {first}",
        f"select count(distinct name) from (select input_file_name() name from {first})",
    ) == [[[0]], [[1, 7, 8], [2, 7, 7]], [[1, 8], [2, 7]], [[3]], [[3]]]
    assert context.sql(f"insert overwrite t select *, 1 from {first}", "select sum(n) from t") == [[3]]
    merge = f"merge into t using (select * from {second}) old on t.id = old.id when matched then update set *"
    assert context.sql(merge, f"insert into t select * from {second}", "select sum(n) from t") == [[29]]
    assert context.python(
        """
    old = spark.read.option("versionAsOf", config["first"]).table("t")
    old.createTempView("old")
    spark.sql("delete from t")
    return [old.columns, old.count(), spark.table("old").count(), spark.table("t").count()]
    """,
        first=numbers["DELETE"],
    ) == [["id", "c"], 3, 3, 0]
    assert str(numbers["DELETE"]) in context.error("select * from t version as of 0")
    assert "cannot use time travel" in context.error(f"create materialized view v as select * from {first}")
    stream = "def run(spark, env, config): spark.readStream.option('versionAsOf', 1).table('t')"
    assert "Only a batch read" in context.driver.run(stream, "job:run")["error"]["message"]


def test_a_time_is_answered_exactly_or_refused(context):
    context.sql("create or replace table timed as select 1 id")
    before_append = now()
    context.sql("insert into timed values (2)")
    before_delete = now()
    context.sql("delete from timed where id = 1")
    read = "select * from timed timestamp as of "
    assert context.results(read + before_delete, read + "current_timestamp()") == [[[1], [2]], [[2]]]
    by_option = "\n    return spark.read.option('timestampAsOf', config['at']).table('timed').count()"
    assert context.python(by_option, at=before_delete.strip("'")) == 2
    refusal = context.error(read + before_append)
    assert "does not record appends" in refusal
    (start, end, _) = re.findall(r"from (\S+) to (\S+) \(version (\d+)", refusal)[-1]
    assert context.results(f"{read}'{start}'", f"{read}'{end}'") == [[[1], [2]]] * 2
    assert "in the future" in context.error(read + "'2999-01-01'")
    restore = "restore table timed to timestamp as of "
    assert "does not record appends" in context.error(restore + before_append)
    assert "is not a time" in context.error(restore + "'soon'")
    assert context.sql(f"{restore}timestamp {before_delete}", "table timed") == [[1], [2]]


def test_vacuum_retains_recent_versions_and_spares_a_reader_of_an_old_one(context):
    context.sql("create table gone as select 'gone-1' s", "update gone set s = 'kept'")
    number = versions(context, "gone")["UPDATE"]
    old = f"select * from gone version as of {number}"
    assert [row[0] for row in context.sql("vacuum gone dry run")] == [number]
    assert context.results("vacuum gone retain 1.5 hours dry run", "vacuum gone retain 1 hours", old) == [
        [],
        [["gone", False, "RETAIN keeps 1 of the older versions"]],
        [["gone-1"]],
    ]
    assert context.python(
        """
    old = spark.sql(config["old"])
    return [spark.sql("vacuum gone").first().erased, old.first().s]
    """,
        old=old,
    ) == [False, "gone-1"]
    assert "has no version" in context.error(old)
    assert context.sql("vacuum gone") == [["gone", True, None]]
    assert not files_with(context.checkpoint, "gone-1")


@pytest.mark.parametrize("run", [rest, jdbc])
def test_the_level_query_reads_no_old_version(context, run):
    context.sql("create or replace table t as select 1 id", "delete from t")
    number = versions(context, "t")["DELETE"]
    old = f"select * from t version as of {number}"
    context.sql(f"create or replace view past as select ({old}) id")
    context.python("\n    spark.sql(config['old']).createOrReplaceGlobalTempView('past')", old=old)
    allowed = [old, "table past", "table global_temp.past", "describe detail t", "show tables dropped"]
    others = [f"select * from identifier('t') version as of {number}", "explain table past"]
    if version("pyspark") >= "4":
        context.sql(
            f"create or replace function old_id() returns int return ({old})",
            "create or replace view called as select old_id() id",
        )
        allowed += [f"select * from t with (versionAsOf = {number})", "table called"]
    for text in allowed:
        rows(run(context.driver, text, None))
    for text in allowed + others:
        assert REFUSAL in message(run(context.driver, text, ("*",))), text
    context.sql(
        "drop view global_temp.past",
        "drop view past",
        "drop view if exists called",
        "drop function if exists old_id",
    )


def test_details_and_dropped_tables_are_listed(context):
    began = datetime.now(UTC).timestamp()
    context.sql(
        "create schema attic",
        "create table attic.box partitioned by (k) comment 'old' tblproperties (a = 'b') as select id, id k from range(2)",
    )
    detail = context.python("""
    row = spark.sql("describe detail attic.box").first()
    times = [row.createdAt.timestamp(), row.lastModified.timestamp()]
    return row.asDict() | {"createdAt": times, "lastModified": None, "read": spark.read.parquet(row.location).count()}
    """)
    assert began <= detail["createdAt"][0] <= detail["createdAt"][1] <= datetime.now(UTC).timestamp()
    expected = {"name": "spark_catalog.attic.box", "description": "old", "partitionColumns": ["k"]}
    assert (expected | {"properties": {"a": "b"}, "numFiles": 2, "read": 2}).items() <= detail.items()
    (row,) = context.sql("drop schema attic cascade", "show tables dropped in attic")
    assert row[:2] + row[4:] == ["attic", "box", 2, detail["sizeInBytes"]]
    assert row in context.sql("show tables dropped")
    assert context.sql("create schema attic", "undrop table attic.box", "show tables dropped in attic") == []
    column = context.sql("create table detail (price int)", "describe detail price")
    assert ["data_type", "int"] in column
    context.sql("drop table detail")


def test_features_of_other_databases_are_refused_by_name(context):
    context.sql("create or replace table t as select 1 id")
    causes = {
        "create table copy shallow clone t": "CLONE is not supported",
        "select * from table_changes('t', 1)": "no change feed",
        "create table keyed (id bigint generated always as identity)": "identity",
        "begin": "Transactions",
        "start transaction": "Transactions",
        "begin atomic delete from t; end": "Transactions",
        "commit": "Transactions",
    }
    if version("pyspark") >= "4":
        causes["select * from t version as of 1 with (readChangeFeed = true)"] = "no change feed"
    messages = {statement: context.error(statement) for statement in causes}
    assert {text: found for text, found in messages.items() if causes[text] not in found} == {}
