"""Measures the latency of a query that wakes a context. Also measures failover time and memory use with many sleeping contexts.

To set up the sleeping contexts, a source context creates a named DataFrame of random rows and is deleted, leaving its checkpoint.
Each new context starts asleep with its own copy of that checkpoint, and has no JVM until it receives a request.
"""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import psutil

from benchmarks.cluster import QUIET_LIMIT, BenchCluster, Refused, cluster
from benchmarks.failover import GROUP_BY, run_until_result
from benchmarks.measure import Effort, Goal, GoalBasis, Section, Series
from jobserver.local.processes import wait_until

CONTEXT = "bench"
LOOK_EVERY = 0.02
"""Seconds between checks of how many sleeping contexts have an owner."""


def run(effort: Effort) -> Section:
    """In each round, waits until the context sleeps and the warm pool is full, and then wakes the context with a query."""
    usual = Series("group-by, context awake")
    first = Series(
        "group-by that wakes its context", goals=(Goal(0.5, 1.5, GoalBasis.DIFFERENCE),), baseline=usual
    )
    waking = Series("wake-up, until jobs can start")
    with cluster(1) as bench:
        bench.create_context(CONTEXT, {"idle-timeout": "2s"})
        bench.run(CONTEXT, "build", {})
        wanted = bench.run(CONTEXT, *GROUP_BY)
        for _ in range(10):
            with usual.timed():
                check_result(bench, CONTEXT, wanted)
        for _ in range(effort.rounds_of(3)):
            until(lambda: bench.context(CONTEXT)["asleep"], "the context does not sleep")
            bench.wait_warm(0)
            if not effort.quick:
                bench.wait_rehearsed()
            before = _gauge(bench, "s1", "waking-seconds")
            with first.timed():
                check_result(bench, CONTEXT, wanted)
            waking.values.append(_gauge(bench, "s1", "waking-seconds") - before)
    about = "Latency of a group-by on a named DataFrame with a million random rows. The context wakes on a warm driver."
    return Section("Waking a context", about, [usual, first, waking])


def run_many(effort: Effort) -> Section:
    """Measures failover as the number of sleeping contexts grows. Then wakes some contexts and measures the total memory."""
    contexts, awake = effort.times(200, 20), effort.times(10, 2)
    made = Series("a context with data, created asleep")
    deaths: list[Series] = []
    with cluster(3, "cold") as bench:
        source, wanted = kept_checkpoint(bench)
        bench.create_context(CONTEXT, {"restore-from": source})
        check_result(bench, CONTEXT, wanted)
        until(lambda: _is_cached(bench), "the rows are not cached")
        for sleepers in (0, contexts // 4, contexts - 1):
            for number in range(len(made.values), sleepers):
                with made.timed():
                    bench.create_context(f"c{number}", {"restore-from": source, "start-asleep": "true"})
            deaths += _deaths(bench, sleepers, effort.rounds_of(3), deaths[0] if deaths else None)
        for number in range(awake - 1):
            check_result(bench, f"c{number * (contexts // awake)}", wanted)
        if len(bench.drivers()) != awake:
            raise Refused(f"{awake} contexts were queried, but {len(bench.drivers())} drivers are running")
        memory = memory_of(bench, f"{contexts} contexts, {awake} awake")
    about = (
        "Three servers run without warm drivers, and each context has its own million random rows. The killed server owns a "
        "third of the sleeping contexts and one awake context, which receives a job that does not use Spark."
    )
    return Section("Many sleeping contexts", about, [made, *deaths, *memory])


def kept_checkpoint(bench: BenchCluster) -> tuple[str, Any]:
    """Creates a context with data and deletes it, keeping its checkpoint. Returns the context's ID and the group-by's result."""
    bench.create_context("source")
    bench.run("source", "build", {})
    kept = bench.context("source")["id"], bench.run("source", *GROUP_BY)
    bench.ask("DELETE", "/contexts/source?keep-checkpoint=true")
    until(lambda: not bench.context("source"), "the first context does not end")
    return kept


def _is_cached(bench: BenchCluster) -> bool:
    data = bench.ask("GET", f"/contexts/{CONTEXT}")["data"]
    return bool(data and data["warming"]["done"])


def _deaths(bench: BenchCluster, sleepers: int, rounds: int, baseline: Series | None) -> list[Series]:
    """Times failovers. Each round kills the server that owns the awake context, restarts it, and gives it its contexts back."""
    answered = Series(
        f"server killed, {sleepers} sleeping contexts: response of the awake context", baseline=baseline
    )
    owned = Series(f"server killed, {sleepers} sleeping contexts: all have an owner")
    owner = bench.context(CONTEXT)["owner"]
    others = [server for server in bench.server_ids if server != owner]
    had = [one["name"] for one in bench.ask("GET", "/cluster")["contexts"] if one["owner"] == owner]
    for _ in range(rounds):
        deadline = time.monotonic() + QUIET_LIMIT
        with owned.timed():
            with answered.timed():
                os.kill(bench.pid(owner), signal.SIGKILL)
                run_until_result(bench, others[0], CONTEXT, "answer", {})
            while sum(_gauge(bench, server, "contexts-asleep") for server in others) < sleepers:
                if time.monotonic() > deadline:
                    raise Refused("not all sleeping contexts were taken over")
                time.sleep(LOOK_EVERY)
        bench.local.start_server(owner)
        until(
            lambda: all(one["owner"] for one in bench.ask("GET", "/cluster", server=owner)["contexts"]),
            "owners are missing",
        )
        for name in had:
            bench.ask("POST", f"/contexts/{name}/switchover?to={owner}&keep-driver=true", server=owner)
    return [answered, owned] if sleepers else [answered]


def memory_of(bench: BenchCluster, name: str) -> list[Series]:
    """Measures the memory of servers and drivers as proportional set size (PSS), which divides shared pages among processes."""
    servers = [psutil.Process(bench.pid(server)) for server in bench.server_ids]
    drivers = [psutil.Process(driver.pid) for driver in bench.drivers()]
    total = 0
    for process in (
        *servers,
        *drivers,
        *(child for one in drivers for child in one.children(recursive=True)),
    ):
        with suppress(psutil.NoSuchProcess):
            total += process.memory_full_info().pss
    return [
        Series(f"{name}: memory of all servers and drivers", "GB", (Goal(1.0, 24.0),), values=[total / 1e9]),
        Series(
            f"{name}: memory of a server", "MB", values=[one.memory_full_info().pss / 1e6 for one in servers]
        ),
    ]


def check_result(bench: BenchCluster, context: str, wanted: Any) -> None:
    answer = bench.run(context, *GROUP_BY)
    if answer != wanted:
        raise Refused(f"the result of {context} is {answer}; expected {wanted}")


def _gauge(bench: BenchCluster, server: str, name: str) -> float:
    return float(bench.ask("GET", "/metricz", server=server)["jobserver"][name]["value"])


def until(condition: Callable[[], bool], otherwise: str) -> None:
    if not wait_until(condition, QUIET_LIMIT):
        raise Refused(f"{otherwise} after {QUIET_LIMIT:g} s")
