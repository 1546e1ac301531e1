"""Materialized views on real Spark. The oracle is each view's definition, run on a temporary view of the same rows."""

from __future__ import annotations

import itertools
from functools import partial

import pytest

from jobserver.model import SqlQuery
from tests.integration.driver.test_limited_sql import jdbc, rest, rows
from tests.integration.harness.driver_client import eventually

pytestmark = pytest.mark.sample

JOB = '''
from pyspark.sql import functions as F

def rows(spark, first, end):
    return spark.range(first, end, 1, 2).selectExpr(
        "id", "nullif(int(id % 4), 3) k", "cast(nullif(id % 7, 0) / 3 as decimal(9, 2)) price",
        "cast(id / 7 as decimal(25, 6)) wide", "if(id % 11 = 0, double('NaN'), id / 2d) x",
        "timestamp_seconds(id * 5000) at", "array(id, 1) tags", "make_dt_interval(int(id)) span")

def outcome(query):
    try:
        frame = query()
        return [frame.schema.simpleString(), sorted(map(repr, frame.collect()))]
    except Exception as error:
        return "overflow" if "OVERFLOW" in str(error) or "OUT_OF_RANGE" in str(error) else str(error)[:600]

def describe(spark, name):
    return dict(spark.sql(f"describe materialized view {name}").collect())

def compare(spark, env, config):
    """Creates a view, appends to its source, and returns how it was refreshed, its rows, and those of its definition."""
    objects, query = env.named_objects, config["query"]
    objects.update("mv_facts", lambda: rows(spark, 0, 20), force_computation=False)
    if "mv_keys" not in objects.names():
        objects.update("mv_keys", lambda: spark.sql("select * from values (0, 'a'), (1, 'b'), (1, 'c') t(k, label)"))
    spark.sql(f"create materialized view mv_view as {query.format('mv_facts')}")
    try:
        objects.append("mv_facts", rows(spark, 20, 45))
        rows(spark, 0, 45).createOrReplaceTempView("expected")
        found = [outcome(lambda: spark.sql(text)) for text in ("table mv_view", query.format("expected"))]
        return [describe(spark, "mv_view")["last_refresh"], *found]
    finally:
        spark.sql("drop materialized view mv_view")

def modes(spark, env, config):
    env.named_objects.update("mv_facts", lambda: rows(spark, 0, 5))
    try:
        create = "create or replace materialized view mv_mode as "
        return [list(spark.sql(create + query).first()[2:]) for query in config["queries"]]
    finally:
        spark.sql("drop materialized view mv_mode")

def overflow(spark, env, config):
    spark.conf.set("spark.sql.ansi.enabled", config["ansi"])
    big = f"select cast('{config['value']}' as {config['type']}) v"
    env.named_objects.update("mv_big", lambda: spark.sql(big))
    spark.sql("create materialized view mv_sum as select sum(v) total from mv_big")
    results = []
    for values in (big, f"select cast(1 as {config['type']}) v"):
        env.named_objects.append("mv_big", spark.sql(values))
        spark.conf.set("spark.sql.ansi.enabled", not config["ansi"])
        actual = outcome(lambda: spark.table("mv_sum"))
        spark.conf.set("spark.sql.ansi.enabled", config["ansi"])
        results.append([actual, outcome(lambda: spark.sql("select sum(v) total from mv_big"))])
    spark.sql("drop materialized view mv_sum")
    return results

def run(spark, env, config):
    def result(text):
        try:
            return [list(row) for row in spark.sql(text).collect()]
        except Exception as error:
            return str(error)
    return [result(text) for text in config["texts"]]

def numbers(spark, env, config):
    env.named_objects.update(config["name"], lambda: spark.range(3).selectExpr(*config.get("columns", ["id"])))

def get(spark, env, config):
    return env.named_objects.get(config["name"]).first()[0]

def vacuum_beside_reader(spark, env, config):
    import gc, os
    from jobserver.pyspark_compat.handles import release_unused

    def vacuum():
        _, erased, reason = spark.sql("vacuum mv_users").first()
        return {"erased": erased, "reason": reason, "files remain": os.path.exists(folder)}

    spark.sql("insert into mv_users values (-1)")
    reader = spark.table("mv_by_id")
    folder = reader._jdf.queryExecution().analyzed().collectLeaves().head().table().toString().removeprefix("file:")
    spark.sql("delete from mv_users where id = 5")
    held = vacuum()
    del reader
    gc.collect()
    release_unused(spark.sparkContext)
    return [held, vacuum()]

def is_cached(spark, env, config):
    return env.named_objects.get(config["name"]).storageLevel.useMemory

def plan_shape(spark, env, config):
    """Plans a query as if a write had made its view stale just after the query was admitted."""
    spark.sql(config["write"])
    java, frame = spark._jvm, spark.sql(config["text"])._jdf
    field = java.java.lang.Class.forName("jobserver.AcceleratedWrites").getDeclaredField("writes")
    field.setAccessible(True)
    plan = java.jobserver.Reflection.get(field.get(None), "accelerator").shape(frame, frame, config["text"], 0, -1, "{}")
    try:
        plan.translate("{}", "[]", None)
    except Exception as error:
        return [plan.description(), str(error)]

def files_after(spark, env, config):
    spark.sql(config["write"])
    return spark.table(config["view"])._jdf.queryExecution().analyzed().collectLeaves().head().table().toString()

def without_jobs(spark, env, config):
    """Returns whether a query of a stale view was planned on computed rows, its Spark jobs, its rows and those of plain Spark."""
    definition = "select id, k, price, x, count(*) n from {} group by all"
    env.named_objects.update("mv_growing", lambda: rows(spark, 0, 10))
    spark.sql(f"create materialized view mv_stale as {definition.format('mv_growing')}")
    try:
        env.named_objects.append("mv_growing", rows(spark, 10, config["rows"]))
        frame, context = spark.sql(config["text"].format("mv_stale")), spark.sparkContext
        def jobs():
            context._jsc.sc().listenerBus().waitUntilEmpty()
            return set(context.statusTracker().getJobIdsForGroup(context.getLocalProperty("spark.jobGroup.id")))
        before, actual = jobs(), outcome(lambda: frame)
        for _ in range(config.get("repeats", 0)):
            assert outcome(lambda: frame.select("*")) == actual
        started = len(jobs() - before)
        rows(spark, 0, config["rows"]).createOrReplaceTempView("expected")
        expected = outcome(lambda: spark.sql(config["text"].format(f"({definition.format('expected')})")))
        return ["LocalRelation" in frame._jdf.queryExecution().analyzed().toString(), started, actual, expected]
    finally:
        spark.sql("drop materialized view mv_stale")

def read_with_spark(spark, env, config):
    spark.conf.set("spark.jobserver.accelerator", "false")
    return [spark.sql(text).first()[0] for text in config["texts"]]
'''
INCREMENTAL = [
    "select k, count(*) n, count(price), sum(price), avg(price), sum(wide), avg(wide), min(x), max(x), avg(x), avg(id), "
    "sum(span), avg(span), sum(id) filter (where id > 30) / count(*) ratio from {} group by all",
    "select count(*), sum(id), avg(price), max(at) from {} where id < 0",
    "select date_trunc('day', at) day, k + 1, count(*) n from {} group by day, k having n > 2 order by 1, 2 limit 7",
    "with f as (select * from {}) select label, sum(id) from f left join mv_keys using (k) group by rollup(label)",
    "select id, explode(tags) tag from {} where k in (select k from mv_keys) union all select 0, k from mv_keys",
    "select distinct isnan(x) n, k from {}",
    "select k, count(distinct price), count(distinct id % 5, price) filter (where id > 3), sum(id) from {} group by k",
    "select count(distinct if(id < 30, x, -0d * k)), count(distinct label) from {} left join mv_keys using (k)",
]
RECOMPUTED = ["select a.k, count(distinct b.id) from {0} a join {0} b on a.id = b.id + 1 group by 1"]
MODES = {
    "select count(*) from global_temp.mv_facts": ("incremental", "Appends to mv_facts"),
    "select cast(string(at) as timestamp) < '2020-01-01 12:00' from default.mv_facts": (
        "incremental",
        "Appends to mv_facts",
    ),
    "select count(distinct k) from mv_facts": ("incremental", "Appends to mv_facts"),
    "select sum(distinct k) from mv_facts": ("full", "uses sum(DISTINCT ...)"),
    "select k, median(id) from mv_facts group by k": ("groups", "uses median"),
    "select try_sum(id) from mv_facts": ("full", "uses try_sum"),
    "select count(*) from mv_facts group by session_window(at, '2 hours')": ("full", "uses session_window"),
    "select r.id from range(3) r left join mv_facts using (id)": ("full", "LEFT OUTER JOIN"),
    "select (select max(id) from mv_facts) m": ("full", "reads mv_facts in a subquery"),
    "select id from mv_facts where at < now()": ("snapshot", "reads the clock"),
    "select id from mv_facts where at < date'today'": ("snapshot", "reads the clock"),
    "select id from mv_facts where at < 'yesterday'": ("snapshot", "reads the clock"),
    "select id from mv_facts where at < timestamp'12:00'": ("snapshot", "reads the clock"),
    "select rand() r from mv_facts": ("snapshot", "calls rand"),
}


def run(running, *texts):
    return running.value(JOB, texts=texts)


@pytest.mark.parametrize("query", INCREMENTAL + RECOMPUTED, ids=range(len(INCREMENTAL + RECOMPUTED)))
@pytest.mark.extended("test_generated_views.py")
def test_a_view_equals_its_definition_after_an_append(running, query):
    method, actual, expected = running.value(JOB, "job:compare", query=query)
    assert isinstance(expected, list), expected
    assert (method, actual) == ("incremental" if query in INCREMENTAL else "full", expected)


def test_create_says_how_a_view_is_kept_current_and_why(running):
    found = running.value(JOB, "job:modes", queries=list(MODES))
    for (query, (mode, why)), (actual, reason) in zip(MODES.items(), found, strict=True):
        assert (actual, why in reason) == (mode, True), (query, reason)


@pytest.mark.parametrize(
    ("ansi", "kind", "value"), [(True, "bigint", 2**63 - 1), (False, "decimal(38, 0)", 10**38 - 1)]
)
def test_an_overflow_has_the_outcome_of_the_definition_under_the_settings_at_creation(
    running, ansi, kind, value
):
    for actual, expected in running.value(JOB, "job:overflow", ansi=ansi, type=kind, value=str(value)):
        assert actual == expected
        assert (actual == "overflow") == ansi


def test_rows_that_compaction_has_merged_with_seen_rows_are_counted_once(running):
    def shown():
        return running.client.ask("object", name="mv_merged", do="show", seconds=10)["object"]

    running.value(JOB, "job:numbers", name="mv_merged")
    inserts = [f"insert into mv_merged values ({10**power})" for power in range(1, 9)]
    create = "create materialized view mv_total as select sum(id) from mv_merged"
    assert run(running, create, *inserts[:2], "table mv_total", *inserts[2:])[3] == [[113]]
    assert eventually(lambda: shown()["segments"] <= 2, 60)
    assert running.value(JOB, "job:get", name="mv_total") == 111_111_113
    assert ["last_refresh", "incremental"] in run(running, "describe materialized view mv_total")[0]


def test_neither_the_result_cache_nor_a_repeated_shape_returns_a_stale_view(running):
    running.value(JOB, "job:numbers", name="mv_read")
    run(
        running,
        "create materialized view mv_inner as select id from mv_read where id > 0",
        "create materialized view mv_outer as select count(*) n from mv_inner",
    )
    text, shape = "select n from mv_outer", "select n from mv_outer where n < {}"

    def cached():
        return running.client.ask("recall", **SqlQuery(text).fields())["result"]

    def repeats_shape():
        before = running.client.ask("ping")["data"]["accelerator"]["repeated"]
        rows(client(running, shape.format(next(limits)), None))
        return running.client.ask("ping")["data"]["accelerator"]["repeated"] > before

    limits = itertools.count(100)
    for count, client in enumerate((rest, partial(jdbc, session="views")), start=2):
        assert eventually(repeats_shape, 80)
        assert (rows(rest(running, text, None)), bool(cached())) == ([[count]], True)
        rows(client(running, "insert into mv_read values (5)", None))
        assert cached() is None
        assert rows(client(running, shape.format(next(limits)), None)) == [[count + 1]]
        assert rows(rest(running, text, None)) == [[count + 1]]


def test_a_shape_does_not_keep_the_rows_of_a_stale_view(running):
    running.value(JOB, "job:numbers", name="mv_raced")
    run(running, "create materialized view mv_late as select max(id) n from mv_raced")
    text = "select id from mv_raced join mv_late on id = n"
    assert eventually(lambda: "Accelerated" in str(run(running, f"explain {text}")), 80)
    plan, refusal = running.value(
        JOB, "job:plan_shape", write="insert into mv_raced values (7)", text="select sum(n) from mv_late"
    )
    assert '"reads":["mv_late"]' in plan
    assert "a table has changed" in refusal  # no version was given, and the plan has no rows of its own


def test_a_large_view_is_read_before_it_is_stored(running):
    run(
        running,
        "create table mv_many as select id from range(100001)",
        "create materialized view mv_large as select id, count(*) n from mv_many group by id",
    )
    write = "insert into mv_many values (5), (-1)"
    assert "/computed-view-" in running.value(JOB, "job:files_after", write=write, view="mv_large")
    assert run(running, "select count(*), sum(n), max_by(id, n) from mv_large") == [[[100_002, 100_003, 5]]]
    run(running, "drop materialized view mv_large", "drop table mv_many")


def test_a_vacuum_deletes_the_computed_rows_of_a_large_view_or_reports_their_reader(running):
    run(
        running,
        "create table mv_users as select id from range(100001)",
        "create materialized view mv_by_id as select id, count(*) n from mv_users group by id",
    )
    held, released = running.value(JOB, "job:vacuum_beside_reader")
    assert (held["erased"], held["files remain"]) == (False, True)
    assert "computed rows" in held["reason"]
    assert released == {"erased": True, "reason": None, "files remain": False}
    assert run(running, "select count(*), sum(n) from mv_by_id") == [[[100_001, 100_001]]]
    run(running, "drop materialized view mv_by_id", "drop table mv_users")


def test_rows_in_memory_are_filtered_before_an_expression_can_fail_and_are_sorted(running):
    running.value(JOB, "job:numbers", name="mv_ids")
    results = run(
        running,
        "set spark.sql.ansi.enabled = true",
        "create materialized view mv_counts as select id, count(*) n from mv_ids group by id",
        "insert into mv_ids values (1), (null)",
        "select r from (select id, 6 div id r from mv_counts) where id > 0 order by r",
        "select id from mv_counts order by n desc, id nulls last",
        "select n, count(*) from mv_counts group by n order by -n",
        "insert overwrite mv_ids select id from mv_counts",
    )
    assert results[3:] == [[[3], [6]], [[1], [0], [2], [None]], [[2, 1], [1, 3]], []]


@pytest.mark.parametrize(
    ("count", "text"),
    [
        (5000, "select k, sum(n), avg(price), max(x), count(distinct id % 9), median(id) from {} group by k"),
        (5000, "select k, count(distinct price), count(distinct x) from {} group by rollup(k) order by 2, 3, 1 limit 3"),
        (5000, "select id from {0} where k = 1 union select n from {0} order by -id limit 5 offset 2"),
        (50, "select id, rank() over (partition by k order by price) from {}"),
        (50, "select a.k, sum(b.n) from {0} a join {0} b using (id) where a.id > (select avg(id) from {0}) group by 1"),
    ],
    ids=["aggregates", "rollup", "union", "window", "join"],
)  # fmt: skip
@pytest.mark.extended("test_rows_in_memory_are_filtered_before_an_expression_can_fail_and_are_sorted")
def test_a_query_of_computed_rows_needs_no_spark_job(running, count, text):
    is_computed, jobs, actual, expected = running.value(JOB, "job:without_jobs", rows=count, text=text)
    assert isinstance(expected, list), expected
    assert (is_computed, jobs, actual) == (True, 0, expected)


@pytest.mark.extended("test_rows_in_memory_are_filtered_before_an_expression_can_fail_and_are_sorted")
def test_a_sort_of_computed_rows_never_needs_a_spark_job(running):
    """Adaptive execution made a few percent of such queries fail in the driver, by freeing the sorter that they used."""
    text = "select k, sum(n) from {} group by k order by k"
    is_computed, jobs, actual, expected = running.value(
        JOB, "job:without_jobs", rows=50, text=text, repeats=200
    )
    assert (is_computed, jobs, actual) == (True, 0, expected)


def test_a_query_of_computed_rows_that_fails_has_sparks_error(running):
    text = "select sum(9223372036854775807 - id) from {}"
    ansi = running.value(JOB, texts=["set spark.sql.ansi.enabled"])[0][0][1] == "true"
    is_computed, jobs, actual, expected = running.value(JOB, "job:without_jobs", rows=50, text=text)
    assert (is_computed, actual, actual == "overflow", jobs > 0) == (True, expected, ansi, ansi)


def test_spark_caches_a_view_only_after_it_has_read_it(running):
    def is_cached(name):
        return running.value(JOB, "job:is_cached", name=name)

    running.value(JOB, "job:numbers", name="mv_counted")
    views = ("mv_unread", "mv_scanned")
    run(
        running, *(f"create materialized view {name} as select id, -id neg from mv_counted" for name in views)
    )
    # These scans differ only in their filters or columns, so they must not share a reader.
    texts = [
        f"select sum({column}) from mv_scanned where id > {least}"
        for least in (2, 0)
        for column in ("id", "neg")
    ]
    assert running.value(JOB, "job:read_with_spark", texts=texts) == [None, None, 3, -3]
    assert eventually(lambda: is_cached("mv_scanned"), 60)
    assert not is_cached("mv_unread")


def test_a_view_keeps_its_time_zone_and_a_snapshot_of_files_its_rows(running, tmp_path):
    running.value(JOB, "job:numbers", name="mv_hours")
    write = f"insert overwrite directory '{tmp_path}/f' using parquet select {{}} n"
    results = run(
        running,
        "set time zone '+05:00'",
        "create materialized view mv_zone as select max(hour(timestamp_seconds(id * 3600))) from mv_hours",
        "set time zone 'UTC'",
        "insert into mv_hours values (10)",
        "table mv_zone",
        write.format(1),
        f"create materialized view mv_files as select n from parquet.`{tmp_path}/f`",
        write.format(2),
        "table mv_files",
        "refresh materialized view mv_files",
        "table mv_files",
    )
    assert (results[4], results[8], results[10]) == ([[15]], [[1]], [[2]])


def test_new_columns_of_a_source_need_a_refresh_and_invalid_changes_are_refused(running):
    running.value(JOB, "job:numbers", name="mv_base")
    run(running, "create materialized view mv_all as select * from mv_base")
    running.value(JOB, "job:numbers", name="mv_base", columns=["id", "1 one"])
    refused = {
        "table mv_all": "REFRESH MATERIALIZED VIEW mv_all",
        "refresh materialized view mv_all": "incremental",
        "insert into mv_all values (1, 1)": "mv_all is a materialized view",
        "drop table mv_base": "source of the materialized view mv_all",
        "create or replace materialized view mv_all as table mv_all": "mv_all reads mv_all",
        "insert overwrite mv_base select * from mv_all": "[]",
        "create temporary view mv_base as select 1": "[]",
        "create materialized view mv_bad as table mv_base": "both a table and a temporary view",
        "create materialized view mv_bad as select 1 a, 2 a": "Rename or drop",
        "create materialized view mv_bad as from mv_base insert into mv_base select *": "",
    }
    for (text, expected), result in zip(refused.items(), run(running, *refused), strict=True):
        assert expected in str(result), text
    assert run(running, "select count(one) from mv_all", "show materialized views like 'mv_bad'") == [
        [[3]],
        [],
    ]
