"""A named DataFrame is a permanent view of `default`. Expected values follow Spark's rules for such a view."""

import json

import pytest

from tests.fakes.hive_client import HiveClient, HiveError

CODE = """
def name(spark, env, config):
    env.named_objects.update(config["name"], lambda: spark.sql(config["query"]))

def statements(spark, env, config):
    return [[list(row) for row in spark.sql(text).collect()] for text in config["texts"]][-1]

def catalog(spark, env, config):
    other = spark.newSession()
    found = {
        "exists": [spark.catalog.tableExists(one) for one in ("cat_sales", "default.cat_sales", "cat_none")],
        "listed": [[one.name, one.tableType, one.isTemporary] for one in spark.catalog.listTables(pattern="cat_sales")],
        "columns": [one.name for one in spark.catalog.listColumns("cat_sales")],
        "read": [spark.read.table("cat_sales").count(), other.table("CAT_SALES").count()],
    }
    spark.sql("select 1 as cat_sales").createTempView("cat_sales")
    return {**found, "shadowed": [spark.table("cat_sales").count(), spark.table("default.cat_sales").count()]}

def self_join(spark, env, config):
    left, right = spark.table("cat_sales"), spark.table("cat_sales")
    return left.join(right, left.id == right.id + 1).select(right.id).count()

def unwritten(spark, env, config):
    spark.range(4).createTempView("source")
    env.named_objects.update("cat_unwritten", lambda: spark.table("source"), strategy="none")

def reload(spark, env, config):
    env.named_objects.update("cat_both", lambda: spark.read.table("cat_both"))

def recipe(spark, env, config):
    env.named_objects.get_or_create("derived", lambda: spark.sql("select * from sales"), strategy="recipe")

def resumed(spark, env, config):
    import os, signal
    for part in range(env.progress.load(0), 2):
        spark.range(part, part + 1).write.mode("append").saveAsTable("loaded")
        spark.range(part, part + 1).write.mode("append").format("parquet").saveAsTable("loaded_files")
        env.progress.save(part + 1)
        if part == 0:
            os.kill(config["jvm"], signal.SIGKILL)
            signal.pause()

def concurrent(spark, env, config):
    from concurrent.futures import ThreadPoolExecutor
    with ThreadPoolExecutor(10) as pool:
        return list(pool.map(lambda _: spark.table("derived").columns, range(10)))

def same_name(spark, env, config):
    spark.range(2).write.saveAsTable("cat_both")
    env.named_objects.update("cat_both", lambda: spark.table("cat_both"))
    spark.sql("insert into default.cat_both values (2)")
    before = spark.table("cat_both").count()
    env.named_objects.update("cat_both", lambda: spark.table("default.cat_both"))
    env.named_objects.get("cat_both").where("id > 1").createOrReplaceGlobalTempView("cat_both")
    return [before, spark.table("cat_both").count(), spark.table("global_temp.cat_both").count()]
"""


class Client:
    def __init__(self, live, context):
        self.live, self.context, self.code = live, context, live.upload(CODE)

    def python(self, *texts):
        return self.job("statements", texts=texts)

    def job(self, function, **config):
        return self.live.value(self.code, f"{self.code}:{function}", self.context, config, timeout=200)

    def reply(self, text):
        path = f"/jobs?context={self.context}&sync=true&timeout=200"
        return self.live.ask("POST", path, json.dumps({"sql": text}), timeout=210).json

    def rest(self, text):
        reply = self.reply(text)
        assert "status" not in reply, reply
        return reply["result"]["rows"]


@pytest.fixture(scope="module")
def client(live, context):
    made = Client(live, context)
    made.job("name", name="cat_sales", query="select id from range(3)")
    return made


@pytest.fixture
async def jdbc(live, context):
    return await HiveClient(f"{live.cluster.url(live.ids[0])}/jdbc/{context}").open()


@pytest.mark.parametrize(
    ("text", "rows"),
    [
        ("select count(*) from cat_sales", [[3]]),
        ("select max(default.cat_sales.id) from spark_catalog.default.CAT_SALES", [[2]]),
        ("select count(*) from global_temp.cat_sales a join cat_sales b on a.id < b.id", [[3]]),
        ("select count(*) from identifier('cat_' || 'sales')", [[3]]),
        ("with cat_sales as (select 1) select count(*) from cat_sales", [[1]]),
        ("show tables like 'cat_sales'", [["default", "cat_sales", False]]),
        ("describe cat_sales", [["id", "bigint", None]]),
    ],
)
async def test_a_name_means_the_same_for_every_client(client, jdbc, text, rows):
    assert client.rest(text) == rows
    assert client.python(text) == rows
    assert [list(row) for row in await jdbc.rows(text)] == rows


def test_the_catalog_api_finds_a_name_and_a_temporary_view_shadows_it(client):
    assert client.job("catalog") == {
        "exists": [True, True, False],
        "listed": [["cat_sales", "VIEW", False]],
        "columns": ["id"],
        "read": [3, 3],
        "shadowed": [1, 3],
    }


def test_two_reads_of_a_name_can_be_joined(client):
    assert client.job("self_join") == 2


def test_a_permanent_view_can_read_a_name_that_was_built_from_a_temporary_view(client):
    client.job("unwritten")
    client.rest("create view cat_over as select * from cat_unwritten")
    assert client.rest("select count(*) from cat_over") == [[4]]


def test_an_unqualified_name_belongs_to_the_current_schema(client):
    client.rest("create schema cat_archive")
    assert client.python("use cat_archive", "show tables") == []
    client.rest("create table cat_archive.cat_sales using parquet as select 7 as id")
    assert client.python("use cat_archive", "select * from cat_sales") == [[7]]
    assert client.python("use cat_archive", "select count(*) from default.cat_sales") == [[3]]


@pytest.mark.parametrize(
    "text",
    [
        "drop view cat_sales",
        "create table cat_sales using parquet as select 99 as id",
        "create or replace view cat_sales as select 99 as id",
        "alter view cat_sales rename to cat_other",
    ],
)
async def test_a_name_cannot_be_dropped_as_a_view_or_redefined(client, jdbc, text):
    assert "status" in client.reply(text)
    with pytest.raises(HiveError):
        await jdbc.rows(text)
    assert client.python("select id from cat_sales") == [[0], [1], [2]]


async def test_drop_table_removes_a_name_unless_a_temporary_view_hides_it(client, jdbc):
    for drop in (client.rest, client.python, None):
        client.job("name", name="Cat_Dropped", query="select id from range(2)")
        client.python("explain drop table cat_dropped")
        client.python("create temp view cat_dropped as select 1", "drop table cat_dropped")
        assert client.rest("select count(*) from cat_dropped") == [[2]]
        if drop is None:
            await jdbc.rows("drop table if exists default.CAT_DROPPED")
        else:
            drop("drop table cat_dropped")
        assert client.live.ask("GET", f"/contexts/{client.context}/objects/Cat_Dropped").status == 404
        assert "TABLE_OR_VIEW_NOT_FOUND" in str(client.reply("select count(*) from cat_dropped"))
    assert client.rest("drop table if exists cat_dropped") == []


def test_a_cached_result_follows_a_name_that_the_text_spells_differently(client):
    query = "select count(*) from cat_sales, identifier('cat_' || 'hidden')"
    for rows in (1, 2):
        client.job("name", name="cat_hidden", query=f"select id from range({rows})")
        assert client.rest(query) == [[3 * rows]]


def test_a_table_and_a_global_view_of_the_same_name_stay_readable(client):
    assert client.job("same_name") == [2, 3, 1]
    with pytest.raises(AssertionError, match=r"write default\.cat_both for the table"):
        client.job("reload")
    client.job("name", name="cat_both", query="select id from range(5)")
    counts = [
        client.rest(f"select count(*) from {schema}cat_both") for schema in ("", "global_temp.", "default.")
    ]
    assert counts == [[[5]], [[5]], [[3]]]


def test_names_stay_unqualified_where_another_catalog_is_the_default(client):
    jdbc_catalog = "org.apache.spark.sql.execution.datasources.v2.jdbc.JDBCTableCatalog"
    assert client.python(
        f"set spark.sql.catalog.other = {jdbc_catalog}",
        "set spark.sql.catalog.other.url = `jdbc:derby:memory:cat_other;create=true`",
        "set spark.sql.defaultCatalog = other",
        "insert into cat_sales select * from cat_sales where false",
        "select current_catalog(), count(*) from cat_sales",
    ) == [["other", 3]]


@pytest.mark.parametrize("implementation", ["in-memory", "hive"])
def test_tables_and_views_of_jobs_survive_the_driver_and_views_follow_updates(live, implementation):
    client = Client(live, live.context(**{"spark.sql.catalogImplementation": implementation}))
    client.job("name", name="sales", query="select id from range(3)")
    client.rest("create table days using parquet partitioned by (day) as select id, 1 as day from sales")
    client.rest("create view total as select sum(id) as total from sales")
    client.python(
        "create schema marts",
        "create table marts.copy using parquet as select * from total",
        "create global temporary view doubled as select 2 * total from total",
    )
    client.python("insert into days values (9, 2)")
    client.job("recipe")
    client.job("resumed", jvm=live.running(client.context)["driver"]["jvm_pid"])
    assert client.job("concurrent") == [["id"]] * 10
    for table in ("loaded", "loaded_files"):
        assert client.rest(f"select id from {table} order by id") == [[0], [1]]
    client.job("name", name="sales", query="select id + 1 as id from sales")
    assert client.rest("select * from total, marts.copy, global_temp.doubled") == [[6, 3, 12]]
    assert client.rest("select day, sum(id) from days group by 1 order by 1") == [[1, 3], [2, 9]]
    live.ask("DELETE", f"/contexts/{client.context}")
