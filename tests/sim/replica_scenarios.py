"""Scenarios for contexts with replicas. They extend those of `scenario_of`, whose seeds therefore keep their meaning. Pure."""

from __future__ import annotations

from dataclasses import replace
from random import Random

from tests.sim.scenario import SERVERS, TABLE, TEAMS, Fault, Request, Scenario, What, scenario_of

APPEND, QUERY = f"add {TABLE}", f"select {TABLE}"
OFTEN = (
    *(
        What.CUT_PAIR,
        What.LONE_OWNER,
        What.FREEZE_BOTH,
        What.FREEZE_OWNER,
        What.FREEZE_DRIVER,
        What.KILL_BOTH,
    ),
    *(What.FREEZE_WAITING, What.FILES_FAIL, What.FILES_SLOW, What.SQL_LATE, What.SQL_LOSES, What.SWITCHOVER),
    *(What.SPLIT_DRIVERS, What.CUT_AFTER_MANIFEST),
)
"""The faults that move a query to another driver, or leave the outcome of a commit unknown."""


def replica_scenario_of(seed: int) -> Scenario:
    """Appends and queries come through all servers, in bursts around the start and the end of each fault."""
    scenario, random = scenario_of(seed, OFTEN, 0.5), Random(f"replicas {seed}")
    moments = [
        0.5,
        *(at for fault in scenario.faults for at in (fault.at, fault.at + min(fault.seconds, 8.0))),
    ]
    times = [
        max(0.0, at + random.uniform(-0.3, spread)) for at in moments for spread in (0.0, 0.1, 0.3, 1.0, 3.0)
    ]
    times += [random.uniform(0.0, scenario.seconds) for _ in range(10)]
    requests = [Request(0.0, SERVERS[0], scenario.contexts[0], APPEND, True, 10.0)]
    requests += [_request(random, scenario, round(at, 3)) for at in times]
    changes = [
        Fault(round(random.uniform(0.0, scenario.seconds), 3), What.SET_REPLICAS, scenario.contexts[0], 2.0)
        for _ in range(random.choice((0, 0, 0, 1, 2)))
    ]
    return replace(
        scenario,
        replicas=random.choice((1, 1, 2)),
        hot=True,
        limits={key: most for key, most in scenario.limits.items() if key != "driver_memory"},
        max_jobs=random.choice((2, 8, 8)),
        faults=(*scenario.faults, *changes),
        requests=(*scenario.requests[::2], *requests),
    )


def _request(random: Random, scenario: Scenario, at: float) -> Request:
    main = random.choices((APPEND, QUERY, f"{QUERY} 0.5", f"{QUERY} 4"), (6, 12, 2, 1))[0]
    return Request(
        at=at,
        server=random.choice(SERVERS),
        context=scenario.contexts[0],
        main=main,
        sync=random.random() < 0.8,
        wait=random.choice((1.0, 10.0, 30.0)),
        keyed=random.random() < 0.9,
        max_attempts=random.choice((2, 3)),
        kill_after=random.uniform(0.01, 1.0)
        if random.random() < (0.1 if main in (APPEND, QUERY) else 0.3)
        else 0.0,
        user=random.choice(tuple(TEAMS)) if scenario.limits else "anonymous",
    )
