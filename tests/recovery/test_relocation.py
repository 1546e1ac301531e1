"""A copy of a context has its tables, views and sessions, and works without the folder that it was copied from.

The tests share one cluster. Each of them replaces the context with a further copy.
"""

import asyncio
import json
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from checkpoint import layout
from jobserver.cli.db import upgrade_url
from jobserver.local.ports import free_row
from jobserver.local.processes import end_children, send
from jobserver.local.up import LocalCluster, Plan
from tests.fakes.hive_client import HiveClient
from tests.integration.harness.live_cluster import Live

pytestmark = pytest.mark.timeout(900)

CODE = """
def execute(spark, env, config):
    exec(config["code"], {"spark": spark, "env": env, "config": config})

def recipe(spark, env, config):
    env.named_objects.get_or_create("cooked", lambda: spark.read.json(config["path"]), strategy="recipe")
"""
STREAM = "spark.readStream.table('ledger').writeStream.trigger(availableNow=True).toTable('fed').awaitTermination()"
SINK = """
rows = spark.readStream.schema('id long').json(config['input']).writeStream.trigger(availableNow=True)
rows.format('parquet').toTable('sunk', checkpointLocation=env.streaming_checkpoint('sunk')).awaitTermination()
"""
EXPECTED = {
    "ledger": [7],
    "sales.parts": [1, 2],
    "nothing": [],
    "recent": [5],
    "by_path": [7],
    "uploaded": [3],
    "global_temp.earlier": [0, 7],
    "sourced": [7],
    "cooked": [3],
}


class Site:
    """A cluster with the context `bar`."""

    def __init__(self, folder):
        self.folder, self.port = folder, free_row(1)
        self.input = folder.with_name(f"{folder.name}-input")
        self.input.mkdir()

    def start(self, root):
        self.root = root / "default"
        conf = {
            "spark.sql.shuffle.partitions": "1",
            "spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1",
        }
        base = {"checkpoint": {"root": str(root)}, "ha": {"standby": "cold"}, "driver": {"spark_conf": conf}}
        self.cluster = LocalCluster(Plan(self.folder, 1, self.port, base), prepare_database=upgrade_url)
        self.cluster.start()
        self.live = Live(self.cluster)

    @property
    def id(self):
        return self.live.get("/contexts/bar")["id"]

    def submit(self, text):
        path = "/jobs?context=bar&sync=true&timeout=200"
        return self.live.ask("POST", path, json.dumps({"sql": text}), timeout=210).json

    def sql(self, text):
        response = self.submit(text)
        assert "status" not in response, response
        return sorted(row[0] for row in response["result"]["rows"])

    def tables(self):
        return {name: self.sql(f"select id from {name}") for name in EXPECTED}

    def continue_sink(self):
        """Streams one more row into the table `sunk`, which must then have every row once."""
        count = len(list(self.input.iterdir()))
        (self.input / f"{count}.json").write_text(json.dumps({"id": count}))
        self.live.value("code", "code:execute", "bar", {"code": SINK, "input": str(self.input)}, timeout=200)
        self.sql("refresh table sunk")
        assert self.sql("select id from sunk") == list(range(count + 1))

    def error(self, text):
        return self.submit(text)["result"]["message"]

    def livy(self, path, body):
        response = self.live.ask("POST", path, json.dumps(body), headers={"Content-Type": "application/json"})
        assert response.status == 201, str(response)
        return f"{path}/{response.json['id']}"

    def session(self):
        path = self.livy("/sessions", {"kind": "pyspark", "conf": {"spark.jobserver.context": "bar"}})
        self.live.eventually(lambda: self.live.get(path)["state"], lambda state: state == "idle", 200)
        return path

    def cell(self, session, code):
        path = self.livy(f"{session}/statements", {"code": code})
        output = self.live.eventually(lambda: self.live.get(path)["output"], bool, 200)
        assert output["status"] == "ok", output
        return output["data"]["text/plain"]

    def copy(self):
        """Replaces the context with a copy, and returns the source's folder."""
        source = self.id
        assert self.live.ask("DELETE", "/contexts/bar?keep-checkpoint=true").status in (200, 202)
        self.live.eventually(
            lambda: self.live.get("/contexts/bar")["state"], lambda state: state == "FINISHED"
        )
        self.live.context("bar", **{"restore-from": source})
        return self.root / source

    def move_to(self, folder):
        """Backs the cluster up, deletes its checkpoint store, and restores it as a new cluster in `folder`."""
        old, backups = self.cluster.layout, folder / "backups"
        backup("create", backups, "--config", old.settings_file("s1"))
        self.cluster.stop()
        shutil.rmtree(self.root)
        self.folder, root = folder / "cluster", folder / "other store"
        self.start(root)
        end_children(list(self.cluster.servers.values()), 30)
        for file in self.folder.glob("jobserver.db*"):  # the restore needs ZooKeeper and an empty database
            file.unlink()
        backup(
            "restore",
            backups,
            "--config",
            self.cluster.layout.settings_file("s1"),
            "--secret-file",
            old.secret,
        )
        self.cluster.start_server("s1")
        self.live.running("bar", 200)


def backup(*arguments):
    subprocess.run([Path(sys.executable).with_name("jobserver"), "backup", *arguments], check=True)


def fill(site):
    site.live.context("bar")
    site.live.upload(CODE, name="code")
    upload = site.live.ask("POST", "/data/rows", '{"id": 3}').json["result"]["filename"]
    ledger = site.root / site.id / layout.TABLES / "ledger"

    def execute(code):
        site.live.value("code", "code:execute", "bar", {"code": code}, timeout=200)

    execute("for name in ('events', 'fed'): env.named_objects.update(name, lambda: spark.range(1))")
    for text in (
        "create table ledger using parquet as select 7L as id",
        "create database sales",
        "create table sales.parts (id int, day string) using parquet partitioned by (day)",
        "insert into sales.parts values (1, 'a b'), (2, 'c:d')",
        "alter table sales.parts add partition (day = 'empty')",
        "create table nothing (id int) using parquet",
        "create view recent as select * from events",
        f"create view by_path as select * from parquet.`{ledger}`",
        f"create table uploaded using json location '{upload}'",
    ):
        site.sql(text)
    site.cell(
        site.session(), "spark.table('events').union(spark.table('ledger')).createGlobalTempView('earlier')"
    )
    site.sql("insert overwrite events values (5)")
    execute(f"env.named_objects.update('sourced', lambda: spark.read.parquet('{ledger}'), strategy='source')")
    site.live.value("code", "code:recipe", "bar", {"path": upload})
    execute(STREAM)
    site.continue_sink()
    assert site.tables() == EXPECTED


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    site = Site(tmp_path_factory.mktemp("cluster"))
    site.start(tmp_path_factory.mktemp("store"))
    try:
        fill(site)
        yield site
    finally:
        site.cluster.stop()


def test_a_copy_has_the_catalog_and_never_changes_its_source(site):
    source = site.copy()
    before = sorted(source.rglob("*"))
    assert site.tables() == EXPECTED
    site.sql("insert overwrite ledger values (7)")
    site.sql("insert overwrite sales.parts partition (day = 'a b') values (1)")
    site.sql("create table sales.added using parquet as select 9 as id")
    site.continue_sink()
    assert "read them twice" in str(site.live.submit("code", "code:execute", "bar", {"code": STREAM}))
    assert sorted(source.rglob("*")) == before
    shutil.rmtree(source)
    send(site.live.driver("bar"), signal.SIGKILL)
    assert site.tables() == EXPECTED
    assert site.sql("select id from sales.added") == [9]


def test_a_copy_of_a_copy_needs_no_source(site):
    shutil.rmtree(site.copy())
    site.continue_sink()
    assert site.tables() == EXPECTED


async def test_tables_sessions_and_uploads_work_in_another_store(site, tmp_path):
    (upload,) = site.live.get("/data")
    site.sql(f"create table outside using parquet location '{tmp_path}/outside' as select 1 as id")
    session = site.session()
    site.cell(
        session,
        f"frames = [spark.table('events'), spark.table('sales.parts'), spark.read.json('{upload}')]\n"
        f"lines = sc.textFile('{upload}'); lines.count()",
    )
    jdbc = await HiveClient(f"{site.cluster.url('s1')}/jdbc/bar").open()
    await jdbc.rows(f"create temporary view by_text as select * from json.`{upload}`")
    await jdbc.rows(f"create temporary view by_option using json options (path '{upload}')")
    shutil.rmtree(tmp_path / "outside")

    await asyncio.to_thread(site.move_to, tmp_path)

    assert site.tables() == EXPECTED
    assert site.cell(session, "[one.count() for one in (*frames, lines)]") == "[1, 2, 1, 1]"
    assert [list(row) for row in await jdbc.rows("select * from by_text, by_option")] == [[3, 3]]
    site.continue_sink()
    assert "outside does not exist" in site.error("select * from outside")
