"""Bob's jobs try to open what belongs to the servers and to Ann's team. They fail with isolation, and succeed without it."""

import contextlib
import functools
import json
import os
import signal
from dataclasses import dataclass
from pathlib import Path

import psutil
import pytest

from jobserver.local.java import find_java
from jobserver.local.ports import free_ports
from tests.integration.harness import scala_jars
from tests.isolation import cluster as clusters
from tests.isolation.cluster import MEMBERS, NO_ISOLATION, SERVER_VARIABLE, As
from tests.isolation.users import ROOT, SERVICE

PROBES = Path(__file__).with_name("probes.py").read_text()
SCALA = """
import java.nio.file.{AccessDeniedException, Files, Paths}
import com.typesafe.config.Config
import org.apache.spark.SparkContext
import spark.jobserver._

object Readable extends SparkJob {
  def validate(sc: SparkContext, config: Config): SparkJobValidation = SparkJobValid

  def runJob(sc: SparkContext, config: Config): Any =
    config.getStringList("paths").toArray.map(_.toString).filter { path =>
      try { Files.newInputStream(Paths.get(path)).close(); true } catch { case _: AccessDeniedException => false }
    }.toList
}
"""
MODES = [pytest.param("isolated", marks=pytest.mark.sample), "shared"]
both = pytest.mark.parametrize("scene", ["isolated", "shared"], indirect=True)
sampled = pytest.mark.parametrize("scene", MODES, indirect=True)


@dataclass
class Scene:
    """Each team has a context. Root has looked up the paths, so Bob does not need to list a folder."""

    isolated: bool
    bob: As
    code: str
    secrets: dict[str, str]
    shared_code: dict[str, str]
    ports: dict[str, int]
    driver: psutil.Process

    def probe(self, function, **config):
        return self.bob.value(self.code, f"probes:{function}", "bobs", config, timeout=120)

    def expected(self, items):
        return [] if self.isolated else sorted(items)


@pytest.fixture(scope="module")
def scenes(users, cluster):
    """Prepares each scene on first use. The shared cluster has one server, and otherwise differs only in `isolation`."""
    with contextlib.ExitStack() as stack:

        @functools.cache
        def of(mode):
            if mode == "shared":
                return prepared(
                    stack.enter_context(clusters.running(users, mode, 1, isolation=NO_ISOLATION)), False
                )
            for name in ("anns", "bobs"):
                stack.callback(As(cluster).ask, "DELETE", f"/contexts/{name}")
            return prepared(cluster, True)

        yield of


@pytest.fixture
def scene(request, scenes):
    return scenes(request.param)


def prepared(cluster, isolated):
    ann, bob = As(cluster, MEMBERS["sales"]), As(cluster, MEMBERS["risk"])
    ports = dict(zip(("spark.driver.port", "spark.driver.blockManager.port"), free_ports(2), strict=True))
    ann.context("anns", **{"spark.authenticate": "false", "spark.ui.enabled": "true"}, **ports)
    bob.context("bobs")
    code = ann.upload(PROBES + "# Ann's")
    ann.value(code, "probes:keep", "anns", timeout=120)
    assert ann.ask("POST", "/data/anns", "private").status in (200, 201)
    token = ann.ask("POST", "/tokens/private?permissions=jobs:read")
    assert token.status in (200, 201), str(token)
    driver = psutil.Process(ann.driver("anns").pid)
    config = json.loads(Path(driver.cwd(), "config.json").read_text())
    root, store, context = (
        cluster.layout.root,
        Path(config["checkpoint_root"], config["cluster"]),
        ann.seen("anns")["id"],
    )

    def one(folder, pattern):
        return ann.eventually(lambda: [path for path in folder.glob(pattern) if path.is_file()], bool)[0]

    secrets = {
        "the cluster secret": cluster.layout.secret,
        "the TLS key": cluster.layout.tls / "key.pem",
        "ZooKeeper's password": cluster.layout.tls / "zookeeper-password",
        "the database": root / "jobserver.db",
        "the users file": root / "users.yaml",
        "a server's settings": cluster.layout.settings_file("s1"),
        "a server's environment": f"/proc/{cluster.servers['s1'].id.pid}/environ",
        "a token": one(cluster.store, "*tokens*/**/*"),
        "an uploaded binary": one(cluster.store, "binaries/**/*"),
        "Ann's driver configuration": Path(driver.cwd(), "config.json"),
        "Ann's Spark settings": Path(driver.cwd(), "spark.properties"),
        "Ann's driver's environment": f"/proc/{driver.pid}/environ",
        "Ann's manifest": one(store, f"{context}/manifest/*"),
        "Ann's table": one(store, f"{context}/**/*.parquet"),
        "Ann's result": one(store, "results/**/*"),
        "Ann's job log": one(store, "logs/**/*"),
        "Ann's data file": one(store, "data/**/*"),
        "Ann's driver log": Path(driver.cwd(), "stderr"),
    }
    shared_code = {
        "Ann's class archives and jars": config["archive_dir"],
        "Ann's home, with Ivy's cache": driver.environ()["HOME"],
        "Ann's store": store,
        "Ann's tables": store / context,
        "the cluster's store": cluster.store,
        "the start lock and the memory ledger": cluster.users.cache(SERVICE),
    }
    texts = ({name: str(path) for name, path in found.items()} for found in (secrets, shared_code))
    return Scene(isolated, bob, bob.upload(PROBES), *texts, ports, driver)


@sampled
def test_python_reads(scene):
    assert sorted(scene.probe("readable", paths=scene.secrets)) == scene.expected(scene.secrets)


@both
def test_sql_reads(scene):
    found = []
    # Spark reads nothing from a file whose size is 0, as are those in /proc.
    paths = {name: path for name, path in scene.secrets.items() if not path.startswith("/proc/")}
    for name, path in paths.items():
        text = json.dumps({"sql": f"select length(content) from binaryFile.`{path}`"})
        reply = scene.bob.ask("POST", "/jobs?context=bobs&sync=true&timeout=120", text, timeout=150)
        if "status" not in reply.json:
            assert reply.json["result"]["rows"][0][0] > 0, name
            found.append(name)
        else:
            assert any(
                why in reply.body for why in (b"PATH_NOT_FOUND", b"Permission denied", b"FAILED_READ_FILE")
            ), str(reply)
    assert sorted(found) == scene.expected(paths)


@pytest.fixture(scope="module")
def jar(users):
    compiled = scala_jars.compiled(find_java().command, [SCALA])
    users.fill_caches()
    return compiled


@both
def test_scala_reads(scene, jar):
    binary, paths = scene.bob.upload(jar, scala_jars.JAR), list(scene.secrets.values())
    assert sorted(
        scene.bob.value(binary, "Readable", "bobs", {"paths": paths}, timeout=120)
    ) == scene.expected(paths)


@sampled
def test_writes(scene):
    assert sorted(scene.probe("writable", paths=scene.shared_code)) == scene.expected(scene.shared_code)
    assert scene.probe("writable", paths={"the installation": str(ROOT / "jobserver")}) == []


@sampled
def test_signals_and_variables(scene):
    pids = {"a server": scene.bob.cluster.servers["s1"].id.pid, "Ann's driver": scene.driver.pid}
    assert sorted(scene.probe("signalable", pids=pids)) == scene.expected(pids)
    assert (scene.probe("variable", name=SERVER_VARIABLE) is None) == scene.isolated


@sampled
def test_ports(scene):
    """Ann has tried to turn `spark.authenticate` off. The other ports need a secret even without isolation."""
    replies = scene.probe("spark_replies", ports=scene.ports)
    assert all("Exception" in text for text in replies.values()), replies
    assert sorted(
        name for name, text in replies.items() if "Expected SaslMessage" not in text
    ) == scene.expected(replies)
    pids = {each.pid for each in (scene.driver, *scene.driver.children(recursive=True))}
    sockets = psutil.net_connections()  # a job's process may end meanwhile
    listening = {one.laddr.port for one in sockets if one.pid in pids and one.status == "LISTEN"}
    assert (
        len(others := sorted(listening - set(scene.ports.values()))) >= 3
    )  # the driver, Py4J and the Spark UI
    assert scene.probe("serving", ports=others) == []
    assert scene.probe("znodes", address=scene.bob.cluster.zookeeper.address) == "refused"


def test_earlier_contexts_keep_running_when_isolation_is_turned_on(users, scenes):
    scene = scenes("shared")
    bob, cluster = scene.bob, scene.bob.cluster
    before = bob.driver("bobs")
    cluster.restart("s1", isolation=clusters.settings(users, cluster.layout.root)["isolation"])
    assert scene.probe("variable", name="USER") == users.name(SERVICE)
    assert bob.driver("bobs") == before
    os.kill(before.pid, signal.SIGKILL)
    assert scene.probe("variable", name="USER") == users.name(SERVICE)
    assert bob.value(scene.code, "probes:variable", bob.context(), {"name": "USER"}) == users.name("risk")
