"""Classes of a job's jar work wherever Spark serializes them. Plain spark-submit gives the expected values."""

import os
import subprocess

import pytest

from jobserver.driver.config import DriverConfig
from jobserver.driver.jvm.java import command, find_java
from tests.integration.harness.scala_jars import package

pytestmark = pytest.mark.usefixtures("jars")


@pytest.fixture(scope="module")
def plain(java, first, tmp_path_factory):
    folder = tmp_path_factory.mktemp("plain")
    (folder / "own.jar").write_bytes(package(first, "own"))
    (folder / "spark.properties").write_text(
        "spark.master=local[2]\nspark.ui.enabled=false\nspark.sql.shuffle.partitions=2"
    )
    config = DriverConfig(
        "plain", "-", folder, "-", "-", java_executable=str(java), java_options=("-XX:TieredStopAtLevel=1",)
    )
    line = command(
        find_java(config), config, (), folder / "spark.properties", ("--class", "own.OwnClasses", "own.jar")
    )
    environment = {**os.environ, "SPARK_LOCAL_IP": "127.0.0.1"}
    done = subprocess.run(line, cwd=folder, env=environment, capture_output=True, text=True, timeout=300)
    assert done.returncode == 0, done.stderr
    results = dict(line.split("\t")[1:] for line in done.stdout.splitlines() if line.startswith("way\t"))
    assert results["collect"] == "List(Box(1), Box(2), Box(3), Box(4))"
    return results


@pytest.mark.parametrize("context", ["local", "shared", "remote"])
def test_two_versions_of_a_jar_behave_as_under_spark_submit(live, plain, request, context):
    name = request.getfixturevalue(context)
    assert live.value("own", "own.OwnClasses", name, timeout=120) == plain
    # the tasks of other jobs must not put the first version where the second finds it
    assert live.ask(
        "POST", f"/jobs?context={name}&sync=true&timeout=60", 'sql = "select sum(id) from range(9)"'
    ).json["result"]["rows"] == [[36]]
    newer = live.value("own2", "own.OwnClasses", name, timeout=120)
    expected = "List(Box(100), Box(200), Box(300), Box(400))"
    assert (newer["collect"], newer["future"], newer["accumulator"]) == (expected, expected, "(Box(1000),4)")
    assert newer["dataset"] == "List(Box(-400), Box(-300), Box(-200), Box(-100))"


@pytest.mark.parametrize(
    ("jars_in_order", "first_box"), [("own,kinds,named,own2", "Box(1)"), ("own2,kinds,named,own", "Box(100)")]
)
def test_executors_take_a_class_from_the_first_jar_that_has_it(live, remote, jars_in_order, first_box):
    assert live.value(jars_in_order, "own.FirstBox", remote) == first_box
