"""One cluster and three contexts for all Scala tests: a default one, one that shares a session, one with remote executors."""

from __future__ import annotations

from pathlib import Path

import pyspark
import pytest

from jobserver.jvm.build import scala_version
from tests.integration.harness.live_cluster import Live
from tests.integration.harness.scala_jars import EXAMPLES, JAR, compiled, package, source

KRYO = {"spark.serializer": "org.apache.spark.serializer.KryoSerializer"}
REMOTE = {
    "spark.master": "local-cluster[1,2,768]",
    "spark.executor.memory": "768m",
    "spark.executor.extraJavaOptions": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC",
    "spark.executor.heartbeatInterval": "200ms",
    "spark.executor.heartbeat.maxFailures": "2",
    "spark.task.maxFailures": "1",
    "spark.test.pause": "500",
}


@pytest.fixture(scope="package")
def live(start_cluster, tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:  # for the worker of local-cluster
        patch.setenv("SPARK_HOME", str(Path(pyspark.__file__).parent))
        patch.setenv("SPARK_SCALA_VERSION", scala_version())
        driver = {"spark_conf": {"spark.sql.shuffle.partitions": "2"}}
        folder = tmp_path_factory.mktemp("scala")
        with start_cluster(folder, servers=2, ha={"standby": "cold"}, driver=driver) as running:
            patch.undo()
            yield Live(running)


@pytest.fixture(scope="package")
def local(live):
    return live.context("local", team="sales", **{"streaming.batch_interval": "200"})


@pytest.fixture(scope="package")
def shared(live):
    """Its Kryo registrator is in the jar of a job."""
    factory = {"context-factory": "spark.jobserver.context.SQLContextFactory"}
    return live.context("shared", **factory, **KRYO, **{"spark.kryo.registrator": "own.Registrator"})


@pytest.fixture(scope="package")
def remote(live):
    return live.context("remote", **REMOTE)


@pytest.fixture(scope="package")
def first(java):
    """All sources in one jar, from which `package` makes separate ones."""
    examples = [path.read_text() for path in EXAMPLES.glob("*.scala")]
    return compiled(
        java, [*examples, *map(source, ("OwnClasses", "Kinds", "Named", "Reader", "Looping", "Results"))]
    )


@pytest.fixture(scope="package")
def second(java):
    """Compatible versions: `Item` has a further method, and so another serialVersionUID."""
    item = "case class Item(id: Int, noise: Double)"
    own = source("OwnClasses", {"version: Int = 1": "version: Int = 100"})
    return compiled(java, [own, source("Named", {item: f"{item} {{ def twice: Int = 2 * id }}"})])


@pytest.fixture(scope="package")
def jars(live, first, second):
    """Uploads a jar for each package and version."""
    for name in ("own", "kinds", "named", "reader", "results"):
        live.upload(package(first, name), JAR, name)
    for name in ("own", "named"):
        live.upload(package(second, name), JAR, f"{name}2")
    live.upload(package(first, ""), JAR, "examples")
