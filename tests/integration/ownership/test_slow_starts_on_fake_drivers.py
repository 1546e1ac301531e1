"""Takeovers and shutdown drains while drivers start slowly, and shutdown drains that have no target."""

from __future__ import annotations

import asyncio
import contextlib
import logging

import pytest

from ha.draining import warm_up_of_each
from jobserver.model import JobState
from jobserver.model.errors import JobServerError
from jobserver.model.messages.replies import Flushed
from jobserver.model.messages.requests import AwaitWarmUp
from jobserver.service import drain
from jobserver.standby import hot
from tests.fakes.cluster import FakeCluster, hold_starts, submission, until


@pytest.fixture
async def cluster(tmp_path):
    made = FakeCluster(tmp_path, start_timeout=60.0)
    yield made
    await made.close()


async def owner_and_other(cluster, **settings):
    servers = [await cluster.start(name) for name in ("s1", "s2")]
    context = await servers[0].contexts.create("ctx", settings)
    owner = cluster.owner(context.id)
    return context, owner, next(server for server in servers if server is not owner)


async def lose_pod(cluster, owner, driver):
    await cluster.kill(owner)
    driver.kill()


@pytest.mark.parametrize("stage", ["launching", "warming up"])
@pytest.mark.parametrize("mode", ["cold", "hot", "warm"])
async def test_a_takeover_uses_the_standby_that_is_starting_without_waiting_for_its_warm_up(
    cluster, mode, stage
):
    """A hot standby starts by itself. In the other modes, the driver starts for a move that the old owner has requested."""
    context, owner, other = await owner_and_other(cluster, standby=mode)
    old, cluster.launcher.warm_slowly = cluster.driver(), True
    proceed, starts = hold_starts(cluster)
    preparing = asyncio.create_task(
        other.standbys.tend() if mode == "hot" else other.standbys.make_ready(context.id, 60.0)
    )
    await until(lambda: starts, "the standby is starting")
    if stage == "warming up":
        proceed.set()
        await until(lambda: cluster.launcher.drivers[-1]._waiting_for_warm, "the standby is warming up")
    await lose_pod(cluster, owner, old)
    await until(lambda: cluster.launcher.hurried or len(starts) > 1, "the takeover needs a driver")
    proceed.set()
    assert (await other.jobs.submit(submission("answer:1"))).job.result == "1"
    assert (len(starts), cluster.driver().standby_of) == (1, context.id)
    with contextlib.suppress(JobServerError):
        await preparing


async def test_a_takeover_starts_its_own_driver_if_the_starting_standby_fails(cluster):
    context, owner, other = await owner_and_other(cluster, standby="hot")
    old, cluster.launcher.die_after = cluster.driver(), {AwaitWarmUp}
    proceed, starts = hold_starts(cluster)
    tending = asyncio.create_task(other.standbys.tend())
    await until(lambda: starts, "the standby is starting")
    await lose_pod(cluster, owner, old)
    await until(lambda: cluster.launcher.hurried, "the takeover is waiting")
    proceed.set()
    assert (await other.jobs.submit(submission("answer:1"))).job.result == "1"
    await tending
    assert (len(starts), cluster.owner(context.id)) == (2, other)


async def test_a_standby_that_waits_for_the_start_lock_is_not_started_after_a_takeover(cluster):
    context, owner, other = await owner_and_other(cluster, standby="hot")
    lock = asyncio.Lock()
    other.pool.start_lock = lambda spec: lock
    async with lock:
        tending = asyncio.create_task(other.standbys.tend())
        await until(lambda: other.standbys.readying == (context.id,), "the standby is queued")
        await lose_pod(cluster, owner, cluster.driver())
        assert (await other.jobs.submit(submission("answer:1"))).job.result == "1"
    await tending
    assert len(cluster.launcher.drivers) == 2


@pytest.mark.parametrize(
    ("contexts", "seconds", "grace", "expected"), [(1, 100, 30, 35), (5, 100, 10, 5), (5, 20, 10, 0)]
)
def test_the_wait_for_a_warm_up_leaves_time_for_the_other_moves(contexts, seconds, grace, expected):
    assert warm_up_of_each(contexts, seconds, grace) == expected


async def test_a_switchover_succeeds_although_its_driver_does_not_finish_its_warm_up(cluster, monkeypatch):
    monkeypatch.setattr(hot, "INITIAL_WARM_UP_SHARE", 0.001)
    context, _, other = await owner_and_other(cluster, standby="cold")
    cluster.launcher.warm_slowly = True
    await other.switchover.by_name("ctx", None, 5.0, keep_driver=False)
    assert (cluster.owner(context.id), len(cluster.launcher.drivers)) == (other, 2)
    assert cluster.driver().filled


async def test_a_shutdown_drain_moves_every_context_although_no_driver_finishes_its_warm_up(
    cluster, monkeypatch
):
    remaining = []
    monkeypatch.setattr(drain, "warm_up_of_each", lambda contexts, *_: remaining.append(contexts) or 0.01)
    owner = await cluster.start("s1")
    contexts = [await owner.contexts.create(name, {}) for name in "abcd"]
    other, cluster.launcher.warm_slowly = await cluster.start("s2"), True
    await owner.drainer.empty(within=30.0, longest_grace=30.0)
    assert remaining == [4, 3, 2, 1]
    assert [cluster.owner(context.id) for context in contexts] == [other] * 4
    assert {cluster.store.contexts[context.id].last_failover.kind for context in contexts} == {"moved-hot"}


@pytest.mark.parametrize("servers", [1, 2])
async def test_scaling_to_zero_waits_only_for_running_jobs_and_saves_their_updates(cluster, caplog, servers):
    owner = await cluster.start("s1")
    await owner.contexts.create("ctx", {})
    if servers == 2:
        await (await cluster.start("s2")).drainer.empty(within=600.0, longest_grace=600.0)
        await until(lambda: owner.coordination.servers["s2"].draining, "the other server is stopping too")
    driver, flushes = cluster.driver(), []
    driver._on_flush = lambda request, _writer: flushes.append(request) or Flushed(sealed=True)
    job = asyncio.create_task(owner.jobs.submit(submission("hold")))
    await until(lambda: driver.started, "the job runs")
    with caplog.at_level(logging.INFO):
        draining = asyncio.create_task(owner.drainer.empty(within=600.0, longest_grace=600.0))
        await until(lambda: "no other server accepts contexts" in caplog.text, "the drain has no target")
    assert (draining.done(), flushes) == (False, [])
    driver.finish(driver.started[0].job_id, '"done"')
    await asyncio.wait_for(draining, 5.0)
    assert (await job).job.state is JobState.FINISHED
    assert len(flushes) == 1
    assert [one.message for one in caplog.records if one.levelno >= logging.WARNING] == []


async def test_a_drain_without_a_target_warns_once(cluster, caplog, monkeypatch):
    monkeypatch.setattr(drain, "POLL_INTERVAL", 0.001)
    owner = await cluster.start("s1")
    await owner.contexts.create("ctx", {})
    attempts, run = [], owner.switchover.run
    owner.switchover.run = lambda *arguments, **options: attempts.append(1) or run(*arguments, **options)
    await owner.drainer.begin(grace=0.0, keep_drivers=False)
    await until(lambda: len(attempts) > 4, "the drain has retried")
    assert caplog.text.count("could not drain context") == 1
