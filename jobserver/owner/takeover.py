"""Runs one takeover: obtains a new epoch, adopts the running driver or restores a new one, and then recovers the jobs.

Each step returns the next event for the ownership state machine, which decides the order of the steps.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import TypeVar

import checkpoint.errors as checkpoint_errors
from checkpoint import layout
from checkpoint.domains import UnknownDomain
from checkpoint.receipts import Receipts
from ha.actions import Action, Adopt, FallAsleep, MakeBase, PlanJobs, StartDriver
from ha.coordination import ServerInfo
from ha.events import (
    Adopted,
    AdoptFailed,
    BaseReady,
    ContextEnded,
    DriverLost,
    DriverReady,
    Event,
    FellAsleep,
    Granted,
    JobsPlanned,
    StartFailed,
    Superseded,
    WorkFailed,
)
from jobserver.launch.link import DriverLink
from jobserver.model import (
    ContextRecord,
    ContextState,
    DriverRecord,
    ErrorInfo,
    Failover,
    Fence,
    JobRecord,
    JobState,
)
from jobserver.model.contexts.settings import ContextSettings
from jobserver.model.errors import ContextInitFailed, JobServerError, MemoryUnavailable
from jobserver.model.messages.events import ExitReport
from jobserver.model.messages.requests import Shutdown
from jobserver.owner.acquisition import Acquisition
from jobserver.owner.activation import activate
from jobserver.owner.adoption import DriverAhead, adopt
from jobserver.owner.checkpoint_base import EpochTooLow, await_base, pending_source
from jobserver.owner.domain_change import DomainChange
from jobserver.owner.fail_points import Point
from jobserver.owner.grant import Grant, grant
from jobserver.owner.job_inputs import JobInputs
from jobserver.owner.jobs.context_jobs import ContextJobs
from jobserver.owner.jobs.outcomes import kill_error
from jobserver.owner.jobs.recovery_plan import Held
from jobserver.owner.jobs.suspects import SERVER_LOST
from jobserver.owner.jobs.waiters import JobWaiters
from jobserver.owner.memory_wait import POLL
from jobserver.owner.parts import TakeoverParts
from jobserver.owner.profiles import ProfileCollector
from jobserver.owner.rewinds import Rewind, watch
from jobserver.owner.settings_change import SettingsChange
from jobserver.owner.writes import FencedWrites, retried
from jobserver.standby.memory_plan import Use
from jobserver.standby.starter import StartedDriver

log = logging.getLogger(__name__)
T = TypeVar("T")


class Takeover:
    """This server's ownership of a context during one epoch. Use it only from the event loop.

    If only the driver is being replaced, `previous` is this server's earlier takeover. `superseded`, `driver_lost`,
    `rewound` and `job_ended` are event callbacks. `restarting` is called once the database records that the running context
    needs a new driver. `change` is the change of settings that is in progress, if any.
    """

    def __init__(
        self,
        context_id: str,
        parts: TakeoverParts,
        waiters: JobWaiters,
        me: ServerInfo,
        *,
        superseded: Callable[[str], None],
        driver_lost: Callable[[str], None],
        rewound: Callable[[str], None],
        job_ended: Callable[[JobRecord], None],
        restarting: Callable[[ContextRecord], None],
        previous: Takeover | None,
        server_lost: bool = False,
        change: SettingsChange | None = None,
    ) -> None:
        self._context_id = context_id
        self._parts = parts
        self._waiters = waiters
        self._me = me
        self._superseded = superseded
        self._driver_lost = driver_lost
        self._rewound = rewound
        self._rewind: Rewind = Rewind(parts.store, context_id) if previous is None else previous._rewind
        self._receipts: Receipts = {}  # of the adopted driver, or else of the base manifest
        self._has_all_receipts = False
        self._stored: ContextRecord | None = None  # the context as the database had it at the grant
        self._is_planned = False
        self.is_rewound = False
        self._job_ended = job_ended
        self._restarting = restarting
        self._previous = previous
        self._change = change
        self._context: ContextRecord | None = None
        self._fence: Fence | None = None
        self._driver: DriverRecord | None = None
        self._link: DriverLink | None = None
        self._death: ExitReport | None = None  # the replaced driver's exit report, if one was received
        self._server_lost = server_lost
        self._held: Held | None = None
        self._base: str | None = None
        self._saved: dict[str, int] = {}  # job ID -> the attempt whose progress is in the base manifest
        self._acquisition = Acquisition(parts, me.id)
        self._awaits_driver = False
        self._killing = asyncio.Lock()
        self._writes: FencedWrites | None = None
        self.jobs: ContextJobs | None = None
        self.profiles = ProfileCollector(context_id, parts.store)
        self.how = "adopted"
        self.is_failover = False
        self.damage: tuple[str, ...] = ()
        self.source: str | None = None  # the previous owner

    # State

    @property
    def context(self) -> ContextRecord:
        """The context's record, as read after the epoch was granted, with the settings that this takeover applies."""
        return _known(self._context)

    @property
    def fence(self) -> Fence:
        return _known(self._fence)

    @property
    def writes(self) -> FencedWrites:
        return _known(self._writes)

    @property
    def link(self) -> DriverLink:
        return _known(self._link)

    @property
    def driver(self) -> DriverRecord | None:
        return self._driver

    @property
    def waited_until(self) -> float | None:
        """The latest time at which this takeover was waiting for memory or for a copy, or None if it has not waited."""
        if isinstance(self._change, DomainChange):
            return self._change.busy_until
        return self._acquisition.memory.waited_until

    @property
    def last_word(self) -> ExitReport | None:
        """The exit report of the context's latest driver, or None if this server has not received one."""
        return self._death if self._link is None else self._link.last_word

    @property
    def stop_on_error(self) -> bool:
        return ContextSettings.stored(self.context.settings).stops_on_error

    async def publish(self, failover: Failover | None) -> None:
        """Records that the context is RUNNING, with the details of the failover. Raises Superseded."""
        await self.writes.publish(failover)
        if failover is not None:
            self._context = replace(self.context, last_failover=failover)

    def failover(self, how: str, steps: dict[str, float]) -> Failover | None:
        """Returns the failover record. Returns None for a context's first start, and for a wake-up that found no damaged data."""
        if not self.is_failover or (self.context.asleep and not self.damage):
            return None
        return Failover(self._parts.store.now(), how, round(math.fsum(steps.values()), 3), self.damage, steps)

    async def is_superseded(self) -> bool:
        """Whether another owner now holds the fence. Always false before the epoch is granted. Raises StoreUnavailable."""
        return self._writes is not None and await self._writes.is_superseded()

    # Steps

    def work_of(self, action: Action) -> Awaitable[Event]:
        """Returns the step that performs an action of the state machine."""
        match action:
            case Adopt():
                return self._adopt()
            case MakeBase():
                return self._make_base()
            case StartDriver():
                return self._start_driver()
            case PlanJobs():
                return self._plan_jobs()
            case FallAsleep():
                return self._fall_asleep()
        raise RuntimeError(f"{action} is not a takeover step")

    async def grant(self) -> Event:
        """Obtains a new epoch from the database. This is the first step of a takeover."""
        held, known = None, None
        if self._previous is not None:
            held, self._death = self._previous._fence, self._previous.last_word
            known = self._previous._context and replace(self._previous.context, driver=self._previous._driver)
            await self._previous.drop()
            if (jobs := self._previous.jobs) is not None and self._previous._is_planned:
                self._rewind.jobs, self._rewind.receipts = (
                    jobs.witnesses.unfinished(),
                    jobs.witnesses.receipts(),
                )
            self._previous = None
        granted = await grant(self._context_id, self._parts, self._me, held, self._rewind)
        if not isinstance(granted, Grant):
            if isinstance(granted, ContextEnded) and known is not None and self._rewind.why is not None:
                await self._rewind.end_lost_context(known, self._waiters, self._parts.launcher.kill)
            return granted
        if (
            granted.context.domain not in self._parts.stores
        ):  # `Candidacy` checks this only if the database responds
            return WorkFailed(str(UnknownDomain(granted.context.domain)))
        self._context = self._stored = granted.context
        self._fence, self._driver = granted.fence, granted.context.driver
        if (running := self._rewind.running) is not None:
            self._context, self._driver = replace(granted.context, settings=running.settings), running.driver
        if self._change is not None and held is not None and self._change.follows == held:
            self._context = replace(granted.context, settings=self._change.after.settings)
        else:
            self._change = None
        self.source = granted.source
        self._writes = FencedWrites(
            self._parts.store,
            granted.fence,
            self._superseded,
            self._parts.activity.job_ended,
            self._went_back,
        )
        if running is not None and running.domain != granted.context.domain:  # the database has lost a move
            await self.writes.change_domain(running)
            self._context = replace(
                self.context, domain=running.domain, former_domains=running.former_domains
            )
        self.is_failover = granted.context.state is not ContextState.STARTED
        asleep = held is None and granted.context.asleep and not await self._has_jobs()
        return Granted(granted.fence.epoch, self._driver is not None, asleep)

    async def _has_jobs(self) -> bool:
        return bool(await self.writes.retried(lambda: self._parts.store.unfinished_jobs(self._context_id)))

    async def _adopt(self) -> Event:
        driver = _known(self._driver)
        adopted = await adopt(driver, self.fence, self._parts)
        if isinstance(adopted, AdoptFailed | WorkFailed):
            return adopted
        if isinstance(adopted, DriverAhead):
            why = f"the driver has epoch {adopted.epoch}"
            return AdoptFailed(True, why) if await self._lacks(adopted.epoch, why) else Superseded(why)
        self._hold(adopted.link, replace(driver, epoch=self.fence.epoch))
        self._held, self._receipts = adopted.held, adopted.receipts
        self._has_all_receipts = adopted.has_all_receipts
        return Adopted()

    async def _make_base(self) -> Event:
        """Prepares the manifest from which a new driver will restore the context. Kills the old driver if it is on this machine.

        A remote old driver is fenced off instead. If a stop was requested, the context is ended without being restored.
        """
        # Any server can delete a pod. If this one was paused after its grant, a newer owner may have adopted the driver.
        if self._driver is not None and self._driver.in_pod and await self.is_superseded():
            return Superseded("the database has a newer epoch")
        for warning in ContextSettings.stored(self.context.settings).warnings:
            log.warning("context %s starts with an outdated setting: %s", self.context.name, warning)
        asleep = not self.is_failover and self._parts.sleep_of(self.context).from_start
        # A copy needs another epoch, whose takeover would discard the driver.
        is_late = asleep or self._has_replacement or pending_source(self.context)
        if self.context.state is not ContextState.STOPPING and not is_late:
            self._acquisition.begin(self.context, is_failover=self.is_failover)
        if self._driver is not None:
            self._parts.launcher.kill(self._driver)
            self._driver = None
        if self.context.state is ContextState.STOPPING:
            return await self._end_without_driver()
        was_running = self.context.state is ContextState.RUNNING and not self.context.asleep
        if was_running and await self.writes.restarting():
            self._restarting(self.context)
        try:
            base = await await_base(self.context, self.fence, self._parts, self.writes)
        except checkpoint_errors.Superseded as error:
            why = f"the checkpoint has the marker of a newer epoch: {error}"
            is_lost = error.epoch != layout.HIGHEST and await self._lacks(error.epoch, why)
            return StartFailed(spent=True, hopeless=False, why=why) if is_lost else Superseded(why)
        except EpochTooLow as error:
            self._rewind.epoch = max(self._rewind.epoch, error.epoch)
            return StartFailed(spent=True, hopeless=False, why=str(error))
        except checkpoint_errors.LoginFailed as error:
            return StartFailed(spent=False, hopeless=True, why=str(error))
        except checkpoint_errors.CheckpointError as error:
            return WorkFailed(f"could not prepare the checkpoint: {error}")
        if base is None:
            return await self._end_without_driver()
        for report in base.damaged:
            log.error("context %s: damaged checkpoint: %s", self.context.name, report)
        self.damage = tuple(str(report) for report in base.damaged)
        if isinstance(change := self._change, DomainChange):
            self._context, base = await change.carry_out(self.context, base, self.fence, self.writes)
            if self.context.domain != change.after.domain:
                self._change = None
                change.close()
        self._base, self._receipts = base.name, base.receipts
        self._saved = {job: progress.attempt for job, progress in base.progress.items()}
        return BaseReady(asleep)

    async def _end_without_driver(self) -> Event:
        why = ErrorInfo(f"Context ({self.context.name}) for this job was terminated")
        await self.writes.end_context(ContextState.FINISHED, None, why)
        return ContextEnded()

    @property
    def _has_replacement(self) -> bool:
        return self._change is not None and self._change.needs_driver

    async def _start_driver(self) -> Event:
        if self._change is None or not self._has_replacement:
            return await self._acquire_driver()
        event = await self._activate(self._change.take_driver())
        if isinstance(event, StartFailed):
            self._change.failure = f"the new driver could not be activated: {event.why}"
            return replace(event, spent=True)  # the next epoch uses the old settings
        return event

    async def _acquire_driver(self) -> Event:
        self._acquisition.begin(self.context, is_failover=self.is_failover)
        self._awaits_driver = True
        try:
            started = await self._acquisition.driver()
        except ContextInitFailed as error:
            return StartFailed(spent=False, hopeless=not self.is_failover, why=error.message)
        except MemoryUnavailable as error:
            return await self._without_memory(error.message)
        finally:
            self._awaits_driver = False
        if started is None:
            return await self._end_without_driver()
        return await self._activate(started)

    async def _activate(self, started: StartedDriver) -> Event:
        self._parts.reached(Point.DRIVER_TAKEN, self._context_id)
        fill_caches = self._death is None or self._death.fill_caches
        driver = await activate(
            started, self.context, self.fence, _known(self._base), self._parts, fill_caches=fill_caches
        )
        if isinstance(driver, StartFailed):
            return driver
        self.how = f"restored-{started.how}"
        self._hold(started.link, driver)
        return DriverReady()

    async def _without_memory(self, why: str) -> Event:
        """Handles a timed-out wait for memory. Fails a new context, or else only the jobs that have waited the full timeout."""
        if not self.is_failover:
            return StartFailed(spent=False, hopeless=True, why=why)
        for job in await self.writes.retried(lambda: self._parts.store.unfinished_jobs(self._context_id)):
            if (self.writes.now() - job.submitted_at).total_seconds() >= self._parts.memory_timeout - POLL:
                await self._end_unstarted(job, JobState.ERROR, ErrorInfo(why, "jobserver.MemoryUnavailable"))
        return WorkFailed(why)

    async def kill_unstarted(self, job: JobRecord, by: str | None) -> bool:
        """Kills a queued job if the context is waiting for a driver. Returns whether the job was killed. Raises Superseded."""
        if not self._awaits_driver or job.state is not JobState.QUEUED:
            return False
        async with self._killing:
            killed = await self._end_unstarted(job, JobState.KILLED, kill_error(job.id, by))
        if killed and self.context.adhoc:
            await self.writes.request_stop()
            self.interrupt_start()
        return killed

    async def _end_unstarted(self, job: JobRecord, state: JobState, error: ErrorInfo) -> bool:
        ended = await self.writes.end_waiting(job, state, error)
        if ended and (row := await self.writes.job(job.id)):
            self._waiters.ended(row)
            self._parts.activity.job_ended(row)
        return ended

    def interrupt_start(self) -> None:
        """Aborts the wait for a driver, so that the context ends. The caller must first mark the context as STOPPING."""
        self._acquisition.interrupt()

    def _hold(self, link: DriverLink, driver: DriverRecord) -> None:
        """Makes `driver` the context's driver, and registers a callback for the loss of its connection.

        The caller must check that `link` is open, with no `await` between that check and this call.
        """
        self._link, self._driver = link, driver
        link.on_closed = self._driver_lost
        budget = self._parts.pool.budget
        budget.add(driver, Use.CONTEXT, budget.need_of(self.context))

    async def _plan_jobs(self) -> Event:
        """Recovers the unfinished jobs, and only then records the driver in the database.

        This order lets the next owner assume that an attempt never reached the recorded driver if that driver does not have it.
        """
        inputs = JobInputs(self._parts.stores, self.context, self._parts.run, self._parts.of_team)
        self.jobs = jobs = ContextJobs(
            self.context,
            self.writes,
            self.link,
            self._parts.store,
            self._waiters,
            self._parts.jobs_of(self.context),
            binary_path=inputs.path,
            provide=inputs.provide,
            find_table=self._parts.find_table,
            superseded=self._superseded,
            job_ended=self._job_ended,
            driver_id=_known(self._driver).driver_id,
        )
        why = None if self._death is None else self._death.why
        if why is None and self._server_lost:
            why = SERVER_LOST
        async with self._killing:  # recovery must not read a job while `kill_unstarted` updates it
            await self._reconcile(jobs)
            await retried(self._context_id, lambda: jobs.recover(self._held, self._saved, why))
        self._parts.reached(Point.PLANNED, self._context_id)
        before = _known(self._stored) if self._change is None else self._change.before
        if self._change is None and before.settings == self.context.settings:
            await self.writes.record_driver(_known(self._driver))
        elif not await self.writes.configure(before, replace(self.context, driver=self._driver)):
            why, self._rewind.running = "the team has meanwhile reached its limit of driver memory", None
            if self._change is not None:
                self._change.failure = why
            self.kill_driver()
            return DriverLost(why)
        self._parts.reached(Point.RECORDED, self._context_id)
        self._rewind, self._is_planned = Rewind(self._parts.store, self._context_id), True
        return JobsPlanned()

    async def _fall_asleep(self) -> Event:
        self._parts.reached(Point.IDLE, self._context_id)
        await self.writes.record_driver(None)
        # a sleeping context must be RUNNING; set that state here in case the context was created asleep and never had a driver
        await self.writes.publish(None)
        self._parts.reached(Point.ASLEEP, self._context_id)
        return FellAsleep(await self._has_jobs())

    # A database that has lost its last transactions (see `rewinds.py`)

    async def watch_database(self) -> None:
        """Checks that the database still has this epoch's jobs, until the connection to the driver is closed."""
        if why := await watch(self._parts.store, _known(self.jobs), self.link):
            self._went_back(why)

    def _went_back(self, why: str) -> None:
        if self._is_planned and not self.link.closed and not self.is_rewound:
            self._rewind.found(why)
            self._rewind.running, self.is_rewound = replace(self.context, driver=self._driver), True
            self._rewound(why)

    async def _lacks(self, epoch: int, why: str) -> bool:
        """Whether the database has lost the grant of `epoch`, which a driver or the checkpoint has shown."""
        if await self.writes.retried(lambda: self.writes.is_superseded(on_primary=True)):
            return False
        self._rewind.found(why, epoch)
        return True

    async def _reconcile(self, jobs: ContextJobs) -> None:
        """After a rewind, repairs the records of jobs, and fails the jobs that the driver would not recognize as repeated."""
        lost = await self._rewind.check(self._receipts, self._held)
        if self._rewind.why is None:
            return
        # A driver has seen all that the database has lost if it is the recorded one, and if its receipts reach back far enough.
        recorded, oldest = _known(self._stored).driver, next(iter(self._receipts), None)
        is_recorded = recorded is not None and recorded.driver_id == _known(self._driver).driver_id
        knows_all = is_recorded and (self._has_all_receipts or (oldest is not None and oldest not in lost))
        for job in await self._rewind.repair(self.writes, self._waiters, self._held, self._saved):
            receipt = self._receipts.get(job.id)
            if not knows_all and not (receipt and receipt.committed):
                await jobs.give_up(job)
        name = self.context.name
        await self._rewind.report(name, f"part of the job history of context {name}")

    # Shutdown

    def kill_driver(self) -> None:
        """Kills the driver's process if it is on this machine."""
        if self._driver is not None:
            self._parts.launcher.kill(self._driver)

    async def shut_down(self, timeout: float, reason: str = "the context was stopped") -> None:
        """Requests the driver's shutdown, and kills it if it does not exit in time."""
        await self.profiles.flush()
        try:
            await self.link.request(Shutdown(reason), timeout=timeout)
            await self.link.until_closed(timeout)
        except (JobServerError, TimeoutError) as error:
            log.info("context %s: the driver did not shut down gracefully: %s", self.context.name, error)
        self.kill_driver()
        await self.link.close()

    async def drop(self) -> None:
        """Leaves the context's driver running for its next owner, and kills a driver that was started but not activated."""
        if self.jobs is not None:
            self.jobs.close()
        self.profiles.close()
        if self._link is not None:
            await self._link.close()
        self._acquisition.drop()


def _known(value: T | None) -> T:
    if value is None:
        raise RuntimeError("a takeover step ran before a step that it depends on")
    return value
