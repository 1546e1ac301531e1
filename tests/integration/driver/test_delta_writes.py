"""Writes that add columns, and writes with txnAppId and txnVersion."""

import json
from importlib.metadata import version

import pytest

from tests.integration.harness.driver_client import LIMIT, eventually
from tests.integration.harness.table_context import JOB
from tests.table_sequences import evolution

pytestmark = [pytest.mark.spark35, pytest.mark.matrix]
SAMPLE = pytest.mark.sample

SPARK = tuple(map(int, version("pyspark").split(".")[:2]))
NEEDS_SPARK_4 = pytest.mark.skipif(SPARK < (4, 0), reason="Spark 3.5 has no WITH SCHEMA EVOLUTION")
CREATE = "create or replace table t as select 1 id, named_struct('a', 1) p"
PRELUDE = """
    sql = spark.sql

    def add(query, mode="append", table="t", **options):
        sql(f"select {query}").write.saveAsTable(table, mode=mode, **options)

    def evolve(query, mode="append", **options):
        add(query, mode, mergeSchema=True, **options)

    def once(number, mode="append", app="a", condition="true", **options):
        add(f"{number} id where {condition}", mode, "once", txnAppId=app, txnVersion=number, **options)
"""


def source(body):
    return f"def run(spark, env, config):{PRELUDE}\n    {body}"


def report(context, body, **config):
    """The error or else the warnings of Python code."""
    event = context.driver.run(source(body), **config)
    return (
        " ".join(event.get("warnings") or [])
        if event["kind"] == "finished"
        else f"error: {event['error']['message']}"
    )


def columns(context, table="t"):
    return context.python(
        f" return ' '.join(field.simpleString() for field in spark.table('{table}').schema)"
    )


def operations(context):
    return [row[1] for row in sorted(context.sql("describe history t"))]


@SAMPLE
def test_a_generated_sequence_gives_the_columns_and_rows_of_delta_lake(context):
    steps = evolution.generate(0, merges=SPARK >= (4, 0))
    found = context.driver.value(evolution.JOB, format="jobserver", steps=steps)
    for step, ours, theirs in zip(steps, found, json.loads(evolution.SAMPLE.read_text()), strict=False):
        assert ours == theirs, step


@SAMPLE
def test_a_failed_write_adds_no_column(context):
    context.sql("create or replace table t (id int not null, p struct<a int>, s varchar(2), d int default 7)")
    assert report(context, "evolve('1 id')") == ""
    for query, error in [
        ("2 id, int(raise_error('broken')) x", "broken"),
        ("named_struct('b', 1) p, 5 x", "ull"),
        ("2 id, 'long' s, 5 x", "EXCEED_LIMIT_LENGTH"),
        ("2 id, 5 x, 6 X", "occurs twice"),
        ("2 id, 5 p, 6 x", "CANNOT_SAFELY_CAST"),
    ]:
        assert error in report(context, f"evolve({query!r})")
    assert "Set mergeSchema" in report(context, "add('2 id, 5 x', 'overwrite', overwriteSchema=False)")
    by_position = (
        "sql('select 2, struct(1 b, 2 a), null, 3').write.option('mergeSchema', True).insertInto('t')"
    )
    assert "name of an existing one" in report(context, by_position)
    assert "cannot hold all values of double" in report(context, "evolve('2.5D id', 'overwrite')")
    assert "true or false" in report(context, "add('2 id', mergeSchema='yes')")
    assert columns(context) == "id:int p:struct<a:int> s:string d:int"
    assert context.sql("table t") == [[1, None, None, 7]]


def test_a_missing_column_gets_a_default_that_calls_a_function(context):
    context.sql("create or replace table t (id int, s string default upper('a'), at timestamp default now())")
    assert report(context, "evolve('1 id', 'overwrite'); evolve('2 id, 5 x')") == ""
    assert context.sql("select id, s, at <= now(), x from t") == [[1, "A", True, None], [2, "A", True, 5]]


def test_a_write_with_new_columns_meets_the_constraints(context):
    context.sql(CREATE, "alter table t add constraint positive check (id > 0 and p.a > 0)")
    writes = ["evolve('0 id, 5 x')", """evolve("2 id, named_struct('b', 1, 'a', 0) p", 'overwrite')"""]
    if SPARK >= (4, 0):
        merge = "merge with schema evolution into t using (select 0 id, 5 x) on false when not matched then insert *"
        writes.append(f"sql({merge!r})")
    for write in writes:
        assert "CHECK_CONSTRAINT_VIOLATION" in report(context, write)
    assert columns(context) == "id:int p:struct<a:int>"
    assert report(context, """evolve("2 id, named_struct('b', 1) p", 'overwrite')""") == ""
    assert "CHECK_CONSTRAINT_VIOLATION" in report(context, "evolve('0 id')")


@NEEDS_SPARK_4
def test_a_merge_adds_the_assigned_columns_only_when_it_commits(context):
    rows = "with u as (select 1 id, 5 x, 6 y, named_struct('b', 7, 'c', 8) p)"
    merge = f"{rows} merge with schema evolution into t using u on t.id = u.id when matched then update set"
    context.sql(CREATE, f"explain {merge} *")
    assert "broken" in context.error(f"{merge} x = raise_error('broken')")
    assert "`z`" in context.error(f"{merge} z = 1")
    assert "`missing`" in context.error(f"{merge} *".replace("using u", "using missing u"))
    assert columns(context) == "id:int p:struct<a:int>"
    assert context.sql(f"{merge} t.x = u.y, p.c = u.p.c", "table t") == [[1, [1, 8], 6]]
    assert columns(context) == "id:int p:struct<a:int,c:int> x:int"


@NEEDS_SPARK_4
@pytest.mark.parametrize(("value", "total"), [("u.x", 7), ("u.p.b", 8)])
def test_the_files_that_a_merge_leaves_get_the_new_columns(context, value, total):
    rows = "select id, named_struct('a', id) p, sha2(string(id), 512) s from range(0, 80000, 1, 4)"
    merge = (
        "merge with schema evolution into t using (select 5 id, 7 x, named_struct('b', 8) p) u on t.id = u.id"
    )
    context.sql(
        f"create or replace table t as {rows}", f"{merge} when matched then update set {value[2:]} = {value}"
    )
    query = f"select count(*), sum(p.a), sum({value[2:]}), count_if({value[2:]} is null) from t"
    expected = [[80000, 80000 * 79999 // 2, total, 79999]]
    assert context.sql(query) == context.sql("set spark.jobserver.accelerator = false", query) == expected


@pytest.mark.skipif(SPARK < (4, 2), reason="Spark 4.2 has added the clause to INSERT")
def test_an_insert_takes_the_clause_too(context):
    insert = "insert with schema evolution into t by name select 2 id, 5 x"
    context.sql(CREATE, f"explain {insert}")
    assert columns(context) == "id:int p:struct<a:int>"
    assert context.sql(insert, "table t") == [[1, [1], None], [2, None, 5]]


def test_views_partitions_and_the_history_are_as_after_alter_table(context):
    context.sql(
        "drop table if exists t purge",
        "create table t partitioned by (day) as select 1 id, named_struct('a', 1) p, 1 day",
        "create materialized view total as select sum(id) n from t",
        "create materialized view everything as select * from t",
    )
    assert "would break the materialized view everything" in report(context, "evolve('2 day, 2 id, 5 x')")
    before = context.sql("drop materialized view everything") or operations(context)
    assert report(context, "evolve('2 day, 2 ID, 5 x')") == ""
    assert (context.sql("table total"), len(operations(context))) == ([[3]], len(before))
    assert report(context, """evolve("2 day, 4 id, named_struct('b', 2) p")""") == ""
    assert (context.sql("table total"), len(operations(context))) == ([[7]], len(before) + 1)
    assert "CHANGE COLUMNS" in operations(context)
    assert columns(context) == "id:int p:struct<a:int,b:int> x:int day:int"
    assert context.sql("show partitions t") == [["day=1"], ["day=2"]]
    by_position = "sql('select *, 1 y from t').write.option('mergeSchema', True).insertInto('t')"
    assert "partition columns stay last" in report(context, by_position)
    context.sql("drop materialized view total")


@pytest.mark.skipif(SPARK < (4, 0), reason="Spark 3.5 has no options in INSERT")
@pytest.mark.parametrize(
    ("other", "error", "rows"),
    [
        ("5 x", "", [[1, [1], None], [2, None, 6], [3, None, 5]]),
        ("5 y", "", [[1, [1], None, None], [2, None, None, 6], [3, None, 5, None]]),
        ("'text' x", "got other columns", [[1, [1], None], [3, None, "text"]]),
        ("named_struct('b', 2) p", "got other columns", [[1, [1, None]], [3, [None, 2]]]),
    ],
)
def test_a_write_succeeds_or_fails_clearly_if_another_adds_columns_after_its_analysis(
    context, other, error, rows
):
    context.sql(CREATE)
    body = f"""
    session = spark._jsparkSession
    text = "insert into t with (mergeSchema = true) by name select 2 id, 6 x"
    later = spark._jvm.org.apache.spark.sql.execution.CommandExecutionMode.SKIP()
    write = session.sessionState().executePlan(session.sessionState().sqlParser().parsePlan(text), later)
    write.analyzed()
    evolve("3 id, {other}")
    write.executedPlan().executeCollect()
    """
    found = report(context, body)
    assert error in found if error else not found
    assert context.sql("table t") == rows


def test_appends_continue_while_a_write_with_a_new_field_computes_its_rows(context, tmp_path):
    context.sql(CREATE)
    gate = tmp_path / "gate"
    body = f"""spark.udf.register("gate", wait, "int"); evolve("2 id, named_struct('b', gate('{gate}')) p")"""
    job = context.driver.start(f"{JOB}\n{source(body)}")
    assert eventually(gate.with_suffix(".reached").exists, LIMIT)
    context.sql("insert into t values (3, named_struct('a', 3))")
    gate.touch()
    assert context.driver.outcome(job)["kind"] == "finished"
    assert context.sql("table t") == [[1, [1, None]], [2, [None, 0]], [3, [3, None]]]


@SAMPLE
def test_a_stream_adds_columns_and_the_readers_of_its_table_continue(context, tmp_path):
    context.sql(
        CREATE,
        "create or replace table news as select 2 id, 5 x, named_struct('b', 2) p",
        "drop table if exists ids",
    )
    body = """
    def copy(rows, table, **options):
        writer = rows.writeStream.options(checkpointLocation=f"{config['folder']}/{table}", **options)
        writer.trigger(availableNow=True).toTable(table).awaitTermination()

    copy(spark.readStream.table("t").select("id"), "ids")
    copy(spark.readStream.table("news"), "t", mergeSchema=config["merges"])
    copy(spark.readStream.table("t").select("id"), "ids")
    """
    assert "INSERT_COLUMN_ARITY_MISMATCH" in report(context, body, folder=str(tmp_path), merges=False)
    assert report(context, body, folder=str(tmp_path), merges=True) == ""
    assert context.results("table t", "table ids") == [[[1, [1, None], None], [2, [None, 2], 5]], [[1], [2]]]
    context.sql("alter table t drop column x", "insert into news values (3, 6, null)")
    body = body.replace('copy(spark.readStream.table("t").select("id"), "ids")', "")
    assert report(context, body, folder=str(tmp_path), merges=True) == ""
    assert context.sql("select id, x from t") == [[1, None], [2, None], [3, 6]]


@SAMPLE
def test_a_version_is_written_once_whatever_happens_to_the_table(context):
    assert report(context, "once(1); once(2, condition='false'); once(1, app='b')") == ""
    assert "already written txnVersion 2" in report(context, "once(1); once(2); once(2, 'overwrite')")
    assert context.sql("table once") == [[1], [1]]
    assert report(context, "once(3, 'overwrite'); once(4, 'overwrite', replaceWhere='id = 4')") == ""
    earliest = min(row[0] for row in context.sql("describe history once"))
    for statements in (
        ["update once set id = 0", "optimize once"],
        ["alter table once rename to moved", "alter table moved rename to once"],
        ["drop table once", "undrop table once"],
        [f"restore once version as of {earliest}"],
        ["create or replace table once as select 9 id"],
    ):
        rows = context.sql(*statements, "table once")
        assert "skipped" in report(context, "once(4); once(1, app='b')")
        assert context.sql("table once") == rows, statements
    assert report(context, "sql('drop table once'); once(4)") == ""


def test_versions_are_refused_where_they_cannot_work(context):
    context.sql("create table files using parquet as select 1 id")
    writer = "sql('select 2 id').write.options(txnAppId='a', txnVersion=1)"
    for end in (
        "insertInto('files')",
        "saveAsTable('files', mode='append')",
        "saveAsTable('files', mode='overwrite')",
        "saveAsTable('other', 'orc')",
    ):
        assert "would ignore the option txn" in report(context, f"{writer}.{end}"), end
    assert context.sql("table files") == [[1]]
    assert "Set both" in report(context, "add('1 id', table='once', txnVersion=1)")
    assert "not negative" in report(context, "once(-1)")
    assert "not negative" in report(context, f"once({2**63})")


def test_a_retried_job_repeats_its_creation_and_keeps_each_version_once(context):
    for job, start in (
        ("plain", "sql('drop table if exists once') if env.attempt == 1 else 0"),
        ("replacing", "sql('create or replace table once (id int)')"),
    ):
        for attempt, last in (1, 6), (2, 7):
            body = source(f"{start}; [once(number, app='{job}') for number in range(5, {last} + 1)]")
            event = context.driver.outcome(context.driver.start(body, job=job, attempt=attempt))
            assert event["kind"] == "finished", event
        assert context.sql("table once") == [[5], [6], [7]]


def test_foreach_batch_stores_each_row_once_through_a_driver_kill(context, tmp_path):
    context.sql("create or replace table news as select 1 id", "drop table if exists once")
    body = """
    def write(rows, number):
        rows.write.saveAsTable("once", mode="append", txnAppId="copy", txnVersion=number)
        wait(config["gate"])

    writer = spark.readStream.table("news").writeStream.option("checkpointLocation", config["folder"])
    writer.foreachBatch(write).trigger(availableNow=True).start().awaitTermination()
    """
    gate = tmp_path / "gate"
    config = {"gate": str(gate), "folder": str(tmp_path / "offsets")}
    context.driver.start(f"{JOB}\n{source(body)}", **config)
    assert eventually(gate.with_suffix(".reached").exists, LIMIT)
    context.fail_over()
    gate.touch()
    for statement in ("select 1", "insert into news values (2)"):
        context.sql(statement)
        context.driver.value(f"{JOB}\n{source(body)}", **config)
    assert context.sql("table once") == [[1], [2]]
