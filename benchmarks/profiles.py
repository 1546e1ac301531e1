"""The cost of job profiles: the same requests in one driver, which alternately records and does not record them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from functools import partial

import psutil

from benchmarks.cluster import BenchCluster, Refused, cluster, job_request, job_result
from benchmarks.dashboard_sides import CONTEXT, OverRest
from benchmarks.dashboard_workload import NOT_ACCELERATED, QUERIES, Requests, tables
from benchmarks.measure import Against, Effort, Goal, Section, Series

ROWS = 100_000
CLIENTS = 8
GOALS = (Goal(0.5, 0.001, Against.DIFFERENCE),)
SWITCH = b"""
def switch(spark, env, config):
    context, listener = spark._jsc.sc(), spark._sc._gateway.entry_point.profiles()
    context.conf().set("spark.jobserver.profiles", str(config["on"]))
    context.removeSparkListener(listener)
    if config["on"]:
        context.listenerBus().addToStatusQueue(listener)
"""
"""A job that also removes the listener, so that the baseline has none of its cost."""


def run(effort: Effort) -> Section:
    """Measures each case with and without profiles. The order changes from round to round."""
    with cluster(1, "cold") as bench:
        cases = _cases(bench, effort)
        series: dict[bool, list[Series]] = {False: [], True: []}
        for name in cases:
            for what, goals in (("latency", () if "clients" in name else GOALS), ("CPU per job", ())):
                plain = Series(f"{name}, {what}, without profiles")
                series[False].append(plain)
                series[True].append(Series(f"{name}, {what}, with profiles", goals=goals, baseline=plain))
        for case in [*cases.values()] * effort.times(3, 1):  # warm-up
            case()
        for number in range(effort.rounds_of(6)):
            for on in (True, False) if number % 2 == 0 else (False, True):
                _measure(bench, [*cases.values()], iter(series[on]), on=on)
    return Section(
        "Job profiles",
        "One driver. The CPU time is that of the server and all its processes, until the profiles are in the database.",
        [one for pair in zip(series[False], series[True], strict=True) for one in pair],
    )


def _cases(bench: BenchCluster, effort: Effort) -> dict[str, Callable[[], list[float]]]:
    """Creates the context. Each case runs some jobs and returns their latencies."""
    bench.ask("POST", "/binaries/switch", SWITCH, Content_Type="text/x-python")
    bench.create_context(CONTEXT)
    bench.run(CONTEXT, "build_table", {"name": "plays", "text": tables(ROWS)["plays"]})
    requests, rest, short = Requests(ROWS), OverRest(bench), [QUERIES["totals"]]
    rest.wait_until_accelerated(iter(lambda: requests.texts(short)[0], ""))

    def queries(templates: list[str], count: int, clients: int) -> list[float]:
        _, responses = rest.run_concurrently(requests.texts(templates, effort.times(count, 8)), clients)
        return [response.seconds for response in responses]

    return {
        "accelerated query": partial(queries, short, 50, 1),
        f"accelerated query, {CLIENTS} clients": partial(queries, short, 100, CLIENTS),
        "query on Spark": partial(queries, [NOT_ACCELERATED["no named data"]], 25, 1),
        f"trivial Python job, {CLIENTS} clients": partial(_trivial_jobs, bench, effort.times(100, 5)),
    }


def _trivial_jobs(bench: BenchCluster, each: int) -> list[float]:
    request, latencies = job_request(CONTEXT, "answer", {}), Series("")

    def client(_number: int) -> None:
        with closing(bench.connect("s1")) as connection:
            for _ in range(each):
                with latencies.timed():
                    job_result(connection.ask(request))

    with ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(client, range(CLIENTS)))
    return latencies.values


def _measure(
    bench: BenchCluster, cases: list[Callable[[], list[float]]], series: Iterator[Series], *, on: bool
) -> None:
    target = f"/jobs?cp=switch&mainClass=switch:switch&context={CONTEXT}&sync=true"
    bench.ask("POST", target, b"on = true" if on else b"on = false")
    for case in cases:
        before = _cpu_seconds(bench)
        latencies = case()
        [last] = bench.ask("GET", "/jobs?limit=1")
        profile = bench.ask("GET", f"/jobs/{last['jobId']}/profile")  # this stores all outstanding profiles
        if profile["complete"] != on:
            raise Refused(f"profiles should be {'on' if on else 'off'}, but the last job has {profile}")
        spent = sum(seconds - before.get(pid, 0.0) for pid, seconds in _cpu_seconds(bench).items())
        next(series).values.extend(latencies)
        next(series).values.append(spent / len(latencies))


def _cpu_seconds(bench: BenchCluster) -> dict[int, float]:
    """By process. Unused job processes may exit at any time."""
    server, found = psutil.Process(bench.pid("s1")), {}
    for process in (server, *server.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            found[process.pid] = sum(process.cpu_times()[:2])
    return found
