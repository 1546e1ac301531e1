"""Every statement sees earlier writes, as a new Spark session does, and an ended session leaves no cached data."""

import json

import pyarrow as pa
import pyspark
import pytest

from jobserver.protocols.connect import messages
from tests.fakes.hive_client import HiveClient
from tests.fakes.spark_connect import ROWS, Client

CACHED = """
def count(spark, env, config):
    manager = spark._jsparkSession.sharedState().cacheManager()
    entries = manager.getClass().getDeclaredField("cachedData")
    entries.setAccessible(True)
    return entries.get(manager).size()
"""


@pytest.fixture
def sql(live, context):
    def rows(text):
        reply = live.ask("POST", f"/jobs?context={context}&sync=true&timeout=60", json.dumps({"sql": text}))
        assert reply.status == 200, str(reply)
        return reply.json["result"]["rows"]

    return rows


@pytest.fixture
def table(sql, tmp_path, request):
    name = f"fresh_{request.node.name[5:20]}"
    sql(f"create table {name} using parquet location '{tmp_path}/t' as select 1 as id")
    return name


@pytest.fixture
def cached(live, context):
    code = live.upload(CACHED)
    return lambda: live.value(code, f"{code}:count", context)


async def connection(live, context):
    return await HiveClient(f"{live.cluster.url(live.ids[0])}/jdbc/{context}").open()


async def test_jdbc_statements_see_the_writes_of_other_jobs(live, context, sql, table):
    client = await connection(live, context)
    for count in (1, 2, 3):
        assert await client.rows(f"select count(*) from {table}") == [(count,)]
        sql(f"insert into {table} values (2)")
    sql(f"alter table {table} add columns (extra int)")
    assert await client.rows(f"select * from {table} where id = 1") == [(1, None)]


def test_livy_statements_see_other_jobs_and_a_dataframe_sees_its_own_session(live, context, sql, table):
    wanted = {"kind": "pyspark", "conf": {"spark.jobserver.context": context}}
    session = live.ask("POST", "/sessions", json.dumps(wanted)).headers["Location"]

    def run(code):
        cell = live.ask("POST", f"{session}/statements", json.dumps({"code": code})).headers["Location"]
        output = live.eventually(lambda: live.get(cell)["output"], bool)
        assert output["status"] == "ok", output
        return output["data"]["text/plain"].strip()

    assert run(f"held = spark.table('{table}'); held.count()") == "1"
    run(f"spark.sql('insert into {table} values (2)')")
    assert run(f"held.count(), spark.table('{table}').count()") == "(2, 2)"
    sql(f"insert into {table} values (3)")
    assert run(f"spark.table('{table}').count()") == "3"
    live.ask("DELETE", session)


async def test_closing_a_connection_uncaches_only_its_own_views(live, context, sql, table, cached):
    before = cached()
    owner, writer = await connection(live, context), await connection(live, context)
    await owner.rows(f"cache table mine as select id + 1 as n from {table}")
    await writer.rows(f"cache table theirs as select id + 2 as n from {table}")
    await writer.rows(f"cache table {table}")
    await writer.rows(f"insert into {table} values (2)")  # rebuilds all three in the writer's session
    await writer.call("CloseSession", {1: writer.session})
    assert cached() == before + 2
    await owner.call("CloseSession", {1: owner.session})
    assert cached() == before + 1
    sql(f"uncache table {table}")
    sql(f"cache table of_a_job as select id + 3 as n from {table}")
    live.eventually(cached, lambda count: count == before)


@pytest.mark.skipif(pyspark.__version__.startswith("3."), reason="Spark Connect needs pyspark 4")
async def test_connect_sees_other_jobs_and_its_cache_ends_with_it(live, context, sql, table, cached):
    before, client = cached(), Client(min(live.cluster.connect_ports.values()), context=context)
    for count in (1, 2):
        await client.run(f"select count(*) as n from {table}")
        batch = [answer[ROWS] for answer in client.answers if ROWS in answer][-1]
        assert pa.ipc.open_stream(batch.data(2)).read_all().to_pylist() == [{"n": count}]
        sql(f"insert into {table} values (2)")
    await client.run(f"cache table mine as select id + 1 as n from {table}")
    assert cached() == before + 1
    await client.call(messages.CLOSE, b"")
    assert cached() == before
