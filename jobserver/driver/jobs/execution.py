"""Runs attempts: loads the job, validates its input, runs it, keeps its result. However an attempt ends, it has one outcome."""

from __future__ import annotations

import time
from dataclasses import replace
from typing import Protocol

from jobserver.driver.jobs.attempts import Attempts
from jobserver.driver.jobs.orders import JobFailed, RunnableJob, RunOrder
from jobserver.driver.jobs.profile_document import OTHER, QUERY
from jobserver.driver.masking import SECRETS
from jobserver.driver.threads.jobthreads import JobThreads, RunningAttempt
from jobserver.driver.threads.killing import Killer
from jobserver.job_process.frames import Produced
from jobserver.job_process.loading import LoadRefused, error_info
from jobserver.job_process.results import UnusableResult
from jobserver.model import AttemptOutcome, AttemptRef, ErrorInfo, OutcomeKind
from jobserver.model.operations import CONNECT, ENDPOINTS


class Workplace(Protocol):
    """The parts of the driver that the runner needs."""

    def begun(self, attempt: RunningAttempt) -> None:
        """An attempt begins: give it its log and its progress."""

    def job(self, attempt: RunningAttempt, order: RunOrder) -> RunnableJob:
        """Load the job and give it a session and its environment. Raises LoadRefused."""

    def spark_ended(self) -> bool:
        """Whether Spark or all job processes have ended while jobs run. Then this driver ends, too."""

    def keep_result(self, ref: AttemptRef, produced: Produced) -> str:
        """Store a large result, and return the text for the outcome. Raises UnusableResult, or the error of making its rows."""

    def record_engine(self, attempt: RunningAttempt) -> None:
        """Note on the attempt which engine ran its queries. Waits for the JVM."""

    def accepted(self, ref: AttemptRef, *, awaited: bool) -> None:
        """Tell the owner that the code is loaded and `validate` has passed. `awaited`: a client waits for that, so at once."""

    def finished(self, outcome: AttemptOutcome) -> None:
        """Tell the owner how the attempt ended."""

    def left(self, attempt: RunningAttempt) -> None:
        """The attempt uses nothing any more."""

    def give_back(self, attempt: RunningAttempt) -> None:
        """Let other jobs have the attempt's process. Waits until that has tidied up."""


class Runner:
    """Starts and kills attempts. `prefix` makes the names of this driver's job groups unique."""

    def __init__(self, attempts: Attempts, killer: Killer, workplace: Workplace, prefix: str) -> None:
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
        """Begin an attempt and return at once. Raises AttemptRefused."""
        self._attempts.begin(order.ref)
        group = f"{self._prefix}-{order.ref.job_id}-{order.ref.attempt}"
        attempt = RunningAttempt(
            order.ref, group, order.pool.value, names=[group], marks=[("start", time.time())]
        )
        attempt.secrets = SECRETS.begin(order.config, order.sql, in_session=order.main_class == CONNECT)
        self._place.begun(attempt)
        self._running[order.ref] = attempt
        self._threads.start(attempt, lambda: self._work(attempt, order))

    def attempt(self, ref: AttemptRef) -> RunningAttempt | None:
        """The attempt if it runs."""
        return self._running.get(ref)

    def kill(self, ref: AttemptRef) -> bool:
        """Begin to kill an attempt. Returns False if it does not run."""
        attempt = self._running.get(ref)
        if attempt is None:
            return False
        error = ErrorInfo("the job was killed")
        outcome = AttemptOutcome(ref.job_id, ref.attempt, OutcomeKind.KILLED, error=error)
        return self._killer.kill(attempt, lambda: self._end(attempt, outcome))

    def _work(self, attempt: RunningAttempt, order: RunOrder) -> None:
        """Runs in a job thread."""
        outcome = self._outcome(attempt, order)
        if outcome.kind is not OutcomeKind.FINISHED and self._place.spark_ended():
            # not the job's fault: report no outcome, so the job runs again after this driver has ended
            return
        self._place.record_engine(attempt)
        if attempt.claim("job"):
            self._end(attempt, outcome)

    def _end(self, attempt: RunningAttempt, outcome: AttemptOutcome) -> None:
        self._running.pop(attempt.ref, None)
        if attempt.warnings:
            outcome = replace(outcome, warnings=tuple(attempt.warnings))
        if attempt.engine is not None:
            outcome = replace(outcome, engine=attempt.engine)
        outcome = attempt.secrets.outcome(outcome)
        if attempt.log is not None and outcome.kind in (OutcomeKind.FAILED, OutcomeKind.KILLED):
            attempt.log.write(_last_words(outcome))
        self._place.left(attempt)
        session, attempt.session = attempt.session, None
        give_back = None
        if session is not None:
            give_back = session.leave(again=outcome.kind is OutcomeKind.FINISHED)
        if self._attempts.end(outcome):
            self._place.finished(outcome)
        SECRETS.end(attempt.secrets)
        # last: these look at what the job has left, and the answer must not wait for that
        if give_back is not None:
            give_back()
        self._place.give_back(attempt)

    def _outcome(self, attempt: RunningAttempt, order: RunOrder) -> AttemptOutcome:
        ref = order.ref
        try:
            return self._run(attempt, order)
        except LoadRefused as refused:
            return AttemptOutcome(ref.job_id, ref.attempt, refused.kind, error=refused.error)
        except Exception as error:  # noqa: BLE001
            # Spark's failures have no common class; all of them become the outcome
            return _failed(ref, error)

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
        return AttemptOutcome(
            ref.job_id, ref.attempt, OutcomeKind.FINISHED, result=result, reused=attempt.reused
        )


def _last_words(outcome: AttemptOutcome) -> bytes:
    """The last line of an attempt's output: how it ended."""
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
