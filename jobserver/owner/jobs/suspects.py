"""Decides which jobs may have killed a driver, which one did, and which attempts are given back. Pure.

All evidence is in the jobs' histories, so every owner comes to the same result. The jobs that a death interrupted have a
RESTARTING entry of the same epoch.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta

from jobserver.model import ErrorInfo, JobRecord, JobState, OnFailover
from jobserver.model.history import JobMove

DIED = "The driver died during attempt"
"""The start of the reason in a history entry for a death. All versions write it."""
ERROR_CLASS = "jobserver.DriverDied"
SUSPECT_AFTER = 2
"""The number of recent deaths after which a job is isolated."""
RECENT = timedelta(hours=1)
"""Older deaths do not count as evidence."""
EARLY = timedelta(minutes=1)
"""The time from the start of an attempt to its recovery within which a death counts as early."""
MOST_NAMED = 10
"""The maximum number of job IDs in an error message."""


@dataclass(frozen=True, slots=True)
class Evidence:
    """The histories of the jobs that have seen a driver die, by job ID."""

    histories: Mapping[str, Sequence[JobMove]]
    now: datetime

    def deaths(self, job: JobRecord) -> list[JobMove]:
        """Returns the recent deaths that interrupted the job, oldest first."""
        return [
            move
            for move in self.histories.get(job.id, ())
            if move.state is JobState.RESTARTING
            and (move.reason or "").startswith(DIED)
            and self.now - move.at < RECENT
        ]

    def start(self, job: JobRecord, attempt: int) -> JobMove | None:
        """Returns the start of one of the job's attempts."""
        moves = self.histories.get(job.id, ())
        return next((one for one in moves if (one.attempt, one.state) == (attempt, JobState.RUNNING)), None)


@dataclass(frozen=True, slots=True)
class Death:
    """The jobs that were running when a driver died, and the one that is proven to be the cause."""

    running: tuple[JobRecord, ...] = ()
    culprit: JobRecord | None = None

    def is_culprit(self, job: JobRecord) -> bool:
        """Whether this job is the proven cause."""
        return self.culprit is not None and self.culprit.id == job.id

    def explanation(self, job: JobRecord) -> str:
        """Returns the text to append to the error of a job that was running, which is empty if there is nothing to add."""
        if self.is_culprit(job):
            return ". This job is the culprit: after repeated driver failures, the driver died while it ran alone"
        others = [one for one in self.running if one.id != job.id]
        if not others:
            return ""
        return f". The suspects are the jobs that were running: this job and {_named(others, job)}"


def examine(unfinished: Sequence[JobRecord], evidence: Evidence) -> Death:
    """Examines the jobs that a dead driver has left. A suspect that was running alone is the culprit."""
    running = [job for job in unfinished if job.state is JobState.RUNNING]
    # An owner that failed during recovery may already have put some of the interrupted jobs back.
    starts = [start.epoch or 0 for job in running if (start := evidence.start(job, job.attempt))]
    running += [
        job
        for job in unfinished
        if job.state is JobState.RESTARTING
        and starts
        and any((death.epoch or 0) > max(starts) for death in evidence.deaths(job))
    ]
    proven = len(running) == 1 and _deaths_against(running[0], evidence) >= SUSPECT_AFTER
    return Death(tuple(running), running[0] if proven else None)


def _deaths_against(job: JobRecord, evidence: Evidence) -> int:
    """Deaths in returned attempts do not count, unless the driver died again early in the very next attempt.

    So a victim is not blamed for an unrelated failure, and a second job with the same fault costs only one more driver.
    """
    returned, start = job.spec.returned_attempts, evidence.start(job, job.attempt)
    relapsed = job.attempt - 1 in returned and start is not None and evidence.now - start.at < EARLY
    return sum(relapsed or death.attempt not in returned for death in evidence.deaths(job))


def refunds(unfinished: Iterable[JobRecord], death: Death, evidence: Evidence) -> list[JobRecord]:
    """Returns the jobs that get attempts back, as they are to be stored. Repeating this gives nothing back twice."""
    if death.culprit is None:
        return [_returned(job, [job.attempt]) for job in death.running if _gets_a_trial(job, death, evidence)]
    epochs = {move.epoch for move in evidence.deaths(death.culprit)}
    victims = []
    for job in unfinished:
        lost = {move.attempt for move in evidence.deaths(job) if move.epoch in epochs}
        if not death.is_culprit(job) and not lost.issubset(job.spec.returned_attempts):
            message = (
                f"The driver failures that interrupted this job were caused by {_named([death.culprit], job)}. "
                "The interrupted attempts do not count against max_attempts"
            )
            victims.append(replace(_returned(job, lost), error=ErrorInfo(message, ERROR_CLASS)))
    return victims


def _gets_a_trial(job: JobRecord, death: Death, evidence: Evidence) -> bool:
    """Whether a suspect that has lost its last attempt among other jobs gets one more, to run alone. This happens only once."""
    return (
        len(death.running) > 1
        and job.state is JobState.RUNNING
        and job.spec.on_failover is OnFailover.RERUN
        and job.attempt >= job.spec.max_attempts
        and not job.spec.returned_attempts
        and len(evidence.deaths(job)) + 1 >= SUSPECT_AFTER
    )


def _returned(job: JobRecord, attempts: Iterable[int]) -> JobRecord:
    returned = tuple(sorted({*job.spec.returned_attempts, *attempts}))
    return replace(job, spec=replace(job.spec, returned_attempts=returned))


def isolation(jobs: Iterable[JobRecord], evidence: Evidence, timeout: float) -> tuple[list[str], float]:
    """Returns the IDs of the suspects in the order in which they run alone, and the seconds that are left for all of them.

    The time counts from the latest death, so a change of owner does not extend it. The newest job is the most likely cause and
    goes first. A job whose interrupted attempt outlasted the timeout goes last, because it would use up the time of the others.
    """
    last = {job.id: (job, deaths[-1]) for job in jobs if len(deaths := evidence.deaths(job)) >= SUSPECT_AFTER}
    if not last:
        return [], 0.0

    def place(job_id: str) -> tuple[bool, timedelta, str]:
        job, death = last[job_id]
        start = evidence.start(job, death.attempt)
        outlasted = start is not None and (death.at - start.at).total_seconds() >= timeout
        return outlasted, evidence.now - job.submitted_at, job_id

    passed = (evidence.now - max(death.at for _, death in last.values())).total_seconds()
    return sorted(last, key=place), min(timeout, timeout - passed)


def _named(jobs: Sequence[JobRecord], reader: JobRecord) -> str:
    """Names jobs in the error of `reader`. The jobs of other teams are only counted."""
    visible = [job.id for job in jobs if job.team in (None, reader.team)]
    parts = [f"job {job_id}" for job_id in visible[:MOST_NAMED]]
    if len(visible) > MOST_NAMED:
        parts.append(f"{len(visible) - MOST_NAMED} more")
    if hidden := len(jobs) - len(visible):
        parts.append("a job of another team" if hidden == 1 else f"{hidden} jobs of other teams")
    return ", ".join(parts)
