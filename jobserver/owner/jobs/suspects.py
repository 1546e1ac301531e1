"""Decides which jobs may have crashed a driver, and which interrupted attempts do not count against `max_attempts`. Pure.

A job is a *suspect* if it was running during repeated driver crashes. It is a *prime suspect* if neither
a server failure nor another job explains those crashes. The *culprit* is the job that is confirmed as the cause. These decisions
use only the jobs' stored histories, so every owner reaches the same result. Jobs that were interrupted by the same crash have
RESTARTING history entries with the same epoch.

A healthy stream is never a suspect, and the crashes before its latest healthy attempt no longer count against it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta

from jobserver.model import ErrorInfo, JobRecord, JobState
from jobserver.model.history import JobMove
from jobserver.owner.jobs.restart_policy import is_healthy, may_rerun

DIED = "The driver died during attempt"
"""In a job's history, the `reason` of a driver crash begins with this text. All server releases write the same text."""
SERVER_LOST = "its server also failed or released the context"
"""In a job's history, this text marks a driver crash in which the owner server was lost too, as when a host fails."""
CULPRIT = "This job is the culprit"
"""In a job's history, this text marks a driver crash that the job is confirmed to have caused."""
ERROR_CLASS = "jobserver.DriverDied"
SUSPECT_AFTER = 2
"""A job is isolated after this many recent driver crashes have interrupted it."""
RECENT = timedelta(hours=1)
"""Driver crashes older than this are ignored."""
EARLY_CRASH_WINDOW = timedelta(minutes=1)
"""A driver crash counts as early if job recovery begins within this period after the start of the interrupted attempt."""
SEPARATION = timedelta(minutes=10)
"""How long the prime suspects must run one at a time after the latest driver crash."""
EXTRA_ATTEMPT_WINDOW = SEPARATION + timedelta(minutes=5)
"""After a driver crash, a job gets an extra attempt only if an earlier crash also interrupted the job within this period.
The period exceeds `SEPARATION`, because isolation may have kept the job waiting for `SEPARATION` between the two crashes."""
MAX_LISTED_JOBS = 10
"""The maximum number of job IDs in an error message."""


@dataclass(frozen=True, slots=True)
class Evidence:
    """The state histories, by job ID, of the jobs that were interrupted by a driver crash."""

    histories: Mapping[str, Sequence[JobMove]]
    now: datetime

    def crashes(self, job: JobRecord) -> list[JobMove]:
        """Returns all known driver crashes that interrupted the job, oldest first."""
        moves = self.histories.get(job.id, ())
        return [
            move
            for move in moves
            if move.state is JobState.RESTARTING and (move.reason or "").startswith(DIED)
        ]

    def since_progress(self, job: JobRecord) -> list[JobMove]:
        """Returns the driver crashes that interrupted the job. For a streaming job, only those after its last healthy attempt."""
        last_healthy = 0 if job.spec.stream is None else job.spec.stream.last_healthy
        return [] if is_healthy(job) else [move for move in self.crashes(job) if move.attempt > last_healthy]

    def deaths(self, job: JobRecord) -> list[JobMove]:
        """Returns the recent driver crashes that the job may have caused, oldest first."""
        return [move for move in self.since_progress(job) if self.now - move.at < RECENT]

    def unexplained(self, job: JobRecord) -> list[JobMove]:
        """Returns the recent driver crashes that interrupted the job, except those in which the owner server failed too."""
        return [death for death in self.deaths(job) if SERVER_LOST not in (death.reason or "")]

    def start(self, job: JobRecord, attempt: int) -> JobMove | None:
        """Returns the history entry for the start of the given attempt, or None."""
        moves = self.histories.get(job.id, ())
        return next((one for one in moves if (one.attempt, one.state) == (attempt, JobState.RUNNING)), None)


@dataclass(frozen=True, slots=True)
class Death:
    """A driver crash: the jobs that were running, and the job that is confirmed as the cause (`culprit`), if any.

    `running` omits healthy streaming jobs. `stream_crashes` maps the ID of each streaming job that may have caused this crash to
    the number of crashes that it may have caused since it last made progress. `driver` is the ID of the dead driver.
    """

    running: tuple[JobRecord, ...] = ()
    culprit: JobRecord | None = None
    server_lost: bool = False
    stream_crashes: Mapping[str, int] = field(default_factory=dict)
    driver: str | None = None

    def is_culprit(self, job: JobRecord) -> bool:
        return self.culprit is not None and self.culprit.id == job.id

    def explanation(self, job: JobRecord) -> str:
        """Returns a suffix for an interrupted job's error message. The suffix names the culprit or the suspects, or is empty."""
        if self.is_culprit(job):
            return f". {CULPRIT}: the driver failed repeatedly, and it also died while this job ran alone"
        others = [one for one in self.running if one.id != job.id]
        if not others or is_healthy(job):
            return ""
        return f". The suspects are the jobs that were running: this job and {_named(others, job)}"


@dataclass(frozen=True, slots=True)
class Schedule:
    """The isolation plan for the jobs that are suspected of crashing the driver.

    * `order`: the IDs of the suspects, in the order in which they run.
    * `alone`: seconds from now during which the suspects run one at a time and no other job starts.
    * `apart`: seconds from now during which each prime suspect waits for the jobs that precede it in `order`.
    """

    order: tuple[str, ...] = ()
    prime_suspects: frozenset[str] = frozenset()
    alone: float = 0.0
    apart: float = 0.0


def examine(unfinished: Sequence[JobRecord], evidence: Evidence, server_lost: bool = False) -> Death:
    """Finds the job that crashed the driver. A suspect is blamed only if it was running alone during this or an earlier crash.

    A job that was running during every crash may still be harmless: crashes that other jobs cause also interrupt a long job.
    """
    running = [job for job in unfinished if job.state is JobState.RUNNING]
    # A previous owner may have begun to recover from this crash without finishing. Add the jobs that it already requeued.
    starts = [start.epoch or 0 for job in running if (start := evidence.start(job, job.attempt))]
    running += [
        job
        for job in unfinished
        if job.state is JobState.RESTARTING
        and starts
        and any((death.epoch or 0) > max(starts) for death in evidence.deaths(job))
    ]
    alone = len(running) == 1
    running = [job for job in running if not is_healthy(job)]
    # Ignore the current crash here, because an interrupted recovery may have recorded it for only some of the jobs.
    prime_suspects = [job for job in running if _is_prime_suspect(job, _earlier(job, evidence))] or running
    proven = (
        not server_lost
        and len(prime_suspects) == 1
        and (alone or _was_proven(prime_suspects[0], evidence))
        and _deaths_against(prime_suspects[0], evidence) >= SUSPECT_AFTER
    )
    stream_crashes = {
        job.id: 1
        + sum(move.attempt not in job.spec.returned_attempts for move in evidence.since_progress(job))
        for job in (prime_suspects if proven else running)
        if job.spec.stream is not None
    }
    return Death(tuple(running), prime_suspects[0] if proven else None, server_lost, stream_crashes)


def _was_proven(job: JobRecord, evidence: Evidence) -> bool:
    return any(CULPRIT in (death.reason or "") for death in evidence.deaths(job))


def _earlier(job: JobRecord, evidence: Evidence) -> list[JobMove]:
    return [death for death in evidence.unexplained(job) if death.attempt < job.attempt]


def _is_prime_suspect(job: JobRecord, deaths: Sequence[JobMove]) -> bool:
    """Whether the job is a prime suspect: enough driver crashes interrupted it, and not all of them were blamed on other jobs."""
    returned = job.spec.returned_attempts
    return len(deaths) >= SUSPECT_AFTER and any(death.attempt not in returned for death in deaths)


def _deaths_against(job: JobRecord, evidence: Evidence) -> int:
    """Counts the earlier driver crashes that this job may have caused.

    A crash does not count if the interrupted attempt is exempt from `max_attempts` (see `returned_attempts`). This protects
    harmless jobs from blame. However, all crashes count if the job's previous attempt is exempt and the driver crashed again
    within `EARLY_CRASH_WINDOW` of the current attempt's start: the job may have the same bug as the job that was blamed.
    """
    returned, start = job.spec.returned_attempts, evidence.start(job, job.attempt)
    relapsed = (
        job.attempt - 1 in returned and start is not None and evidence.now - start.at < EARLY_CRASH_WINDOW
    )
    return sum(relapsed or death.attempt not in returned for death in _earlier(job, evidence))


def refunds(unfinished: Iterable[JobRecord], death: Death, evidence: Evidence) -> list[JobRecord]:
    """Returns updated records for the jobs whose interrupted attempts should not count against `max_attempts`. Idempotent."""
    if death.culprit is None:
        return [_returned(job, [job.attempt]) for job in death.running if _gets_a_trial(job, death, evidence)]
    epochs = {move.epoch for move in evidence.unexplained(death.culprit)}
    victims = []
    for job in unfinished:
        lost = {move.attempt for move in evidence.crashes(job) if move.epoch in epochs}
        if job.state is JobState.RUNNING:
            lost.add(job.attempt)
        if may_rerun(job) and not death.is_culprit(job) and not lost.issubset(job.spec.returned_attempts):
            message = (
                f"The driver failures that interrupted this job were caused by {_named([death.culprit], job)}. "
                "The interrupted attempts do not count against max_attempts"
            )
            victims.append(replace(_returned(job, lost), error=ErrorInfo(message, ERROR_CLASS)))
    return victims


def _gets_a_trial(job: JobRecord, death: Death, evidence: Evidence) -> bool:
    """Whether the job gets one extra, isolated attempt because the driver crashed while its final attempt ran beside other jobs.

    An extra attempt can repeat side effects, so it is granted only once, and only if the last two crashes were close together and
    no server failure explains them.
    """
    return (
        len(death.running) > 1
        and job.state is JobState.RUNNING
        and not death.server_lost
        and may_rerun(job)
        and job.attempt >= job.spec.attempt_limit
        and not job.spec.returned_attempts
        and any(evidence.now - earlier.at < EXTRA_ATTEMPT_WINDOW for earlier in evidence.unexplained(job))
    )


def _returned(job: JobRecord, attempts: Iterable[int]) -> JobRecord:
    returned = tuple(sorted({*job.spec.returned_attempts, *attempts}))
    return replace(job, spec=replace(job.spec, returned_attempts=returned))


def isolation(jobs: Iterable[JobRecord], evidence: Evidence, timeout: float) -> Schedule:
    """Returns the isolation plan for the jobs that are suspected of crashing the driver. A `timeout` of 0 disables isolation.

    The timeout starts at the crash that turned a job into a suspect. Further crashes and changes of owner do not extend it.
    """
    suspects = [job for job in jobs if len(evidence.deaths(job)) >= SUSPECT_AFTER]
    if not suspects or timeout <= 0:
        return Schedule()
    prime_suspects = frozenset(
        job.id for job in suspects if _is_prime_suspect(job, evidence.unexplained(job))
    )
    since = {job.id: evidence.deaths(job)[SUSPECT_AFTER - 1].at for job in suspects}
    began = max((since[job_id] for job_id in prime_suspects), default=min(since.values()))
    latest = max(evidence.deaths(job)[-1].at for job in suspects)
    suspects.sort(key=lambda job: _place(job, job.id in prime_suspects, evidence, timeout))
    alone = timeout - max(0.0, (evidence.now - began).total_seconds())
    apart = (SEPARATION - max(timedelta(), evidence.now - latest)).total_seconds()
    return Schedule(tuple(job.id for job in suspects), prime_suspects, alone, max(alone, apart))


def _place(
    job: JobRecord, prime: bool, evidence: Evidence, timeout: float
) -> tuple[bool, bool, float, timedelta, str]:
    """Returns the sort key that orders crash suspects. Prime suspects run first, and a confirmed culprit runs last.

    Within each group, short jobs (judged by their interrupted attempt) run first, so that a long job does not use up the
    isolation time. Remaining ties go to the newest job, which is the most likely cause.
    """
    deaths = evidence.deaths(job)
    start = evidence.start(job, deaths[-1].attempt)
    ran = 0.0 if start is None else max(0.0, (deaths[-1].at - start.at).total_seconds())
    return _was_proven(job, evidence), not prime, ran // timeout, evidence.now - job.submitted_at, job.id


def _named(jobs: Sequence[JobRecord], reader: JobRecord) -> str:
    """Formats `jobs` as a list for the error message of another job (`reader`). Jobs of other teams appear only as a count."""
    visible = [job.id for job in jobs if job.team in (None, reader.team)]
    parts = [f"job {job_id}" for job_id in visible[:MAX_LISTED_JOBS]]
    if len(visible) > MAX_LISTED_JOBS:
        parts.append(f"{len(visible) - MAX_LISTED_JOBS} more")
    if hidden := len(jobs) - len(visible):
        parts.append("a job of another team" if hidden == 1 else f"{hidden} jobs of other teams")
    return ", ".join(parts)
