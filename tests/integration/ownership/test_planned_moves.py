"""Planned moves on whole servers with drivers without Spark: switchover, drain, and what can go wrong in the middle."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from ha.clock import now
from ha.draining import state_of
from jobserver.model import ContextState, JobState
from jobserver.model.errors import MoveRefused, NotFound
from jobserver.model.messages.requests import Activate, Bind
from jobserver.owner.controller import ContextController
from jobserver.owner.jobs.waiters import Until
from jobserver.standby import hot
from tests.fakes.cluster import FakeCluster, hold_starts, submission, until


@pytest.fixture
async def cluster(tmp_path):
    made = FakeCluster(tmp_path)
    yield made
    await made.close()
    assert not made.launcher.living()


@pytest.fixture
async def three(cluster):
    return [await cluster.start(name) for name in ("s1", "s2", "s3")]


@pytest.fixture
async def moved(cluster, three):
    """A context, its owner, and another server."""
    context = await three[0].contexts.create("ctx", {})
    owner = cluster.owner(context.id)
    other = next(server for server in three if server is not owner)
    return context, owner, other


async def test_a_switchover_moves_the_context_to_a_driver_of_the_other_server_and_ends_the_old_one(
    cluster, moved
):
    context, owner, other = moved
    old = cluster.driver()
    report = await other.switchover.by_name("ctx", other.me.id, 5.0, keep_driver=False)
    assert (report.source, report.target, report.epoch) == (owner.me.id, other.me.id, 2)
    assert cluster.owner(context.id) is other
    await until(lambda: not old.alive, "the old driver has ended")
    assert cluster.driver().standby_of == context.id, "it was made ready before the move"
    assert cluster.driver().filled, "it has cached what the old one had cached"
    record = (await other.contexts.view("ctx")).record
    assert record.state is ContextState.RUNNING
    done = await owner.jobs.submit(submission("answer:1"))
    assert done.job.result == "1"
    assert (await other.contexts.view("ctx")).record.last_failover.kind == "moved-hot"


@pytest.mark.parametrize("tried_again", [True, False])
async def test_a_driver_that_is_ready_too_late_for_a_move_is_kept_a_while_for_the_next_try(
    cluster, moved, monkeypatch, tried_again
):
    context, _, other = moved
    await other.pool.close()
    proceed, _ = hold_starts(cluster)
    with pytest.raises(MoveRefused, match="could not prepare a driver"):
        await other.standbys.make_ready(context.id, 0.01)
    monkeypatch.setattr(hot, "now", lambda: now() + 10 * hot.MOVE_RESERVATION_TIME)
    proceed.set()
    await until(lambda: other.standbys.driver_of(context.id), "the driver is ready")
    late = other.standbys.driver_of(context.id)
    await other.standbys.tend()
    assert other.standbys.hot == (context.id,)
    if tried_again:
        await other.switchover.by_name("ctx", other.me.id, 5.0, keep_driver=False)
        assert cluster.driver().record.driver_id == late.driver_id
    else:
        monkeypatch.setattr(hot, "now", lambda: now() + 20 * hot.MOVE_RESERVATION_TIME)
        await other.standbys.tend()
        assert other.standbys.hot == ()


async def test_a_server_that_joins_receives_a_context_by_a_planned_move_and_then_nothing_more_moves(cluster):
    ha = cluster.settings.ha.model_copy(update={"rebalance": True})
    cluster.settings = cluster.settings.model_copy(update={"ha": ha})
    leader = await cluster.start("s1")
    for name in ("a", "b", "c"):
        await leader.contexts.create(name, {})
    joining = await cluster.start("s2")
    leader.look_around(0.01)
    await until(lambda: any(one.last_failover for one in cluster.store.living()), "one has moved")
    for _ in range(3):
        await leader.rebalancer.rebalance()
    assert (len(leader.registry.held()), len(joining.registry.held())) == (2, 1)
    assert sorted(fence.epoch for fence in cluster.store.fences.values()) == [1, 1, 2]
    moved = cluster.store.contexts[joining.registry.held()[0]]
    assert (moved.state, moved.last_failover.kind) == (ContextState.RUNNING, "moved-hot")


async def test_a_move_waits_for_the_rehearsal_of_its_driver_while_the_old_one_serves(
    cluster, moved, monkeypatch
):
    context, owner, other = moved
    old, before = cluster.driver(), cluster.launcher.start

    async def start(spec, *, warm_up):
        record = await before(spec, warm_up=warm_up)
        cluster.launcher.drivers[-1].rehearsing = warm_up
        return record

    monkeypatch.setattr(cluster.launcher, "start", start)
    moving = asyncio.create_task(other.switchover.by_name("ctx", other.me.id, 5.0, keep_driver=False))
    await until(lambda: cluster.launcher.drivers[-1].standby_of == context.id, "the next driver is bound")
    done = await owner.jobs.submit(submission("answer:1"))
    assert done.job.result == "1"
    assert (old.alive, moving.done()) == (True, False)
    cluster.launcher.drivers[-1].rehearsing = False
    assert (await moving).target == other.me.id


async def test_no_other_driver_is_started_beside_one_that_gets_ready_for_a_move(cluster, moved, monkeypatch):
    _, _, other = moved
    before, asked = cluster.launcher.start, []

    async def start(spec, *, warm_up):
        record = await before(spec, warm_up=warm_up)
        cluster.launcher.drivers[-1].rehearsing = warm_up
        return record

    monkeypatch.setattr(cluster.launcher, "start", start)
    monkeypatch.setattr(other.pool, "refill", lambda delay=0.0: asked.append(delay))
    moving = asyncio.create_task(other.switchover.by_name("ctx", other.me.id, 5.0, keep_driver=False))
    await until(lambda: cluster.launcher.drivers[-1].filled, "it rehearses")
    await other.standbys.tend()
    assert asked == []
    cluster.launcher.drivers[-1].rehearsing = False
    await moving
    await other.standbys.tend()
    assert 0.0 in asked


async def test_a_switchover_that_keeps_the_driver_leaves_running_jobs_untouched(cluster, moved):
    context, owner, other = moved
    waiting = asyncio.create_task(owner.jobs.submit(submission("hold")))
    await until(lambda: cluster.driver().started, "the job runs")
    await owner.switchover.by_name("ctx", other.me.id, 0.0, keep_driver=True)
    assert cluster.owner(context.id) is other
    cluster.driver().finish(cluster.driver().started[0].job_id, '"done"')
    answer = await waiting
    assert (answer.job.result, answer.job.attempt) == ('"done"', 1)
    assert len(cluster.launcher.drivers) == 1
    assert (await other.contexts.view("ctx")).record.last_failover.kind == "moved-adopted"


async def test_a_switchover_succeeds_if_the_adopted_driver_disconnects_before_the_old_owner_hears_of_the_election(
    cluster, moved, monkeypatch
):
    context, owner, other = moved
    link = owner.registry.controller(context.id)._takeover.link
    take_over = ContextController.take_over

    async def respond_late(*arguments, **options):
        await take_over(*arguments, **options)
        await until(lambda: link.closed, "the driver has left its old owner")

    monkeypatch.setattr(ContextController, "take_over", respond_late)
    monkeypatch.setattr(owner.coordination, "see_owner", lambda context_id: None)
    report = await owner.switchover.by_name("ctx", other.me.id, 0.0, keep_driver=True)
    assert (report.target, report.epoch) == (other.me.id, 2)
    assert [driver.alive for driver in cluster.launcher.drivers] == [True]


async def test_a_driver_that_dies_during_a_handover_that_fails_is_replaced(cluster, moved, monkeypatch):
    context, owner, other = moved
    link, old = owner.registry.controller(context.id)._takeover.link, cluster.driver()

    async def refuse(*arguments, **options):
        old.kill()
        await until(lambda: link.closed, "the connection has closed")
        raise MoveRefused("no election")

    monkeypatch.setattr(ContextController, "take_over", refuse)
    with pytest.raises(MoveRefused):
        await owner.switchover.by_name("ctx", other.me.id, 0.0, keep_driver=True)
    assert (await owner.jobs.submit(submission("answer:1"))).job.result == "1"
    assert cluster.driver() is not old


async def test_a_running_job_has_the_grace_to_end_and_jobs_that_come_meanwhile_start(cluster, moved):
    context, owner, other = moved
    old = cluster.driver()
    waiting = asyncio.create_task(other.jobs.submit(submission("hold")))
    await until(lambda: old.started, "the job runs")
    moving = asyncio.create_task(other.switchover.by_name("ctx", other.me.id, 5.0, keep_driver=False))
    await until(lambda: owner.registry.controller(context.id).phase == "quiescing", "the move has begun")
    during = await other.jobs.submit(submission("answer:2"))
    assert during.job.result == "2"
    old.finish(old.started[0].job_id, '"in time"')
    assert (await waiting).job.result == '"in time"'
    await moving
    assert cluster.store.jobs[old.started[0].job_id].attempt == 1


async def test_a_job_that_outlasts_the_grace_runs_again_on_the_other_server_and_its_client_gets_the_answer(
    cluster, moved
):
    _, _, other = moved
    old = cluster.driver()
    waiting = asyncio.create_task(other.jobs.submit(submission("hold", max_attempts=2)))
    await until(lambda: old.started, "the job runs")
    await other.switchover.by_name("ctx", other.me.id, 0.05, keep_driver=False)
    new = cluster.driver()
    await until(lambda: new.started, "the job runs again")
    assert new.started[0].attempt == 2
    new.finish(new.started[0].job_id, '"second"')
    assert (await waiting).job.result == '"second"'


@pytest.mark.parametrize(
    "once",
    [{}, {"on_failover": "fail"}, {"max_attempts": 1}, {"on_failover": "fail", "write_once": True}],
    ids=["appended", "fail", "last attempt", "external write"],
)
async def test_a_job_that_may_not_run_twice_refuses_the_move_and_runs_on(cluster, moved, once):
    context, owner, other = moved
    waiting = asyncio.create_task(other.jobs.submit(submission("hold", **once)))
    await until(lambda: cluster.driver().started, "the job runs")
    if not once:
        cluster.driver().appended = [cluster.driver().started[0].job_id]
    with pytest.raises(MoveRefused, match="cannot be retried"):
        await other.switchover.by_name("ctx", other.me.id, 0.05, keep_driver=False)
    assert cluster.owner(context.id) is owner
    assert (await other.jobs.submit(submission("answer:3"))).job.result == "3"
    old = next(driver for driver in cluster.launcher.living() if driver.started)
    old.finish(old.started[0].job_id, '"whole"')
    assert (await waiting).job.result == '"whole"'
    assert (await other.contexts.view("ctx")).epoch == 1


async def test_a_write_to_a_stored_table_moves_to_the_next_driver(cluster, moved):
    _, _, other = moved
    waiting = asyncio.create_task(other.jobs.submit(submission("hold", on_failover="fail", write_once=True)))
    await until(lambda: cluster.driver().started, "the job runs")
    [job] = cluster.driver().safe_writes = [cluster.driver().started[0].job_id]
    await other.switchover.by_name("ctx", other.me.id, 0.05, keep_driver=False)
    await until(lambda: cluster.driver().started, "the job runs again")
    cluster.driver().finish(job, "1")
    assert (await waiting).job.attempt == 2


async def test_updates_that_cannot_be_sealed_refuse_the_move_and_nothing_changes(cluster, moved):
    context, owner, other = moved
    cluster.driver().seals = False
    with pytest.raises(MoveRefused, match="could not be checkpointed"):
        await owner.switchover.by_name("ctx", other.me.id, 1.0, keep_driver=False)
    assert cluster.owner(context.id) is owner
    assert (await other.jobs.submit(submission("answer:4"))).job.result == "4"


async def test_a_put_back_job_goes_on_here_when_the_next_owner_dies_before_it_is_elected(cluster, moved):
    context, owner, other = moved
    old = cluster.driver()
    waiting = asyncio.create_task(owner.jobs.submit(submission("hold")))
    await until(lambda: old.started, "the job runs")
    await other.registry.leave()  # it answers, and takes nothing any more
    with pytest.raises(MoveRefused, match="draining or shutting down"):
        await owner.switchover.by_name("ctx", other.me.id, 0.05, keep_driver=False)
    assert cluster.owner(context.id) is owner
    await until(lambda: len(old.started) == 2, "it runs again here")
    old.finish(old.started[1].job_id, '"again"')
    assert (await waiting).job.result == '"again"'


async def test_a_driver_that_dies_in_the_middle_of_a_move_is_replaced_here_and_the_job_runs_again(
    cluster, moved
):
    context, owner, other = moved
    old = cluster.driver()
    waiting = asyncio.create_task(other.jobs.submit(submission("hold")))
    await until(lambda: old.started, "the job runs")
    moving = asyncio.create_task(other.switchover.by_name("ctx", other.me.id, 5.0, keep_driver=False))
    await until(lambda: owner.registry.controller(context.id).phase == "quiescing", "the move has begun")
    old.kill()
    with pytest.raises(MoveRefused, match="lost the driver"):
        await moving
    assert cluster.owner(context.id) is owner
    await until(lambda: any(driver.started for driver in cluster.launcher.living()), "it runs again")
    new = next(driver for driver in cluster.launcher.living() if driver.started)
    new.finish(new.started[0].job_id, '"here"')
    assert (await waiting).job.result == '"here"'


async def test_an_owner_that_dies_in_the_middle_of_a_move_is_taken_over_from_as_ever(cluster, moved):
    context, owner, other = moved
    old = cluster.driver()
    waiting = asyncio.create_task(other.jobs.submit(submission("hold")))
    await until(lambda: old.started, "the job runs")
    moving = asyncio.create_task(other.switchover.by_name("ctx", other.me.id, 5.0, keep_driver=False))
    await until(lambda: owner.registry.controller(context.id).phase == "quiescing", "the move has begun")
    await cluster.kill(owner)
    await asyncio.wait([moving])
    assert moving.exception() is not None
    await until(lambda: context.id in cluster.ensemble.owners, "it is owned")
    await until(lambda: cluster.owner(context.id).registry.owned(), "the gate is open")
    old.finish(old.started[0].job_id, '"adopted"')
    assert (await waiting).job.result == '"adopted"'


@pytest.mark.parametrize("dies_after", [Bind, Activate])
async def test_a_new_driver_that_dies_under_the_move_costs_no_job(cluster, moved, dies_after):
    _, _, other = moved
    cluster.launcher.die_after = {dies_after}
    with contextlib.suppress(MoveRefused):  # it may go either way: what counts is the context
        await other.switchover.by_name("ctx", other.me.id, 1.0, keep_driver=False)
    assert (await other.jobs.submit(submission("answer:5"))).job.result == "5"


async def test_the_targets_that_cannot_be_are_refused_with_a_reason(three, moved):
    _, owner, other = moved
    switchover = other.switchover
    with pytest.raises(NotFound, match="servers are s1, s2, s3"):
        await switchover.by_name("ctx", "s9", 0.0, keep_driver=False)
    with pytest.raises(MoveRefused, match="already owns the context"):
        await switchover.by_name("ctx", owner.me.id, 0.0, keep_driver=False)
    with pytest.raises(NotFound, match="context nix not found"):
        await switchover.by_name("nix", None, 0.0, keep_driver=False)


async def test_two_moves_at_once_end_in_one_owner(cluster, three, moved):
    context, owner, _ = moved
    others = [server for server in three if server is not owner]
    await asyncio.gather(
        *(other.switchover.by_name("ctx", other.me.id, 0.2, keep_driver=False) for other in others),
        return_exceptions=True,
    )
    assert cluster.owner(context.id) in others
    assert (await owner.jobs.submit(submission("answer:6"))).job.result == "6"


async def test_a_drained_server_owns_nothing_and_gets_nothing_until_it_is_undrained(cluster, three):
    contexts = [await three[0].contexts.create(f"ctx{n}", {}) for n in range(3)]
    full = three[0]
    await full.drainer.begin(grace=1.0, keep_drivers=False)
    await until(lambda: not full.registry.held(), "it is drained")
    new = await three[1].contexts.create("new", {})
    assert all(cluster.owner(context.id) is not full for context in [*contexts, new])
    with pytest.raises(MoveRefused, match="draining"):
        await three[1].switchover.by_name("new", full.me.id, 0.0, keep_driver=False)
    for n in range(3):
        done = await full.jobs.submit(submission("answer:7", context=f"ctx{n}"))
        assert done.job.state is JobState.FINISHED
    await full.drainer.end()
    await until(lambda: not three[1].coordination.servers[full.me.id].draining, "the others know")
    await three[1].switchover.by_name("new", full.me.id, 0.0, keep_driver=False)
    assert cluster.owner(new.id) is full


async def test_a_server_that_ends_moves_its_contexts_to_new_drivers_as_far_as_the_time_goes(cluster, moved):
    context, owner, other = moved
    old = cluster.driver()
    waiting = asyncio.create_task(other.jobs.submit(submission("hold")))
    await until(lambda: old.started, "the job runs")
    emptied = asyncio.create_task(owner.drainer.empty(within=5.0, longest_grace=5.0))
    await until(lambda: owner.registry.controller(context.id).phase == "quiescing", "the move has begun")
    old.finish(old.started[0].job_id, '"whole"')
    await emptied
    assert ((await waiting).job.result, (await waiting).job.attempt) == ('"whole"', 1)
    assert (owner.registry.held(), old.alive) == ([], False)
    assert cluster.owner(context.id).registry.owned()


async def test_a_server_that_ends_keeps_a_context_that_cannot_move_in_time(cluster, moved, caplog):
    context, owner, other = moved
    cluster.launcher.broken = "no memory"
    await owner.drainer.empty(within=0.2, longest_grace=0.0)
    assert "the drain did not finish within 0.2 s" in caplog.text
    assert owner.registry.held() == [context.id]
    assert (await other.jobs.submit(submission("answer:1"))).job.result == "1"


@pytest.fixture
async def left_behind(cluster):
    """A context whose driver runs on the machine of `s1`, which has come back, and whose owner is `s2`; and a job that runs."""
    s1 = await cluster.start("s1")
    context = await s1.contexts.create("ctx", {})
    s2 = await cluster.start("s2")
    await cluster.kill(s1)
    await until(lambda: s2.registry.owned(), "the driver is adopted")
    s1 = await cluster.start("s1")
    driver = cluster.driver()
    job = asyncio.create_task(s2.jobs.submit(submission("hold")))
    await until(lambda: driver.started, "the job runs")
    return context, s1, s2, driver, job


def state(asked, server):
    """What GET /cluster of the asked server says."""
    owned = sum(node.server == server.me.id for node in asked.coordination.owners.values())
    return state_of(asked.coordination.servers[server.me.id], owned)


async def test_a_drain_replaces_the_driver_that_another_servers_context_has_on_the_machine_and_loses_no_job(
    cluster, left_behind
):
    context, s1, s2, driver, job = left_behind
    await s1.drainer.begin(grace=5.0, keep_drivers=False)
    await until(lambda: s2.registry.controller(context.id).phase == "quiescing", "its owner is asked")
    assert state(s2, s1) == "draining"
    assert (await s1.jobs.submit(submission("answer:1"))).job.result == "1"
    driver.finish(driver.started[0].job_id, '"whole"')
    await until(lambda: state(s2, s1) == "drained", "it is drained")
    done = (await job).job
    assert (done.result, done.attempt) == ('"whole"', 1)
    assert (cluster.owner(context.id), driver.alive) == (s2, False)
    assert [cluster.machines[one.record.driver_id] for one in cluster.launcher.living()] == ["host-s2"]
    assert (await s1.jobs.submit(submission("answer:2"))).job.result == "2"
    view = await s1.contexts.view("ctx")
    assert (view.record.state, view.record.last_failover.kind) == (ContextState.RUNNING, "moved-hot")


async def test_a_drain_that_keeps_drivers_says_which_stay_and_is_not_drained(cluster, left_behind):
    context, s1, s2, driver, job = left_behind
    await s1.drainer.begin(grace=5.0, keep_drivers=True)
    await until(lambda: s2.coordination.servers["s1"].kept == (context.id,), "it is told")
    assert (state(s2, s1), s2.coordination.servers["s1"].leaving) == ("draining", ())
    driver.finish(driver.started[0].job_id, "1")
    assert (await job).job.attempt == 1
    await s1.drainer.begin(grace=5.0, keep_drivers=False)
    await until(lambda: state(s2, s1) == "drained", "the driver has left after all")
    assert not driver.alive


async def test_an_owner_that_dies_while_it_replaces_its_driver_loses_no_job_and_the_drain_goes_on(
    cluster, left_behind
):
    context, s1, s2, driver, job = left_behind
    s3 = await cluster.start("s3")
    await s1.drainer.begin(grace=5.0, keep_drivers=False)
    await until(lambda: s2.registry.controller(context.id).phase == "quiescing", "its owner is asked")
    waiting = asyncio.create_task(
        s3.jobs.follow(cluster.store.jobs[driver.started[0].job_id], Until.ENDED, now() + 10)
    )
    await cluster.kill(s2)
    await asyncio.gather(
        job, return_exceptions=True
    )  # an unretrieved error would be logged during a later test
    await until(lambda: s3.registry.owned(), "the next server adopts the driver")
    driver.finish(driver.started[0].job_id, '"whole"')
    assert ((await waiting).result, (await waiting).attempt) == ('"whole"', 1)
    await until(lambda: state(s3, s1) == "drained", "it is drained")
    assert (cluster.machines[cluster.store.contexts[context.id].driver.driver_id], driver.alive) == (
        "host-s3",
        False,
    )


async def test_drivers_of_other_servers_on_the_same_machine_stay_so_that_each_can_be_restarted_in_its_turn(
    cluster,
):
    servers = [await cluster.start(name, "one") for name in ("s1", "s2", "s3")]
    contexts = [await servers[0].contexts.create(f"ctx{n}", {}) for n in range(3)]
    for server in servers:
        asked = next(one for one in servers if one is not server)
        others = {one.id for one in contexts if cluster.owner(one.id) is not server}
        before = {one: cluster.store.fences[one].epoch for one in others}
        await server.drainer.begin(grace=1.0, keep_drivers=False)
        await until(lambda asked=asked, server=server: state(asked, server) == "drained", "it is drained")
        assert {one: cluster.store.fences[one].epoch for one in others} == before
        await server.drainer.end()


async def test_a_draining_server_gives_no_waiting_driver_away_and_starts_none(tmp_path):
    cluster = FakeCluster(tmp_path, warm=1)
    server = await cluster.start("s1")
    server.pool.refill()
    await until(lambda: server.pool.ready == 1, "a warm driver waits")
    await server.drainer.begin(grace=1.0, keep_drivers=False)
    assert server.pool.hand_over(server.pool.default.spec.digest) is None
    with pytest.raises(MoveRefused, match="draining"):
        await server.standbys.make_ready("any", 1.0)
    await server.drainer.end()
    assert server.pool.hand_over(server.pool.default.spec.digest) is not None
    await server.pool.close()
    await cluster.close()


async def test_no_request_fails_while_the_context_goes_round_under_load(cluster, three, moved):
    context, _, _ = moved
    going = True
    answers = []

    async def client(server):
        while going:
            done = await server.jobs.submit(submission("answer:8"))
            answers.append((done.job.state, done.job.result, done.job.attempt))

    clients = [asyncio.create_task(client(server)) for server in three]
    for n in range(9):
        target = three[n % 3]
        if cluster.owner(context.id) is not target:
            await three[0].switchover.by_name("ctx", target.me.id, 0.5, keep_driver=n % 2 == 0)
    going = False
    await asyncio.gather(*clients)
    assert set(answers) == {(JobState.FINISHED, "8", 1)}
    assert len(answers) > 9
