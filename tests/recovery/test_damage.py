"""Damages each kind of stored file on a real cluster. Every result is right, or an error names the file.

Hadoop's `.crc` files are removed first. Set DAMAGE_SEED to choose other files, lengths and bits.
"""

import json
import os
import random
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pyspark
import pytest

from jobserver.cli.db import upgrade_url
from jobserver.jvm.build import scala_version
from jobserver.local.java import find_java
from jobserver.local.ports import free_row
from jobserver.local.processes import send
from jobserver.local.up import LocalCluster, Plan
from tests.integration.harness.live_cluster import Live
from tests.integration.harness.scala_jars import JAR, compiled, package
from tests.recovery.backup_site import Feed

pytestmark = pytest.mark.timeout(900)

SEED = int(os.environ.get("DAMAGE_SEED", "1"))
HARMS = ("deletion", "truncation", "bit")
QUICK = "-XX:TieredStopAtLevel=1"
CODE = """
def evaluate(spark, env, config):
    def store(name, value):
        env.named_objects.update(name, lambda: value, storage_level="NONE", force_computation=False)
    return eval(config["code"], {"spark": spark, "objects": env.named_objects, "store": store})

def progress(spark, env, config):
    import pathlib, time
    env.progress.save(spark.range(100) if config["frame"] else bytes(range(100)) * 1000)
    gate = pathlib.Path(config["gate"])
    gate.touch()
    while gate.exists():
        time.sleep(0.05)
    saved = env.progress.load()
    return sum(row.id for row in saved.collect()) if config["frame"] else sum(saved) / 1000

def drain(spark, env, config):
    rows = spark.readStream.csv(config["folder"], schema="id long").dropDuplicates()
    rows.writeStream.trigger(availableNow=True).toTable("streamed").awaitTermination()
    return "drained"
"""
SCALA = """
import com.typesafe.config.Config
import org.apache.spark.SparkContext
import org.apache.spark.storage.StorageLevel
import scala.concurrent.duration._
import spark.jobserver._

case class Number(value: Int)

object Numbers extends SparkJob with NamedObjectSupport {
  implicit val timeout: FiniteDuration = 100.seconds
  implicit val persister: NamedObjectPersister[NamedRDD[Number]] = new RDDPersister[Number]
  def validate(sc: SparkContext, config: Config): SparkJobValidation = SparkJobValid
  def runJob(sc: SparkContext, config: Config): Any = {
    def numbers = NamedRDD(sc.parallelize(0 until 100, 2).map(Number(_)), false, StorageLevel.MEMORY_ONLY)
    namedObjects.getOrElseCreate("jvm", numbers).rdd.unpersist(true).map(_.value).reduce(_ + _)
  }
}

object Rows extends SparkJob {
  def validate(sc: SparkContext, config: Config): SparkJobValidation = SparkJobValid
  def runJob(sc: SparkContext, config: Config): Any =
    org.apache.spark.sql.SparkSession.active.table("whole").collect().map(_.getLong(0)).sum
}
"""
TOTAL = sum(range(100))
READS = {
    "whole": "sum(row.id for row in objects.get('whole').collect())",
    "appended": "spark.sql('select sum(id) from appended').first()[0]",
    "large": "sum(row.id for row in objects.get('large').collect() if len(row.text) == 32000)",
    "rdd": "objects.get('rdd').sum()",
    "value": "sum(objects.get('value')) / 1000",
    "broadcast": "sum(objects.get('broadcast').value) / 1000",
    "view": "sum(row.id for row in spark.table('global_temp.plan').collect())",
    "catalog": "spark.sql('select total from saved').first()[0]",
}
FILES = [
    ("catalog", "cells/catalog/0*"),  # first, because other reads load the catalog
    *((name, f"objects/{name}/*/part-*") for name in ("whole", "appended", "large", "rdd")),
    *((name, f"objects/{name}/*/value.pickle") for name in ("value", "broadcast")),
    *(("jvm", f"objects/jvm/*/{file}") for file in ("rdd-*", "object.json", "wrapper.bin", "classes.jar")),
    ("view", "objects/viewed/*/part-*"),
]


class Context:
    def __init__(self, live, name, **settings):
        self.live, self.name = live, live.context(name, **settings)
        self.id = self.state["id"]
        (self.folder,) = (live.cluster.plan.directory / "checkpoints").glob(f"*/{self.id}")

    @property
    def state(self):
        return self.live.get(f"/contexts/{self.name}")

    def job(self, binary, main, **config):
        return self.live.ended(self.live.start(binary, main, self.name, config), 300)["result"]

    def evaluate(self, code):
        return self.job("code", "job:evaluate", code=code)

    def store(self, name, value, *appends):
        assert self.evaluate(f"store({name!r}, {value}) or 1") == 1
        for rows in appends:
            assert self.append(name, rows) == 1

    def append(self, name, rows):
        return self.evaluate(f"[objects.append({name!r}, {rows}), 1][1]")

    def read(self, name):
        return self.job("scala", "Numbers") if name == "jvm" else self.evaluate(READS[name])

    def ids(self, name):
        return self.evaluate(f"[row.id for row in objects.get({name!r}).collect()]")

    def files(self, pattern):
        return sorted(self.folder.glob(pattern))

    def kill_driver(self):
        epoch = self.state["epoch"]
        send(self.live.driver(self.name), signal.SIGKILL)
        self.live.eventually(lambda: self.state, lambda state: state["epoch"] > epoch)

    def command(self, *words, code=0):
        config = self.live.cluster.layout.settings_file(self.live.ids[0])
        words = [sys.executable, "-m", "jobserver.cli.main", *map(str, words), "--config", str(config)]
        url = {"JOBSERVER_URL": f"http://127.0.0.1:{self.live.cluster.plan.port}"}
        done = subprocess.run(words, capture_output=True, text=True, env=os.environ | url)
        assert done.returncode == code, done.stdout + done.stderr
        return done.stdout

    def await_health(self, gauge, count):
        live = self.live
        live.eventually(
            lambda: live.ask("GET", "/metrics").body,
            lambda body: f"\njobserver_{gauge} {count}".encode() in body,
        )
        assert (f"context {self.name} " in json.dumps(live.get("/healthz"))) == bool(count)

    def await_damage(self, name, file):
        shown = self.live.eventually(
            lambda: self.live.get(f"/contexts/{self.name}/objects/{name}"),
            lambda item: item["state"] == "damaged",
        )
        assert file.name in shown["damage"]
        self.await_health("contexts_damaged", 1)


class Stream:
    """A stream with state into a named DataFrame. Each run is a job that ends when it has read all input."""

    def __init__(self, context, folder):
        self.context, self.feed = context, Feed(folder)
        context.store("streamed", "spark.range(0)")

    @property
    def folder(self):
        (folder,) = self.context.files("streaming/*")
        return folder

    def drain(self, *, add=True):
        if add:
            self.feed.add()
        live, config = self.context.live, {"folder": str(self.feed.folder)}
        job = live.start("code", "job:drain", self.context.name, config, onFailover="fail")
        return live.ended(job, 300)["result"]

    def check(self):
        assert self.drain() == "drained"
        assert sorted(self.context.ids("streamed")) == list(range(self.feed.last + 1))


def damage(file, harm, chance):
    """Keeps the modification time, as a failing disk does."""
    data, status = bytearray(file.read_bytes()), file.stat()
    file.with_name(f".{file.name}.crc").unlink(missing_ok=True)
    file.unlink()
    if harm != "deletion":
        at = chance.randrange(len(data))
        data[at] ^= 1 << chance.randrange(8)
        file.write_bytes(data[:at] if harm == "truncation" else data)
        os.utime(file, ns=(status.st_atime_ns, status.st_mtime_ns))


@contextmanager
def damaged(file, harm, chance):
    intact = file.read_bytes()
    damage(file, harm, chance)
    try:
        yield
    finally:
        file.write_bytes(intact)


@pytest.fixture
def chance(request):
    return random.Random(f"{SEED} {request.node.name}")


@pytest.fixture(scope="module")
def live(tmp_path_factory):
    conf = {"spark.sql.shuffle.partitions": "1", "spark.driver.extraJavaOptions": QUICK}
    base = {"ha": {"standby": "cold"}, "driver": {"spark_conf": conf}}
    plan = Plan(tmp_path_factory.mktemp("damage"), 1, free_row(1), base)
    with pytest.MonkeyPatch.context() as patch:  # for the worker of local-cluster
        patch.setenv("SPARK_HOME", str(Path(pyspark.__file__).parent))
        patch.setenv("SPARK_SCALA_VERSION", scala_version())
        with LocalCluster(plan, prepare_database=upgrade_url) as cluster:
            live = Live(cluster)
            live.upload(CODE, name="code")
            yield live


@pytest.fixture(scope="module")
def scala(live):
    live.upload(package(compiled(Path(find_java().command), [SCALA]), ""), JAR, "scala")


@pytest.fixture(scope="module")
def shop(live):
    return Context(live, "shop")


def test_files_of_every_kind_are_checked_in_a_running_driver_and_after_a_failover(shop, scala, chance):
    text = "concat_ws('', transform(sequence(1, 500), n -> sha2(concat(id, '-', n), 256))) text"
    shop.store("whole", "spark.range(100)")
    shop.store("appended", "spark.range(50)", "spark.range(50, 100)")
    shop.store("large", f"spark.range(0, 100, 1, 1).selectExpr('id', {text!r})")
    shop.store("rdd", "spark.sparkContext.parallelize(range(100), 2)")
    shop.store("value", "bytes(range(100)) * 1000")
    shop.store("broadcast", "spark.sparkContext.broadcast(bytes(range(100)) * 1000)")
    assert shop.evaluate(f"spark.sql('create view saved as select {TOTAL} total').count()") == 0
    shop.store("viewed", "spark.range(100)")
    assert shop.evaluate("objects.get('viewed').createGlobalTempView('plan') or 1") == 1
    intact = dict.fromkeys(dict(FILES), TOTAL)
    for restored in (False, True):
        assert {name: shop.read(name) for name in intact} == intact
        if restored:
            shop.kill_driver()
        for name, pattern in FILES:
            for harm in HARMS:
                file = chance.choice(shop.files(pattern))
                with damaged(file, harm, chance):
                    result = shop.read(name)
                    if restored and name == "catalog":
                        assert file.name in str(shop.evaluate("spark.sql('show tables').count()"))
                        assert shop.evaluate("spark.sql('select count(*) from viewed').first()[0]") == 100
                # Only a copy in memory can give the right result, and these objects have none.
                uncached = name in ("whole", "large", "rdd", "view") or (
                    restored and name in ("value", "catalog")
                )
                assert file.name in str(result) or (result == TOTAL and not uncached), (file, harm, restored)
    assert {name: shop.read(name) for name in intact} == intact
    shop.command("checkpoint", "verify")
    shop.await_health("contexts_damaged", 0)


@pytest.mark.parametrize("harm", HARMS)
@pytest.mark.parametrize("frame", [False, True])
def test_damaged_progress_is_not_loaded(shop, tmp_path, chance, frame, harm):
    gate = tmp_path / "gate"
    job = shop.live.start("code", "job:progress", shop.name, {"frame": frame, "gate": str(gate)})
    shop.live.eventually(gate.exists, bool)
    file = chance.choice(shop.files(f"progress/{job}/*/part-*" if frame else f"progress/{job}/0*"))
    with damaged(file, harm, chance):
        gate.unlink()
        assert file.name in str(shop.live.ended(job)["result"])


def test_repair_restores_what_a_backup_has_and_discards_only_on_request(shop, tmp_path, chance):
    shop.store("events", "spark.range(2)", "spark.range(2, 4)")
    shop.command("backup", "create", tmp_path / "backups")
    assert shop.append("events", "spark.range(4, 7)") == 1
    saved, *_, unsaved = shop.files("objects/events/*/part-*")
    damage(saved, "bit", chance)
    assert saved.name in shop.command("checkpoint", "verify", code=1)
    shop.await_damage("events", saved)
    assert saved.name in str(shop.append("events", "spark.range(99, 100)"))
    assert saved.name in shop.command("checkpoint", "repair", "--from", tmp_path / "backups")
    assert shop.append("events", "spark.range(7, 8)") == 1
    assert shop.ids("events") == list(range(8))
    damage(unsaved, "deletion", chance)
    shop.kill_driver()
    assert unsaved.name in str(shop.ids("events"))
    repair = ("checkpoint", "repair", shop.id, "--from", tmp_path / "backups")
    assert "rows in this segment: 3" in shop.command(*repair, code=1)
    assert "rows lost: 3" in shop.command(*repair, "--accept-loss")
    assert shop.ids("events") == [0, 1, 2, 3, 7]
    shop.await_health("contexts_damaged", 0)


def test_compaction_reports_damage_instead_of_copying_it(live, chance):
    shop = Context(
        live, "plain", **{"accelerator-memory": "0"}
    )  # the accelerator would find the damage first
    shop.store("merged", "spark.range(0, 1, 1, 1)", "spark.range(1, 2, 1, 1)")
    file = shop.files("objects/merged/*/part-*")[1]
    with damaged(file, "bit", chance):
        for number in range(2, 8):
            assert shop.append("merged", f"spark.range({number}, {number + 1}, 1, 1)") == 1
        shop.await_damage("merged", file)
    shop.live.eventually(
        lambda: shop.live.get("/contexts/plain/objects/merged"), lambda item: item["segments"] == 1
    )
    assert shop.ids("merged") == list(range(8))
    shop.await_health("contexts_damaged", 0)


def test_a_context_waits_for_its_checkpoint_until_it_is_back_or_the_loss_is_accepted(shop, tmp_path):
    def stop(change, words):
        driver = shop.live.driver(shop.name)
        send(driver, signal.SIGSTOP)
        change()
        send(driver, signal.SIGKILL)
        shop.live.eventually(lambda: shop.state, lambda state: words in state.get("trouble", ""))
        shop.await_health("contexts_without_checkpoint", 1)
        assert words in shop.command("checkpoint", "verify", code=1)

    def mount_older():
        shutil.rmtree(shop.folder)
        (tmp_path / "older").rename(shop.folder)

    shop.store("orders", "spark.range(1)")
    shutil.copytree(shop.folder, tmp_path / "older")
    assert shop.append("orders", "spark.range(1, 2)") == 1
    stop(lambda: shop.folder.rename(tmp_path / "away"), "the checkpoint is missing")
    assert not shop.folder.exists()
    (tmp_path / "away").rename(shop.folder)
    assert shop.ids("orders") == [0, 1]
    stop(mount_older, "older than its last commit")
    assert "discarded all commits after" in shop.command("checkpoint", "repair", shop.id, "--accept-loss")
    assert shop.ids("orders") == [0]
    shop.await_health("contexts_damaged", 0)  # the new driver withdraws the report of the missing manifest
    shop.await_health("contexts_without_checkpoint", 0)


def test_remote_executors_verify_files_also_for_jobs_with_their_own_class_loader(
    live, scala, chance, tmp_path
):
    executor = {"spark.executor.memory": "768m", "spark.executor.extraJavaOptions": QUICK}
    remote = Context(live, "remote", **{"spark.master": "local-cluster[1,2,768]"}, **executor)
    remote.store("whole", "spark.range(100)")
    remote.store("rdd", "spark.sparkContext.parallelize(range(100), 2)")
    assert [remote.read("whole"), remote.read("rdd"), remote.job("scala", "Rows")] == [TOTAL] * 3
    file = chance.choice(remote.files("objects/whole/*/part-*"))
    damage(file, "bit", chance)
    assert file.name in str(remote.job("scala", "Rows"))
    remote.await_damage("whole", file)
    stream = Stream(remote, tmp_path / "input")
    stream.check()
    with damaged(stream.folder / "state/0/0/1.delta", "truncation", chance):
        assert "state/0/0/1.delta is damaged" in stream.drain()["message"]
    stream.check()
