"""The records of queries that replicas run: any server may write them, and at most one attempt ends the job."""

import io
from dataclasses import replace

from store_records import PROBLEM, a_context, a_job, after, an_outcome, end_with_jobs, owned, running, the_job

from jobserver.model import AttemptOutcome, ContextState, JobState, OutcomeKind
from jobserver.model.access.team_limits import Limit
from tests.frozen import FOLDER


async def on_replica(store, fence, job=None, queue_limit=100):
    return await store.replica_jobs.insert(job or a_job(), "s2", fence, queue_limit, None)


async def test_a_query_is_recorded_as_running_and_finished_on_its_replica(servers):
    fence = await owned(servers[0])
    job = await on_replica(servers[1], fence)
    assert (job.on_replica, job.attempt, job) == (True, 1, await the_job(servers[0]))
    assert await servers[1].replica_jobs.renew(job)
    ended = await servers[1].replica_jobs.finish(job, an_outcome())
    assert (ended.state, ended.replica, ended.result) == (JobState.FINISHED, "s2", '{"n":1}')
    assert ended == await the_job(servers[0])
    history = await servers[0].job_history("j1")
    assert [(move.state, move.server) for move in history] == [
        (JobState.RUNNING, "s2"),
        (JobState.FINISHED, "s2"),
    ]
    assert not await servers[1].replica_jobs.renew(job)


async def test_a_superseded_driver_cannot_confirm_a_query_but_the_store_can(servers):
    store, old = servers[0], await owned(servers[0])
    waiting = await store.insert_job(a_job("waiting"), queue_limit=100)
    assert await store.grant("c1", 1, "s3", "i3", "newer")
    assert await on_replica(store, old) is None
    assert await store.replica_jobs.start(waiting, "s2", old) is None
    assert (await store.job("j1"), await the_job(store, "waiting")) == (None, waiting)
    assert (await on_replica(store, None)).on_replica
    assert await store.replica_jobs.start(waiting, "s2", None) == await the_job(store, "waiting")


async def test_after_a_query_has_moved_only_its_new_attempt_can_end_it(servers):
    store, fence = servers[0], await owned(servers[0])
    await running(store, fence)
    first = await the_job(store)
    assert await store.replica_jobs.finish(first, an_outcome()) is None  # the owner's attempt
    second = await store.replica_jobs.start(await store.replica_jobs.pass_on(first, "silent"), "s2", None)
    assert await store.replica_jobs.pass_on(first, "again") is None
    assert not await store.finish_job(fence, an_outcome(), JobState.FINISHED, after(2))
    waiting = await store.replica_jobs.pass_on(second, "lacks a table")
    assert (waiting, waiting.replica, waiting.spec.returned_attempts) == (await the_job(store), None, (1, 2))
    assert await store.replica_jobs.finish(second, an_outcome(attempt=2)) is None
    assert await store.start_attempt(fence, "j1", 3, after(3))
    assert await store.finish_job(fence, an_outcome(attempt=3), JobState.FINISHED, after(4))
    assert (await the_job(store)).replica is None


async def test_a_killed_query_or_one_of_an_ended_context_gets_no_result(servers):
    store, fence = servers[0], await owned(servers[0])
    killed, other = await on_replica(store, fence), await on_replica(store, fence, a_job("j2"))
    await servers[1].replica_jobs.finish(killed, AttemptOutcome("j1", 1, OutcomeKind.KILLED, error=PROBLEM))
    assert await end_with_jobs(store, fence, after(1))
    assert await store.replica_jobs.finish(killed, an_outcome()) is None
    assert await store.replica_jobs.finish(other, an_outcome("j2")) is None
    assert await on_replica(store, None, a_job("j3")) is None
    assert [(await the_job(store, one)).state for one in ("j1", "j2")] == [JobState.KILLED, JobState.ERROR]


async def test_a_key_is_accepted_once_and_the_queue_limit_applies(servers):
    store, fence = servers[0], await owned(servers[0])
    first = await on_replica(store, fence, a_job(idempotency_key="k"))
    retry = a_job("j2", idempotency_key="k")
    assert await on_replica(servers[1], fence, retry) is None
    assert await store.submitted_before(retry) == first
    assert await on_replica(store, fence, a_job("j3"), queue_limit=1) is None


async def test_a_query_on_a_replica_counts_toward_its_teams_running_jobs(servers):
    store, fence = servers[0], await owned(servers[0], a_context(state=ContextState.RUNNING))
    store.limits.source = lambda team: {Limit.RUNNING_JOBS: 1}
    job = a_job(team="sales")
    first = await on_replica(store, fence, job)
    assert await on_replica(store, None, replace(job, id="j2")) is None
    waiting = await store.insert_job(replace(job, id="j2"), queue_limit=100)
    assert await store.replica_jobs.start(waiting, "s2", fence) is None
    assert not await store.start_attempt(fence, "j2", 1, after(1), team="sales")
    await store.replica_jobs.finish(first, an_outcome())
    assert (await store.replica_jobs.start(waiting, "s2", fence)).on_replica


async def test_a_stored_query_of_a_replica_is_imported(sqlite_servers):
    store = sqlite_servers[0]
    await store.transfer.take_in(io.StringIO((FOLDER / "export_0010.jsonl").read_text()))
    job = await the_job(store)
    assert (job.on_replica, job.replica, job.spec.sql.text) == (True, "s2", "select count(*) from sales")
