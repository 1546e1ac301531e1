"""The controller ("keeper") of one context on this server. It executes the decisions of the state machine in `ha/ownership.py`.

A keeper exists whether or not this server owns the context. It passes each event to the state machine, logs the decision and
executes its actions. Long actions, such as elections and takeover steps, run as tasks, one at a time, and each returns an event.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
from collections.abc import Awaitable, Coroutine
from typing import Any, TypeVar

from ha.actions import (
    Action,
    AskIncumbent,
    CloseGate,
    Elect,
    EndContext,
    EndDriver,
    Grant,
    HandOver,
    OpenGate,
    Quiesce,
    Release,
    Resume,
    Sleep,
    StepDown,
    Wait,
)
from ha.clock import StepClock, now, shielded
from ha.coordination import OwnerNode
from ha.errors import CoordinationLost
from ha.events import (
    ContextEnded,
    DriverLost,
    Event,
    Idle,
    MoveAsked,
    Needed,
    Rewound,
    Superseded,
    TakeOverAsked,
    WaitOver,
    WorkFailed,
)
from ha.ownership import step
from ha.phases import HOLDING, TAKING_OVER, Ownership, Phase
from jobserver.launch.link import LinkBroken
from jobserver.model import ContextRecord, ContextState, DriverRecord, ErrorInfo, JobRecord, JobState
from jobserver.model.contexts.changes import digest
from jobserver.model.errors import ContextInitFailed, MoveRefused, OwnerUnavailable
from jobserver.model.errors import Superseded as SupersededError
from jobserver.model.messages.replies import Status
from jobserver.model.messages.requests import R, Request
from jobserver.model.protocol import ASLEEP, MOVED
from jobserver.model.timeline import cause_after, is_server_loss, of_context, with_suspects
from jobserver.owner.candidacy import Candidacy
from jobserver.owner.domain_change import DomainChange, remove_originals
from jobserver.owner.driver_watch import DriverWatch
from jobserver.owner.ending import ContextEnd
from jobserver.owner.fail_points import Point
from jobserver.owner.gate import GateWaiters
from jobserver.owner.idleness import Idleness
from jobserver.owner.jobs.context_jobs import ContextJobs
from jobserver.owner.jobs.waiters import JobWaiters
from jobserver.owner.moving import Mover, Moves
from jobserver.owner.parts import ControllerParts
from jobserver.owner.settings_change import SettingsChange, StartReplacement
from jobserver.owner.streams import ContextStreams
from jobserver.owner.takeover import Takeover
from jobserver.owner.tasks import Background, CurrentStep
from jobserver.owner.upkeep import ContextUpkeep
from jobserver.peers.requests import ChangeDomain, Configure, Move
from jobserver.standby.pool import AFTER_RESPONSE, REFILL_DELAY

log = logging.getLogger(__name__)
T = TypeVar("T")

_CONCURRENT_CHANGE = "another request is changing the context; retry when it has finished"


class ContextController:
    """Controls one context. `run` is its main task, and `post` may be called at any time. Use only on the event loop."""

    def __init__(self, context_id: str, parts: ControllerParts) -> None:
        self.context_id = context_id
        self.waiters = JobWaiters()
        self._parts = parts
        self._state = Ownership()
        self._events: asyncio.Queue[Event] = asyncio.Queue()
        self._step = CurrentStep(context_id, self._work_of, self.post)
        self._takeover: Takeover | None = None
        self._jobs: ContextJobs | None = None
        self._gate = GateWaiters()
        self._clock = StepClock(phase.value for phase in (Phase.ELECTING, *TAKING_OVER))
        self._deadline: asyncio.TimerHandle | None = None
        self._background = Background(context_id)
        self._needless = False
        self.streams = ContextStreams(lambda: self._jobs, self.call_driver, self._background, parts.takeover)
        self._upkeep = ContextUpkeep(
            parts.takeover.store, self.streams, self._background, parts.takeover.of_team
        )
        self.watch = DriverWatch(
            context_id, parts.times, self._give_up_driver, parts.takeover.activity, self._pinged
        )
        self.idleness = Idleness(self._background, self.post, parts.takeover)
        self._needed: Needed | None = None
        self._moves = Moves()
        self._change: SettingsChange | None = None
        self._changing_domain = asyncio.Lock()
        self._cause: str | None = None  # the cause of the upcoming or current takeover
        self._responded = False
        self.candidacy = Candidacy(
            context_id, parts, self._background, takeover=lambda: self._takeover, post=self.post
        )
        self.ending = ContextEnd(
            self._background,
            self.waiters,
            owned=lambda: self._takeover if self.jobs is not None else None,
            post=self.post,
            stop_timeout=parts.times.stop_timeout,
        )

    # Public interface

    @property
    def phase(self) -> Phase:
        return self._state.phase

    @property
    def epoch(self) -> int:
        return self._state.epoch

    @property
    def damage(self) -> tuple[str, ...]:
        """Messages that describe the checkpoint damage found at the start of this epoch."""
        return () if self._takeover is None else self._takeover.damage

    @property
    def jobs(self) -> ContextJobs | None:
        """The context's jobs, or None unless this server is serving them."""
        return self._jobs

    @property
    def driver(self) -> DriverRecord | None:
        """The context's driver, or None unless this server is serving the context's jobs."""
        return None if self._jobs is None or self._takeover is None else self._takeover.driver

    @property
    def idle_since(self) -> float | None:
        """When the context was last used, or None if it cannot go to sleep now."""
        return self.idleness.since if self.phase is Phase.OWNING and self._may_sleep else None

    @property
    def _may_sleep(self) -> bool:
        return not self.ending.under_way and self._change is None

    @property
    def holding(self) -> bool:
        """Whether this server owns the context or is taking it over."""
        return self._state.phase in HOLDING

    @property
    def asleep(self) -> bool:
        """Whether this server owns the context and the context is asleep."""
        return self._state.asleep

    @property
    def elections(self) -> set[asyncio.Task[None]]:
        """The elections that are still in progress."""
        return self._step.elections

    def post(self, event: Event) -> None:
        self._events.put_nowait(event)

    async def ready(self) -> None:
        """Waits until the context is serving jobs or is asleep on this server. Raises ContextInitFailed, OwnerUnavailable."""
        if self.jobs is None and not self.asleep:
            await self._gate.wait()

    def need(self, why: str) -> None:
        """Signals that the driver is needed, so that the context stays awake or wakes as soon as it can."""
        if self.jobs is not None:
            self.idleness.used()
        elif self.holding and self._needed is None:
            self._needed = Needed(why)
            self.post(self._needed)

    async def wake(self, why: str, seconds: float) -> None:
        """Wakes the context, and waits up to `seconds` until it serves jobs. Raises ContextInitFailed, OwnerUnavailable."""
        self.need(why)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while self.jobs is None and self.holding:
                    await self._gate.wait()

    def interrupt_start(self) -> None:
        """Kills a driver that is still starting, because the context was asked to stop. No replacement driver is started."""
        if self._takeover is not None:
            self._takeover.interrupt_start()

    async def kill_unstarted(self, job: JobRecord, by: str | None) -> bool:
        """Kills a queued job if the context is waiting for a driver. Returns whether the job was killed. Raises Superseded."""
        return self._takeover is not None and await self._takeover.kill_unstarted(job, by)

    async def move(self, order: Move, change: SettingsChange | None = None) -> None:
        """Runs a planned move, and returns once the next owner is elected. Raises MoveRefused, OwnerUnavailable."""
        node = self._parts.coordination.owners.get(self.context_id)
        takeover = self._takeover
        if self.asleep and order.to is None and change is None:
            return  # a sleeping context has no driver to replace
        if (
            self._state.phase not in (Phase.OWNING, Phase.SLEEPING)
            or takeover is None
            or self.ending.under_way
        ):
            raise MoveRefused(f"the context is in phase {self._state.phase}; retry later")
        if node is None or node.incarnation != self._parts.me.incarnation:
            raise MoveRefused("the context is changing owners; retry later")
        mover = Mover(order, node, takeover, self._parts, change)
        moved = self._moves.begin(mover)
        self.post(MoveAsked(mover.to, order.grace, order.keep_driver))
        await shielded(moved)

    async def configure(self, order: Configure, start: StartReplacement) -> None:
        """Changes the context's settings. The change continues if the caller is canceled. See `Configure` for the errors."""
        await self._detached(self._configure(order, start), "configure")

    async def change_domain(self, order: ChangeDomain) -> list[str]:
        """Like `configure`. A repeated request waits for the first one, and then does what that has left."""
        return await self._detached(self._change_domain(order), "change-domain")

    async def _detached(self, work: Coroutine[Any, Any, T], name: str) -> T:
        task = self._background.spawn(work, name)
        await asyncio.wait([task])
        if task.cancelled():
            raise OwnerUnavailable("this server has released the context")
        return task.result()

    async def _configure(self, order: Configure, start: StartReplacement) -> None:
        before = (await self._settled()).context
        if digest(before.settings) != order.replaces:
            raise MoveRefused(_CONCURRENT_CHANGE)
        change = SettingsChange(before, json.loads(order.settings), self._parts.takeover, self._parts.me.id)
        await self._apply(change, start, order)

    async def _change_domain(self, order: ChangeDomain) -> list[str]:
        async with self._changing_domain:
            if (before := (await self._settled()).context).domain != order.new:
                if before.domain != order.old:
                    raise MoveRefused(_CONCURRENT_CHANGE)
                change = DomainChange(before, order.new, self._parts.takeover, self._parts.me.id)
                await self._apply(change, change.start_driver, order)
            takeover = await self._settled()
            return await remove_originals(takeover.context, self._parts.takeover, takeover.writes)

    async def _apply(
        self, change: SettingsChange, start: StartReplacement, order: Configure | ChangeDomain
    ) -> None:
        async def has(wanted: ContextRecord) -> bool:
            context = (await self._settled()).context
            return (digest(context.settings), context.domain) == (digest(wanted.settings), wanted.domain)

        if self._change is not None:
            raise MoveRefused(_CONCURRENT_CHANGE)
        self._change = change
        try:
            await change.prepare(start, self.driver, order.seconds)
            if not await has(change.before):  # it has had another owner meanwhile
                raise MoveRefused(_CONCURRENT_CHANGE)
            keep_driver = self.asleep or not change.needs_driver
            await self.move(Move(self.context_id, order.grace, keep_driver, order.seconds), change)
            if not await has(change.after):
                raise ContextInitFailed(change.failure)
        finally:
            self._change = None
            change.close()

    async def _settled(self) -> Takeover:
        """Waits until no takeover is in progress, and returns the last one. Raises OwnerUnavailable."""
        while self.holding:
            if self._takeover is not None and (self.jobs is not None or self.asleep):
                return self._takeover
            await self._gate.wait()
        raise OwnerUnavailable("this server has released the context")

    async def take_over(self, node: OwnerNode, *, adopt: bool, seconds: float) -> None:
        """Receives the context in a planned move, and returns once this server is elected. Raises MoveRefused."""
        if self.holding:
            raise MoveRefused("this server already owns the context")
        elected = self._moves.expect()
        self.post(TakeOverAsked(node, adopt))
        try:
            await asyncio.wait_for(shielded(elected), seconds)
        except TimeoutError as error:
            raise MoveRefused(f"the election did not finish within {seconds:g} s") from error

    async def call_driver(self, request: Request[R], *, timeout: float) -> R:
        """Sends a request to the driver. Raises RefusedByDriver, or OwnerUnavailable if the request's outcome is unknown."""
        if self.jobs is None or self._takeover is None:
            raise OwnerUnavailable("the context is being taken over")
        try:
            return await self._takeover.link.request(request, timeout=timeout)
        except LinkBroken as broken:
            raise OwnerUnavailable(f"the context's driver is unavailable: {broken.message}") from broken

    async def collect_profile(self, job_id: str, attempt: int) -> bool:
        """Stores a job's current profile. Returns True if a newer profile may still arrive, or if no takeover has begun."""
        return self._takeover is None or await self._takeover.profiles.collect(job_id, attempt)

    async def sweep(self) -> None:
        """Checks the database for missed changes: a newer epoch, new jobs, a stop request, or an ad-hoc context with no job."""
        jobs, takeover = self.jobs, self._takeover
        if jobs is None or takeover is None:
            return
        if await takeover.is_superseded():
            self._hear(takeover, Superseded("the database has a newer epoch"))
            return
        unfinished = await jobs.sweep()
        context = await self._parts.takeover.store.context(self.context_id)
        # An ad-hoc context briefly has no job after its creation, so stop it only if two consecutive sweeps find no job.
        before, self._needless = self._needless, takeover.context.adhoc and unfinished == 0
        if (before and self._needless) or (context is not None and context.state is ContextState.STOPPING):
            self.ending.stop_soon(ContextState.FINISHED, "stop-left-over")
        elif context is not None and context.state is ContextState.RESTARTING and takeover is self._takeover:
            # A delayed duplicate of the takeover's RESTARTING write has arrived after the takeover ended. Set RUNNING again.
            self._background.spawn(takeover.publish(None), "publish-again")

    # Event handling

    async def run(self) -> None:
        """Processes events until canceled. Then releases the context, and leaves its driver running for the next owner."""
        try:
            while True:
                event = await self._events.get()
                try:
                    await self._take(event)
                except Exception as error:
                    # keep the loop running, or this server could never become the context's owner again
                    log.exception("context %s: %s failed", self.context_id, type(event).__name__)
                    self.post(WorkFailed(repr(error)))
        finally:
            self._step.cancel()
            self._moves.follow(Phase.ENDED, "this server is shutting down")
            self._background.cancel()
            await self._step_down()

    async def _take(self, event: Event) -> None:
        if isinstance(event, Idle) and not (self._may_sleep and self.idleness.unbroken):
            return  # ignore the outdated `Idle` event: the context has since been used, or has begun to stop or change
        decision = step(self._state, event)
        if decision.state == self._state and not decision.actions:
            log.debug("context %s: %s", self.context_id, decision.because)
            self._moves.came_too_late(event, self._state.phase)
            return
        log.info(
            "context %s: %s → %s: %s",
            self.context_id,
            self._state.phase,
            decision.state.phase,
            decision.because,
            extra={"context_id": self.context_id},
        )
        if decision.state.phase is not self._state.phase:
            self._step.cancel()
            self._clock.enter(decision.state.phase.value)
        self._state = decision.state
        self._cause = cause_after(self._cause, event)
        self._parts.sleepers.follow(self.context_id, self._state)
        for action in decision.actions:
            await self._carry_out(action)
        if self._state.phase is Phase.WATCHING:
            self._gate.tell_closed(OwnerUnavailable("another server owns the context"))
        self._moves.follow(self._state.phase, decision.because)
        # A wake-up request may have arrived in a phase in which the context could not wake. Repeat that request now.
        if self.asleep and self._needed is not None:
            self.post(self._needed)

    async def _carry_out(self, action: Action) -> None:
        match action:
            case OpenGate():
                self._open_gate()
            case CloseGate():
                await self._close_gate()
            case StepDown():
                await self._step_down()
            case Release():
                await self._release()
            case Resume():
                self._resume()
            case Sleep():
                self._sleep()
            case EndDriver():
                await self._end_driver()
            case EndContext(why=why):
                await self._end_context(why)
            case _:
                self._step.begin(action)

    def _work_of(self, action: Action) -> Awaitable[Event]:
        match action:
            case Wait(seconds=seconds):
                return self._wait(seconds)
            case AskIncumbent():
                return self.candidacy.ask_incumbent()
            case Elect(replace=node):
                return self.candidacy.elect(node)
            case Grant():
                return self._grant()
            case Quiesce():
                return self._moves.work_of(action)
            case HandOver():
                return self._hand_over(action)
            case _:
                if self._takeover is None:
                    raise RuntimeError("a takeover step ran before an epoch was granted")
                return self._takeover.work_of(action)

    # Long actions, which run as tasks and return an event

    async def _wait(self, seconds: float) -> Event:
        await asyncio.sleep(seconds)
        return WaitOver()

    async def _hand_over(self, action: HandOver) -> Event:
        await self.streams.prepare_hand_over()
        return await self._moves.work_of(action)

    async def _grant(self) -> Event:
        if self._deadline is None:
            self._set_deadline(self._parts.times.takeover_timeout)
        previous = self._takeover
        self._takeover = takeover = Takeover(
            self.context_id,
            self._parts.takeover,
            self.waiters,
            self._parts.me,
            superseded=lambda why: self._hear(takeover, Superseded(why)),
            driver_lost=lambda why: self._hear(takeover, DriverLost(why)),
            job_ended=lambda job: self._job_ended(takeover, job),
            rewound=lambda why: self._hear(takeover, Rewound(why)),
            restarting=self._restarting,
            previous=previous,
            server_lost=is_server_loss(self._cause),
            change=self._change,
        )
        return await takeover.grant()

    def _hear(self, takeover: Takeover, event: Event) -> None:
        """Posts the event, unless it comes from an earlier takeover, whose fence and driver no longer matter.

        A takeover that has found a rewind is about to be replaced, so its other events do not matter either.
        """
        if takeover is self._takeover and (isinstance(event, Rewound) or not takeover.is_rewound):
            self.post(event)

    def _restarting(self, context: ContextRecord) -> None:
        if not self._moves.planned:
            self._parts.takeover.activity.driver_died(context)

    def _job_ended(self, takeover: Takeover, job: JobRecord) -> None:
        self.idleness.used()
        if not self._responded:
            self._responded = True
            self._parts.takeover.pool.refill(AFTER_RESPONSE)
        self._parts.queries.add(job.engine)
        self._parts.takeover.activity.job_ended(job)
        self.streams.job_ended(job)
        self.ending.job_ended(takeover, job)
        if job.state is JobState.ERROR:  # save the profile now, in case the same problem crashes the driver
            takeover.profiles.collect_soon()

    def _set_deadline(self, seconds: float) -> None:
        self._deadline = asyncio.get_running_loop().call_later(seconds, self._deadline_passed)

    def _deadline_passed(self) -> None:
        """Fails the takeover when its timeout expires. The timeout restarts at the end of any wait for memory."""
        seconds = self._parts.times.takeover_timeout
        waited_until = None if self._takeover is None else self._takeover.waited_until
        if waited_until is not None and (left := waited_until + seconds - now()) > 0:
            self._set_deadline(left)
        else:
            self.post(WorkFailed(f"the takeover timed out after {seconds:g} s"))

    # Quick actions, which run directly in the keeper's main task

    def _open_gate(self) -> None:
        takeover = self._takeover
        if takeover is None or takeover.jobs is None:
            raise RuntimeError("cannot open the gate before job recovery is complete")
        self._end_deadline()
        self._jobs = takeover.jobs
        self._jobs.open_gate()
        self.streams.begin(takeover, asleep=False)
        self._reached(Point.OPENED)
        self._background.spawn(self.watch.follow(takeover), "watch-driver")
        self._background.spawn(takeover.watch_database(), "watch-database")
        self._background.spawn(self._publish(takeover, self._clock.seconds), "publish")
        self._responded = False
        self._parts.takeover.pool.refill(REFILL_DELAY)
        self._needed = None
        self.idleness.begin(self._jobs, takeover.link, self._parts.takeover.sleep_of(takeover.context))
        self._mind_other_owner()

    async def _publish(self, takeover: Takeover, steps: dict[str, float]) -> None:
        """Marks the context as RUNNING in the database and records the failover. If a stop was pending, completes the stop."""
        cause, self._cause = self._cause, None
        if takeover.context.asleep:
            self._parts.sleepers.woke(sum(steps.values()))
        failover = takeover.failover(self._moves.told(takeover.how), steps)
        await takeover.publish(failover)
        if failover is not None:
            self._parts.takeover.activity.took_over(takeover.context, failover)
            entry = of_context(takeover.context.name, failover, takeover.source, cause)
            if takeover.jobs is not None:
                entry = with_suspects(entry, takeover.jobs.death.running, takeover.jobs.death.culprit)
            self._parts.to_timeline(entry)
        self._reached(Point.PUBLISHED)
        if takeover.context.state is ContextState.STOPPING:
            await self.ending.stop()
        else:
            self._gate.tell_open()
        # pick up jobs that were accepted after recovery read the job list but before the takeover completed
        if self._jobs is not None:
            await self._jobs.sweep()

    async def _close_gate(self) -> None:
        self._end_deadline()
        if self._jobs is not None:
            self.idleness.end()
            self._jobs.close()
            self._jobs = None

    async def _step_down(self) -> None:
        await self._close_gate()
        takeover, self._takeover = self._takeover, None
        if takeover is not None:
            await takeover.drop()
        self._needed = None
        self.streams.clear()
        self.watch.changed_at = {}
        self.waiters.fail_all("the context has moved to another server")
        self._gate.tell_closed(OwnerUnavailable("this server has released the context"))

    def _resume(self) -> None:
        if self._jobs is not None:
            self._jobs.open_gate()
            self._background.spawn(self._jobs.streaming.resume(), "resume-streams")

    async def _end_driver(self) -> None:
        """Stops the driver after a move or before sleep. All data is already saved. A sleeping context keeps its owner."""
        takeover, reason = self._takeover, ASLEEP if self.holding else MOVED
        if not self.holding:
            self._takeover = None
        await self._close_gate()
        if takeover is not None and takeover.jobs is not None:
            takeover.jobs.close()
            takeover.link.on_closed = lambda why: None
            self._background.spawn(takeover.shut_down(self._parts.times.stop_timeout, reason), "end-driver")

    def _sleep(self) -> None:
        if self._takeover is not None:
            self.streams.begin(self._takeover, asleep=True)
        self._cause = None
        self._end_deadline()
        self._gate.tell_open()
        self._mind_other_owner()

    def _mind_other_owner(self) -> None:
        node = self._parts.coordination.owners.get(self.context_id)
        if node is not None:
            self.candidacy.see_owner(node)

    async def _release(self) -> None:
        with contextlib.suppress(
            CoordinationLost
        ):  # ZooKeeper deletes the owner's znode when the session expires
            await self._parts.coordination.release(self.context_id)
            if self._state.phase is Phase.ENDED:
                await self._parts.coordination.forget(self.context_id)
        if self._state.phase is Phase.ENDED:
            self._parts.ended(self.context_id)

    async def _end_context(self, why: str) -> None:
        """Fails the context and its jobs because no driver can start. The client that is creating the context receives `why`."""
        takeover = self._takeover
        if takeover is not None:
            try:
                await takeover.writes.end_context(
                    ContextState.ERROR, ErrorInfo(why, "jobserver.ContextInitFailed")
                )
            except SupersededError:
                return  # another server now owns the context, and will try to start a driver
        self._gate.tell_closed(ContextInitFailed(why))
        self.post(ContextEnded())

    def _reached(self, point: Point) -> None:
        self._parts.takeover.reached(point, self.context_id)

    def _end_deadline(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()
            self._deadline = None

    # Background tasks

    def _pinged(self, status: Status) -> None:
        self.streams.pinged(status)
        if self._jobs is not None and self._takeover is not None:
            self._upkeep.reported(self._takeover, self._jobs, status.upkeep)

    def _give_up_driver(self, takeover: Takeover, why: str) -> None:
        # A pod is deleted only after the next grant. This server may be the one that is cut off, and another may have adopted it.
        if self.ending.under_way or not (takeover.driver and takeover.driver.in_pod):
            takeover.kill_driver()
        if not self.ending.under_way:  # the driver of a context that is being stopped is not replaced
            self._hear(takeover, DriverLost(why))
