"""Measures the time from a failure to the first correct result. The owner, the driver or both are killed, or both are frozen.

The query is a group-by over a named DataFrame of random rows. Driver adoption is also measured with a point query, because the
group-by takes longer than the adoption. The client sends its requests to a live server that is not the owner, with one
idempotency key for all retries. Each round waits until the cluster has fully recovered, and then injects one failure.
"""

from __future__ import annotations

import os
import secrets
import signal
import sqlite3
import time
from collections import Counter
from collections.abc import Collection
from contextlib import closing, suppress
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from typing import Any

from benchmarks.cluster import BenchCluster, Refused, cluster, job_request, job_result
from benchmarks.measure import Effort, Goal, GoalBasis, Section, Series
from jobserver.local.processes import wait_until

CONTEXT = "bench"
SESSION = 4.0
"""ZooKeeper's default session timeout, in seconds. The takeover from a frozen server cannot start before it expires."""
_adds = partial(Goal, 0.95, against=GoalBasis.DIFFERENCE)
GOALS: dict[str, dict[str, Goal]] = {
    "cold": {"server": _adds(0.15), "server, one row": _adds(0.15)},
    "warm": {"driver": Goal(0.95, 3.0), "both": Goal(0.95, 3.2)},
    "hot": {"driver": _adds(0.25), "both": _adds(0.3), "frozen": _adds(SESSION + 1.0)},
}
"""Maps each standby mode to the failures to measure and their goals in seconds. A server crash that the driver survives is
measured in only one mode, because the new owner adopts the running driver in every mode.
"""
KILLED = {
    "server": "owner server killed",
    "server, one row": "owner server killed, point query",
    "driver": "driver killed",
    "both": "server and driver killed",
    "frozen": "server and driver frozen",
}
Question = tuple[str, dict[str, Any]]
"""A function of `benchmarks/jobs.py` and its configuration."""
GROUP_BY: Question = ("totals", {})
ONE_ROW: Question = ("point", {"id": 4711})
QUESTIONS = {what: ONE_ROW if what == "server, one row" else GROUP_BY for what in KILLED}
SERVER_KILLED = ("server", "server, one row", "both")
DRIVER_KILLED = ("driver", "both")
STEPS = {
    "electing": "claim",
    "granting": "database fence",
    "adopting": "adoption attempt",
    "basing": "checkpoint fence and base manifest",
    "starting": "driver activation and restore",
    "planning": "job recovery",
}
"""The phases of a takeover in their order, with their names in the table. Not every takeover has all of them."""
PATIENCE = 120.0
QUERY_SYNC_SECONDS = 15.0
"""Seconds to wait for a driver's recent queries to reach the standbys. The driver and the standbys each sync every 5 s."""
AGAIN = 0.02
"""The delay before a request that received a 503 is retried, in seconds."""


@dataclass(frozen=True, slots=True)
class Parts:
    """The series for one kind of failover: the total time and the time of each phase."""

    whole: Series
    noticed: Series
    takeover: Series
    steps: dict[str, Series]
    answered: Series
    kinds: Counter[str] = field(default_factory=Counter)


def run(effort: Effort, standby: str = "warm", kinds: Collection[str] = tuple(KILLED)) -> Section:
    """Measures the total and per-phase time of each kind of failover in `kinds`. Skips kinds that are not in `GOALS[standby]`."""
    calm = {
        GROUP_BY[0]: Series("group-by, no failure"),
        ONE_ROW[0]: Series("point query, no failure"),
    }
    parts = {
        what: parts_of(KILLED[what], goal, calm[QUESTIONS[what][0]])
        for what, goal in GOALS[standby].items()
        if what in kinds
    }
    with cluster(3, standby) as bench:
        bench.create_context(CONTEXT)
        bench.run(CONTEXT, "build", {})
        wanted = {what: bench.run(CONTEXT, *QUESTIONS[what]) for what in parts}
        use(bench, CONTEXT, [QUESTIONS[what] for what in parts])
        for _ in range(effort.rounds_of(20)):
            for what, series in parts.items():
                wait_ready(bench, standby)
                _calm(bench, calm[QUESTIONS[what][0]], QUESTIONS[what], wanted[what])
                _round(bench, what, wanted[what], series)
    return Section(
        f"Failovers ({standby} standby)",
        "Time from the fault to the first correct result of a group-by or point query on a named DataFrame with a million "
        "random rows, through a server that is not the owner. The phases are from the failover record in GET /cluster.",
        [
            *(series for series in calm.values() if series.values),
            *(series for each in parts.values() for series in series_of(each)),
        ],
        [f"{KILLED[what]}: {counted(each.kinds)}" for what, each in parts.items()],
    )


def use(bench: BenchCluster, context: str, questions: list[Question]) -> None:
    """Runs the queries and waits until the standbys know them, so that standbys warm up on recent queries as in production."""
    for question in questions * 3:
        bench.run(context, *question)
    time.sleep(QUERY_SYNC_SECONDS)


def wait_ready(bench: BenchCluster, standby: str) -> None:
    """Waits until each server has a warm driver. In hot mode, also waits until a hot standby has warmed up."""
    bench.wait_warm(1)
    running_context(bench, "s1")
    if standby == "hot" and not wait_until(lambda: _is_hot(running_context(bench, "s1")), PATIENCE):
        raise Refused(f"there is no hot standby: {running_context(bench, 's1')}")


def _is_hot(context: dict[str, Any]) -> bool:
    return any(each["mode"] == "hot" and each.get("rehearsed") for each in context["standbys"])


def parts_of(name: str, goal: Goal | None, baseline: Series | None) -> Parts:
    return Parts(
        Series(name, goals=() if goal is None else (goal,), baseline=baseline),
        Series(f"{name}: detection, until the takeover begins"),
        Series(f"{name}: takeover, until jobs can start"),
        {step: Series(f"{name}: takeover phase: {shown}") for step, shown in STEPS.items()},
        Series(f"{name}: from the takeover to the response"),
    )


def series_of(parts: Parts) -> tuple[Series, ...]:
    """All series of one kind of failover, with the phases in chronological order."""
    steps = (series for series in parts.steps.values() if series.values)
    return (parts.whole, parts.noticed, parts.takeover, *steps, parts.answered)


def counted(kinds: Counter[str]) -> str:
    return ", ".join(f"{count} × {kind}" for kind, count in sorted(kinds.items()))


def _round(bench: BenchCluster, what: str, wanted: Any, parts: Parts) -> None:
    before = running_context(bench, "s1")
    owner, asked = before["owner"], bench.other_than(before["owner"])
    began, began_clock = time.time(), time.perf_counter()
    frozen = [bench.pid(owner), before["driver"]["pid"], before["driver"]["jvm_pid"]]
    if what in SERVER_KILLED:
        os.kill(bench.pid(owner), signal.SIGKILL)
    if what in DRIVER_KILLED:
        os.kill(before["driver"]["pid"], signal.SIGKILL)
    if what == "frozen":
        _freeze(bench, frozen)
    answer = run_until_result(bench, asked, CONTEXT, *QUESTIONS[what])
    whole = time.perf_counter() - began_clock
    if answer != wanted:
        raise Refused(f"the result after the failover is {answer}; expected {wanted}")
    note(parts, began, whole, failover_after(bench, asked, began))
    if what == "frozen":
        _thaw(frozen)
    if what in SERVER_KILLED:
        bench.local.start_server(owner)


def _freeze(bench: BenchCluster, pids: list[int]) -> None:
    """Sends SIGSTOP to the processes. Retries if the server froze holding SQLite's write lock, which would block its peers."""
    for _ in range(100):
        os.kill(pids[0], signal.SIGSTOP)
        try:
            with closing(sqlite3.connect(bench.folder / "jobserver.db", timeout=1)) as sql:
                sql.execute("begin immediate")
            break
        except sqlite3.OperationalError:
            os.kill(pids[0], signal.SIGCONT)
    for pid in pids[1:]:
        os.kill(pid, signal.SIGSTOP)


def _thaw(pids: list[int]) -> None:
    """Resumes frozen processes. The driver may no longer exist, because a new owner on the same machine kills it."""
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)


def note(parts: Parts, began: float, whole: float, failover: dict[str, Any]) -> None:
    """Records one failover. `began` is the failure's Unix time, `whole` the total seconds, and `failover` the server's record."""
    opened = datetime.fromisoformat(failover["at"]).timestamp() - began
    parts.whole.values.append(whole)
    parts.noticed.values.append(opened - failover["seconds"])
    parts.takeover.values.append(failover["seconds"])
    for step, seconds in failover["steps"].items():
        parts.steps[step].values.append(seconds)
    parts.answered.values.append(whole - opened)
    parts.kinds[failover["kind"]] += 1


def _calm(bench: BenchCluster, calm: Series, question: Question, wanted: Any) -> None:
    """Measures the baseline. Runs the query twice and times the second run, because the first run after a restore is slower."""
    asked = bench.other_than(running_context(bench, "s1")["owner"])
    bench.run(CONTEXT, *question, server=asked)
    with calm.timed():
        answer = bench.run(CONTEXT, *question, server=asked)
    if answer != wanted:
        raise Refused(f"the result is {answer}; expected {wanted}")


def run_until_result(bench: BenchCluster, server: str, context: str, function: str, config: object) -> Any:
    """Retries a job request until it returns a result, with the same idempotency key each time."""
    request = job_request(context, function, config, Idempotency_Key=secrets.token_hex(16))
    deadline = time.monotonic() + PATIENCE
    connection = bench.connect(server)
    try:
        while True:
            answer = connection.ask(request)
            if answer[0] != 503 or time.monotonic() > deadline:
                return job_result(answer)
            time.sleep(AGAIN)
    finally:
        connection.close()


def running_context(bench: BenchCluster, server: str, context: str = CONTEXT) -> dict[str, Any]:
    """Waits until the context is running and has an owner, and returns its entry in GET /cluster."""
    found: dict[str, Any] = {}

    def runs() -> bool:
        found.update(bench.context(context, server=server))
        return found.get("state") == "RUNNING" and bool(found["owner"]) and bool(found["driver"])

    if not wait_until(runs, PATIENCE):
        raise Refused(f"the context is not running: {found}")
    return found


def failover_after(bench: BenchCluster, server: str, began: float, context: str = CONTEXT) -> dict[str, Any]:
    """Waits for a failover record that is newer than `began`. The record is written shortly after jobs can start again."""
    found: dict[str, Any] = {}

    def recorded() -> bool:
        found.update(bench.context(context, server=server).get("last_failover") or {})
        return bool(found) and datetime.fromisoformat(found["at"]).timestamp() > began

    if not wait_until(recorded, PATIENCE):
        raise Refused("the failover was not recorded")
    return found
