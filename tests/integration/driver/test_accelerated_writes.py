"""Statements and jobs whose rows the accelerator computes. The same statements without it are the oracle."""

import pytest

from jobserver.jvm.build import accelerator_jar
from tests.integration.harness.driver_client import LIMIT, eventually
from tests.integration.harness.table_context import JOB, Context

pytestmark = [
    pytest.mark.spark35,
    pytest.mark.extended("test_stored_edge_values_equal_those_that_spark_writes"),
]
OFF = "set spark.jobserver.accelerator = false"
REWRITES = "it rewrites the files that have a matching row"


@pytest.fixture(scope="module")
def context(java, tmp_path_factory):
    accelerator_jar(java)
    made = Context(tmp_path_factory.mktemp("accelerated-writes"))
    made.sql(
        "create table source as select id, id % 3 k, concat('s', id) s from range(0, 12, 1, 3)",
        "create table big as select id, id % 2 k from range(200000)",
    )
    yield made
    made.process.stop()


def engine_of(context, *statements):
    event = context.driver.run(JOB, "job:run", statements=statements)
    assert event["kind"] == "finished", event["error"]["message"]
    return event["engine"]["accelerated"], list(event["engine"]["reasons"])


def same_as_spark(context, statement):
    """Runs a statement on the tables `ours` and `sparks`, and returns the engine of the former."""
    engine = engine_of(context, statement.format("ours"))
    assert context.sql(OFF, statement.format("sparks"), "table sparks") == context.sql(OFF, "table ours")
    return engine


def scratch_files(context):
    return list(context.process.folder.glob("local/*/accelerator-*/write*"))


def test_inserts_have_sparks_casts_and_errors(context):
    columns = (
        "(n tinyint not null, v varchar(3), c char(4), p struct<x: bigint>, d decimal(20, 2) default 1.5)"
    )
    context.sql(*(f"create or replace table {name} {columns}" for name in ("ours", "sparks")))
    insert = "insert into {} (n, v, c, p) select %s, struct(k) from source"
    assert same_as_spark(context, insert % "id, s, s") == (1, [])
    same_as_spark(context, insert % "id, s || '   ', s")
    for values, error in [
        ("id * 100, s, s", "CAST_OVERFLOW_IN_TABLE_INSERT"),
        ("id, s || 'x', s", "EXCEED_LIMIT_LENGTH"),
    ]:
        assert error in context.error(insert.format("ours") % values)
    assert context.sql("select count(*) from ours") == [[24]]
    assert not scratch_files(context)


def test_inserts_meet_check_constraints(context):
    for name in ("ours", "sparks"):
        context.sql(
            f"create or replace table {name} (id bigint, s string)",
            f"alter table {name} add constraint small check (id between 0 and 11)",
            f"alter table {name} add constraint named check (s like 's%')",
        )
    assert same_as_spark(context, "insert into {} select nullif(id, 3), s from source") == (1, [])
    assert same_as_spark(context, "insert into {} select max(id), min(s) from source group by k") == (1, [])
    for query, error in [("id + 1, s from source", " - id : 12"), ("1, 'x' || max(s) from source", "named")]:
        assert error in context.error(f"insert into ours select {query}")
    assert context.sql("select count(*) from ours") == [[15]]
    assert not scratch_files(context)


def test_row_changes_rewrite_only_the_files_that_the_accelerator_finds(context):
    for name in ("ours", "sparks"):
        context.sql(f"create or replace table {name} as select id, 0 v from range(0, 20, 1, 5)")
    context.sql("select sum(v) from ours")
    files = "select distinct _metadata.file_name from ours"
    for statement, replaced in [
        ("delete from {} where id in (3, 4)", 2),
        ("update {} set v = 1 where id = (select max(id) from source)", 1),
        ("delete from {} where id - 17 in (select k from source)", 1),
        ("delete from {} where id > 99", 0),
        (
            "merge into {} t using (select * from values (12L, 5), (50L, 6) v(id, v)) s on t.id = s.id "
            "when matched then update set * when not matched then insert *",
            1,
        ),
    ]:
        before = context.sql(files)
        assert REWRITES in same_as_spark(context, statement)[1], statement
        after = context.sql(files)
        assert sum(each not in after for each in before) == replaced, statement
    assert (
        REWRITES
        not in same_as_spark(
            context, "delete from {} where id in (select id from source order by id limit 2)"
        )[1]
    )


def test_a_long_write_lets_queries_run_and_stops_with_its_job(context):
    endless = (
        "create table pairs as select a.id from big a join big b on a.k = b.k and (a.id + b.id) % 999983 = 5"
    )
    job = context.driver.start(JOB, "job:run", statements=[endless])
    assert eventually(lambda: scratch_files(context), LIMIT)
    assert engine_of(
        context, "insert into big select max(id) + 1, 0 from big", "select sum(id) from big"
    ) == (2, [])
    assert scratch_files(context)
    assert context.driver.client.ask("kill", job_id=job, attempt=1)["ok"]
    assert context.driver.outcome(job)["kind"] == "killed"
    assert eventually(lambda: not scratch_files(context), 10)
    assert "TABLE_OR_VIEW_NOT_FOUND" in context.error("table pairs")
    assert not list(context.checkpoint.glob("objects/pairs*/**/*.parquet"))


def test_tables_views_and_named_dataframes_survive_a_failover(context):
    summary = "select k, count(distinct s) n, median(id) m from source group by k"
    assert engine_of(context, f"create table created as {summary}") == (1, [])
    assert engine_of(context, f"create materialized view viewed as {summary}") == (1, [])
    job = (
        f"def run(spark, env, config):\n    env.named_objects.update('named', lambda: spark.sql('{summary}'))"
    )
    assert context.driver.run(job, "job:run")["engine"]["accelerated"] == 1
    context.fail_over()
    _, expected, *found = context.results(OFF, summary, "table created", "table viewed", "table named")
    assert found == [expected] * 3
