"""deploy/monitoring: the rules pass their `promtool` tests, link to the manual, and use metrics that servers export."""

from __future__ import annotations

import json
import re

import pytest
import yaml

from tests.contract.conftest import served
from tests.fakes.one_server import one_server
from tests.prometheus import MONITORING, RULES, PrometheusMissing, program, promtool

pytestmark = pytest.mark.external

ALERTS = {
    rule["alert"]: rule for group in yaml.safe_load(RULES.read_text())["groups"] for rule in group["rules"]
}
RULE_TESTS = MONITORING / "alerts_test.yaml"


@pytest.fixture(scope="module")
def installed():
    try:
        program("promtool")
    except PrometheusMissing as missing:
        pytest.skip(str(missing))


@pytest.fixture
async def exported():
    async with one_server() as server, served(server.service) as rest:
        await rest("GET", "/jobs")
        return (await rest("GET", "/metrics")).text


def test_the_rules_are_valid_and_pass_their_tests(installed):
    promtool("check", "rules", "--lint-fatal", RULES)
    promtool("test", "rules", RULE_TESTS)


def test_every_alert_is_tested_both_firing_and_silent():
    checks = [
        one for test in yaml.safe_load(RULE_TESTS.read_text())["tests"] for one in test["alert_rule_test"]
    ]
    tested = {(check["alertname"], bool(check["exp_alerts"])) for check in checks}
    assert tested == {(name, fires) for name in ALERTS for fires in (True, False)}


def test_every_alert_links_to_a_troubleshooting_entry():
    page = (MONITORING.parents[1] / "docs" / "troubleshooting.md").read_text()
    anchors = [title.lower().replace(" ", "-") for title in re.findall(r"^## (.+)$", page, re.MULTILINE)]
    links = {rule["annotations"]["runbook_url"] for rule in ALERTS.values()}
    assert links <= {f"docs/troubleshooting.md#{anchor}" for anchor in anchors}


def test_a_new_server_exports_every_metric_that_alerts_and_the_dashboard_use(exported):
    dashboard = json.dumps(json.loads((MONITORING / "dashboard.json").read_text()))
    used = set(re.findall(r"\bjobserver_\w+", RULES.read_text() + dashboard))
    assert used - set(re.findall(r"^\w+", exported, re.MULTILINE)) == set()


def test_the_metrics_follow_the_naming_conventions(installed, exported):
    promtool("check", "metrics", text=exported)
