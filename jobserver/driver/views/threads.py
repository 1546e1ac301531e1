"""Runs the refresh of a view in its own thread and job group, because the reader may not be allowed to see the sources."""

from __future__ import annotations

import sys
import threading
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import contextmanager
from functools import partial
from typing import TypeVar

from checkpoint.errors import CheckpointError
from jobserver.driver.threads.jobthreads import being_killed, current
from jobserver.driver.views.plans import ViewEngine
from jobserver.model.causes import summary
from jobserver.model.derived import ViewFailed

T = TypeVar("T")

KILL_CHECK_INTERVAL = 0.1
"""How often a caller that waits for a refresh checks whether its job is being killed, in seconds."""
_threads = ThreadPoolExecutor(sys.maxsize, "view-refresh")
"""A new thread needs a new connection to the JVM. There is no limit, because a refresh waits for those of its sources."""


def new_group() -> str:
    return f"view-{uuid.uuid4().hex}"


def start(engine: ViewEngine, name: str, group: str, pool: str | None, work: Callable[[], T]) -> Future[T]:
    """Starts `work` for the view `name`. The future fails only with CheckpointError or ViewFailed."""
    outcome: Future[T] = Future()

    def in_thread() -> None:
        try:
            engine.enter(group, pool)
            outcome.set_result(work())
        except CheckpointError as error:
            outcome.set_exception(error)
        except Exception as error:  # noqa: BLE001 - Spark's errors have no common class; the reader gets them all
            outcome.set_exception(ViewFailed(name, detail(error)))

    _threads.submit(in_thread)
    return outcome


def run(
    engine: ViewEngine,
    name: str,
    work: Callable[[str, Callable[[], bool]], T],
    check: Callable[[], None] = lambda: None,
) -> Future[T]:
    """Starts `work(group, is_cancelled)` and waits for its end. A kill of the calling job or an error of `check` cancels it."""
    attempt, group, cancelled = current(), new_group(), threading.Event()
    outcome = start(
        engine, name, group, attempt.pool if attempt else None, partial(work, group, cancelled.is_set)
    )
    while not wait([outcome], KILL_CHECK_INTERVAL).done:
        try:
            if being_killed():
                raise InterruptedError(f"the job was killed while it waited for the materialized view {name}")
            check()
        except (InterruptedError, CheckpointError):
            cancelled.set()
            engine.cancel(group)
            raise
    return outcome


def detail(error: Exception) -> str:
    """The cause of a failed refresh. It may quote hidden rows."""
    if isinstance(error, ViewFailed):
        return f"{error} {error.detail}"
    return summary(str(error)).partition(";\n'")[0].strip() or repr(error)


@contextmanager
def holding(lock: threading.Lock, is_cancelled: Callable[[], bool]) -> Iterator[None]:
    while not lock.acquire(timeout=KILL_CHECK_INTERVAL):
        if is_cancelled():
            raise InterruptedError("the job was killed while it waited for another refresh")
    try:
        yield
    finally:
        lock.release()
