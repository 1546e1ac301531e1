"""ZooKeeper, two servers and their drivers listen only on ::1, with TLS, through an adoption and a restore."""

from __future__ import annotations

import asyncio
import json
import os
import signal

import pyarrow as pa
import pytest

from jobserver.cli.db import upgrade_url
from jobserver.client.sync import trusting
from jobserver.local import layout, up, zookeeper
from jobserver.pyspark_compat import versions
from tests.fakes import spark_connect
from tests.fakes.hive_binary_client import BinaryClient
from tests.integration.harness.leftovers import no_process_left
from tests.integration.harness.live_cluster import Live
from tests.integration.harness.signals import kill_server, other_than
from tests.ipv6 import needs_ipv6

pytestmark = [needs_ipv6, pytest.mark.extended("tests/unit/daemon/test_ipv6.py")]

HOST = "::1"
TIMEOUT = 240
QUERY = "select sum(id) as total from numbers where id >= {}"
CODE = """
def load(spark, env, config):
    env.named_objects.update("numbers", lambda: spark.range(100))
    pairs = spark.sparkContext.parallelize(range(10), 2).map(lambda number: (number % 2, number))
    return [spark.conf.get("spark.driver.host"), sorted(pairs.reduceByKey(lambda a, b: a + b).collect())]
"""


@pytest.fixture
def live(row_of_ports, tmp_path, monkeypatch):
    for module in (layout, up, zookeeper):
        monkeypatch.setattr(module, "LOOPBACK", HOST)
    port = row_of_ports(6)
    settings = {
        "server": {"connect_port": port + 2, "thrift_port": port + 4},
        "ha": {"standby": "cold"},
        "memory": {"enabled": False},
        "driver": {"warm_drivers": 0, "warm_configurations": 0, "spark_conf": {"spark.ui.enabled": True}},
    }
    plan = up.Plan(tmp_path, 2, port, settings, tls=True)
    with no_process_left(up.LocalCluster(plan, prepare_database=upgrade_url)) as cluster:
        yield Live(cluster)


async def check_protocols(live: Live, server: str, first: int) -> None:
    query, total, cluster = QUERY.format(first), sum(range(first, 100)), live.cluster
    path = f"/jobs?context=shop&sync=true&timeout={TIMEOUT}"
    reply = live.ask("POST", path, json.dumps({"sql": query}), server=server, timeout=TIMEOUT)
    assert reply.json["result"].get("rows") == [[total]], str(reply)
    assert len(live.get("/contexts/shop/ui/api/v1/applications", server)) == 1

    tls = trusting(cluster.ca)
    reader, writer = await asyncio.open_connection(HOST, cluster.thrift_ports[server], ssl=tls)
    jdbc = await BinaryClient(reader, writer).log_in()
    await jdbc.open({"spark.jobserver.context": "shop"})
    assert await jdbc.rows(query) == [(total,)]
    writer.transport.abort()

    if not versions.installed().startswith("3."):
        tls.set_alpn_protocols(["h2"])
        connect = spark_connect.Client(cluster.connect_ports[server], tls, HOST)
        await connect.run(query)
        (batch,) = [one[spark_connect.ROWS] for one in connect.answers if spark_connect.ROWS in one]
        assert pa.ipc.open_stream(batch.data(2)).read_all().to_pylist() == [{"total": total}]


async def test_a_cluster_on_ipv6_serves_every_protocol_through_failovers(live: Live) -> None:
    live.context("shop")
    live.upload(CODE, name="code")
    assert live.value("code", "code:load", "shop", timeout=TIMEOUT) == ["[::1]", [[0, 20], [1, 25]]]
    before = live.agreed("shop")
    survivor = other_than(live, before["owner"])
    assert before["driver"]["host"] == HOST
    await check_protocols(live, survivor, 1)

    def failed_over(kind: str) -> None:
        live.eventually(
            lambda: live.seen("shop"), lambda seen: (seen["last_failover"] or {}).get("kind") == kind, TIMEOUT
        )

    kill_server(live, before["owner"])
    failed_over("adopted")
    await check_protocols(live, survivor, 2)

    os.killpg(before["driver"]["pid"], signal.SIGKILL)
    failed_over("restored-cold")
    await check_protocols(live, survivor, 3)
