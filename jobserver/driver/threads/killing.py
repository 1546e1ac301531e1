"""Kills running attempts. These actions are repeated until the attempt has stopped, because none is enough alone:

* A Python job's process gets SIGTERM, so that it can clean up, and SIGKILL shortly afterwards.
* The Spark job group is cancelled. This misses Spark jobs that have not been submitted yet.
* The JVM thread is interrupted, which ends blocked calls. Closing the connection to it unblocks the driver's own thread.

An attempt that is still running after the grace period is abandoned, and counted until it stops.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Protocol

from jobserver.driver.threads.jobthreads import RunningAttempt

ROUND = 0.07
"""Seconds between repetitions of the actions that kill an attempt."""
SIGKILL_DELAY = 0.7
"""How long a Python job may clean up before its process gets SIGKILL, in seconds."""
CUT_AFTER = 0.5
"""The fraction of the kill's grace period after which the attempt's connections to the JVM are closed."""

CLEANUP_IDLE_TIME = 5.0
"""Cleanup stops once the killed attempt has had no running Spark job for this many seconds."""
CLEANUP_POLL_INTERVAL = 0.2
"""How often cleanup checks for Spark jobs of the killed attempt, in seconds."""
CLEANUP_TIMEOUT = 60.0
"""How long cleanup keeps trying to cancel the killed attempt's Spark jobs, in seconds."""


class KillActions(Protocol):
    """The actions that stop an attempt's work. None of them may raise an error."""

    def request_stop(self, attempt: RunningAttempt) -> None:
        """Send SIGTERM to the attempt's process, if it has one. Later calls send SIGURG, so that Python notices the SIGTERM."""

    def end(self, attempt: RunningAttempt) -> None:
        """Send SIGKILL to the attempt's process."""

    def gone(self, attempt: RunningAttempt, seconds: float) -> bool:
        """Wait at most `seconds` for the JVM threads that serve the attempt's process to end. Returns whether they ended."""

    def await_jvm_threads(self, attempt: RunningAttempt) -> None:
        """Wait for those threads without a time limit."""

    def cancel(self, attempt: RunningAttempt) -> bool:
        """Cancel the current and future Spark jobs of the attempt's group. Returns whether any is still running."""

    def interrupt(self, attempt: RunningAttempt) -> None:
        """Interrupt the JVM threads that run the attempt's calls."""

    def cut(self, attempt: RunningAttempt) -> None:
        """Close the connections of the attempt's threads to the JVM."""


class Killer:
    """Kills attempts, each in a separate thread. `abandoned` counts the attempts that could not be stopped, and still run."""

    def __init__(self, means: KillActions, grace: float) -> None:
        self._means = means
        self._grace = grace
        self._stuck: set[RunningAttempt] = set()

    @property
    def abandoned(self) -> int:
        return len(self._stuck)

    def kill(self, attempt: RunningAttempt, report: Callable[[], None]) -> bool:
        """Start killing an attempt, or return False if it has ended. Calls `report` once the attempt is stopped or abandoned."""
        if not attempt.claim("killer"):
            return False
        threading.Thread(target=self._pursue, args=(attempt, report), name="killer", daemon=True).start()
        return True

    def _pursue(self, attempt: RunningAttempt, report: Callable[[], None]) -> None:
        begun = time.monotonic()
        while not attempt.done.is_set() and (seconds := time.monotonic() - begun) < self._grace:
            self._round(attempt, seconds)
        self._means.end(attempt)
        if not (self._means.gone(attempt, self._grace) and attempt.done.is_set()):
            self._stuck.add(attempt)
        report()
        self._clean_up(attempt)
        attempt.done.wait()
        self._means.await_jvm_threads(attempt)
        self._stuck.discard(attempt)

    def _round(self, attempt: RunningAttempt, seconds: float) -> None:
        self._means.request_stop(attempt)
        if seconds > min(SIGKILL_DELAY, self._grace / 2):
            self._means.end(attempt)
        if attempt.jvm_threads:
            self._means.cancel(attempt)
            self._means.interrupt(attempt)
            if seconds > self._grace * CUT_AFTER:
                self._means.cut(attempt)
        attempt.done.wait(ROUND)

    def _clean_up(self, attempt: RunningAttempt) -> None:
        """Keep cancelling a killed attempt's Spark jobs, because a Spark thread may still submit a query's next stage.

        Nothing else would stop that stage, and it would occupy task slots that other jobs need.
        """
        if not attempt.jvm_threads:
            return
        begun = active = time.monotonic()
        while (now := time.monotonic()) - active < CLEANUP_IDLE_TIME and now - begun < CLEANUP_TIMEOUT:
            if self._means.cancel(attempt):
                active = now
            time.sleep(CLEANUP_POLL_INTERVAL)
