"""`jobserver drill` on a real cluster with Spark. `make drill` runs all drills, and `make fences` shows that they can fail."""

from __future__ import annotations

import json
import subprocess
import sys
from xml.etree import ElementTree

import pytest

from jobserver.cli.demo import sections
from jobserver.cli.up import running, supervised
from jobserver.client import JobClient
from jobserver.local.up import Plan
from tests.integration.harness.settings import REHEARSAL_ROUNDS

pytestmark = [pytest.mark.spark, pytest.mark.sample, pytest.mark.rank(4)]


def test_drills_break_a_cluster_keep_their_scorecard_and_leave_nothing(tmp_path, row_of_ports):
    settings = sections("cold")
    settings["driver"]["rehearsal_rounds"] = REHEARSAL_ROUNDS
    settings["ha"]["takeover_timeout"] = (
        "100s"  # the switchover's driver competes with other tests for the cores
    )
    plan = Plan(tmp_path / "cluster", 2, row_of_ports(2), settings)
    with running(plan) as cluster, supervised(cluster):

        def jobserver(*words):
            command = [sys.executable, "-m", "jobserver.cli.main", *words, "--url", cluster.url("s1")]
            done = subprocess.run(command, capture_output=True, text=True, timeout=900)
            assert done.returncode == 0, done.stdout + done.stderr
            return done.stdout

        jobserver(
            "drill", "kill-both", "rotate-secret", "--json", tmp_path / "json", "--junit", tmp_path / "xml"
        )
        card, client = json.loads((tmp_path / "json").read_text()), JobClient(cluster.url("s2"))
        assert [(one["name"], one["verdict"]) for one in card["drills"]] == [
            ("kill-both", "ok"),
            ("rotate-secret", "ok"),
            ("clean-up", "ok"),
        ]
        checked = {check["name"] for check in card["drills"][0]["checks"]}
        assert checked >= {
            "answers",
            "jobs",
            "updates",
            "progress",
            "epochs",
            "owner",
            "superseded",
            "leftovers",
        }
        assert ElementTree.parse(tmp_path / "xml").getroot().get("tests") == "3"
        assert client.read("/drills") == [card]
        assert card["drills"][0]["broken"] in jobserver("scorecards", card["id"])
        assert "drill: kill-both" in [one["action"] for one in client.read("/audit")]
        assert (client.read("/contexts"), client.read("/binaries")) == ([], {})
