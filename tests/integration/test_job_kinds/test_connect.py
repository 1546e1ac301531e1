"""Spark Connect in a real driver. The real client, and deaths, are in tests/clients."""

from importlib.metadata import version

import pyarrow as pa
import pytest
from grpclib.exceptions import GRPCError

from jobserver.api.connect import messages
from tests.fakes.spark_connect import ROWS, Client

OWN_PORT = """
def find(spark, env, config):
    service = getattr(spark._jvm, "org.apache.spark.sql.connect.service.SparkConnectService$")
    return getattr(service, "MODULE$").localPort()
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
