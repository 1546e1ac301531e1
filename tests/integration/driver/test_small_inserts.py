"""Small inserts store what Spark stores in a Parquet table, and fail as it does, with and without the plan of an earlier one."""

import json
import re

import pytest

from jobserver.model.jobs.loads import LOAD, UPLOADED_FILE, UPLOADS
from tests.integration.harness.inserts import outcome, start

pytestmark = [pytest.mark.spark35, pytest.mark.sample]

COLUMNS = """i tinyint, l bigint default 7, f float, n decimal(6, 2), s string default 'none', v varchar(3), c char(3),
    b boolean, d date, t timestamp, z timestamp_ntz, x binary, a array<struct<at: timestamp>>, m map<string, int>"""
PLANNED = [
    ("(i, l, f) values (1, 5000000000, 1.1), (-128, -2147483648, 1e-3), (null, 3L, -0.0)", None),
    ("(n, s, b) values (1.005, 1.50, TRUE), (12, 0.001, false) ;", None),
    (r"(s, v, c) values ('it''s', 'ab   ', 'é'), ('a\'), (\n', '', null), ('?:x😀', '--', '/*')", None),
    (
        "(d, t, z, x) values (date '1000-01-01', timestamp '1500-01-01 01:02:03.456789', date'2024-02-29', x'00ff')",
        None,
    ),
    (
        "(s, t, z) values (timestamp '2024-03-31 02:30:00+05:00', date '2024', timestamp_ntz '2024-1-1 1:2')",
        None,
    ),
    ("(l, f, s, b, d) values (?, ?, ?, ?, ?)", [2**40, 0.1, "it's ?", True, None]),
    ("(i, l, s) values (:a, :a, :b)", {"a": 3, "b": 1e20}),
    ("(i, v, n) values (1, 'a', 1)", None),
]
OTHERS = [
    ("(i, v, n) values (1 + 1, upper('a'), default)", None),
    ("(i, v, n) values (1, 'a', 1), (2, 'b', 2) limit 1", None),
    ("(a, m) values (array(named_struct('at', timestamp '1500-01-01')), map('k', 1))", None),
    ("(i, s) select 1, 'selected'", None),
    ("(i, l, s) values (:a, :a, :b)", {"a": 3, "b": "back\\slash"}),
]
INVALID = [
    "(1, 'a', 1), (128, 'a', 1)",
    "(1, 'long', 1)",
    "(1, 'a', 10000)",
    "('1', 'a', 1)",
    "(1, 'a', 1), (1)",
    "(1, 'a', ?)",
    "(1, 'a', 1),",
]


def spark_work(context, groups="insert-"):
    """How many Spark jobs have run in these job groups, and how many INSERT commands Spark has run."""
    return context.python(
        """
    scala = spark.sparkContext._jsc.sc()
    scala.listenerBus().waitUntilEmpty()
    jobs = scala.statusStore().jobsList(None)
    queries = spark._jsparkSession.sharedState().statusStore().executionsList()
    return [
        sum(config["groups"] in jobs.apply(at).jobGroup().toString() for at in range(jobs.size())),
        sum("InsertIntoDataSource" in queries.apply(at).physicalPlanDescription() for at in range(queries.size())),
    ]""",
        groups=groups,
    )


def test_rows_and_errors_are_those_of_a_parquet_table(context):
    def run(table, cases):
        return [outcome(context, f"insert into {table} {text}", args) for text, args in cases]

    context.sql(f"create table ours ({COLUMNS})", f"create table plain ({COLUMNS}) using parquet")
    first = run("ours", PLANNED + OTHERS)
    assert run("ours", OTHERS) == first[len(PLANNED) :]
    jobs, commands = spark_work(context)
    assert run("ours", PLANNED) == first[: len(PLANNED)]
    assert (jobs, commands > 0, spark_work(context)) == (0, True, [0, commands])
    invalid = [(f"(i, v, n) values {rows}", None) for rows in INVALID]
    assert run("ours", invalid) == run("plain", invalid)
    # Spark 3.5 cannot write to a Parquet table if the statement omits a CHAR or VARCHAR column.
    as_strings = re.sub(r"\w*char\(3\)", "string", COLUMNS)
    context.sql(f"create table strings ({as_strings}) using parquet")
    context.python(
        """
    for kind in ("datetime", "int96"):
        spark.conf.set(f"spark.sql.parquet.{kind}RebaseModeInWrite", "CORRECTED")
    for text, args in json.loads(config["cases"]):
        spark.sql(f"insert into {'plain' if 'v, c' in text else 'strings'} {text}", args)
import json""",
        cases=json.dumps(PLANNED + OTHERS),
    )
    ours, plain, strings = context.results(
        *(f"select to_json(struct(*)) from {table}" for table in ("ours", "plain", "strings"))
    )
    assert ours == sorted((plain + strings) * 2, key=str)


def test_a_plan_follows_the_table_and_keeps_no_time(context):
    for change, default in (
        ("create table changing (id int, n long default 1)", 1),
        ("alter table changing alter column n set default 2", 2),
        ("drop table changing; create table changing (id int, n long default 3) using parquet", 3),
    ):
        context.sql(*change.split(";"), "truncate table changing")
        for row in range(3):
            outcome(context, f"insert into changing (id) values ({row})")
        assert context.sql("table changing") == [[row, default] for row in range(3)]
    context.sql("create table clocked (id int, at timestamp default current_timestamp())")
    for row in range(3):
        outcome(context, f"insert into clocked (id) values ({row})")
    assert context.sql("select count(distinct at) from clocked") == [[3]]


def test_a_plan_checks_the_current_constraints(context):
    def insert(value):
        return outcome(context, f"insert into limited values ({value})")

    context.sql("create table limited (n int)")
    stored = [insert(1), insert(2)]
    context.sql("alter table limited add constraint small check (n between 1 and 8)")
    assert "CHECK_CONSTRAINT_VIOLATION" in str(insert(9))
    first, work = insert(3), spark_work(context)
    assert ([first, insert(4)], spark_work(context)) == (stored, work)
    assert "CHECK_CONSTRAINT_VIOLATION" in str(insert(9))
    assert context.sql("table limited") == [[1], [2], [3], [4]]


def test_a_jdbc_session_has_plans_with_its_own_settings(context):
    context.sql("create table zoned (at timestamp)")

    def run():
        return [
            outcome(context, "insert into zoned values (timestamp '1970-01-01')", zone=zone)
            for zone in ("UTC", "-01:00")
        ]

    first, work = run(), spark_work(context)
    assert (run(), spark_work(context)) == (first, work)
    assert context.sql("select unix_seconds(at) from zoned") == [[0], [0], [3600], [3600]]


def test_a_small_appended_load_runs_no_spark_job(context):
    line = b'{"id": 1, "name": "a", "at": "2024-01-01T00:00:00+01:00", "day": "1500-01-01", "tags": [{"n": 1.5}]}\n'
    for job in ("first-load", "second-load"):
        context.driver.files.write_new(f"{UPLOADS}/{job}/{UPLOADED_FILE}", line)
        config = json.dumps(
            {"name": "loaded", "file": "rows.jsonl", "upload": job, "options": {"append": True}}
        )
        context.driver.client.ask("run", job_id=job, attempt=1, binaries=[], main_class=LOAD, config=config)
        assert context.driver.outcome(job)["error"] is None
    first, second = context.sql("select to_json(struct(*)) from loaded")
    assert (second, spark_work(context, "second-load")[0]) == (first, 0)


@pytest.mark.parametrize(
    ("line", "cause"), [(b'{"id": 0}', "CHECK_CONSTRAINT"), (b'{"id": 1, "new": 1}', "drop them first")]
)
def test_a_load_cannot_evade_a_constraint(context, line, cause):
    job = f"load-{len(line)}"
    context.sql(
        "create or replace table filled (id long)", "alter table filled add constraint c check (id > 0)"
    )
    context.driver.files.write_new(f"{UPLOADS}/{job}/{UPLOADED_FILE}", line)
    config = json.dumps({"name": "filled", "file": "rows.jsonl", "upload": job, "options": {"append": True}})
    context.driver.client.ask("run", job_id=job, attempt=1, binaries=[], main_class=LOAD, config=config)
    assert cause in context.driver.outcome(job)["error"]["message"]
    assert context.sql("table filled") == []


def test_concurrent_inserts_are_applied_once_across_a_failover(context):
    context.sql("create table once (id int)")
    for _ in range(20):
        outcome(context, "insert into once values (-1)")
    texts = {f"once-{row}": f"insert into once values ({row})" for row in range(30)}
    for job, text in texts.items():
        start(context, text, job=job)
    context.driver.client.event("finished", "once-5")
    context.fail_over()
    for job, text in texts.items():
        outcome(context, text, job=job, attempt=2)
    assert sorted(context.sql("table once")) == [[-1]] * 20 + [[row] for row in range(30)]
