"""Servers that end in the middle of a takeover of a real Spark driver.

Clients work throughout; afterwards every acknowledged job is final, once and right, one server owns the context, its named
data is equal, and no process is left over.
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator
from typing import Any

import pytest

from ha.coordination import ServerInfo
from ha.placement import standby_order
from jobserver.owner.fail_points import ALLOWED, EXIT_CODE, FAIL_POINT_VARIABLE, SWITCH, Point
from tests.integration.failover.clients import PLACE
from tests.integration.harness.live_cluster import Live
from tests.integration.harness.load import Load
from tests.integration.harness.signals import kill_server


@pytest.fixture(autouse=True)
def one_driver_is_left(live: Live) -> Iterator[None]:
    yield
    after = live.agreed(PLACE)
    live.eventually(live.drivers, lambda found: [one.pid for one in found] == [after["driver"]["pid"]])


def next_in_line(live: Live, context: dict[str, Any]) -> str:
    """The standby that claims the context first."""
    infos = {one: ServerInfo(one, one, "", "", 0, 0, "") for one in live.ids if one != context["owner"]}
    return standby_order(context["id"], infos)[0]


def start_to_fail(live: Live, server: str, point: Point, monkeypatch: pytest.MonkeyPatch) -> None:
    """Starts a server again, told to end at a point of its next takeover."""
    kill_server(live, server)
    with monkeypatch.context() as environment:
        environment.setenv(FAIL_POINT_VARIABLE, point)
        environment.setenv(SWITCH, ALLOWED)
        live.cluster.start_server(server)
    live.eventually(
        lambda: [len(live.get("/cluster", one)["servers"]) for one in live.ids],
        lambda seen: seen == [3, 3, 3],
    )


@pytest.mark.parametrize("point", [Point.ADOPTED])
def test_a_server_that_ends_while_it_adopts_a_spark_driver_is_followed_by_one_that_adopts_it(
    live: Live, code: str, load: Load, truth: Any, monkeypatch: pytest.MonkeyPatch, point: Point
) -> None:
    before = live.agreed(PLACE)
    first = next_in_line(live, before)
    start_to_fail(live, first, point, monkeypatch)
    job = live.start(code, "work:slow", PLACE, {"n": 13, "seconds": 3})
    live.eventually(lambda: live.job(job), lambda one: one["status"] == "RUNNING")
    kill_server(live, before["owner"])
    assert live.cluster.servers[first].handle.wait(30) == EXIT_CODE, "it ends at its fail point"
    after = live.running(PLACE)
    assert after["driver"] == before["driver"]
    assert live.ended(job)["result"] == {"n": 13, "attempt": 1, "first": truth[0][0]}


@pytest.mark.parametrize("point", [Point.PINNED])
def test_a_server_that_ends_while_it_restores_into_spark_is_followed_by_one_that_restores(
    live: Live, code: str, load: Load, truth: Any, monkeypatch: pytest.MonkeyPatch, point: Point
) -> None:
    before = live.agreed(PLACE)
    first = next_in_line(live, before)
    start_to_fail(live, first, point, monkeypatch)
    job = live.start(code, "work:slow", PLACE, {"n": 14, "seconds": 1})
    live.eventually(lambda: live.job(job), lambda one: one["status"] == "RUNNING")
    os.kill(before["driver"]["pid"], signal.SIGKILL)
    kill_server(live, before["owner"])
    assert live.cluster.servers[first].handle.wait(60) == EXIT_CODE, "it ends at its fail point"
    after = live.running(PLACE)
    assert after["driver"] != before["driver"]
    assert live.ended(job)["result"] == {"n": 14, "attempt": 2, "first": truth[0][0]}
