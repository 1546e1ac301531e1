"""Follows one read-only query from its submission to its end, on the server that received it. Use only on the event loop.

The query goes to the least loaded driver. If that driver or the owner stops responding, the attempt is ended in the database and
another driver starts the next one, so a wrong suspicion costs only time. A replica's attempt can only succeed or be killed. After
any error, the owner runs the query, and reports the error if it persists.

If the replicas are full, the query waits both in the owner's queue and in the `Backlog`, and runs wherever a slot is free first.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Protocol

from ha.clock import now
from jobserver.launch.link import LinkBroken, RefusedByDriver
from jobserver.model import AttemptOutcome, ErrorInfo, JobRecord, JobState, OutcomeKind
from jobserver.model.access.foreign_jobs import predates_move
from jobserver.model.errors import JobServerError, OutcomeUnknown, StoreUnavailable, TooLarge
from jobserver.model.messages.requests import RunOnReplica
from jobserver.model.replicas import BEHIND
from jobserver.owner.jobs.delivery import run_request
from jobserver.owner.jobs.suspects import SUSPECT_AFTER
from jobserver.owner.writes import retried
from jobserver.peers.requests import Accepted, NewJob, Until
from jobserver.replicas.backlog import Backlog
from jobserver.replicas.drivers import PATIENCE, ContextDrivers, Full, Route
from jobserver.replicas.links import CHECK_INTERVAL, QueryLink
from jobserver.store.acceptance import check_same_request
from jobserver.store.metadata import Metadata

AGE_SHARE = 0.1
"""`CHECK_INTERVAL` and `PATIENCE` grow to this share of the attempt's age, because more work would be lost."""
PATIENCE_OF_ATTEMPT = (PATIENCE, 0.5, 2.0, 8.0)
"""The least patience for a job's first attempts, and for all later ones. Overloaded drivers would otherwise pass a query back and
forth for as long as its client retries, and each discarded attempt adds to their load."""
RENEW_INTERVAL = 0.5
"""Seconds between renewals of the lease. A renewal also finds out whether another server has killed the query."""
FOLLOW_TIMEOUT = 30.0
MAX_REPLICA_ATTEMPTS = 3
"""After this many attempts on replicas, the query stays with the owner."""


class OwnerRoute(Protocol):
    """The way that jobs take in a context without replicas."""

    async def submit_to_owner(self, new: NewJob, until: Until, deadline: float) -> Accepted: ...

    async def follow_stored(self, job: JobRecord, until: Until, deadline: float) -> JobRecord: ...

    async def tell_owner(self, job: JobRecord) -> None: ...


@dataclass(frozen=True, slots=True)
class QueryParts:
    """What all queries share. `job_ended` is called for each job whose end this server has committed."""

    store: Metadata
    owner: OwnerRoute
    job_ended: Callable[[JobRecord], None]


class Query:
    """`job` is the latest known record. It is None until `recorded` is set. The client waits for `until` up to `deadline`."""

    def __init__(
        self,
        parts: QueryParts,
        drivers: ContextDrivers,
        new: NewJob,
        words: tuple[str, ...],
        until: Until,
        deadline: float,
    ) -> None:
        self._parts, self._store = parts, parts.store
        self._drivers = drivers
        self._new = new
        self._words = words
        self._until, self._deadline = until, deadline
        self._attempts_left = MAX_REPLICA_ATTEMPTS
        self._with_owner: asyncio.Task[None] | None = None
        self._owner_since = self._owner_patience = 0.0
        self.job: JobRecord | None = None
        loop = asyncio.get_running_loop()
        self.recorded: asyncio.Future[None] = loop.create_future()
        self.reached: dict[Until, asyncio.Future[None]] = {stage: loop.create_future() for stage in Until}

    async def run(self) -> None:
        """Returns when the job has ended. Raises the errors of `Metadata.insert_job`."""
        backlog, in_turn = self._drivers.backlog, False
        try:
            if backlog:
                backlog.wait(self._new.record.id)
                in_turn = await self._wait_for_owner()
            while self.job is None or not self.job.state.final:
                has_run = self._attempts_left and await self._try_replica(in_turn=in_turn)
                in_turn = not has_run and await self._wait_for_owner()
        finally:
            backlog.leave(self._new.record.id)
            self._leave_owner()
        if (
            self.job.replica is not None and self._owner_since
        ):  # the owner may still have an attempt, or waiting clients
            await self._parts.owner.tell_owner(self.job)

    def note(self, job: JobRecord) -> None:
        """Takes a record that has been committed, and notifies those who wait for it."""
        if self.job is None or not self.job.state.final:
            self.job = job
        for event in (self.recorded, *(self.reached.values() if job.state.final else ())):
            _set(event)

    # On the owner

    async def _wait_for_owner(self) -> bool:
        """Returns when the job has ended, or when the owner does not respond and a replica could run the query.

        Returns True if, instead, the query has its turn in the backlog.
        """
        if self.job is not None and self.job.state.final:
            return False
        if self._with_owner is None:
            self._with_owner, self._owner_since = asyncio.create_task(self._ask_owner()), now()
        task, turn = self._with_owner, self._drivers.backlog.turn_of(self._new.record.id)
        with _assigned(self._drivers.active):
            if self._attempts_left:
                self._owner_patience = patience = _patience(self.job or self._new.record)
                responds = self._drivers.owner_responds
                await _watch(task, self._owner_since, patience, responds, *([turn] if turn else []))
            else:
                await asyncio.wait([task])
        if task.done():
            task.result()
        return turn is not None and turn.done()

    async def _ask_owner(self) -> None:
        owner, done = self._parts.owner, False
        if self.job is None:
            try:
                accepted = await owner.submit_to_owner(self._new, self._until, self._deadline)
            except JobServerError:
                if self.job is None:  # otherwise, a try on a replica has found the job's record meanwhile
                    raise
            else:
                self.note(accepted.job)
                if done := accepted.done:
                    self._drivers.owner_responded()
        assert self.job is not None
        if self._until is Until.ACCEPTED and not (done or self.reached[Until.ACCEPTED].done()):
            self.note(await owner.follow_stored(self.job, Until.ACCEPTED, self._deadline))
        _set(self.reached[Until.ACCEPTED])
        while not self.job.state.final:
            self.note(await owner.follow_stored(self.job, Until.ENDED, now() + FOLLOW_TIMEOUT))

    def _leave_owner(self) -> None:
        task, self._with_owner = self._with_owner, None
        if task is not None and not task.cancel() and not task.cancelled():
            task.exception()

    # On a replica

    async def _try_replica(self, *, in_turn: bool) -> bool:
        """Returns whether a replica has had an attempt."""
        avoid_owner = self._with_owner is not None and not in_turn
        try:
            if (route := await self._route(avoid_owner=avoid_owner)) is None:
                return False
            if self._drivers.record and predates_move(self.job or self._new.record, self._drivers.record):
                self._attempts_left = 0  # the owner decides whether it may run in the new domain
                return False
            with _assigned(route.replica, self._drivers.backlog):
                job = await self._start(route, avoid_owner=avoid_owner)
                if (
                    job is None
                    and route.fence is not None
                    and not in_turn
                    and not (self.job and self.job.state.final)
                ):
                    # The driver that confirmed the manifest may have been superseded.
                    route = await self._drivers.confirmed_by_store(route.replica, self._words)
                    job = None if route is None else await self._start(route, avoid_owner=avoid_owner)
                if route is None or job is None:
                    return False
                self._leave_owner()
                self._attempts_left -= 1
                self.note(job)
                await self._run_attempt(route, job)
        except (StoreUnavailable, OutcomeUnknown):  # if an attempt was recorded, its lease will expire
            return False
        return True

    async def _route(self, *, avoid_owner: bool) -> Route | None:
        """The query is in the backlog afterwards only if the replicas are full."""
        route: Route | Full | None = None
        try:
            route = await self._drivers.route(self._words, avoid_owner=avoid_owner)
        finally:
            backlog = self._drivers.backlog
            (backlog.wait if isinstance(route, Full) else backlog.leave)(self._new.record.id)
        return route if isinstance(route, Route) else None

    async def _start(self, route: Route, *, avoid_owner: bool) -> JobRecord | None:
        """Records an attempt on the replica. Returns None if the database refuses it, or if the job is running elsewhere."""
        rows, new = self._store.replica_jobs, self._new
        if self.job is None:
            job = await rows.insert(new.record, route.server, route.fence, new.queue_limit, new.callback_url)
            if job is not None:
                return job
        if (job := await self._store.submitted_before(self.job or new.record)) is None:
            return None
        check_same_request(job, new.record)
        self.note(job)
        # This server may learn only here which attempt the owner is running.
        is_overdue = avoid_owner and self._owner_patience >= _patience(job)
        if job.state is JobState.RUNNING and not job.on_replica and is_overdue:
            job = await rows.pass_on(job, "The owner or its driver did not respond") or job
        is_waiting = job.state in (JobState.QUEUED, JobState.RESTARTING)
        return (
            await rows.start(job, route.server, route.fence)
            if is_waiting and job.deaths < SUSPECT_AFTER
            else None
        )

    async def _run_attempt(self, route: Route, job: JobRecord) -> None:
        rows, outcome = self._store.replica_jobs, await self._outcome(route, job)
        if isinstance(outcome, AttemptOutcome):
            await retried(job.context_id, partial(self._drivers.record_shown, route))
            try:
                moved = await retried(job.context_id, partial(rows.finish, job, outcome))
            except TooLarge as error:
                self._attempts_left, outcome = 0, error.message
        if isinstance(outcome, str):
            why = f"The replica on server {route.server} passed the query on: {outcome}"
            moved = await retried(job.context_id, partial(rows.pass_on, job, why))
        if moved is not None and moved.state.final:
            self._parts.job_ended(moved)
        self.note(moved or await retried(job.context_id, partial(self._store.job, job.id)) or job)

    async def _outcome(self, route: Route, job: JobRecord) -> AttemptOutcome | str:
        """Returns the attempt's result or the end of its time limit, or else the reason why it has neither."""
        run = run_request(job, lambda binary: None, awaited=self._until is Until.ACCEPTED)
        request, began = RunOnReplica(run, route.manifest, self._drivers.max_jobs), now()
        attempt = asyncio.create_task(route.replica.run(request, partial(_set, self.reached[Until.ACCEPTED])))
        lease = _Lease(self._store, job, attempt)
        try:
            responds = partial(self._drivers.replica_responds, route.replica, began)
            await _watch(attempt, began, _patience(job), responds, self.reached[Until.ENDED])
            if lease.timed_out:
                text = f"Job {job.id} exceeded its time limit of {job.spec.time_limit:g} s"
                error = ErrorInfo(text, "jobserver.TimeLimitExceeded")
                return AttemptOutcome(job.id, job.attempt, OutcomeKind.KILLED, error=error)
            if not attempt.done() or attempt.cancelled():
                return "it did not respond"
            outcome = attempt.result()
        except RefusedByDriver as refusal:
            return refusal.sentence
        except LinkBroken as broken:
            self._attempts_left = min(self._attempts_left, 1)  # the query may have crashed the replica
            return broken.message
        finally:
            attempt.cancel()
            lease.end()
        if outcome.kind is OutcomeKind.FINISHED:
            return outcome
        if outcome.error is not None and outcome.error.error_class == BEHIND:
            return outcome.error.message
        self._attempts_left = 0
        return "it could not run the query"  # its error may mislead, because a replica has only some of the tables


class _Lease:
    """Renews an attempt's lease. Cancels the attempt when its record has changed or its time limit has passed."""

    def __init__(self, store: Metadata, job: JobRecord, attempt: asyncio.Task[AttemptOutcome]) -> None:
        self.timed_out = False
        self._task = asyncio.create_task(self._keep(store, job, attempt), name="query-lease")

    def end(self) -> None:
        self._task.cancel()

    async def _keep(self, store: Metadata, job: JobRecord, attempt: asyncio.Task[AttemptOutcome]) -> None:
        end, is_ours = now() + (job.spec.time_limit or math.inf), True
        while is_ours and not self.timed_out:
            left = end - now()
            await asyncio.sleep(min(RENEW_INTERVAL, left))
            self.timed_out = left <= RENEW_INTERVAL
            with contextlib.suppress(StoreUnavailable, OutcomeUnknown):
                is_ours = self.timed_out or await store.replica_jobs.renew(job)
        attempt.cancel()


def _patience(job: JobRecord) -> float:
    """Only a running attempt has work to lose."""
    earlier = job.attempt - 1 if job.state is JobState.RUNNING else 0
    return PATIENCE_OF_ATTEMPT[min(earlier, len(PATIENCE_OF_ATTEMPT) - 1)]


async def _watch(
    work: asyncio.Future[AttemptOutcome] | asyncio.Future[None],
    began: float,
    patience: float,
    responds: Callable[[float], Awaitable[bool]],
    *others: asyncio.Future[None],
) -> None:
    """Returns when `work` or one of `others` is done, or when `responds(seconds)` returns false."""

    async def check() -> None:
        while True:
            await asyncio.sleep(min(max(CHECK_INTERVAL, (now() - began) * AGE_SHARE), 1.0))
            if not await responds(max(patience, (now() - began) * AGE_SHARE)):
                return

    checking = asyncio.create_task(check(), name="query-watch")
    try:
        await asyncio.wait([work, checking, *others], return_when=asyncio.FIRST_COMPLETED)
    finally:
        checking.cancel()


@contextlib.contextmanager
def _assigned(link: QueryLink | None, backlog: Backlog | None = None) -> Iterator[None]:
    """Counts a query toward the load of a driver. Afterwards, its slot is offered to `backlog`."""
    if link is None:
        yield
        return
    link.assigned += 1
    try:
        yield
    finally:
        link.assigned -= 1
        if backlog is not None:
            backlog.advance()


def _set(event: asyncio.Future[None]) -> None:
    if not event.done():
        event.set_result(None)
