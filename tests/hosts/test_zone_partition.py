"""`make hosts`: a zone with two servers, a member of ZooKeeper and a context's driver is cut off by the network."""

import os
from urllib.parse import urlencode

import pytest
import yaml

from jobserver.jars.locations import archive_cache
from tests.hosts.clients import Clients
from tests.hosts.cluster import FILES, STEPS, booted, until
from tests.hosts.namespaces import ADDRESSES

ZONES = {"h1": "west", "h2": "east", "h3": "north", "h5": "west"}
SURVIVORS = ("h2", "h3")
JOBS = """
def load(spark, env, config):
    env.named_objects.update("numbers", lambda: spark.range(1000))
"""
UNCHANGED = urlencode(
    {"context": "shop", "sql": "select count(*) from numbers where id >= 0", "reuse": "false"}
)
COUNT = "select count(*) from numbers"


@pytest.fixture
def cluster(tmp_path, mariadb_base, monkeypatch):
    """The manual's hosts and h5, with a shared directory instead of HDFS. h1 owns `shop`, which has one replica."""
    monkeypatch.setitem(ADDRESSES, "h5", "10.0.0.5")
    monkeypatch.setitem(FILES, "firewall.nft", FILES["firewall.nft"].replace("-10.0.0.4", "-10.0.0.5"))
    changes = {
        "checkpoint": {"root": str(tmp_path / "checkpoints")},
        "webhdfs": {"user": None},
        "driver": {
            "memory": "512MiB",
            "archive_dir": str(archive_cache(os.environ)),
            "start_timeout": "150s",
            "warm_drivers": 0,
            "rehearsal_rounds": 1,
            "spark_conf": {"spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1"},
        },
        "contexts": {"creation_timeout": "150s"},
        "ha": {"standby": "cold", "takeover_timeout": "150s"},
    }
    with booted(tmp_path, changes) as cluster:
        cluster.start_database(mariadb_base)
        cluster.start_server("h1", server={"zone": ZONES["h1"]})
        until(lambda: cluster.get("h1", "/cluster")["servers"], "h1 is up")
        cluster.post("h1", "/binaries/making", JOBS, {"Content-Type": "text/x-python"})
        cluster.post("h1", "/contexts/shop?replicas=1")
        cluster.post("h1", "/jobs?context=shop&cp=making&mainClass=making:load&sync=true&timeout=150")
        for host in SURVIVORS:
            cluster.start_server(host, server={"zone": ZONES[host]})
        start_beside_h1(cluster, "h5")
        wait_for_all_servers(cluster)
        yield cluster


def start_beside_h1(cluster, host):
    """Starts a server with the configuration of h1, on a host without ZooKeeper."""
    first, own = cluster.hosts.folder / "h1", cluster.hosts.folder / host
    settings = yaml.safe_load((first / "h1.yaml").read_text())
    settings["server"] |= {"id": host, "host": ADDRESSES[host]}
    (own / f"{host}.yaml").write_text(yaml.safe_dump(settings))
    for name in ("secret", "database-password"):
        (own / name).write_bytes((first / name).read_bytes())
    cluster.hosts.start(host, "server", STEPS["server"])


def wait_for_all_servers(cluster):
    def seen_by(host):
        return {one["id"]: one["zone"] for one in cluster.get(host, "/cluster")["servers"]}

    until(
        lambda: all(seen_by(host) == ZONES and not cluster.degraded(host) for host in ZONES),
        "all servers are healthy",
    )


def sql(cluster, host, text):
    return cluster.post(
        host, "/jobs?" + urlencode({"context": "shop", "sql": text, "sync": "true", "timeout": 150})
    )


def answering_replica(cluster, rows):
    """Repeats a query until a replica answers it, and returns that replica's server. Every result must be right."""

    def ask():
        response = sql(cluster, "h2", COUNT)
        assert response["result"]["rows"] == [[rows]], response
        return response.get("replica")

    return until(ask, "a replica answers")


def test_the_other_zones_answer_and_take_over_and_the_lost_zone_returns_no_old_data(cluster):
    replica = answering_replica(cluster, 1000)
    assert replica in SURVIVORS
    inside, outside = "ip saddr { h1, h5 }", "ip saddr != { h1, h5 }"
    with Clients(cluster, UNCHANGED, [[1000]], SURVIVORS) as clients:
        clients.go_on()
        with cluster.hosts.dropping(h1=outside, h5=outside, h2=inside, h3=inside, h4=inside):
            clients.go_on()
            assert sql(cluster, "h3", "insert into numbers values (-1)").get("status") is None
            shop = cluster.context("shop")
            assert (shop["owner"], shop["last_failover"]["kind"]) == (replica, "restored-hot")
            assert {replica, answering_replica(cluster, 1001)} == set(SURVIVORS)
        for host in ZONES:
            assert sql(cluster, host, COUNT)["result"]["rows"] == [[1001]]
        wait_for_all_servers(cluster)
    assert clients.repeated == []
