"""Launch-time settings over each protocol. `driver/test_launch_settings.py` compares their effects with spark-submit."""

import json

import pyspark
import pytest
from grpclib.exceptions import GRPCError

from jobserver.protocols.connect import messages
from jobserver.protocols.connect.wire import written
from tests.fakes.hive_client import HiveClient, HiveError
from tests.fakes.spark_connect import Client, nested

KEYS = ("spark.driver.memory", "spark.driver.extraJavaOptions")
SCRIPT = """
import os
from pyspark.sql import SparkSession

conf = SparkSession.builder.getOrCreate().sparkContext.getConf()
print(conf.get("spark.driver.memory"), conf.get("spark.executor.memory"), os.environ["LD_LIBRARY_PATH"].split(":")[-1])
"""


def test_a_livy_batch_gets_its_launch_settings(live, tmp_path):
    (file := tmp_path / "script.py").write_text(SCRIPT)
    conf = {"passthrough.spark.driver.memory": "600MiB", "spark.driver.extraLibraryPath": "/native"}
    body = json.dumps({"file": f"local:{file}", "executorMemory": "2G", "conf": conf})
    path = f"/batches/{live.ask('POST', '/batches', body).json['id']}"
    live.eventually(lambda: live.get(f"{path}/state")["state"], lambda now: now in ("success", "dead"))
    assert live.get(f"{path}/log")["log"][-1] == "600m 2g /native"


@pytest.mark.parametrize("key", KEYS)
async def test_a_jdbc_connection_cannot_change_them(live, context, key):
    with pytest.raises(HiveError, match=key):
        await HiveClient(f"{live.cluster.url(live.ids[0])}/jdbc/{context}").open({key: "2g"})


@pytest.mark.skipif(pyspark.__version__.startswith("3."), reason="Spark Connect needs pyspark 4")
@pytest.mark.parametrize("key", KEYS)
async def test_a_spark_connect_session_cannot_change_them(live, context, key):
    client = Client(min(live.cluster.connect_ports.values()), context=context)
    with pytest.raises(GRPCError, match=key):
        await client.call(messages.CONFIG, nested(3, 1, 1, value=written({1: key, 2: "2g"})))
    await client.call(messages.CLOSE, b"")
