"""Measures switchovers under load: the longest latency while a context moves, and whether any request fails.

Two clients send requests back to back to a server that is neither the old nor the new owner, without idempotency keys or
retries. The baseline is the same load without a move. Each move starts when no standby driver is starting or warming up.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from benchmarks.cluster import BenchCluster, Refused, cluster, job_request, job_result
from benchmarks.failover import ONE_ROW, use
from benchmarks.measure import Effort, Goal, Section, Series

CONTEXT = "bench"
CLIENTS = 2
SETTLE = 1.0
"""Seconds of load before and after a move."""


@dataclass(slots=True)
class _Load:
    """Two clients and their results. `answers` holds each request's start time and latency; `failures` holds the errors."""

    bench: BenchCluster
    server: str
    wanted: dict[int, object]
    answers: list[tuple[float, float]] = field(default_factory=list)
    failures: list[str] = field(default_factory=list)
    ends: threading.Event = field(default_factory=threading.Event)

    def client(self, number: int) -> None:
        connection = self.bench.connect(self.server)
        while not self.ends.is_set():
            began = time.perf_counter()
            try:
                result = job_result(connection.ask(job_request(CONTEXT, "point", {"id": number})))
            except (Refused, OSError, EOFError) as error:
                self.failures.append(str(error))
                connection.close()
                connection = self.bench.connect(self.server)
                continue
            if self.wanted.setdefault(number, result) != result:
                self.failures.append(f"{result} instead of {self.wanted[number]}")
            self.answers.append((began, time.perf_counter() - began))
        connection.close()

    def longest(self, since: float, until: float) -> float:
        """The longest latency, in seconds, of any request that was in progress between `since` and `until`."""
        return max(took for began, took in self.answers if began < until and began + took > since)

    def longest_before(self, moment: float) -> float:
        """The longest latency of the requests that ended before `moment`, which a move at that time cannot have delayed."""
        return max(took for began, took in self.answers if began + took < moment)


def run(effort: Effort) -> Section:
    """Measures the duration of a move, and the longest latency with and without a move."""
    calm = Series("longest response, no move")
    series = {
        keep: (
            Series(f"{name}: longest response", goals=(Goal(0.95, 0.5),), baseline=calm),
            Series(f"{name}: longest response in the next second", baseline=calm),
            Series(f"{name}: time in which no job can start"),
            Series(f"{name}: duration of the switchover request"),
        )
        for keep, name in ((False, "switchover"), (True, "switchover, driver kept"))
    }
    failed = Series("failed requests per move", unit="", goals=(Goal(1.0, 0.0),))
    failures: list[str] = []
    answers = 0
    wanted: dict[int, object] = {}
    with cluster(3, "warm") as bench:
        bench.create_context(CONTEXT)
        bench.run(CONTEXT, "build", {})
        use(bench, CONTEXT, [ONE_ROW])
        for _ in range(effort.rounds_of(20)):
            for keep in (False, True):
                bench.wait_warm(1)
                bench.wait_rehearsed()
                load = _move(bench, wanted, calm, *series[keep], keep=keep)
                failed.values.append(len(load.failures))
                failures += load.failures
                answers += len(load.answers)
    return Section(
        "Planned moves",
        f"{CLIENTS} clients run a point query on a million named rows, through a server that is neither the old nor the new "
        "owner. The moves alternate between activating a new driver and keeping the old one.",
        [calm, *(each for one in series.values() for each in one), failed],
        [f"{answers} requests, {len(failures)} failed{': ' + failures[0] if failures else ''}"],
    )


def _move(
    bench: BenchCluster,
    wanted: dict[int, object],
    calm: Series,
    longest: Series,
    after: Series,
    gate: Series,
    whole: Series,
    *,
    keep: bool,
) -> _Load:
    owner = bench.context(CONTEXT)["owner"]
    to, asked = (name for name in bench.server_ids if name != owner)
    with _loaded(bench, asked, wanted) as load:
        time.sleep(SETTLE)
        began = time.perf_counter()
        bench.ask("POST", f"/contexts/{CONTEXT}/switchover?to={to}&grace=30s&keep-driver={str(keep).lower()}")
        ended = time.perf_counter()
        time.sleep(SETTLE)
    whole.values.append(ended - began)
    longest.values.append(load.longest(began, ended))
    after.values.append(load.longest(ended, ended + SETTLE))
    gate.values.append(bench.context(CONTEXT)["last_failover"]["seconds"])
    calm.values.append(load.longest_before(began))
    return load


@contextmanager
def _loaded(bench: BenchCluster, server: str, wanted: dict[int, object]) -> Iterator[_Load]:
    load = _Load(bench, server, wanted)
    threads = [threading.Thread(target=load.client, args=(number,)) for number in range(CLIENTS)]
    for thread in threads:
        thread.start()
    try:
        yield load
    finally:
        load.ends.set()
        for thread in threads:
            thread.join()
