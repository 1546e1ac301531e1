"""Spark Connect in a real driver. The real client, and deaths, are in tests/clients."""

import asyncio
from importlib.metadata import version

import pyarrow as pa
import pytest
from grpclib.exceptions import GRPCError

from jobserver.protocols.connect import messages, own_responses
from jobserver.protocols.connect.wire import written
from tests.fakes.spark_connect import ANSWER_ID, ROWS, SCHEMA, Client, nested, plan_of
from tests.integration.harness.driver_client import eventually
from tests.integration.job_kinds.asking import sql

OWN_PORT = """
def find(spark, env, config):
    service = getattr(spark._jvm, "org.apache.spark.sql.connect.service.SparkConnectService$")
    return getattr(service, "MODULE$").localPort()
"""
TYPED = """
COLUMNS = [
    "id", "id > 2 as flag", "tinyint(id) as tiny", "int(-id) as whole", "float(id / 3) as single", "concat('ü', id) as text",
    "if(id = 1, double('nan'), id / 7) as real", "cast(id / 3 as decimal(9, 2)) as money",
    "cast(1e19 * id as decimal(38, 10)) as wide",
    "date'1500-03-01' + int(id * 50000) as day", "timestamp_micros(id * 1234567890123) as instant",
    "to_timestamp_ntz('2024-03-31 02:30:00') as local", "nullif(id, 2) as gap",
]

def build(spark, env, config):
    env.named_objects.update("typed", lambda: spark.range(config["rows"]).selectExpr(*COLUMNS))
"""
POOLS = """
def find(spark, env, config):
    context = spark._jsc.sc()
    context.listenerBus().waitUntilEmpty()
    store, listed = context.statusStore(), spark._jvm.scala.jdk.javaapi.CollectionConverters.asJava
    jobs = [job for job in listed(store.jobsList(None)) if "SparkConnect" in job.jobTags().toString()]
    stages = [store.lastStageAttempt(max(listed(job.stageIds()))) for job in jobs]
    return {stage.schedulingPool() for stage in stages}
"""


async def test_a_session_reads_named_data_at_any_server_or_is_told_that_it_needs_spark_4(live, context):
    first, second = live.cluster.connect_ports.values()
    client = Client(first, context=context)
    view = client.run("create temp view few as select id from amounts where id < 4")
    if version("pyspark").startswith("3."):
        with pytest.raises(GRPCError, match="Spark Connect needs pyspark 4"):
            await view
        return
    await view
    client.port = second
    await client.run("select sum(id) as total from few")
    batch = [answer[ROWS] for answer in client.answers if ROWS in answer][-1]
    assert pa.ipc.open_stream(batch.data(2)).read_all().to_pylist() == [{"total": 6}]
    await client.call(messages.CLOSE, b"")

    code = live.upload(OWN_PORT)
    without_secret = Client(live.value(code, f"{code}:find", context))
    with pytest.raises(GRPCError, match="UNAUTHENTICATED"):
        await without_secret.run("select 1")


@pytest.mark.skipif(version("pyspark").startswith("3."), reason="Spark Connect needs pyspark 4")
async def test_the_tasks_of_queries_and_writes_run_in_the_pool_of_their_job(live, context, tmp_path):
    client, code = Client(min(live.cluster.connect_ports.values()), context=context), live.upload(POOLS)
    query = "select id % 2, count(*) from range(4) group by 1"
    await client.run(query)
    await client.run(f"insert overwrite directory '{tmp_path}/rows' using json {query}")
    await client.call(messages.CLOSE, b"")
    assert live.value(code, f"{code}:find", context) == ["interactive"]


async def result_of(client, query):
    """The schema and rows of a query, and whether it has skipped Spark's planner."""
    client.answers.clear()
    await client.run(query)
    batches = [pa.ipc.open_stream(one[ROWS].data(2)).read_all() for one in client.answers if ROWS in one]
    table, first = pa.concat_tables(batches), client.answers[0]
    found = bytes(first.data(SCHEMA)), table.schema.to_string(), repr(table.to_pydict())
    return found, first.text(ANSWER_ID).endswith(own_responses.SCHEMA)


async def is_checked_without_spark(client, query):
    """Sends the query as `spark.sql` does. Spark returns the relation of a valid query."""
    answers = await client.call(messages.EXECUTE, nested(3, 2, 5, 6, 10, 1, value=query))
    assert bytes(answers[0][5][1]) == nested(10, 1, value=query)
    return answers[0].text(ANSWER_ID).endswith(own_responses.RESULT)


@pytest.mark.skipif(version("pyspark").startswith("3."), reason="Spark Connect needs pyspark 4")
async def test_a_repeated_shape_has_the_result_of_spark_whatever_changes_its_session(live, context):
    code, port = live.upload(TYPED), min(live.cluster.connect_ports.values())
    live.value(code, f"{code}:build", context, {"rows": 6})
    ours, sparks = Client(port, context=context), Client(port, context=context)
    await sparks.run("set spark.jobserver.accelerator = false")
    query = "select * from typed where id >= {} order by id".format

    async def compare(*values):
        shaped = []
        for value in values:
            found, is_shaped = await result_of(ours, query(value))
            assert found == (await result_of(sparks, query(value)))[0]
            shaped.append(is_shaped)
        return shaped

    async def both(method, request):
        for client in (ours, sparks):
            await client.call(method, request)

    assert eventually(
        lambda: sql(live, context, query(0), jobserver={"reuse": False}).json["engine"]["name"] == "duckdb",
        120,
    )
    assert not await is_checked_without_spark(ours, query(0))
    assert await compare(1, 0, 99) == [False, True, True]
    assert await is_checked_without_spark(ours, query(3))
    await result_of(ours, query(2))
    [job] = live.get(f"/jobs?context={context}&limit=1")
    assert (job["status"], job["engine"]["name"]) == ("FINISHED", "duckdb")

    zone = written({1: "spark.sql.session.timeZone", 2: "Asia/Tokyo"})
    await both(messages.CONFIG, nested(3, 1, 1, value=zone))
    assert await compare(1, 0) == [False, True]
    await both(messages.CONFIG, nested(3, 6, 1, value="spark.sql.session.timeZone"))
    await compare(1)
    await both(messages.EXECUTE, plan_of("create temp view typed as select 5 as id"))
    assert await compare(1) == [False]
    await both(messages.EXECUTE, plan_of("drop view typed"))
    assert await compare(1, 0) == [False, True]
    live.value(code, f"{code}:build", context, {"rows": 8})
    await compare(1)
    live.ask("DELETE", f"/contexts/{context}/objects/typed")
    for run in (is_checked_without_spark, result_of):
        with pytest.raises(GRPCError, match="TABLE_OR_VIEW_NOT_FOUND"):
            await run(ours, query(1))
    await both(messages.CLOSE, b"")


@pytest.mark.extended(covered_by="test_a_repeated_shape_has_the_result_of_spark_whatever_changes_its_session")
@pytest.mark.skipif(version("pyspark").startswith("3."), reason="Spark Connect needs pyspark 4")
async def test_a_shape_reads_the_table_of_the_current_schema(live, context):
    client = Client(min(live.cluster.connect_ports.values()), context=context)
    for number, schema in enumerate(("east", "west")):
        for text in (f"create schema {schema}", f"use {schema}", f"create table t as select {number} n"):
            await client.run(text)
        is_shaped = False
        async with asyncio.timeout(60):
            while not is_shaped:
                found, is_shaped = await result_of(client, "select max(n) n from t")
                assert found[2] == repr({"n": [number]})
        await client.run(f"drop schema {schema} cascade")


@pytest.mark.skipif(version("pyspark").startswith("3."), reason="Spark Connect needs pyspark 4")
async def test_a_session_reads_the_information_schema(live, context):
    client = Client(next(iter(live.cluster.connect_ports.values())), context=context)
    await client.run("select table_kind from information_schema.tables where table_name = 'amounts'")
    batch = [answer[ROWS] for answer in client.answers if ROWS in answer][-1]
    assert pa.ipc.open_stream(batch.data(2)).read_all().to_pylist() == [{"table_kind": "named DataFrame"}]
    await client.call(messages.CLOSE, b"")
