"""Decides whether and when a streaming job is restarted. Pure.

A job is a streaming job once it has started a query (`JobSpec.stream`). Unless the submitter has limited its attempts, the job is
restarted until a user stops it, a restart cannot help, or it keeps crashing the driver. Functions that return a job change only
the job's spec, which the caller must store.
"""

from __future__ import annotations

import re
from dataclasses import replace

from jobserver.model import AttemptOutcome, ErrorInfo, JobRecord, OnFailover, OutcomeKind
from jobserver.model.history import KEPT_ATTEMPTS
from jobserver.model.streams import StreamHistory, StreamStatus

FIRST_BACKOFF, MAX_BACKOFF = 1.0, 60.0
"""The shortest and the longest wait before a restart, in seconds. The wait doubles with each attempt that makes no progress."""
MAX_CRASHES = 5
"""A stream is stopped after this many consecutive driver crashes without progress. The limit is doubled if the owner server
failed too, because the host is then the more likely cause."""

_ANALYSIS_ERROR = re.compile(r"AnalysisException|ParseException")
_OUTAGE = re.compile(r"FAILED_JDBC|HiveException")
"""Matches an AnalysisException that is caused by an unreachable database or metastore. A restart may then succeed."""
_MISSING_PATH = "PATH_NOT_FOUND"
"""For a stream that has worked before, a missing path is an outage, such as a mount that is not ready after a failover."""
_PROCESS_ENDED = "JobProcessEnded"


def observe(job: JobRecord, status: StreamStatus) -> JobRecord:
    """Returns the job updated with the driver's report on its running attempt, or `job` itself if nothing has changed."""
    history = replace(job.spec.stream or StreamHistory(), queries=status.queries, healthy=status.healthy)
    return job if history == job.spec.stream else _with_history(job, history)


def is_healthy(job: JobRecord) -> bool:
    """Whether the job is a streaming job whose latest attempt is healthy, or was healthy when it ended."""
    history = job.spec.stream
    return history is not None and (history.healthy or history.last_healthy == job.attempt)


def moves_freely(job: JobRecord) -> bool:
    """Whether a planned move may interrupt the job at no cost in attempts. True for streaming jobs that may be rerun."""
    return job.spec.stream is not None and may_rerun(job)


def after_failure(job: JobRecord, outcome: AttemptOutcome) -> JobRecord | None:
    """Returns the job, updated for a restart after a failed attempt. Returns None if the job must end instead."""
    if outcome.kind is not OutcomeKind.FAILED or outcome.error is None:
        return None
    status = outcome.stream
    if status is not None:
        job = observe(job, status)
    if job.spec.stream is None or not may_rerun(job) or job.attempt >= job.spec.last_attempt:
        return None
    return _ended(job, _backoff(_failures(job))) if _restart_may_help(job, status, outcome.error) else None


def after_crash(job: JobRecord) -> JobRecord:
    """Returns the job, updated for a restart after the loss of its driver. The first such restart has no backoff."""
    return _ended(job, 0.0 if _failures(job) < 2 else _backoff(_failures(job) - 2))


def after_move(job: JobRecord) -> JobRecord:
    """Returns the job, updated for a restart after a planned move. Such a restart has no backoff."""
    return _ended(job, 0.0, moves=1)


def backoff_of(job: JobRecord) -> float:
    """How long a RESTARTING job waits before it joins the queue, in seconds."""
    return 0.0 if job.spec.stream is None else job.spec.stream.backoff


def crashes_too_often(crashes: int, *, server_lost: bool) -> bool:
    """Whether to stop a streaming job that may have caused `crashes` driver crashes since it last made progress."""
    return crashes >= MAX_CRASHES * (2 if server_lost else 1)


def may_rerun(job: JobRecord) -> bool:
    """Whether the job's options allow it to run more than once."""
    return (job.spec.on_failover is OnFailover.RERUN or job.spec.write_once) and job.spec.max_attempts > 1


def _restart_may_help(job: JobRecord, status: StreamStatus | None, error: ErrorInfo) -> bool:
    history = job.spec.stream or StreamHistory()
    query_failed = status is not None and (status.failed or error.error_class == _PROCESS_ENDED)
    if is_healthy(job):
        return query_failed
    if _is_analysis_error(status, error) and not (history.last_healthy and _MISSING_PATH in error.message):
        return False
    if not history.last_healthy:
        # The stream has never worked, so it gets only the attempts of an ordinary job.
        return query_failed and job.attempt - history.moves - job.deaths < job.spec.max_attempts
    # Also restart if the job's own code failed while starting its queries: the outage that ended the last attempt may persist.
    return query_failed or status is None or status.active


def _is_analysis_error(status: StreamStatus | None, error: ErrorInfo) -> bool:
    text = f"{error.error_class} {error.message}"
    found = (status is not None and status.analysis_error) or _ANALYSIS_ERROR.search(text) is not None
    return found and _OUTAGE.search(text) is None


def _failures(job: JobRecord) -> int:
    """The number of consecutive attempts without progress, including the current one."""
    history = job.spec.stream or StreamHistory()
    return 0 if history.healthy else job.attempt - history.last_healthy


def _backoff(doublings: int) -> float:
    return min(FIRST_BACKOFF * (1 << min(doublings, 32)), MAX_BACKOFF)


def _ended(job: JobRecord, backoff: float, moves: int = 0) -> JobRecord:
    """Returns the job with the end of its current attempt recorded. A job that is not a streaming job is returned unchanged."""
    history = job.spec.stream
    if history is None:
        return job
    last_healthy = job.attempt if history.healthy else history.last_healthy
    job = _with_history(
        job, StreamHistory(history.queries, False, last_healthy, history.moves + moves, backoff)
    )
    if not job.spec.unlimited:
        return job
    # With unlimited attempts, `returned_attempts` is needed only to evaluate recent crashes, so drop its older entries.
    oldest = max(last_healthy, job.attempt - KEPT_ATTEMPTS)
    returned = tuple(attempt for attempt in job.spec.returned_attempts if attempt > oldest)
    return replace(job, spec=replace(job.spec, returned_attempts=returned))


def _with_history(job: JobRecord, history: StreamHistory) -> JobRecord:
    return replace(job, spec=replace(job.spec, stream=history))
