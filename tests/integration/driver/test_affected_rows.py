"""The row counts of writes. Each statement starts from a known table, whose rows decide the expected counts."""

import json
from uuid import uuid4

import pytest

from tests.integration.driver.test_delta_writes import NEEDS_SPARK_4
from tests.integration.driver.test_retried_writes import send

pytestmark = [pytest.mark.spark35, pytest.mark.sample]

ROWS = "select id, id as kind, int(id % 4) as part from range(0, 100, 1, 2)"
"""The column `kind` has the name of the one by which rows are counted."""
SOURCE = "using (select id from range(90, 110)) s on t.id = s.id"
NEW = "select id, 0L, 1 from range(200, 207)"
STATEMENTS = [
    # statement, (inserted, updated, deleted, total)
    (f"create or replace table t LAYOUT as {ROWS}", (100, 0, 0, 100)),
    ("update t set kind = -1 where id between 10 and 19 or nullif(id, id) > 0", (0, 10, 0, 10)),
    ("update t set kind = 0 where id < 0", (0, 0, 0, 0)),
    ("update t set kind = kind", (0, 100, 0, 100)),
    ("update t set kind = 7 where id in (select id from t order by id limit 3)", (0, 3, 0, 3)),
    ("delete from t where id % 10 = 5 and id < 50", (0, 0, 5, 5)),
    ("delete from t where id in (select id + 1 from t where id < 2)", (0, 0, 2, 2)),
    (
        f"merge into t {SOURCE} when matched and s.id < 93 then delete when matched and s.id < 97 then update set kind = 1"
        " when not matched and s.id < 105 then insert (id, kind, part) values (s.id, 0, 0)"
        " when not matched by source and t.id = 0 then delete when not matched by source and t.id < 5 then update set kind = 2",
        (5, 6, 4, 15),
    ),
    (
        f"merge into t {SOURCE} when not matched then insert (id, kind, part) values (s.id, 0, 0)",
        (8, 0, 0, 8),
    ),
    (f"merge into t {SOURCE} when matched and t.id >= 100 then delete", (0, 0, 10, 10)),
    (f"insert into t replace where id >= 90 {NEW}", (7, 0, 10, 7)),
    ("insert into t select id, id, 2 from range(0, 3000, 1, 2)", (3000, 0, 0, 3000)),
    ("insert into t select * from t where id < 0", (0, 0, 0, 0)),
    (f"insert overwrite t {ROWS}", (100, 0, 3089, 100)),
    ("truncate table t", (0, 0, 100, 100)),
    ("drop table t purge", None),
]


def counts(context, text, protocol="rest"):
    outcome = send(context, protocol, text, 1, uuid4().hex)
    assert outcome["kind"] == "finished", outcome["error"]
    found = json.loads(outcome["result"]).get("affectedRows")
    return found and tuple(found[kind] for kind in ("inserted", "updated", "deleted", "total"))


@pytest.mark.parametrize(("protocol", "layout"), [("rest", "partitioned by (part)"), ("jdbc", "")])
def test_each_kind_of_write_reports_its_rows(context, protocol, layout):
    found = [(text, counts(context, text.replace("LAYOUT", layout), protocol)) for text, _ in STATEMENTS]
    assert found == STATEMENTS


def test_small_inserts_report_their_rows_also_with_a_kept_plan(context):
    context.sql("create table small (id int)")
    for rows in (1, 3, 2):
        assert counts(context, "insert into small values " + ", ".join(["(1)"] * rows)) == (rows, 0, 0, rows)


def test_partitions_are_counted_whether_or_not_they_share_files(context):
    context.sql(f"create table parts partitioned by (part) as {ROWS}")
    overwrite = "insert overwrite parts partition (part = 1) values (1, 1), (2, 2)"
    assert counts(context, overwrite) == (2, 0, 25, 2)
    context.sql("insert into parts values (0, 0, 1), (0, 0, 2), (0, 0, 3)")
    assert counts(context, overwrite) == (2, 0, 3, 2)
    with context.only_files("parts"):
        assert counts(context, "delete from parts where part = 0") == (0, 0, 25, 25)
    context.sql("insert into parts values (0, 0, 1), (0, 0, 2)")
    assert counts(context, "truncate table parts partition (part = 1)") == (0, 0, 3, 3)
    context.sql(
        "create table days options (partitionOverwriteMode 'dynamic') partitioned by (part) as table parts",
        "insert into days values (0, 0, 2), (0, 0, 3)",
    )
    assert counts(context, "insert overwrite days values (5, 5, 2)") == (1, 0, 28, 1)


def test_a_large_merge_into_a_clustered_table_is_counted_after_its_shuffle(context):
    rows = "select id, sha2(string(id), 256) text from range({}, {}, 1, 2)"
    assert counts(
        context,
        f"create table large tblproperties (clusteringColumns '[[\"id\"]]') as {rows.format(0, 40000)}",
    ) == (40000, 0, 0, 40000)
    clauses = "when matched and s.id % 4 = 0 then delete when matched then update set text = uuid()"
    merge = f"merge into large t using ({rows.format(10000, 45000)}) s on t.id = s.id {clauses} when not matched then insert *"
    assert counts(context, merge) == (5000, 22500, 7500, 35000)


def test_statements_with_other_targets_report_no_count(context):
    context.sql("create table in_files (id long) using parquet", "create table several (id long)")
    assert counts(context, "insert into in_files values (1)") is None
    assert (
        counts(context, "from range(2) insert into several select id insert into several select id") is None
    )
    assert counts(context, "alter table several add column n int") is None


def test_an_update_and_its_count_share_one_evaluation_of_the_condition(context):
    """A function may give another result each time. The other evaluation finds the files."""
    context.sql("create table asked as select id, 0 as n from range(0, 100, 1, 1)")
    body = """
    calls = spark.sparkContext.accumulator(0)
    spark.udf.register("is_low", lambda id: calls.add(1) or id < 50, "boolean")
    spark.sql("update asked set n = 5, id = -id where is_low(id)")
    return calls.value"""
    assert context.python(body) == 200


@NEEDS_SPARK_4
def test_writes_with_new_columns_or_a_version_are_counted(context):
    context.sql("create table grown as select id from range(0, 10, 1, 1)")
    insert = "insert into grown with (txnAppId 'a', txnVersion 1) values (20)"
    assert [counts(context, insert) for _ in range(2)] == [(1, 0, 0, 1), (0, 0, 0, 0)]
    merge = (
        "merge with schema evolution into grown t using (select id, 'new' kind from range(8, 13)) s on t.id = s.id"
        " when matched and s.id = 8 then delete when matched then update set * when not matched then insert *"
    )
    assert counts(context, merge) == (3, 1, 1, 5)
    assert context.sql("select count(*), count(kind) from grown") == [[13, 4]]
