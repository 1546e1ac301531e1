"""Prometheus scrapes a cluster through drills and failing work. The alert rules are used unchanged, with their real delays.

The fixture `history` plays everything once and records what was visible after each step. The tests judge that record.
"""

from __future__ import annotations

import json
import math
import re
import signal
import subprocess
import sys
import time
from collections import Counter
from dataclasses import dataclass, field
from datetime import datetime
from itertools import pairwise
from pathlib import Path

import pytest

from jobserver.cli import drill
from jobserver.cli.demo import sections
from jobserver.cli.up import running, supervised
from jobserver.drills.catalog import named
from jobserver.drills.runner import DrillPlan
from jobserver.local.ports import free_row
from jobserver.local.processes import send
from jobserver.local.up import Plan
from jobserver.model.drills import CONTEXT
from tests.integration.harness.live_cluster import Live
from tests.prometheus import MONITORING, Prometheus, promtool, scraping

DASHBOARD = json.loads((MONITORING / "dashboard.json").read_text())
QUERIES = [
    (panel["title"], target["expr"]) for panel in DASHBOARD["panels"] for target in panel.get("targets", ())
]
SECRET = "hunter2-of-the-test"
JOBS = """
def good(spark, env, config):
    return 1

def bad(spark, env, config):
    return 1 / 0
"""
JDBC_CLIENT = """
import asyncio, sys
from tests.fakes.hive_client import HiveClient, HiveError

async def main(url):
    await HiveClient(f"{url}/jdbc/shop").open()
    for _ in range(6):
        try:
            await HiveClient(f"{url}/jdbc/absent").open()
        except HiveError:
            continue
        sys.exit("a connection to an unknown context was opened")

asyncio.run(main(sys.argv[1]))
"""


@dataclass
class History:
    """`fired`: after each step, all alerts that have fired so far, with their context or protocol."""

    live: Live
    prometheus: Prometheus
    began: float = field(default_factory=time.time)
    fired: dict[str, set[str]] = field(default_factory=dict)
    failed_job: str = ""
    load: dict = field(default_factory=dict)

    def record(self, step: str) -> None:
        """Waits until every running server has been scraped again and the rules have been evaluated after that."""
        scraped = f"count(timestamp(jobserver_servers) > {time.time()})"
        self.wait_for(f"{scraped} == {len(self.live.ids)}")
        now = time.time()
        self.live.eventually(self._evaluated_at, lambda at: at > now)
        series = self.prometheus.query('last_over_time(ALERTS{alertstate="firing"}[1h])')
        labels = [one["metric"] for one in series]
        self.fired[step] = {
            f"{one['alertname']} {one.get('context') or one.get('protocol') or ''}".strip() for one in labels
        }

    def _evaluated_at(self) -> float:
        groups = self.prometheus.api("rules")["groups"]
        return min(datetime.fromisoformat(group["lastEvaluation"]).timestamp() for group in groups)

    def wait_for(self, expression: str, limit: float = 60) -> None:
        self.live.eventually(
            lambda: (expression, self.prometheus.query(expression)), lambda seen: seen[1], limit
        )

    def counted(self, selector: str) -> float:
        """The exact number of events: the last value of each series in each life of its server."""
        total = 0.0
        for series in self.prometheus.query(f"{selector}[1h]"):
            values = [float(value) for _, value in series["values"]]
            assert values[0] == 0, series["metric"]
            total += sum(before for before, after in pairwise([*values, 0]) if after < before)
        return total

    def log(self) -> list[dict]:
        files = [child.log for child in self.live.cluster.servers.values()]
        return [json.loads(line) for file in files for line in file.read_text().splitlines()]


def run_drill(history: History, name: str) -> None:
    order = drill.DrillOptions(DrillPlan(named([name]), interval=0.5, clean_up=False), 120.0)
    with supervised(history.live.cluster):
        assert drill.run(drill.reached([history.live.cluster.url("s1")], order.patience), order) == 0
    history.record(name)


def run_failing_work(history: History) -> None:
    live = history.live
    code, context = live.upload(JOBS), live.context("shop")
    for _ in range(4):
        assert live.value(code, f"{code}:good", context) == 1
    for _ in range(6):
        history.failed_job = live.submit(code, f"{code}:bad", context, {"password": SECRET}).json["jobId"]
    live.ask("GET", f"/contexts/password={SECRET}?token={SECRET}")
    subprocess.run(
        [sys.executable, "-c", JDBC_CLIENT, live.cluster.url("s2")],
        check=True,
        cwd=Path(__file__).parents[2],
        timeout=120,
    )
    history.wait_for('jobserver_driver_memory_bytes{context="shop"} > 0')
    history.load = live.get("/cluster?load=true")
    history.record("failing work")


def lose_a_server(history: History) -> None:
    live = history.live
    victim = next(server for server in live.ids if server != live.running("shop")["owner"])
    send(live.cluster.servers[victim].id, signal.SIGKILL)
    history.wait_for('ALERTS{alertname="JobServerDown", alertstate="firing"}', 120)
    history.record("lost server")


@pytest.fixture(scope="module")
def history(tmp_path_factory):
    server = {"log_format": "json", "access_log": True, "metrics_contexts": [CONTEXT, "shop"]}
    plan = Plan(tmp_path_factory.mktemp("cluster"), 3, free_row(3), {**sections("cold"), "server": server})
    with running(plan) as cluster:
        targets = [one.url.removeprefix("http://") for one in cluster.picture.servers]
        with scraping(tmp_path_factory.mktemp("prometheus"), targets) as prometheus:
            made = History(Live(cluster), prometheus)
            made.record("start")
            for name in ("switchover", "kill-server", "kill-driver"):
                run_drill(made, name)
            run_failing_work(made)
            lose_a_server(made)
            yield made


def test_each_step_fires_the_expected_alerts_and_no_others(history):
    before = [set(), *history.fired.values()]
    new = {
        step: fired - earlier for (step, fired), earlier in zip(history.fired.items(), before, strict=False)
    }
    assert new == {
        "start": set(),
        "switchover": set(),
        "kill-server": {f"JobServerFailover {CONTEXT}"},
        "kill-driver": {f"JobServerDriverDied {CONTEXT}"},
        "failing work": {"JobServerJobsFailing shop", "JobServerRpcErrors jdbc"},
        "lost server": {"JobServerDown"},
    }


def test_the_counters_agree_with_the_timeline_and_the_jobs(history):
    timeline = Counter(entry["kind"] for entry in history.live.get("/timeline"))
    assert history.counted("jobserver_failovers_total") == timeline["failover"] == 2
    assert history.counted("jobserver_failover_duration_seconds_count") == 2
    assert history.counted("jobserver_switchovers_total") == timeline["move"] == 1
    assert history.counted("jobserver_driver_deaths_total") == 1
    ended = 'jobserver_jobs_ended_total{context="shop", status="%s"}'
    assert [history.counted(ended % status) for status in ("FINISHED", "ERROR", "KILLED")] == [4, 6, 0]
    history.wait_for('jobserver_sessions{protocol="jdbc"} == 1')


@pytest.mark.parametrize(("panel", "query"), QUERIES, ids=[panel for panel, _ in QUERIES])
def test_a_query_of_the_dashboard_returns_data(history, panel, query):
    variables = {"$job": "jobserver", "$context": ".*", "$__rate_interval": "1m", "$__range": "1h"}
    expression = re.sub(r"\$\w+", lambda name: variables[name[0]], query)
    found = history.prometheus.api(
        "query_range", query=expression, start=history.began, end=time.time(), step=5
    )
    assert any(math.isfinite(float(value)) for series in found["result"] for _, value in series["values"])


def test_the_variables_of_the_dashboard_have_values(history):
    found = {}
    for variable in DASHBOARD["templating"]["list"][1:]:
        selector, label = re.fullmatch(r"label_values\((.+), (\w+)\)", variable["query"]).groups()
        match = {"match[]": selector.replace("$job", "jobserver")}
        found[variable["name"]] = set(history.prometheus.api(f"label/{label}/values", **match))
    assert found == {"job": {"jobserver"}, "context": {CONTEXT, "shop", "_other"}}


def test_the_metrics_of_a_used_server_follow_the_naming_conventions(history):
    for server in history.live.ids:
        promtool("check", "metrics", text=history.live.ask("GET", "/metrics", server=server).body.decode())


def test_the_cluster_route_shows_the_memory_of_a_real_driver(history):
    [load] = [context["load"] for context in history.load["contexts"] if context["name"] == "shop"]
    assert 10 * 2**20 < load["heap_used"] < load["heap_max"] <= 2**30
    assert load["heap_used"] < load["memory_used"] < 4 * 2**30
    assert sum(server["load"]["memory_used"] for server in history.load["servers"]) == load["memory_used"]


def test_every_log_line_is_json_and_a_failed_job_is_found_by_its_id(history):
    lines = history.log()
    of_job = [line for line in lines if line.get("job_id") == history.failed_job]
    assert [line["path"] for line in of_job if "path" in line] == ["/jobs"]
    [line] = [line for line in of_job if "path" not in line]
    assert (line["context"], line["user"], line["status"]) == ("shop", "anonymous", "ERROR")
    assert sum(line.get("path") == "/jobs" and line.get("context") == "shop" for line in lines) == 10
    assert any(line.get("path", "").startswith("/contexts/password=") for line in lines)
    assert SECRET not in json.dumps(lines)
