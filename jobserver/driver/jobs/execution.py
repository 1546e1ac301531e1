"""Runs attempts: loads the job, validates its input, runs it and stores its result. Every attempt has exactly one outcome."""

from __future__ import annotations

import time
from dataclasses import replace
from typing import Protocol

from jobserver.driver.jobs.attempts import Attempts
from jobserver.driver.jobs.profile_document import OTHER, QUERY
from jobserver.driver.masking import SECRETS
from jobserver.driver.orders import JobFailed, RunnableJob, RunOrder
from jobserver.driver.threads.attempt_state import StreamUse
from jobserver.driver.threads.jobthreads import JobThreads, RunningAttempt
from jobserver.driver.threads.killing import Killer
from jobserver.job_process.loading import LoadRefused, error_info
from jobserver.model import AttemptOutcome, AttemptRef, ErrorInfo, OutcomeKind
from jobserver.model.affected_rows import with_counts
from jobserver.model.causes import cause_first
from jobserver.model.jobs.cells import CELL
from jobserver.model.jobs.operations import CONNECT, ENDPOINTS
from jobserver.model.spark_errors import with_hint
from jobserver.results.frames import Produced
from jobserver.results.json_values import UnusableResult


class RunnerServices(Protocol):
    """The parts of the driver that the runner needs."""

    def begun(self, attempt: RunningAttempt) -> None:
        """Set up the log and the progress of a starting attempt."""

    def job(self, attempt: RunningAttempt, order: RunOrder) -> RunnableJob:
        """Load the job and give it a session and its environment. Raises LoadRefused."""

    def spark_ended(self) -> bool:
        """Whether Spark or the fork server has exited unexpectedly. In that case, this driver exits too."""

    def keep_result(self, ref: AttemptRef, produced: Produced) -> str:
        """Return a small result as is, or store a large one and return a reference. Raises UnusableResult or a query error."""

    def record_engine(self, attempt: RunningAttempt) -> None:
        """Record in `attempt.query.engine` whether the attempt's queries ran in DuckDB or on Spark. Makes a blocking JVM call."""

    def end_queries(self, attempt: RunningAttempt, outcome: AttemptOutcome) -> AttemptOutcome:
        """If the attempt ended without success, stop its streaming queries. Returns `outcome` with the queries' status added."""

    def accepted(self, ref: AttemptRef, *, awaited: bool) -> None:
        """Notify the owner that the job has loaded and passed `validate`. If a client is waiting (`awaited`), do so at once."""

    def finished(self, outcome: AttemptOutcome) -> None:
        """Send the attempt's outcome to the owner."""

    def left(self, attempt: RunningAttempt) -> None:
        """Release everything that the attempt has used."""

    def give_back(self, attempt: RunningAttempt) -> None:
        """Return the attempt's process to the pool. Blocks until the process has cleaned up."""


class Runner:
    """Starts and kills attempts. `prefix` makes the names of this driver's job groups unique."""

    def __init__(self, attempts: Attempts, killer: Killer, workplace: RunnerServices, prefix: str) -> None:
        self._attempts = attempts
        self._killer = killer
        self._place = workplace
        self._prefix = prefix
        self._threads = JobThreads()
        self._running: dict[AttemptRef, RunningAttempt] = {}

    @property
    def running(self) -> list[RunningAttempt]:
        return list(self._running.values())

    def start(self, order: RunOrder) -> None:
        """Start an attempt and return immediately. Raises AttemptRefused."""
        self._attempts.begin(order.ref)
        group = f"{self._prefix}-{order.ref.job_id}-{order.ref.attempt}"
        streams = StreamUse(in_session=order.main_class == CELL or order.main_class in ENDPOINTS)
        attempt = RunningAttempt(
            order.ref, group, order.pool.value, streams=streams, names=[group], marks=[("start", time.time())]
        )
        attempt.secrets = SECRETS.begin(order.config, order.sql, in_session=order.main_class == CONNECT)
        self._place.begun(attempt)
        self._running[order.ref] = attempt
        self._threads.start(attempt, lambda: self._work(attempt, order))

    def attempt(self, ref: AttemptRef) -> RunningAttempt | None:
        """The attempt, or None if it is not running."""
        return self._running.get(ref)

    def kill(self, ref: AttemptRef) -> bool:
        """Start killing an attempt. Returns False if it is not running."""
        attempt = self._running.get(ref)
        if attempt is None:
            return False
        error = ErrorInfo("the job was killed")
        outcome = AttemptOutcome(ref.job_id, ref.attempt, OutcomeKind.KILLED, error=error)
        return self._killer.kill(attempt, lambda: self._end(attempt, outcome))

    def _work(self, attempt: RunningAttempt, order: RunOrder) -> None:
        outcome = self._outcome(attempt, order)
        if outcome.kind is not OutcomeKind.FINISHED and self._place.spark_ended():
            # The job failed because Spark exited. Report no outcome, so that the job is retried in the next driver.
            return
        self._place.record_engine(attempt)
        if attempt.claim("job"):
            self._end(attempt, outcome)

    def _end(self, attempt: RunningAttempt, outcome: AttemptOutcome) -> None:
        assert attempt.secrets is not None
        self._running.pop(attempt.ref, None)
        if attempt.streams.has_queries or attempt.streams.has_dstreams:
            outcome = self._place.end_queries(attempt, outcome)
        if attempt.warnings:
            outcome = replace(outcome, warnings=tuple(attempt.warnings))
        if attempt.query.engine is not None:
            outcome = replace(outcome, engine=attempt.query.engine)
        outcome = attempt.secrets.outcome(outcome)
        if outcome.error is not None:
            outcome = replace(outcome, error=with_hint(cause_first(outcome.error)))
        if outcome.kind in (OutcomeKind.FAILED, OutcomeKind.KILLED):
            attempt.write(_last_words(outcome))
        self._place.left(attempt)
        session, attempt.session = attempt.session, None
        give_back = None
        if session is not None:
            give_back = session.leave(again=outcome.kind is OutcomeKind.FINISHED)
        if self._attempts.end(outcome):
            self._place.finished(outcome)
        SECRETS.end(attempt.secrets)
        # Release the session and the process only after the outcome is sent, so that their cleanup does not delay the result.
        if give_back is not None:
            give_back()
        self._place.give_back(attempt)

    def _outcome(self, attempt: RunningAttempt, order: RunOrder) -> AttemptOutcome:
        ref = order.ref
        try:
            return self._run(attempt, order)
        except LoadRefused as refused:
            return AttemptOutcome(ref.job_id, ref.attempt, refused.kind, error=refused.error)
        except Exception as error:  # noqa: BLE001 - Spark's errors have no common class; each one fails the attempt
            return _failed(ref, error)
        finally:
            if attempt.after_result is not None:
                attempt.after_result()

    def _run(self, attempt: RunningAttempt, order: RunOrder) -> AttemptOutcome:
        ref = order.ref
        job = self._place.job(attempt, order)
        is_query = order.sql is not None or order.main_class in ENDPOINTS
        if is_query:
            attempt.marks.append((QUERY, time.time()))
        if problems := job.validate():
            error = ErrorInfo("; ".join(problems), "ValidationProblem")
            return AttemptOutcome(ref.job_id, ref.attempt, OutcomeKind.INVALID, error=error)
        self._place.accepted(ref, awaited=order.awaited)
        if not is_query:
            attempt.marks.append((OTHER, time.time()))
        produced = job.run()
        if not is_query:
            attempt.marks.append(("result", time.time()))
        result = self._place.keep_result(ref, produced)
        if attempt.tracked is not None:
            result = with_counts(result, attempt.tracked.affected_rows())
        for finish in attempt.before_success:
            finish()
        return AttemptOutcome(
            ref.job_id, ref.attempt, OutcomeKind.FINISHED, result=result, reused=attempt.query.cached
        )


def _last_words(outcome: AttemptOutcome) -> bytes:
    error = outcome.error or ErrorInfo("")
    text = error.stack or f"{error.error_class or 'ended'}: {error.message}"
    return f"attempt {outcome.attempt} {outcome.kind.value}: {text.rstrip()}\n".encode(
        "utf-8", "backslashreplace"
    )


def _failed(ref: AttemptRef, error: Exception) -> AttemptOutcome:
    info = error_info(error)
    if isinstance(error, JobFailed):
        info = error.error
    if isinstance(error, UnusableResult):
        info = ErrorInfo(str(error), type(error).__name__)
    return AttemptOutcome(ref.job_id, ref.attempt, OutcomeKind.FAILED, error=info)
