"""Retries of statements and jobs that write to tables. Every first attempt runs in one driver, and every retry in the next."""

import json

import pytest

from jobserver.model import SqlQuery
from jobserver.model.jobs.operations import JDBC, Operation

pytestmark = [pytest.mark.spark35, pytest.mark.sample]

STORED = [
    "drop table if exists {t}",
    "create table {t}_old as select id, 0 as n from range(0, 3, 1, 1)",
    "alter table {t}_old rename to {t}",
    "insert into {t} values (3, 0)",
    "with more as (select 4, 0) insert into {t} select * from more",
    "insert overwrite {t} select id, n + 1 from {t}",
    "update {t} set n = n + 10",
    "delete from {t} where id = 0",
    "merge into {t} t using (select 1 as id) s on t.id = s.id when matched then update set n = n + 100",
    "alter table {t} add column note string",
    "create table {t}_gone like {t}",
    "create or replace table {t}_gone (id int)",
    "truncate table {t}_gone",
    "drop table {t}_gone",
    "undrop table {t}_gone",
    "drop table {t}_gone purge",
]
ROWS = [[1, 111, None], [2, 11, None], [3, 11, None], [4, 11, None]]
OTHER = [
    "create table files (id long) using parquet",
    "insert into files values (1)",
    "from range(1) insert into several select id insert into several select id + 1",
]
JOBS = {
    "by_sql": "spark.sql('create table {t} as select 0L as id'); spark.sql('insert into {t} values (1)')",
    "if_missing": "spark.sql('create table if not exists {t} (id long)'); spark.range(2).write.insertInto('{t}')",
    "saved": "spark.range(2).write.saveAsTable('{t}')",
    "appended": "[spark.range(n, n + 1).write.mode('append').saveAsTable('{t}') for n in (0, 1)]",
    "overwritten": "spark.range(1).write.mode('overwrite').saveAsTable('{t}'); spark.sql('insert into {t} values (1)')",
    "streamed": "spark.sql('create table if not exists {t} (id long)'); "
    "spark.readStream.format('rate-micro-batch').option('rowsPerBatch', 1).load().writeStream.trigger(once=True)"
    ".foreachBatch(lambda rows, _: rows.selectExpr(str(env.attempt - 1)).write.insertInto('{t}')).start().awaitTermination()",
    "guarded": "spark.catalog.tableExists('{t}') or spark.range(env.attempt).write.saveAsTable('{t}')",
    "qualified": "spark.catalog.tableExists('{t}', 'default') or spark.range(env.attempt).write.saveAsTable('{t}')",
    "listed": "'{t}' in [t.name for t in spark.catalog.listTables()] or spark.range(env.attempt).write.saveAsTable('{t}')",
    "scratch": "[spark.sql(text) for text in ('create table part (id long)', 'insert into part values (0), (1)', "
    "'create table {t} as table part', 'drop table part')]",
    "shared": "spark.range(1).write.saveAsTable('{t}')",
}
REFUSED_JOBS = {
    "shared_appends": "spark.sql('create table {t} (id long)'); spark.sql('insert into {t} values (0)')",
    "branching": "spark.range(2).write.mode('append' if env.attempt > 1 else 'error').saveAsTable('{t}')",
}


def send(context, protocol, text, attempt, job=""):
    """Returns the outcome, which is not acknowledged."""
    job = job or f"job-{abs(hash(text))}"
    order = {"main_class": "sql", "config": "{}", **SqlQuery(text).fields()}
    if protocol == "jdbc":
        details = {
            "user": "ann",
            "state": {"version": 0, "settings": {}, "schema": []},
            "settings": {},
            "effect": "write",
        }
        order = {"main_class": JDBC, "config": json.dumps(Operation("connection", text, details).config())}
    assert context.driver.client.ask("run", job_id=job, attempt=attempt, binaries=[], **order)["ok"]
    return context.driver.client.event("finished", job, 90)


def results(context, protocol, statements, table, attempt):
    outcomes = {text: send(context, protocol, text.format(t=table), attempt) for text in statements}
    assert not {text: one["error"]["message"] for text, one in outcomes.items() if one["kind"] != "finished"}
    assert "earlier attempt" not in str([one.get("warnings") for one in outcomes.values()])
    return [
        [json.loads(one["result"]).get(key) for key in ("schema", "rows", "affectedRows")]
        for one in outcomes.values()
    ]


def run_job(context, name, attempt):
    source = f"def run(spark, env, config): {(JOBS | REFUSED_JOBS)[name].format(t=name)}"
    return context.driver.client.event(
        "finished", context.driver.start(source, job=name, attempt=attempt), 90
    )


@pytest.fixture(scope="module")
def context(context):
    context.sql("create table several (id long)")
    context.first = {
        protocol: results(context, protocol, STORED[1:], protocol, 1) for protocol in ("rest", "jdbc")
    }
    results(context, "rest", OTHER, "", 1)
    for name in JOBS | REFUSED_JOBS:
        assert run_job(context, name, 1)["error"] is None
    context.sql("insert into shared values (1)", "insert into shared_appends values (1)")
    context.fail_over()
    return context


@pytest.mark.parametrize("protocol", ["rest", "jdbc"])
def test_the_retry_of_a_committed_statement_only_returns_its_result(context, protocol):
    assert results(context, protocol, STORED[1:], protocol, 2) == context.first[protocol]
    assert [each[2]["total"] for each in context.first[protocol][2:8]] == [1, 1, 5, 5, 1, 1]
    assert context.sql(f"table {protocol}") == ROWS


def test_the_retry_of_an_uncommitted_statement_runs_it(context):
    results(context, "rest", STORED, "fresh", 2)
    assert context.sql("table fresh") == ROWS


def test_other_writes_never_run_twice(context):
    retries = [send(context, "rest", text, 2) for text in OTHER]
    unrecorded = [*OTHER[1:], "drop table files", "create table alike like files"]
    retries += [send(context, "jdbc", text, 2, f"unrecorded-{n}") for n, text in enumerate(unrecorded)]
    for outcome in retries:
        assert "may have written data" in outcome["error"]["message"]
    assert context.results("table files", "table several") == [[[1]], [[0], [1]]]


@pytest.mark.matrix
@pytest.mark.parametrize("name", JOBS)
def test_a_retried_job_creates_its_table_again_without_losing_or_repeating_rows(context, name):
    assert run_job(context, name, 2)["error"] is None
    assert context.sql(f"table {name}") == [[0], [1]]
    assert "ALREADY_EXISTS" in context.error(f"create table {name} (id long)")


@pytest.mark.parametrize("name", REFUSED_JOBS)
def test_a_retried_job_fails_if_it_would_have_to_lose_or_repeat_rows(context, name):
    assert "It is not retried" in run_job(context, name, 2)["error"]["message"]
    assert context.sql(f"table {name}") == [[0], [1]]
