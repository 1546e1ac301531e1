"""The memory budget with real drivers. The cluster's budget is 32 GiB; a heap takes real memory only when it is used."""

from __future__ import annotations

import json

from jobserver.local.processes import identify
from tests.integration.harness.live_cluster import Live

HEAP = "16g"
CODE = """
def keep(spark, env, config):
    env.named_objects.update("kept", lambda: [1, 2, 3])

def read(spark, env, config):
    return env.named_objects.get("kept")
"""


def test_an_idle_context_sleeps_for_a_session_whose_deletion_stops_its_start(live: Live) -> None:
    refused = live.ask("POST", "/contexts/huge?launcher.spark.driver.memory=500g")
    assert (refused.status, "largest budget of any server is 32768 MiB" in refused.json["result"]) == (
        400,
        True,
    )

    code = live.upload(CODE, name="budget")
    name = live.context(**{"launcher.spark.driver.memory": HEAP})
    try:
        live.value(code, "budget:keep", name)
        first, known = live.driver(name), set(live.drivers())
        body = json.dumps({"driverMemory": HEAP})
        session = live.ask("POST", "/sessions", body, headers={"Content-Type": "application/json"}).json
        (starting,) = live.eventually(lambda: set(live.drivers()) - known, bool)
        assert identify(first.pid) != first, "both drivers together exceed the budget"
        assert live.get(f"/contexts/{name}")["asleep"]

        assert live.get(f"/sessions/{session['id']}")["state"] == "starting"
        assert live.ask("DELETE", f"/sessions/{session['id']}").status == 200
        live.eventually(lambda: identify(starting.pid), lambda found: found != starting)

        assert live.value(code, "budget:read", name, timeout=180) == [1, 2, 3]
        assert set(live.drivers()) - known == {live.driver(name)}
    finally:
        live.ask("DELETE", f"/contexts/{name}")
