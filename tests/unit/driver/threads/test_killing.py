"""The driver's threads for jobs, and kills: by which means in which order, and what is counted as given up."""

import threading
import time

import pytest

from jobserver.driver.threads import jobthreads, killing
from jobserver.driver.threads.jobthreads import JobThreads, RunningAttempt
from jobserver.driver.threads.killing import Killer
from jobserver.local.processes import wait_until
from jobserver.model import AttemptRef
from tests.fakes.named_objects import LIMIT


class Job:
    """A job for which a thread of the driver works until it is `over`, and all means to kill it.

    `obeys`: names of the means that end it. `used`: the means that were used, each once, in their order.
    """

    def __init__(self, *obeys, uses_spark=False, rest=False):
        self.attempt = RunningAttempt(AttemptRef("j", 1), "g-1", "batch")
        self.over, self.reported = threading.Event(), threading.Event()
        self.jvm_threads_ended = threading.Event()
        self.used, self.cancelled = [], 0
        self._obeys, self._rest = obeys, rest
        if uses_spark:
            self.attempt.jvm_threads[1] = ("thread", "connection")
        JobThreads().start(self.attempt, self.over.wait)

    def _use(self, means):
        if means not in self.used:
            self.used.append(means)
        if means in self._obeys:
            self.over.set()

    def request_stop(self, attempt):
        self._use("ask")

    def end(self, attempt):
        self._use("end")

    def gone(self, attempt, seconds):
        return not self._rest

    def await_jvm_threads(self, attempt):
        if self._rest:
            self.jvm_threads_ended.wait(LIMIT)

    def cancel(self, attempt):
        self._use("cancel")
        self.cancelled += 1
        return False

    def interrupt(self, attempt):
        self._use("interrupt")

    def cut(self, attempt):
        self._use("cut")

    def killed(self, grace=LIMIT):
        """Kill it; returns how many were given up."""
        self.killer = killer = Killer(self, grace)
        assert killer.kill(self.attempt, self.reported.set)
        assert self.reported.wait(LIMIT)
        return killer.abandoned


def test_a_job_may_clean_up_before_its_process_is_ended(monkeypatch):
    monkeypatch.setattr(killing, "ROUND", 0.01)
    monkeypatch.setattr(killing, "SIGKILL_DELAY", 0.1)
    willing, deaf = Job("ask"), Job("end")
    assert willing.killed() == deaf.killed() == 0
    assert willing.used == deaf.used == ["ask", "end"], "also of a willing one, which may have left others"
    assert willing.attempt.done.is_set()
    assert deaf.attempt.done.is_set()


def test_a_call_to_spark_is_cancelled_interrupted_and_at_last_cut_off(monkeypatch):
    monkeypatch.setattr(killing, "ROUND", 0.01)
    assert Job("cancel", uses_spark=True).killed() == 0
    deaf = Job("cut", uses_spark=True)
    assert deaf.killed(grace=0.5) == 0
    assert [means for means in deaf.used if means not in ("ask", "end")] == ["cancel", "interrupt", "cut"]


def test_what_ignores_a_kill_is_reported_after_the_grace_and_counted_until_it_ends():
    deaf = Job()
    assert deaf.killed(grace=0.2) == 1
    assert not deaf.attempt.done.is_set()
    deaf.over.set()
    assert wait_until(lambda: deaf.killer.abandoned == 0, LIMIT)


def test_an_attempt_of_which_something_is_left_in_the_jvm_is_counted_until_that_ends():
    job = Job("ask", rest=True)
    assert job.killed() == 1
    job.jvm_threads_ended.set()
    assert wait_until(lambda: job.killer.abandoned == 0, LIMIT)


def test_an_attempt_that_has_ended_cannot_be_killed():
    job = Job()
    assert job.attempt.claim("job")
    assert not Killer(job, 1).kill(job.attempt, lambda: pytest.fail("it had ended"))
    assert job.used == []
    job.over.set()


def test_an_attempt_that_is_being_killed_cannot_end_by_itself():
    one = RunningAttempt(AttemptRef("j", 1), "g", "batch")
    assert one.claim("killer")
    assert not one.claim("job")
    assert one.killing


def test_spark_is_left_alone_by_the_kill_of_a_job_that_never_used_it():
    job = Job("ask")
    assert job.killed() == 0
    assert job.cancelled == 0


class LateStage(Job):
    """A stage of the cancelled query begins later, and goes at the second try to cancel it."""

    def cancel(self, attempt):
        super().cancel(attempt)
        return self.cancelled in (6, 7)


def test_work_that_spark_begins_after_the_job_has_gone_is_cancelled_too(monkeypatch):
    monkeypatch.setattr(killing, "CLEANUP_POLL_INTERVAL", 0.01)
    monkeypatch.setattr(killing, "CLEANUP_IDLE_TIME", 0.5)
    job = LateStage("cancel", uses_spark=True)
    assert job.killed() == 0
    deadline = time.monotonic() + LIMIT
    while job.cancelled < 9 and time.monotonic() < deadline:
        time.sleep(0.01)
    assert job.cancelled >= 9, "it looked on after the late stage was gone"


def test_a_thread_is_used_again_and_knows_only_its_new_attempt():
    threads, seen = JobThreads(), []
    for number in (1, 2, 3):
        one = RunningAttempt(AttemptRef("j", number), "g", "batch")
        threads.start(one, lambda: seen.append((threading.current_thread(), jobthreads.current())))
        assert one.done.wait(LIMIT)
        deadline = time.monotonic() + LIMIT
        while not threads._idle and time.monotonic() < deadline:
            threading.Event().wait(0.001)
        assert seen[-1][1] is one
    assert len({thread for thread, _ in seen}) == 1
    assert jobthreads.current() is None


def test_the_thread_of_a_killed_attempt_is_not_used_again():
    threads, killed = JobThreads(), RunningAttempt(AttemptRef("j", 1), "g", "batch")
    assert killed.claim("killer")
    thread = threads.start(killed, lambda: None)
    thread.join(LIMIT)
    assert not thread.is_alive()
    assert threads._idle == []
