"""`jobserver configure` on real Spark, while clients append rows and a stream runs."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.integration.conftest import start_cluster  # noqa: F401
from tests.integration.harness.live_cluster import Live

pytestmark = pytest.mark.busy

JOBS = """
def setup(spark, env, config):
    for name in ("appended", "streamed"):
        env.named_objects.get_or_create(name, lambda: spark.range(0))
    spark.range(5).write.format("parquet").saveAsTable("numbers")
    spark.sql("create view odd as select * from numbers where id % 2 = 1")

def stream(spark, env, config):
    spark.readStream.schema("id long").json(config["folder"]).writeStream.toTable("streamed").awaitTermination()

def append(spark, env, config):
    spark.sql(f"insert into appended values ({config['id']})")

def ids(spark, env, config):
    return sorted(row.id for row in spark.table(config["table"]).collect())

def heap(spark, env, config):
    return spark._jvm.Runtime.getRuntime().maxMemory() >> 20
"""


class Shop:
    """A context with two named DataFrames, a table, a view and a stream."""

    def __init__(self, live, folder):
        self.live, self.folder, self.sent = live, folder, []
        live.upload(JOBS, name="jobs")
        live.context("shop")
        self.run("setup")
        (folder / "in").mkdir()
        live.start("jobs", "jobs:stream", "shop", {"folder": str(folder / "in")})

    def run(self, job, **config):
        return self.live.value("jobs", f"jobs:{job}", "shop", config, timeout=120)

    def configure(self, *options):
        """Runs the command against a server that is not the owner, if there is one."""
        owner = self.live.running("shop")["owner"]
        servers = [one for one in self.live.get("/cluster")["servers"] if one["id"] in self.live.ids]
        url = min(servers, key=lambda one: one["id"] == owner)["url"]
        command = [Path(sys.executable).with_name("jobserver"), "configure", "shop", *options, "--url", url]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        return done.returncode, " ".join((done.stdout + done.stderr).split())

    def send(self):
        number = len(self.sent)
        (self.folder / "next").write_text(json.dumps({"id": number}))
        (self.folder / "next").rename(self.folder / "in" / f"{number}.json")
        self.run("append", id=number)
        self.sent.append(number)

    @contextmanager
    def in_use(self):
        """Sends rows during the block, without retries. Then checks that all data exists exactly once."""
        done = threading.Event()

        def keep_sending():
            while not done.wait(1.0):
                self.send()

        with ThreadPoolExecutor(1) as pool:
            sending = pool.submit(keep_sending)
            try:
                yield
            finally:
                done.set()
            sending.result()
        self.send()
        self.live.eventually(lambda: self.run("ids", table="streamed"), lambda ids: ids == self.sent, 120)
        assert self.run("ids", table="appended") == self.sent
        assert self.run("ids", table="odd") == [1, 3]


@pytest.fixture(scope="module")
def shop(start_cluster, tmp_path_factory):  # noqa: F811
    folder = tmp_path_factory.mktemp("configure")
    sections = {
        "ha": {"standby": "cold", "takeover_timeout": "180s"},
        "driver": {"memory": "640MiB", "start_timeout": "120s"},
        "contexts": {"creation_timeout": "180s"},
    }
    with start_cluster(folder / "cluster", servers=2, **sections) as cluster:
        yield Shop(Live(cluster), folder)


def test_the_old_driver_keeps_serving_if_the_new_one_cannot_start(shop):
    before = shop.live.driver("shop"), shop.configure()
    with shop.in_use():
        status, output = shop.configure("--conf", "spark.serializer=no.such.Serializer")
    assert status == 1
    assert "the settings were not changed" in output
    assert "no.such.Serializer" in output
    assert (shop.live.driver("shop"), shop.configure()) == before


def test_max_jobs_changes_without_a_new_driver(shop):
    driver = shop.live.driver("shop")
    with shop.in_use():
        assert shop.configure("--conf", "max-jobs=5") == (0, "Context shop is running with the new settings.")
    assert shop.live.driver("shop") == driver


def test_a_larger_heap_takes_effect_and_survives_a_failover_to_another_server(shop):
    assert shop.run("heap") <= 640
    with shop.in_use():
        result = shop.configure("--conf", "spark.driver.memory=900m")
    assert result == (0, "Context shop is running with the new settings, on a new driver.")
    assert 800 < shop.run("heap") <= 900
    driver = shop.live.driver("shop")
    kill_owner(shop.live)
    os.killpg(driver.pid, signal.SIGKILL)
    assert 800 < shop.run("heap") <= 900


def test_a_single_server_changes_the_heap_too(shop):
    if len(shop.live.ids) > 1:
        kill_owner(shop.live)
    with shop.in_use():
        result = shop.configure("--conf", "spark.driver.memory=1200m", "--unset", "max-jobs")
    assert result[0] == 0, result
    assert 1100 < shop.run("heap") <= 1200
    assert "max-jobs" not in shop.configure()[1]
    assert len(shop.live.drivers()) == 1


def kill_owner(live):
    owner = live.running("shop")["owner"]
    os.kill(next(one["pid"] for one in live.get("/cluster")["servers"] if one["id"] == owner), signal.SIGKILL)
    live.eventually(lambda: live.ids, lambda ids: owner not in ids)
