"""Drills without a cluster: what clients repeat, the order of drills, and the forms of a scorecard."""

from __future__ import annotations

import json
from dataclasses import asdict, replace
from random import Random
from xml.etree import ElementTree

import pytest
from typer.testing import CliRunner

from jobserver.cli import drill as command
from jobserver.cli import scorecards
from jobserver.cli.main import app
from jobserver.client.core import UNSENT, Response
from jobserver.drills import scala_workload
from jobserver.drills.catalog import DRILLS, named, schedule
from jobserver.drills.checker import RetryReason
from jobserver.drills.cluster import Cluster
from jobserver.drills.context import Context
from jobserver.drills.runner import DrillPlan, Runner
from jobserver.drills.workload import Task, Workload
from jobserver.model.drills import Check, Fault, Score, Scorecard, Verdict, scorecard_of, worst
from jobserver.model.errors import BadRequest, ContextExists, FaultRefused

TASK = Task("update", {}, lambda number: {}, lambda number: number)
SERVERS = [{"id": name, "url": f"http://{name}", "state": "alive"} for name in ("s1", "s2")]


def score(name, verdict, wait=0.5):
    check = Check("updates", verdict, f"seen <{name}>\x1b")
    return Score(name, 1, "a promise", "something", 3.0, 9, 0, 1, wait, verdict, verdict, (check,))


SCORES = tuple(score(name, verdict) for name, verdict in zip("abc", Verdict, strict=True))
CARD = Scorecard(
    "20260131T120000Z-1a2b", "2026-01-31T12:00:00.000Z", 9.0, 7, "1", Verdict.FAILED, {"d": "why"}, SCORES
)


def answer(status, **fields):
    return Response(status, json.dumps(fields).encode())


def submitted(*responses, patience=60.0):
    sent, left = [], list(responses)

    def exchange(send):
        sent.append(send)
        return left.pop(0) if left else UNSENT

    with Workload(lambda: ["a", "b"], [], pause=0, patience=patience, exchange=exchange) as load:
        load.once(TASK, "first")
    return load, sent


def test_a_client_repeats_its_request_with_the_same_key_through_one_server_after_another():
    load, sent = submitted(
        UNSENT, None, answer(503), answer(500, jobId="j"), answer(200, jobId="j", result=1)
    )
    assert [one.url for one in sent] == ["first", "a", "b", "a", "b"]
    assert len({(one.path, one.headers["Idempotency-Key"]) for one in sent}) == 1
    assert [one.why for one in load.repeated] == [
        RetryReason.UNSENT,
        RetryReason.BROKEN,
        RetryReason.LATER,
        RetryReason.SLOW,
    ]
    assert [(one.acknowledged, one.result) for one in load.history] == [(True, 1)]


@pytest.mark.parametrize(
    "response",
    [Response(200, b'{"jobId":"j","status":"ERROR"}'), answer(500), answer(404), Response(200, b"<html>")],
)
def test_an_error_is_an_answer_and_is_not_repeated(response):
    load, sent = submitted(response)
    assert (len(sent), load.history[0].responded, load.history[0].acknowledged) == (1, True, False)


def test_a_request_without_an_answer_is_in_the_history_as_such():
    load, _ = submitted(patience=0.01)
    assert [one.responded for one in load.history] == [False]


def test_a_seed_decides_the_order_and_each_round_has_every_drill():
    def order(seed):
        return [(number, drill.name) for number, drill in schedule(DRILLS, 2, Random(seed))]

    assert order(1) == order(1) != order(2)
    assert sorted(order(1)) == sorted((number, drill.name) for number in (1, 2) for drill in DRILLS)


def test_without_names_the_drills_are_listed_with_their_promises():
    listed = CliRunner().invoke(app, ["drill"], catch_exceptions=False).stdout
    for drill in DRILLS:
        assert f"{drill.name} {drill.breaks} {drill.promise}" in " ".join(listed.split())


def test_a_misspelt_drill_is_refused_with_the_near_one():
    with pytest.raises(BadRequest, match="Did you mean kill-driver"):
        named(["kill-server", "kil-driver"])


@pytest.mark.parametrize(
    ("servers", "words"),
    [
        (SERVERS[:1], "two servers"),
        ([SERVERS[0], SERVERS[1] | {"state": "drained"}], "s2 is drained"),
        (
            [SERVERS[0], SERVERS[1] | {"unreachable": [{"kind": "server", "text": "s2 cannot reach s1"}]}],
            "reach s1",
        ),
    ],
)
def test_a_cluster_that_is_not_whole_is_not_broken_further(servers, words):
    with pytest.raises(FaultRefused, match=words):
        Cluster({"servers": servers}, lambda send: None, 1.0)


def remote(contexts=()):
    """A cluster that offers no local faults, and in which no context starts."""

    def exchange(send):
        if send.path.startswith("/contexts"):
            return answer(400, result="no such setting") if send.method == "POST" else pytest.fail(send.path)
        return answer(200, faults=[], seconds=9, now=CARD.began, version="1", contexts=contexts)

    return Cluster({"servers": SERVERS}, exchange, 1.0)


def test_two_drills_never_run_at_once():
    with pytest.raises(ContextExists, match="jobserver delete ann~jobserver-drill"):
        Runner(remote([{"name": "ann~jobserver-drill"}]), DrillPlan(), print)


def test_a_local_drill_that_is_named_is_refused_elsewhere():
    with pytest.raises(FaultRefused, match="drill stop-store cannot run on this cluster"):
        Runner(remote(), DrillPlan(named(["stop-store"])), print)


def test_a_running_cluster_is_never_rolled_back_even_if_it_offers_every_fault():
    cluster = Cluster({"servers": SERVERS}, lambda send: answer(200, faults=list(Fault), seconds=9), 1.0)
    with pytest.raises(FaultRefused, match=r"rolls back the whole cluster.*--local"):
        Runner(cluster, DrillPlan(named(["restore"])), print)


@pytest.mark.parametrize("zones", [(None, None), ("a", "a"), ("a", None)])
def test_a_zone_is_killed_only_if_all_servers_have_zones_and_another_remains(zones):
    cluster = remote()
    cluster.zones = dict(zip(cluster.urls, zones, strict=True))
    with pytest.raises(FaultRefused, match=r"requires server\.zone on all servers, at least two zones"):
        Runner(cluster, DrillPlan(named(["lose-zone"])), print)


def test_drills_that_could_not_run_are_on_the_scorecard_and_nothing_is_guessed():
    runner = Runner(remote(), DrillPlan(), print)
    runner.run()
    card = runner.scorecard()
    assert set(card.skipped) == {drill.name for drill in DRILLS if drill.needs} | {"lose-zone", "restore"}
    assert card.verdict == "unknown"
    assert card.drills[0].checks == (Check("context", Verdict.UNKNOWN, "no such setting"),)


def test_an_interrupted_run_removes_its_context_and_has_a_scorecard_that_says_so(tmp_path):
    cluster, changes = remote(), []
    usual = cluster.exchange

    def exchange(send):
        if send.method != "GET":
            changes.append(f"{send.method} {send.path.split('/')[1]}")
        if not send.path.startswith("/contexts"):
            return usual(send)
        if send.method == "POST":
            raise KeyboardInterrupt
        return answer(200, state="FINISHED" if "DELETE contexts" in changes else "RUNNING")

    cluster.exchange = exchange
    with pytest.raises(KeyboardInterrupt):
        command.run(cluster, command.DrillOptions(DrillPlan(), json_file=tmp_path / "card"))
    card = json.loads((tmp_path / "card").read_text())
    assert (card["verdict"], card["drills"][-1]["name"]) == ("unknown", "interrupted")
    assert changes[2:] == ["DELETE contexts", "DELETE binaries", "POST drills"]


def test_every_client_of_the_scala_workload_submits_a_class_of_its_source() -> None:
    context, source = Context(remote(), "drill", scala=True), scala_workload.SOURCE.read_text()
    for kind in {kind for drill in DRILLS for kind in drill.clients}:
        query = context.task(kind).query
        assert query["cp"] == scala_workload.BINARY
        assert f"object {query['mainClass'].removeprefix('drill.')} extends DrillJob" in source


def test_a_scala_query_must_return_the_fingerprint_that_its_rows_were_created_with() -> None:
    task = scala_workload.task("query", {}, [11, 12, 13, 14])
    assert (task.config(6), task.expected(6)["fingerprint"]) == ({"part": 2}, 13)


def test_the_worst_verdict_counts():
    assert [worst(list(Verdict)[:count]) for count in range(4)] == ["unknown", "ok", "unknown", "failed"]


def test_a_scorecard_is_read_back_also_with_keys_of_a_later_release():
    assert scorecard_of(json.loads(json.dumps(asdict(CARD))) | {"new": 1}) == CARD


def test_junit_tells_failed_unknown_and_skipped_drills_apart():
    suite = ElementTree.fromstring(scorecards.junit(CARD))
    assert [suite.get(key) for key in ("tests", "failures", "errors", "skipped")] == ["4", "1", "1", "1"]
    assert [case[0].tag for case in suite.iter("testcase")] == ["system-out", "error", "failure", "skipped"]
    assert suite.find("*/failure").get("message") == r"seen <c>\x1b"


def test_two_scorecards_are_compared_by_the_worst_round_of_each_drill():
    new = replace(CARD, drills=(score("a", Verdict.OK, 2.0), score("a", Verdict.FAILED, 1.0)))
    rows = list(zip(*(column.cells for column in scorecards.compared(CARD, new).columns), strict=True))
    assert rows[:2] == [
        ("a", "0.50 s → 2.00 s", "0 → 0", "ok → failed"),
        ("b", "0.50 s → -", "0 → -", "unknown → not run"),
    ]
