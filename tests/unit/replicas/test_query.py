"""When a query stays with the owner: after a change of domains, and while its drivers are merely slow."""

import asyncio
from dataclasses import replace
from datetime import timedelta
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from jobserver.model import JobState
from jobserver.peers.requests import Accepted, NewJob, Until
from jobserver.replicas.drivers import ContextDrivers, Route
from jobserver.replicas.query import Query, QueryParts
from tests.contract.metadata.store_records import a_context, a_job


@pytest.mark.parametrize(("moved_after", "tries_replica"), [(1, False), (-60, True)])
async def test_a_query_from_before_a_move_is_left_to_the_owner(moved_after, tries_replica):
    job, store, owner = a_job(), AsyncMock(), AsyncMock()
    ended = replace(job, state=JobState.ERROR)
    store.replica_jobs.insert.return_value, store.submitted_before.return_value = None, ended
    owner.submit_to_owner.return_value = Accepted(ended, True)
    drivers = ContextDrivers(job.context_id, store, AsyncMock())
    drivers.record = a_context().moved_to("risk", job.submitted_at + timedelta(seconds=moved_after))
    drivers.route = AsyncMock(return_value=Route(SimpleNamespace(assigned=0), "s2", "manifest", None))
    parts, new = QueryParts(store, owner, lambda job: None), NewJob(job, 10, None, None)
    await Query(parts, drivers, new, (), Until.ENDED, 0.0).run()
    assert (store.replica_jobs.insert.called, owner.submit_to_owner.called) == (
        tries_replica,
        not tries_replica,
    )


@pytest.mark.parametrize(
    ("attempt", "delay", "is_discarded"), [(1, 1, True), (3, 1, False), (80, 5, False), (80, 60, True)]
)
async def test_a_retry_does_not_discard_a_late_attempt_on_a_slow_owner(attempt, delay, is_discarded):
    job, store, has_ended = a_job(), AsyncMock(), asyncio.Event()
    running = store.submitted_before.return_value = replace(job, state=JobState.RUNNING, attempt=attempt)
    store.replica_jobs.insert.return_value = None
    store.replica_jobs.pass_on.side_effect = lambda *_: has_ended.set()

    async def submit_to_owner(*_):
        await has_ended.wait()
        return Accepted(replace(running, state=JobState.FINISHED), True)

    async def owner_responds(patience):
        if patience > delay:
            has_ended.set()
        return patience > delay

    async def route(_words, *, avoid_owner):
        return Route(SimpleNamespace(assigned=0), "s2", "manifest", None) if avoid_owner else None

    drivers = ContextDrivers(job.context_id, store, AsyncMock())
    drivers.route, drivers.owner_responds = route, owner_responds
    parts = QueryParts(store, SimpleNamespace(submit_to_owner=submit_to_owner), lambda job: None)
    await Query(parts, drivers, NewJob(job, 10, None, None), (), Until.ENDED, 0.0).run()
    assert store.replica_jobs.pass_on.called == is_discarded
