"""Measures the time that teams, and the checks of the access level `query`, add to a request."""

from __future__ import annotations

import json
import secrets
import tempfile
from base64 import b64encode
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

from benchmarks.cluster import BINARY, Refused, job_request
from benchmarks.connection import Connection, http_request
from benchmarks.dashboard_workload import NOT_ACCELERATED, QUERIES, Requests, tables
from benchmarks.measure import Effort, Goal, GoalBasis, Section, Series
from benchmarks.plain import MASTER
from jobserver.cli.db import upgrade_url
from jobserver.local.ports import free_ports
from jobserver.local.processes import wait_until
from jobserver.local.up import LocalCluster, Plan
from jobserver.model.access.users import PasswordHash

CONTEXT = "bench"
GOALS = (Goal(0.5, 0.0003, GoalBasis.DIFFERENCE),)
TEAMS = {"sales": {"members": ["ann"]}, "risk": {"members": ["bob"]}}
RELOAD_LIMIT = 30.0
QUERY_GOALS = (Goal(0.5, 0.001),)
ROWS = 100_000


class _Server:
    """The server under test: holds one user's connection to the server, and rewrites the server's users file."""

    def __init__(self, file: Path) -> None:
        password = secrets.token_hex()
        self.login, self.bobs_login = (
            "Basic " + b64encode(f"{user}:{password}".encode()).decode() for user in ("ann", "bob")
        )
        hashed = str(PasswordHash.of(password, secrets.token_bytes(16)))
        self._users = {
            "ann": {"password": hashed, "permissions": ["jobs", "contexts", "binaries"]},
            "bob": {"password": hashed, "permissions": ["jobs:query"]},
        }
        self.file = file
        self.connection: Connection

    def write_users(self, *, teams: bool) -> None:
        written = self.file.with_suffix(".new")
        written.write_text(json.dumps({"users": self._users, **({"teams": TEAMS} if teams else {})}))
        written.replace(self.file)

    def switch(self, *, teams: bool) -> None:
        """Rewrites the users file with or without teams, and waits until the server has reloaded it."""
        self.write_users(teams=teams)
        if not wait_until(lambda: ("team" in self.ask("GET", "/me")) == teams, RELOAD_LIMIT):
            raise Refused("the server did not reload its users file")

    def request(self, method: str, target: str, body: bytes = b"", **headers: str) -> bytes:
        return http_request(method, target, body, Authorization=self.login, **headers)

    def ask(self, method: str, target: str, body: bytes = b"", **headers: str) -> Any:
        return json.loads(self.send(self.request(method, target, body, **headers)))

    def send(self, request: bytes) -> bytes:
        status, body = self.connection.ask(request)
        if status not in (200, 201):
            raise Refused(f"{status}: {body[:500].decode(errors='replace')}")
        return body


def run(effort: Effort) -> Section:
    """Measures each request with and without teams. The order changes from round to round."""
    with _started() as server:
        requests = _requests(server)
        plain = {name: Series(f"{name}, without teams") for name in requests}
        owned = {name: Series(f"{name}, with teams", goals=GOALS, baseline=plain[name]) for name in requests}
        _measure(server, requests, {name: Series(name) for name in requests}, effort.times(500, 15))
        for number in range(effort.rounds_of(12)):
            for teams in (True, False) if number % 2 == 0 else (False, True):
                server.switch(teams=teams)
                _measure(server, requests, owned if teams else plain, effort.times(200, 10))
    return Section(
        "Teams",
        "Latency of a user who is not an administrator, on one server whose users file alternately has and lacks teams.",
        [series for name in requests for series in (plain[name], owned[name])],
    )


def run_query_level(effort: Effort) -> Section:
    """Measures pairs of queries: one by the context's owner, and one by a user with a `query` grant."""
    cases = {
        "accelerated query": (QUERIES["totals"], "", 40),
        "small query on Spark": (NOT_ACCELERATED["no named data"], "", 40),
        "join on Spark": (QUERIES["join"], "&accelerate=false", 10),
    }
    series, texts = [], Requests(ROWS)
    with _started() as server:
        _create_context(server, tables(ROWS))
        server.ask("PUT", f"/access/context/grants/{CONTEXT}?team=risk&level=query&tables=plays,customers")
        for name, (template, options, count) in cases.items():
            pairs = effort.rounds_of(10) * effort.times(count, 2)
            owner, granted = _pairs(server, texts.texts([template], 2 * (pairs + pairs // 2)), options)
            plain = Series(f"{name}, without the check", values=owner[-pairs:])
            checked = Series(f"{name}, with the check", baseline=plain, values=granted[-pairs:])
            added = [one - other for one, other in zip(checked.values, plain.values, strict=True)]
            series += [plain, checked, Series(f"{name}, difference", goals=QUERY_GOALS, values=added)]
    return Section(
        "The access level query",
        "The owner of a context and a user with a query grant take turns, with new values in every query. The first third of "
        "the pairs is a warm-up. The goal applies to the differences within the pairs.",
        series,
    )


def _pairs(server: _Server, texts: list[str], options: str) -> tuple[list[float], list[float]]:
    """Returns the latencies of the owner and of the restricted user. Every second pair reverses their order."""
    target = f"/jobs?context={CONTEXT}&sync=true&timeout=100{options}"
    owner, granted = Series("owner"), Series("granted")
    for number, text in enumerate(texts):
        series, login = (owner, server.login) if number % 4 in (0, 3) else (granted, server.bobs_login)
        request = http_request("POST", target, json.dumps({"sql": text}).encode(), Authorization=login)
        with series.timed():
            body = server.send(request)
        if b'"rows"' not in body:
            raise Refused(body[:500].decode(errors="replace"))
    return owner.values, granted.values


@contextmanager
def _started() -> Iterator[_Server]:
    with tempfile.TemporaryDirectory(prefix="jobserver-bench-") as folder:
        server = _Server(Path(folder, "users.yaml"))
        server.write_users(teams=True)
        sections = {
            "ha": {"standby": "cold"},
            "driver": {"master": MASTER, "warm_drivers": 0},
            "access": {"users_file": str(server.file)},
        }
        plan = Plan(Path(folder, "cluster"), 1, free_ports(1)[0], sections)
        with (
            LocalCluster(plan, prepare_database=upgrade_url) as cluster,
            closing(Connection(cluster.url("s1"))) as server.connection,
        ):
            yield server


def _create_context(server: _Server, queries: Mapping[str, str]) -> None:
    """Uploads the jobs, and creates the context with one named DataFrame for each query."""
    code = Path(__file__).with_name("jobs.py").read_bytes()
    server.ask("POST", f"/binaries/{BINARY}", code, Content_Type="text/x-python")
    server.ask("POST", f"/contexts/{CONTEXT}")
    for name, text in queries.items():
        server.send(
            job_request(CONTEXT, "build_table", {"name": name, "text": text}, Authorization=server.login)
        )


def _requests(server: _Server) -> dict[str, bytes]:
    """Creates a binary, a context, a table and a saved query. Returns the requests to measure, by name."""
    _create_context(server, {"one": "select 1 as n"})
    # Use a query that hits the result cache. Otherwise, the noise in Spark's execution time would hide the overhead of teams.
    server.ask("PUT", "/queries/one", json.dumps({"sql": "select n from one", "context": CONTEXT}).encode())
    job = job_request(CONTEXT, "answer", {}, Authorization=server.login)
    return {
        "trivial Python job": job,
        "saved query": server.request("POST", "/jobs?query=one&sync=true&timeout=100"),
        "read a job": server.request("GET", f"/jobs/{json.loads(server.send(job))['jobId']}"),
        "list 50 jobs": server.request("GET", "/jobs?limit=50"),
    }


def _measure(
    server: _Server, requests: Mapping[str, bytes], series: Mapping[str, Series], times: int
) -> None:
    for name, request in requests.items():
        for _ in range(times):
            with series[name].timed():
                server.send(request)
