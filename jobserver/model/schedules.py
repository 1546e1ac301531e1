"""Schedules, and the decisions about their runs. Pure.

A run takes three steps, and any server can continue after each of them:

1. `claimed` chooses the run's time and stores the run as pending, by compare-and-set. All servers thus agree on the runs.
2. The pending run is submitted with an idempotency key that contains its time, so repeating this step creates no second job.
3. `recorded` stores the job or the error, and clears the pending run.

The database stores these classes as JSON under their field names. Do not rename a field, and give each new field a default.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from enum import StrEnum

from jobserver.model.records.jobs import ResultFormat
from jobserver.model.schedule_times import SECOND, Timing, last_time

CATCH_UP = timedelta(minutes=10)
"""How late a run may be. A run that is later than this is skipped, unless it is the most recent one."""


@dataclass(frozen=True, slots=True)
class RunAs:
    """The user who last saved a schedule. The user's permissions are looked up again for each run.

    `groups` come from LDAP or OIDC. `entry_id` identifies the user's LDAP entry. `token_id` is the API token used, if any.
    """

    user: str
    groups: tuple[str, ...] = ()
    entry_id: str | None = None
    token_id: str | None = None
    expires_at: datetime | None = None


@dataclass(frozen=True, slots=True)
class Target:
    """What a schedule runs: the query parameters of a job submission, and its configuration as JSON.

    `view_context` is the ID of the context if a materialized view's SCHEDULE clause made the schedule. Its runs then do not
    depend on the user's permissions, and it ends with that context.
    """

    parameters: Mapping[str, str]
    config: str
    run_as: RunAs
    result_format: ResultFormat = ResultFormat.JSON
    view_context: str | None = None


@dataclass(frozen=True, slots=True)
class PendingRun:
    """A run whose submission is not yet recorded. `error` is the temporary error that delays it.

    `target` is a copy, so that a retry keeps its user. Idempotency keys are per user, so without the copy, the run could be
    repeated after another user edits the schedule.
    """

    time: datetime
    target: Target
    error: str | None = None


@dataclass(frozen=True, slots=True)
class Run:
    """A past run, with either its job or the reason why no job was submitted."""

    time: datetime
    job_id: str | None = None
    error: str | None = None


class SkipReason(StrEnum):
    LATE = "late"
    PAUSED = "paused"
    EDITED = "edited"


@dataclass(frozen=True, slots=True)
class Skipped:
    """Consecutive runs that were skipped. `first` and `last` are both included."""

    first: datetime
    last: datetime
    reason: SkipReason


@dataclass(frozen=True, slots=True)
class Schedule:
    """A schedule. `id` distinguishes it from a deleted one of the same name. Its next unclaimed run is due at `next_time`."""

    name: str
    id: str
    timing: Timing
    target: Target
    next_time: datetime
    created_at: datetime
    changed_at: datetime
    paused: bool = False
    pending: PendingRun | None = None
    last_run: Run | None = None
    last_skipped: Skipped | None = None

    @property
    def due_at(self) -> datetime | None:
        """When the pending run, or else the next run, is due. None if the schedule is paused and has no pending run."""
        if self.pending is not None:
            return self.pending.time
        return None if self.paused else self.next_time

    def idempotency_key(self, time: datetime) -> str:
        return f"schedule:{self.id}:{time:%Y-%m-%dT%H:%M:%SZ}"


def view_schedule_name(context: str, view: str, context_id: str) -> str:
    """The name of a materialized view's schedule."""
    return f"{context[:100]}.{view}.{context_id[-8:]}"


def claimed(schedule: Schedule, now: datetime) -> Schedule:
    """Makes the oldest due run pending, after skipping those that are too late. The previous run's job must have ended."""
    timing, time = schedule.timing, schedule.next_time
    if time < now - CATCH_UP:
        time = min(timing.after(now - CATCH_UP), last_time(timing, time, now))
    schedule = skipping(schedule, time - SECOND, SkipReason.LATE)
    return replace(schedule, pending=PendingRun(time, schedule.target), next_time=timing.after(time))


def delayed(schedule: Schedule, time: datetime, error: str) -> Schedule:
    """Stores the temporary error that prevented the submission of the run that is due at `time`."""
    if schedule.pending is None or schedule.pending.time != time:
        return schedule
    return replace(schedule, pending=replace(schedule.pending, error=error))


def recorded(schedule: Schedule, run: Run) -> Schedule:
    """Stores the outcome of a submission. If two servers submit the same run and only one succeeds, the success is kept."""
    if schedule.pending is not None and schedule.pending.time == run.time:
        return replace(schedule, pending=None, last_run=run)
    if schedule.last_run is not None and schedule.last_run.time == run.time and run.job_id is not None:
        return replace(schedule, last_run=run)
    return schedule


def edited(schedule: Schedule, timing: Timing, target: Target, now: datetime) -> Schedule:
    """Replaces the timing and the target. If the timing is unchanged, the next run keeps its time, even if it is overdue."""
    if timing != schedule.timing:
        schedule = skipping(schedule, now, SkipReason.PAUSED if schedule.paused else SkipReason.EDITED)
        # If the clock was set back, continue after the runs that have already happened.
        runs = (run.time for run in (schedule.pending, schedule.last_run) if run is not None)
        schedule = replace(schedule, timing=timing, next_time=timing.after(max([now, *runs])))
    return replace(schedule, target=target, changed_at=now)


def resumed(schedule: Schedule, now: datetime) -> Schedule:
    """Resumes a paused schedule. The runs that were due up to `now` are skipped."""
    if not schedule.paused:
        return schedule
    return replace(skipping(schedule, now, SkipReason.PAUSED), paused=False)


def skipping(schedule: Schedule, until: datetime, reason: SkipReason) -> Schedule:
    """Skips the unclaimed runs up to and including `until`, if there are any."""
    timing, first = schedule.timing, schedule.next_time
    if first > until:
        return schedule
    skipped = Skipped(first, last_time(timing, first, until), reason)
    return replace(schedule, last_skipped=skipped, next_time=timing.after(until))
