"""One server with warm standbys for the whole run, and the services that the recipes need."""

import os
from pathlib import Path

import pytest

from benchmarks.failover_delta import MAVEN_CENTRAL
from jobserver.cli.db import upgrade_url
from jobserver.jars.locations import spark_jars
from jobserver.local.java import find_java
from jobserver.local.ports import LOOPBACK, busy_ports, free_ports, free_row
from jobserver.local.processes import end_children, start, wait_until
from jobserver.local.up import LocalCluster, Plan
from tests import minio
from tests.integration.harness.leftovers import no_process_left
from tests.integration.harness.settings import SHORT_LIVED
from tests.lake.recipes import PATIENCE, Lake

SMALL_DATA = {"spark.sql.shuffle.partitions": "2", "spark.databricks.delta.snapshotPartitions": "1"}


@pytest.fixture(scope="session")
def shared(tmp_path_factory):
    """The first run downloads 750 MB while it creates contexts, hence the long timeouts."""
    settings = {
        "driver": {
            "spark_conf": SHORT_LIVED | MAVEN_CENTRAL | SMALL_DATA,
            "rehearsal_rounds": 1,
            "start_timeout": "5m",
            "driver_timeout": "30s",
        },
        "contexts": {"creation_timeout": f"{PATIENCE}s"},
        "ha": {"standby": "warm", "takeover_timeout": f"{PATIENCE}s", "sweep_interval": "2s"},
    }
    plan = Plan(tmp_path_factory.mktemp("lake"), 1, free_row(1), settings)
    with minio.credentials(), no_process_left(LocalCluster(plan, prepare_database=upgrade_url)) as cluster:
        yield Lake(cluster)


@pytest.fixture
def lake(shared):
    """The cluster. The test's contexts are deleted after it."""
    yield shared
    for name in shared.get("/contexts"):
        shared.ask("DELETE", f"/contexts/{name}")


@pytest.fixture
def metastore(tmp_path):
    """The address of a Hive metastore service, made of the Hive jars in PySpark."""
    (port,) = free_ports(1)
    java = [find_java().command, "-XX:TieredStopAtLevel=1", "-cp", f"{spark_jars()}/*"]
    program = ["org.codehaus.janino.SimpleCompiler", Path(__file__).with_name("Metastore.java"), "Metastore"]
    command = [*java, *program, str(port), tmp_path / "lake/warehouse"]
    child = start("Hive metastore", command, log=tmp_path / "metastore.log", cwd=tmp_path, env=os.environ)
    try:
        wait_until(lambda: not child.running or bool(busy_ports([port])), PATIENCE)
        assert busy_ports([port]), child.last_words()
        yield f"{LOOPBACK}:{port}"
    finally:
        end_children([child], grace=0)
