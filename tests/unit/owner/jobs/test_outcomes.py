"""Attempts that end while something else happens: the driver is lost, a move is refused, a kill or an adoption comes."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

from jobserver.launch.link import RefusedByDriver
from jobserver.model import (
    AttemptOutcome,
    AttemptRef,
    Fence,
    JobRecord,
    JobSpec,
    JobState,
    OnFailover,
    OutcomeKind,
    SqlQuery,
)
from jobserver.model.access.team_limits import TeamLimits
from jobserver.model.errors import StoreUnavailable
from jobserver.model.messages.replies import Done
from jobserver.model.messages.requests import Acknowledge, Kill, Run
from jobserver.model.protocol import Refused
from jobserver.owner import writes
from jobserver.owner.jobs.context_jobs import ContextJobs, JobsSettings
from jobserver.owner.jobs.waiters import JobWaiters
from jobserver.owner.writes import FencedWrites
from jobserver.peers.requests import Until

AT = datetime(2026, 1, 1, tzinfo=UTC)
FENCE = Fence("c", 1, "t")
RUNNING = JobRecord("j", "c", "ctx", JobSpec("m.C", ()), JobState.RUNNING, AT, attempt=1)
LIMIT = 10.0


class Store:
    """Rows of one context, changed as SQL would: a job that is not as expected is left alone."""

    limits = TeamLimits()

    def __init__(self, *jobs: JobRecord) -> None:
        self.rows = {job.id: job for job in jobs}
        self.away = 0
        self.answers = asyncio.Event()
        self.answers.set()

    def now(self) -> datetime:
        return AT

    async def unfinished_jobs(self, context_id: str) -> list[JobRecord]:
        return [job for job in self.rows.values() if not job.state.final]

    async def fence(self, context_id: str) -> Fence:
        return FENCE

    async def job(self, job_id: str) -> JobRecord | None:
        return self.rows.get(job_id)

    async def finish_job(self, _: Fence, outcome: AttemptOutcome, state: JobState, at: datetime) -> bool:
        if self.away:
            self.away -= 1
            raise StoreUnavailable("away")
        job = self.rows[outcome.job_id]
        fits = job.attempt == outcome.attempt and not job.state.final
        if fits:
            self.rows[job.id] = replace(job, state=state, result=outcome.result, outcome=outcome.kind)
        await self.answers.wait()
        return fits

    async def restart_job(self, _: Fence, job_id: str, attempt: int, **__: object) -> bool:
        job = self.rows[job_id]
        fits = job.attempt == attempt and job.state is JobState.RUNNING
        if fits:
            self.rows[job_id] = replace(job, state=JobState.RESTARTING)
        return fits

    async def start_attempt(self, _: Fence, job_id: str, attempt: int, at: datetime, **_team: object) -> bool:
        job = self.rows[job_id]
        fits = job.attempt == attempt - 1 and job.state in (JobState.QUEUED, JobState.RESTARTING)
        if fits:
            self.rows[job_id] = replace(job, state=JobState.RUNNING, attempt=attempt)
        return fits


class Link:
    """Notes what the driver is told, and says yes."""

    def __init__(self) -> None:
        self.told: list[tuple[type, str, int]] = []
        self.ended: list[tuple[int, bool]] = []

    def listen(self, take: object) -> None:
        return

    def tell(self, request) -> None:
        self.told.append((type(request), request.ref.job_id, request.ref.attempt))
        if isinstance(request, Acknowledge):
            self.ended.append((request.ref.attempt, request.ended))

    tell_soon = tell

    async def request(self, request, *, timeout):
        self.tell(request)
        return Done()


def jobs_on(store: Store, link: Link, waiters: JobWaiters, max_jobs: int = 2) -> ContextJobs:
    return ContextJobs(
        SimpleNamespace(id="c", name="ctx", settings={}, driver=None),  # type: ignore[arg-type]
        FencedWrites(store, FENCE, lambda why: None),  # type: ignore[arg-type]
        link,  # type: ignore[arg-type]
        store,  # type: ignore[arg-type]
        waiters,
        JobsSettings(max_jobs=max_jobs),
        binary_path=lambda ref: None,
        superseded=lambda why: None,
        job_ended=lambda job: None,
    )


def finished(attempt: int, result: str) -> AttemptOutcome:
    return AttemptOutcome("j", attempt, OutcomeKind.FINISHED, result)


async def until(condition: Any) -> None:
    async with asyncio.timeout(LIMIT):
        while not condition():
            await asyncio.sleep(0)


async def test_who_waits_hears_of_an_end_that_was_committed_for_an_owner_which_lost_its_driver_meanwhile() -> (
    None
):
    store, waiters = Store(RUNNING), JobWaiters()
    store.answers.clear()
    jobs = jobs_on(store, Link(), waiters)
    await jobs.recover({AttemptRef("j", 1): None})
    news = waiters.add("j", Until.ENDED)
    finishing = asyncio.create_task(jobs._outcomes.finish(finished(1, "7")))
    await until(lambda: store.rows["j"].state is JobState.FINISHED)
    jobs.close()
    finishing.cancel()
    following = jobs_on(store, Link(), waiters)
    await following.recover(None)
    following.open_gate()
    await following.sweep()
    assert news.done()
    assert news.result().result == "7"


async def test_an_end_that_is_written_after_its_job_was_put_back_and_began_again_leaves_that_alone(
    monkeypatch: Any,
) -> None:
    monkeypatch.setattr(writes, "STORE_RETRY", 0.0)
    store, link, waiters = Store(RUNNING), Link(), JobWaiters()
    jobs = jobs_on(store, link, waiters)
    await jobs.recover({AttemptRef("j", 1): None})
    jobs.open_gate()
    store.away = 10**9
    finishing = asyncio.create_task(jobs._outcomes.finish(finished(1, "7")))
    await until(lambda: store.away < 10**9)
    jobs.pause()
    await jobs.put_back("The context moved")
    jobs.open_gate()  # the move was refused
    await until(lambda: store.rows["j"].attempt == 2)
    store.away = 0
    await finishing
    assert jobs.running == {"j"}, "the second attempt has its slot"
    assert (1, False) in link.ended, "what the job saved stays for the second attempt"
    await jobs._outcomes.finish(finished(2, "8"))
    assert (store.rows["j"].state, store.rows["j"].result) == (JobState.FINISHED, "8")
    assert jobs.running == frozenset()


async def test_a_kill_that_is_written_after_its_job_was_put_back_and_began_again_kills_that(
    monkeypatch: Any,
) -> None:
    monkeypatch.setattr(writes, "STORE_RETRY", 0.0)
    store, link = Store(RUNNING), Link()
    jobs = jobs_on(store, link, JobWaiters())
    await jobs.recover({AttemptRef("j", 1): None})
    jobs.open_gate()
    store.away = 10**9
    killing = asyncio.create_task(jobs.kill("j"))
    await until(lambda: store.away < 10**9)
    jobs.pause()
    await jobs.put_back("The context moved")
    jobs.open_gate()
    await until(lambda: (Run, "j", 2) in link.told)
    store.away = 0
    killed = await killing
    assert killed is not None
    assert (killed.state, store.rows["j"].state) == (JobState.KILLED, JobState.KILLED)
    assert (Kill, "j", 2) in link.told


async def test_an_adopted_driver_ends_attempts_that_were_put_back_and_keeps_what_their_jobs_saved() -> None:
    others = [replace(RUNNING, id=name, state=JobState.RESTARTING) for name in ("w", "x")]
    link = Link()
    jobs = jobs_on(Store(RUNNING, *others), link, JobWaiters())
    ended = AttemptOutcome("x", 1, OutcomeKind.KILLED)
    await jobs.recover({AttemptRef("j", 1): None, AttemptRef("w", 1): None, AttemptRef("x", 1): ended})
    assert link.told == [(Kill, "w", 1), (Acknowledge, "x", 1)]
    assert link.ended == [(1, False)]


async def test_a_row_that_was_read_before_its_job_ended_is_no_job_in_the_queue() -> None:
    waiters = JobWaiters()
    store = Store(replace(RUNNING, state=JobState.FINISHED, result="7"))
    jobs = jobs_on(store, Link(), waiters)
    await jobs.recover({})
    news = waiters.add("j", Until.ENDED)
    await jobs.arrive(RUNNING)
    assert news.done()
    assert jobs.table.admission.waiting == 0


async def test_an_attempt_that_the_driver_has_had_before_frees_its_slot() -> None:
    """After the database has lost its last transactions, finished jobs are queued again."""

    class Experienced(Link):
        async def request(self, request, *, timeout):
            if request.ref.attempt == 1:
                raise RefusedByDriver(Refused.DUPLICATE, "attempt 1 has already started")
            return await super().request(request, timeout=timeout)

    query = replace(
        RUNNING, state=JobState.QUEUED, attempt=0, spec=JobSpec("sql", (), sql=SqlQuery("select 1"))
    )
    write = replace(query, id="write", spec=JobSpec("m.C", (), on_failover=OnFailover.FAIL))
    store, link = Store(write, query), Experienced()
    jobs = jobs_on(store, link, JobWaiters(), max_jobs=1)
    await jobs.recover({})
    jobs.open_gate()
    await until(lambda: (Run, "j", 2) in link.told)
    assert (store.rows["write"].state, store.rows["write"].attempt) == (JobState.ERROR, 1)
    assert jobs.running == {"j"}
