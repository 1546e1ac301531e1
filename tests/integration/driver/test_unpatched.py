"""A driver without the bytecode patches: what still works, and what the manual says is lost."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from jobserver.driver.jvm.bytecode_patches import SETTING
from tests.integration.harness.driver_client import DriverProcess, Running

JOB = """
def run(spark, env, config):
    hadoop = spark._jsc.hadoopConfiguration()
    before = hadoop.get("left.over")
    hadoop.set("left.over", "yes")
    spark.sparkContext.addFile(path=config["file"])
    spark.stop()
    frame = env.named_objects.get_or_create("numbers", lambda: spark.range(10))
    doubled = spark.sparkContext.parallelize([1, 2], 1).map(lambda n: 2 * n).collect()
    return [before, frame.count(), doubled, spark.sql(sqlQuery="select count(*) from numbers").first()[0]]

def rows(spark, env, config):
    return spark.range(0, 4, 1, 2)

def stop(spark, env, config):
    spark._jsc.stop()
"""


@pytest.fixture
def unpatched(tmp_path: Path) -> Iterator[Running]:
    process = DriverProcess(tmp_path, spark_conf={"spark.master": "local[2]", SETTING: "false"})
    try:
        assert "error" not in process.facts, process.facts
        yield Running(process, tmp_path)
    finally:
        process.stop()


def test_jobs_run_but_share_the_hadoop_configuration_and_can_stop_spark(
    unpatched: Running, tmp_path: Path
) -> None:
    file = tmp_path / "added.txt"
    file.write_text("added")
    assert unpatched.value(JOB, file=str(file)) == [None, 10, [2, 4], 10]
    assert unpatched.value(JOB, file=str(file)) == ["yes", 10, [2, 4], 10]
    assert unpatched.value(JOB, "job:rows")["rows"] == [[0], [1], [2], [3]]
    unpatched.start(JOB, "job:stop")
    assert unpatched.process.process.wait(30) == 0
    log = (tmp_path / "out.log").read_text()
    assert log.count(f"bytecode patches are disabled because {SETTING} is false") == 1
