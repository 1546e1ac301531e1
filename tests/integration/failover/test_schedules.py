"""Schedules on real servers and real Spark, while the leader is killed."""

from __future__ import annotations

import contextlib
import sqlite3
from datetime import datetime, timedelta
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest

from jobserver.client import JobClient, Refused, Work
from tests.integration.failover.clients import PLACE
from tests.integration.harness.live_cluster import Live
from tests.integration.harness.signals import kill_server

CODE = """
def read(spark, env, config):
    env.named_objects.update("inbox", lambda: spark.read.text(config["folder"]))
    env.named_objects.update("derived", lambda: spark.range(3))
"""


def runs(live: Live, main_class: str) -> list[tuple[datetime, str]]:
    """The scheduled time and the state of each scheduled job of this class, in the order of submission."""
    query = (
        "select idempotency_key, state from jobs "
        "where main_class = ? and idempotency_key like 'schedule:%' order by submitted_at"
    )
    with contextlib.closing(
        sqlite3.connect(live.cluster.layout.root / "jobserver.db", timeout=20)
    ) as database:
        return [
            (datetime.fromisoformat(key[-20:]), state)
            for key, state in database.execute(query, (main_class,))
        ]


def test_killing_the_leader_neither_skips_nor_repeats_a_run(
    live: Live, code: str, truth: Any, tmp_path: Path
) -> None:
    for server in set(live.cluster.servers) - set(live.ids):
        live.cluster.start_server(server)
    live.agreed(PLACE)
    client = JobClient([live.cluster.url(server) for server in live.ids])
    (tmp_path / "1.txt").write_text("a\n")
    live.value(live.upload(CODE, name="inbox"), "inbox:read", PLACE, {"folder": str(tmp_path)})
    with pytest.raises(Refused, match="schedule the job that builds it"):
        client.put_schedule("no", Work(context=PLACE, parameters={"refresh": "derived"}), every="3s")
    client.put_schedule("inbox", Work(context=PLACE, parameters={"refresh": "inbox"}), every="3s")
    first = client.put_schedule(
        "tick", Work("work:get", [code], context=PLACE, config={"name": "plain"}), every="1s"
    )
    leader = live.get("/cluster")["leader"]
    try:
        live.eventually(lambda: runs(live, "work:get"), lambda found: len(found) >= 2)
        kill_server(live, leader)
        before = len(runs(live, "work:get"))
        (tmp_path / "2.txt").write_text("b\nc\n")
        count = Work(sql="select count(*) from inbox", context=PLACE)
        live.eventually(lambda: client.run(count).value["rows"], lambda rows: rows == [[3]])
        live.eventually(lambda: runs(live, "work:get"), lambda found: len(found) >= before + 5)
    finally:
        for name in ("tick", "inbox"):
            client.pause_schedule(name)
        live.cluster.start_server(leader)
    for name, main_class, seconds in (("tick", "work:get", 1), ("inbox", "object refresh", 3)):
        last = live.eventually(
            lambda name=name: client.schedule(name), lambda found: found["nextRun"] is None
        )
        assert (client.end(last["lastRun"]["jobId"]).status, last["lastSkipped"]) == ("FINISHED", None)
        found = runs(live, main_class)
        assert all(
            later - earlier == timedelta(seconds=seconds) for (earlier, _), (later, _) in pairwise(found)
        )
        assert {state for _, state in found} == {"FINISHED"}
        client.delete_schedule(name)
    assert runs(live, "work:get")[0][0] == datetime.fromisoformat(first["nextRun"])
