"""Opens sessions of every protocol, runs one query in each, and closes them."""

from __future__ import annotations

import asyncio
import itertools
import json
import time
import uuid
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import pyarrow

from jobserver.client.core import JSON
from jobserver.client.sync import trusting
from jobserver.drills import checker, jobs
from jobserver.drills.checker import Operation, judged
from jobserver.drills.cluster import Cluster
from jobserver.model.drills import Check
from jobserver.protocols.connect import messages
from tests.fakes.hive_client import HiveClient
from tests.fakes.spark_connect import ROWS, Client, plan_of
from tests.isolation.cluster import As
from tests.soak import growth
from tests.soak.site import Site

PAUSE = 5.0
"""Seconds between two sessions that read a named DataFrame."""
SHORT_INTERVAL = 1.0
"""Seconds between the starts of two short sessions, whose query needs no Spark job."""
SHORT_CLIENTS = 3
"""They take turns, so that the rate holds on a busy machine, where a session takes several seconds."""
SHORT_KINDS = ("JDBC", "Connect", "JDBC", "Livy SQL", "JDBC")
"""JDBC sessions cost the least CPU time."""
REQUIRED = 2000
"""The number of sessions that a full-length run must open and close."""
QUERY = "select count(*) from drill_rows"

Stopped = Callable[[float], bool]


@dataclass(slots=True)
class Sessions:
    """The sessions of one user. Livy's requests go to any server of `cluster`, and the others to `server`."""

    cluster: Cluster
    context: str
    site: Site
    server: str
    user: str
    history: list[Operation] = field(default_factory=list)

    def repeat(self, stopped: Stopped) -> None:
        """Counts the rows of a named DataFrame with each protocol in turn, until `stopped` returns true."""
        kinds = {kind: partial(self._sql, kind, QUERY) for kind in ("Livy SQL", "JDBC", "Connect")}
        kinds["Livy Python"] = partial(self._python, "spark.table('drill_rows').count()")
        for kind in itertools.cycle(kinds):
            self._record(kind, kinds[kind], jobs.ROWS)
            if stopped(PAUSE):
                return

    def repeat_short(self, client: int, stopped: Stopped) -> None:
        """Runs one client's short sessions at a constant rate, and catches up after a delay, until `stopped` returns true."""
        begun = time.monotonic()
        for number in itertools.count(client, SHORT_CLIENTS):
            if stopped(max(0.0, begun + number * SHORT_INTERVAL - time.monotonic())):
                return
            kind = SHORT_KINDS[number % len(SHORT_KINDS)]
            query = f"select id from values ({number}) as one(id)"
            self._record(f"short {kind}", partial(self._sql, kind, query), number)

    def _record(self, kind: str, session: Callable[[], Any], expected: int) -> None:
        begun, result, error = time.monotonic(), None, None
        try:
            result = session()
        except Exception as raised:  # noqa: BLE001 - `answers` reports it, unless a fault explains it
            error = repr(raised)
            print(f"{time.strftime('%X')} {kind} session in {self.context}: {error}", flush=True)
        self.history.append(
            Operation(len(self.history), kind, True, expected, begun, time.monotonic(), kind, result, error)
        )

    def _sql(self, kind: str, query: str) -> Any:
        if kind == "Livy SQL":
            return self._livy("sql", query)["application/json"]["data"][0][0]
        return asyncio.run(self._jdbc(query) if kind == "JDBC" else self._connect(query))

    def _python(self, code: str) -> int:
        return int(self._livy("pyspark", code)["text/plain"])

    def _livy(self, kind: str, code: str) -> Any:
        def post(path: str, body: Mapping[str, Any]) -> str:
            headers = {"Idempotency-Key": uuid.uuid4().hex, "Content-Type": JSON}
            return f"{path}/{self.cluster.ask('POST', path, json.dumps(body).encode(), headers).json()['id']}"

        session = post("/sessions", {"kind": kind, "conf": {"spark.jobserver.context": self.context}})
        try:
            statement = post(f"{session}/statements", {"code": code})
            # The server holds each poll. The usual pause would be added to the latency of some statements only.
            output = self.cluster.until(
                "a statement", lambda: self.cluster.read(statement)["output"], pause=0.01
            )
            assert output["status"] == "ok", output
            return output["data"]
        finally:
            self.cluster.ask("DELETE", session)

    async def _jdbc(self, query: str) -> Any:
        url = f"{self.site.url(self.server)}/jdbc/{self.context}"
        client = await HiveClient(url, As(self.site, self.user).login, tls=trusting(self.site.ca)).open()
        try:
            return (await client.rows(query))[0][0]
        finally:
            await client.call("CloseSession", {1: client.session})

    async def _connect(self, query: str) -> Any:
        tls, login = trusting(self.site.ca), As(self.site, self.user).login["Authorization"]
        tls.set_alpn_protocols(["h2"])
        client = Client(self.site.connect_ports[self.server], tls, context=self.context, authorization=login)
        client.timeout = self.cluster.patience
        try:
            responses = await client.call(messages.EXECUTE, plan_of(query))
        finally:
            await client.call(messages.CLOSE, b"")
        [batch] = [response[ROWS].data(2) for response in responses if ROWS in response]
        return pyarrow.ipc.open_stream(batch).read_all()[0][0].as_py()


def answers(history: Sequence[Operation], faults: Sequence[tuple[float, float]]) -> Check:
    """Checks the results of sessions. `faults` holds the periods in which a session may fail."""
    counted = [
        one
        for one in history
        if not (one.error and any(one.begun <= ended and begun <= one.ended for begun, ended in faults))
    ]
    check = checker.answers(counted)
    interrupted = f"; faults interrupted {len(history) - len(counted)} more"
    return replace(check, name="sessions", evidence=check.evidence + interrupted)


def count(history: Sequence[Operation], seconds: float) -> Check:
    """Checks that a run whose growth is judged has had enough sessions to show a leak."""
    closed = sum(one.acknowledged for one in history)
    seen = f"{closed} sessions were opened and closed; a full-length run needs {REQUIRED}"
    return judged("session count", seen, [seen] * (seconds >= growth.SHORTEST and closed < REQUIRED))
