"""Spark Connect in a real driver. The real client, and deaths, are in tests/clients."""

from importlib.metadata import version

import pyarrow as pa
import pytest
from grpclib.exceptions import GRPCError

from jobserver.protocols.connect import messages
from tests.fakes.spark_connect import ROWS, Client

OWN_PORT = """
def find(spark, env, config):
    service = getattr(spark._jvm, "org.apache.spark.sql.connect.service.SparkConnectService$")
    return getattr(service, "MODULE$").localPort()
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
