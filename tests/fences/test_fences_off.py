"""Drills can fail: in a real cluster with one fence switched off, the drill that is aimed at it reports the loss.

* SQL compares no epoch: `freeze-both` reports `superseded`, as the woken owner has started jobs.
* Markers are not read: `freeze-both` reports `progress`, as the woken driver has acknowledged steps that are lost.
* The sweep takes what is new: `kill-writer` reports `answers`, as the files of an update were removed under it.
* Stream batches are not checked: with the stream workload, `kill-driver` reports `stream`, as a repeated batch was stored twice.
* Incarnations are not checked: `restore` reports `old server`, as a server from before the restore has acknowledged a write.
* Holds are ignored: `restore` reports `backup`, as the cleanup has deleted files that the backup needed.
* Freshness is not checked: with the replica workload, `kill-server` reports `linearizable`, as a replica has missed appends.
* Shared commits are not awaited: that drill reports `linearizable`, as inserts in a group were acknowledged but not stored.

With the first two goes the regular look by which an owner or a driver finds that it was replaced: when it wakes, that look is
mostly quicker than its first write. The fences against a late adoption and a late attempt matter only when a single message is
held back, which no drill does. The simulation switches those off (`tests/sim/aims.py`).
"""

from __future__ import annotations

import json
import re

import pytest
import yaml

from jobserver.backup.drill import LocalDisaster
from jobserver.cli import drill
from jobserver.cli.db import upgrade_url
from jobserver.cli.demo import sections
from jobserver.cli.up import supervised
from jobserver.drills.catalog import named
from jobserver.drills.runner import DrillPlan
from jobserver.local.ports import free_row
from jobserver.local.up import LocalCluster, Plan

ROUNDS = 8
"""A fault has to meet a write at the right moment. Drills end with the first round that fails."""
AIMS = {
    "SQL compares no epoch": (
        "freeze-both",
        "superseded",
        r"set job \S+ to RUNNING after epoch \d+ had begun",
    ),
    "markers are not read": ("freeze-both", "progress", "was acknowledged to attempt 1 and is lost"),
    "the sweep takes what is new": ("kill-writer", "answers", r"rewrite \d+ (failed with|returned)"),
    "stream batches are not checked": ("kill-driver", "stream", r"100 of \d+ rows are duplicates"),
    "incarnations are not checked": ("restore", "old server", "acknowledged .* after the restore"),
    "holds are ignored": ("restore", "backup", r"drill_\w+ is damaged"),
    "freshness is not checked": ("kill-server", "linearizable", r"query \d+ on replica \S+ is stale"),
    "shared commits are not awaited": ("kill-server", "linearizable", "is stale: it lacks"),
}


class ThreeMachines(LocalCluster):
    """No server can kill the driver of another, so only the fences hold a replaced one off."""

    def _launch(self, server_id):
        file = self.layout.settings_file(server_id)
        settings = yaml.safe_load(file.read_text())
        settings["server"]["machine"] = server_id
        settings["driver"] |= {
            "host": f"127.0.0.1{server_id[1:]}",
            "driver_timeout": "30s",
            "orphan_timeout": "35s",
        }
        file.write_text(yaml.safe_dump(settings))
        super()._launch(server_id)


def drilled(folder, names, rounds, **workload):
    """The exit code, and the evidence of the checks that failed."""
    plan = Plan(folder / "cluster", 3, free_row(3), sections("cold"))
    order = drill.DrillOptions(
        DrillPlan(named(names), rounds, clean_up=False, **workload), 60.0, json_file=folder / "card.json"
    )
    with ThreeMachines(plan, prepare_database=upgrade_url) as cluster, supervised(cluster):
        client = drill.reached([cluster.url("s1")], order.patience)
        client.disaster = LocalDisaster(cluster, client)
        code = drill.run(client, order)
    checks = json.loads(order.json_file.read_text())["drills"][-1]["checks"]
    return code, {check["name"]: check["evidence"] for check in checks if check["verdict"] == "failed"}


@pytest.mark.parametrize("fence", AIMS)
def test_the_drill_that_is_aimed_at_a_fence_notices_that_it_is_off(fence, tmp_path, monkeypatch):
    name, check, loss = AIMS[fence]
    (tmp_path / "sitecustomize.py").write_text(
        f"from tests.fences.switches import switch_off\nswitch_off({fence!r})\n"
    )
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))
    stream = check == "stream" or name == "restore"
    code, failed = drilled(tmp_path, [name], ROUNDS, stream=stream, replicas=check == "linearizable")
    assert code == 1
    assert re.search(loss, failed.get(check, "")), failed


def test_with_all_fences_the_same_drills_find_nothing(tmp_path):
    assert drilled(tmp_path, sorted({name for name, _, _ in AIMS.values()}), 1, stream=True) == (0, {})


def test_with_all_fences_queries_on_replicas_are_linearizable(tmp_path):
    assert drilled(tmp_path, ["kill-server", "freeze-both"], 1, replicas=True) == (0, {})
