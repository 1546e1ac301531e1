"""The decisions of the memory budget: sizes, admission, the order of releases, and placement."""

import random
from dataclasses import replace

import pytest

from ha.coordination import MemoryReport, ServerInfo
from ha.nodes import server_data, server_of
from ha.placement import HotStandbyRequest, hot_standbys, place, server_with_room
from jobserver.job_process.memory_guard import victims
from jobserver.model.contexts.launch_spec import LaunchSpec
from jobserver.model.contexts.memory import check_fits, default_budget, driver_bytes
from jobserver.model.errors import BadRequest
from jobserver.standby.memory_plan import Holding, Use, plan

MIB, GIB = 2**20, 2**30


def busy(key, need, used=0):
    return Holding(key, Use.CONTEXT, need, used)


def one(key, use, need, since=0.0):
    return Holding(key, use, need, since=since)


def servers(**reports):
    return {
        name: ServerInfo(name, name, name, name, 1, 1, "0", memory=report and MemoryReport(*report))
        for name, report in reports.items()
    }


@pytest.mark.parametrize(("heap", "need"), [("1g", 1536), ("512m", 1024), ("10g", 11264)])
def test_a_driver_needs_its_heap_and_an_overhead(heap, need):
    assert driver_bytes(LaunchSpec((), heap, ""), {}) == need * MIB
    assert driver_bytes(LaunchSpec((), heap, ""), {"accelerator-memory": "2GiB"}) == (need + 2048) * MIB


@pytest.mark.parametrize(("limit", "budget"), [(1024, 1536), (2048, 1536), (4096, 3584), (10240, 9216)])
def test_the_default_budget_leaves_a_reserve_but_always_holds_one_driver(limit, budget):
    assert default_budget(limit * MIB, 1536 * MIB) == budget * MIB


def test_waking_contexts_go_first_and_a_request_that_cannot_fit_blocks_nobody():
    requests = [one("huge", Use.NEW, 9, 1), one("late", Use.NEW, 2, 3), one("early", Use.NEW, 2, 2)]
    assert plan([busy("a", 4), *requests, one("woken", Use.WAKING, 3, 4)], 10).admit == ("woken", "early")


def test_a_request_waits_until_as_few_idle_contexts_as_needed_have_gone_to_sleep():
    idle = [one("newer", Use.CONTEXT, 3, 20), one("older", Use.CONTEXT, 3, 10)]
    found = plan([busy("a", 4), *idle, one("new", Use.NEW, 3)], 10)
    assert (found.admit, found.expected, found.release, found.free, found.idle) == (
        (),
        ("new",),
        ("older",),
        0,
        3,
    )


def test_a_hot_standby_yields_to_a_waking_context():
    found = plan([busy("a", 4), one("hot", Use.HOT, 4), one("woken", Use.WAKING, 4)], 10)
    assert (found.expected, found.release) == (("woken",), ("hot",))


def test_new_contexts_do_not_overtake_a_waking_one_for_ever():
    requests = [one("woken", Use.WAKING, 8, 100), one("soon", Use.NEW, 2, 130), one("later", Use.NEW, 2, 131)]
    assert plan([busy("a", 4), *requests], 10).admit == ("soon",)


def test_nothing_is_released_for_a_request_that_would_still_not_fit():
    holdings = [busy("a", 4), one("idle", Use.CONTEXT, 2), one("hot", Use.HOT, 2), one("warm", Use.WARM, 2)]
    found = plan([*holdings, one("new", Use.NEW, 5)], 10)
    assert (found.admit, found.expected, found.release) == ((), (), ())


@pytest.mark.parametrize(
    ("used", "released"), [(4, ()), (5, ("warm",)), (7, ("warm", "idle")), (20, ("warm", "idle", "hot"))]
)
def test_an_excess_is_taken_from_warm_drivers_then_idle_contexts_then_hot_standbys(used, released):
    unused = [one("hot", Use.HOT, 2), one("warm", Use.WARM, 2), one("idle", Use.CONTEXT, 2, 9)]
    assert plan([busy("a", 1, used), *unused], 10).release == released


def test_a_ready_warm_driver_counts_with_what_it_uses_and_a_starting_one_in_full():
    assert plan([Holding("ready", Use.WARM, 5, 2, 0.0), Holding("starting", Use.WARM, 5, 1)], 10).warm == 7


def test_a_driver_that_two_servers_report_counts_once_as_its_latest_owner_sees_it():
    found = plan([Holding("d", Use.CONTEXT, 4, epoch=2), Holding("d", Use.CONTEXT, 4, since=1.0, epoch=1)], 3)
    assert (found.held, found.release) == (4, ())


def test_any_holdings_give_one_plan_that_stays_within_the_budget_and_spares_busy_drivers():
    chance = random.Random(1)
    for _ in range(500):
        holdings = [
            one(str(key), chance.choice(list(Use)), chance.randint(1, 6), chance.choice([None, 1.0, 2.0]))
            for key in range(chance.randint(0, 9))
        ]
        found, by_key = plan(holdings, 12), {each.key: each for each in holdings}
        assert found == plan(reversed(holdings), 12)
        assert not found.admit or found.held + sum(by_key[key].need for key in found.admit) <= 12
        assert all(by_key[key].since is not None for key in found.release)


def test_a_new_context_goes_where_it_fits_soonest():
    known = servers(never=(3, 3), later=(9, 1), after_sleep=(9, 1, 3), now=(9, 4))
    assert place("c", known, [], 4) == ["now", "after_sleep", "later", "never"]


@pytest.mark.parametrize(
    ("mine", "other", "moves"),
    [((9, 0), (9, 4), True), ((9, 0), None, True), ((9, 0), (9, 3), False), ((3, 3), (9, 0), True)],
)
def test_a_waiting_context_moves_only_to_a_server_that_is_better_off(mine, other, moves):
    known = servers(me=mine, other=other)
    assert (server_with_room(4, known, "me") == "other") is moves
    assert server_with_room(4, {**known, "other": replace(known["other"], draining=True)}, "me") is None


def test_hot_standbys_go_only_where_the_budget_has_room():
    wishes = [HotStandbyRequest(name, "owner", 1, 4) for name in "ab"]
    assert hot_standbys(wishes, servers(owner=(9, 9), full=(9, 3), free=(9, 5)), []) == {"a": ["free"]}


def test_a_server_without_a_budget_fits_any_driver():
    check_fits(GIB, servers(small=(MIB, MIB), earlier_release=None))
    with pytest.raises(BadRequest, match="needs 1024 MiB"):
        check_fits(GIB, servers(small=(MIB, MIB)))


def test_the_report_survives_zookeeper():
    for info in servers(a=(9, 1, 2, ("context",)), b=None).values():
        assert server_of(server_data(info)) == info


@pytest.mark.parametrize(
    ("used", "limit", "rival", "killed"),
    [
        ({1: 900, 2: 300}, None, None, []),
        ({1: 900, 2: 300}, None, 5000, []),
        ({1: 900, 2: 300}, None, 255, [1]),
        ({1: 100}, None, 0, []),
        ({1: 900, 2: 600, 3: 500}, 500, None, [1, 2]),
        ({}, 500, 0, []),
    ],
)
def test_jobs_over_the_limit_are_killed_and_the_largest_one_before_the_container_is(
    used, limit, rival, killed
):
    sizes = {pid: size * MIB for pid, size in used.items()}
    assert list(victims(sizes, limit and limit * MIB, rival and rival * MIB)) == killed
