"""Scorecards, and when a server refuses to break something. A process that only sleeps stands for the server."""

from __future__ import annotations

import asyncio
import json
import signal
import subprocess
from dataclasses import asdict, replace

import pytest
from aiohttp import web

from ha.coordination import ServerInfo
from jobserver.faults.breaker import FaultInjector
from jobserver.faults.cut import Cut
from jobserver.local.processes import identify
from jobserver.model.errors import BadRequest, StoreUnavailable
from jobserver.service.drills import Faults, Scorecards
from tests.contract.conftest import served
from tests.unit.drills.test_parts import CARD

FAULTS = "/cluster/s1/faults"


def card(**changes):
    return json.dumps(asdict(CARD) | changes)


@pytest.fixture
def process():
    with subprocess.Popen(["sleep", "600"]) as started:
        yield started
        started.kill()


@pytest.fixture
async def enabled(behind, process, tmp_path):
    me = ServerInfo("s1", "life", "", "", process.pid, identify(process.pid).started, "")
    breaker = FaultInjector(
        me, behind.service.store, Cut(web.Application()), lambda _: False, lambda _: None, None, 9.0, tmp_path
    )
    async with served(replace(behind.service, faults=Faults(breaker, None))) as rest:
        yield rest


async def test_by_default_nothing_can_be_broken(behind, rest):
    for method, path in (("POST", f"{FAULTS}?fault=cut-server"), ("GET", FAULTS), ("POST", "/drills")):
        reply = await rest(method, path)
        assert (reply.status, "drills.enabled" in reply.text) == (409, True)
    assert (await rest("GET", "/drills")).json == []


@pytest.mark.parametrize(
    ("fault", "number"), [("kill-server", signal.SIGKILL), ("stop-server", signal.SIGTERM)]
)
async def test_a_fault_is_in_the_audit_and_happens(enabled, process, fault, number):
    assert (await enabled("POST", f"{FAULTS}?fault={fault}")).status == 202
    [noted] = (await enabled("GET", "/audit")).json
    assert (noted["action"], noted["target"], noted["principal"]) == (f"drill: {fault}", "s1", "anonymous")
    assert await asyncio.to_thread(process.wait, 60) == -number


async def test_a_fault_that_the_audit_cannot_note_does_not_happen(enabled, behind, process, monkeypatch):
    async def away(*_):
        raise StoreUnavailable("away")

    monkeypatch.setattr(type(behind.service.store.audit), "add", away)
    assert (await enabled("POST", f"{FAULTS}?fault=kill-server")).status == 503
    assert ((await enabled("GET", FAULTS)).json["broken"], process.poll()) == (False, None)


@pytest.mark.parametrize(
    ("path", "status", "words"),
    [
        ("/cluster/s2/faults?fault=kill-server", 409, "this is server s1"),
        (f"{FAULTS}?fault=fire", 400, "kill-server"),
        (f"{FAULTS}?fault=freeze-server&seconds=1h", 400, "at most 300"),
        (f"{FAULTS}?fault=freeze-server&seconds=0", 400, "greater than 0"),
        (f"{FAULTS}?fault=kill-zookeeper", 409, "jobserver up"),
        (f"{FAULTS}?fault=kill-both", 409, "requires the `context` parameter"),
    ],
)
async def test_what_is_refused_breaks_nothing(enabled, process, path, status, words):
    reply = await enabled("POST", path)
    assert (reply.status, words in reply.text) == (status, True), reply.text
    assert ((await enabled("GET", FAULTS)).json["broken"], process.poll()) == (False, None)


@pytest.mark.parametrize(
    ("name", "words"), [("shop", "starts with jobserver-drill"), ("jobserver-drill", "no matching driver")]
)
async def test_only_a_drills_driver_on_this_machine_is_broken(enabled, behind, name, words):
    context = await behind.service.contexts.create(name, {})
    reply = await enabled("POST", f"{FAULTS}?fault=kill-driver&context={context.id}")
    assert (reply.status, words in reply.text) == (409, True), reply.text


async def test_a_server_has_one_fault_at_a_time(enabled):
    assert (await enabled("POST", f"{FAULTS}?fault=cut-server&seconds=5m")).status == 202
    reply = await enabled("POST", f"{FAULTS}?fault=kill-server")
    assert (reply.status, "another fault is active" in reply.text) == (409, True)


async def test_scorecards_are_kept_and_never_replaced(enabled):
    later = "20260207T120000Z-0000"
    for body in (card(id=later), card(), card()):
        assert (await enabled("POST", "/drills", body)).status == 201
    assert (await enabled("POST", "/drills", card(verdict="ok"))).status == 400
    assert [one["id"] for one in (await enabled("GET", "/drills")).json] == [later, CARD.id]
    assert [one["id"] for one in (await enabled("GET", "/drills?limit=1")).json] == [later]
    assert (await enabled("GET", f"/drills/{CARD.id}")).json == json.loads(card())
    assert (await enabled("GET", "/drills/none")).status == 404


@pytest.mark.parametrize(
    ("body", "words"),
    [("{", "the body"), (card(verdict="fine"), "verdict"), (card(id="a/b"), "invalid scorecard ID")],
    ids=range(3),
)
async def test_what_is_no_scorecard_is_refused(enabled, body, words):
    reply = await enabled("POST", "/drills", body)
    assert (reply.status, words in reply.text) == (400, True), reply.text


@pytest.mark.parametrize(
    "invalid", [{"drills": [{}] * 1000}, {"skipped": dict.fromkeys(map(str, range(1000)))}], ids=range(2)
)
async def test_validation_stops_at_the_first_invalid_item(invalid):
    with pytest.raises(BadRequest, match="invalid scorecard") as refusal:
        await Scorecards(None).keep(json.dumps({**json.loads(card()), **invalid}).encode())
    assert refusal.value.__cause__.error_count() < 20
