"""The drills that start their own HDFS or Spark cluster."""

import json
import subprocess
import sys

import pytest


@pytest.mark.parametrize(
    ("name", "checks"),
    [("freeze-store", {"queries", "driver"}), ("restart-spark-master", {"queries", "executors"})],
)
def test_the_drill_passes(name, checks, tmp_path):
    command = [sys.executable, "-m", "jobserver.cli.main", "drill", name, "--local"]
    subprocess.run([*command, "--json", tmp_path / "card.json"], check=True)
    drill, _ = json.loads((tmp_path / "card.json").read_text())["drills"]
    assert checks <= {check["name"] for check in drill["checks"]}
