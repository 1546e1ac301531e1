"""Every drill passes on S3. The drill for the checkpoint store freezes MinIO."""

from __future__ import annotations

import json

import pytest

from jobserver.cli import drill
from jobserver.cli.up import supervised
from jobserver.drills.catalog import DRILLS
from jobserver.drills.runner import DrillPlan
from tests.s3.conftest import ClusterOnMinio


@pytest.fixture(scope="module")
def cluster(minio, tmp_path_factory):
    with ClusterOnMinio(minio, tmp_path_factory.mktemp("drills"), 3, "warm") as running, supervised(running):
        yield running


# `disk-full`, `lose-zone` and `restore` need the temporary cluster of `--local`.
@pytest.mark.parametrize(
    "chosen",
    [one for one in DRILLS if one.name not in ("disk-full", "lose-zone", "restore")],
    ids=lambda one: one.name,
)
def test_drill(cluster, chosen, tmp_path):
    order = drill.DrillOptions(DrillPlan([chosen], interval=0.5), 120.0, json_file=tmp_path / "card.json")
    code = drill.run(drill.reached([cluster.url("s1")], order.patience), order)
    verdicts = [(one["name"], one["verdict"]) for one in json.loads(order.json_file.read_text())["drills"]]
    assert verdicts == [(chosen.name, "ok"), ("clean-up", "ok")]
    assert code == 0
