"""Runs queries in a standby driver, so that Spark's code is already JIT-compiled when the first job arrives.

1. The initial warm-up: the first query, the first Python task and the first file read each take a second or more.
2. Repeated queries on generated rows: a new JVM needs three times as long for its first group-by as for its tenth.
3. In a hot standby, the context's own queries (`recorded_queries.py`).

The warm-up uses at most one core, has a lower priority than jobs, and is invisible to clients. It ends when the driver is
activated.

Only one driver per machine runs steps 2 and 3 at a time. That driver holds a file lock, which is released if it exits, and
touches the file before each query as a heartbeat. Other drivers stop waiting after `LOCK_HEARTBEAT_TIMEOUT` seconds without a
heartbeat, in case the holder is frozen. The lock is only an optimization: if it fails, two drivers warm up at once.
"""

from __future__ import annotations

import contextlib
import fcntl
import logging
import os
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager
from pathlib import Path
from typing import IO, Any

from py4j.protocol import Py4JError
from pyspark.sql import DataFrame
from pyspark.sql import functions as f

from jobserver.driver.spark.root import (
    MAJOR,
    Spark,
    cancel_group,
    share_artifacts,
    warm_up_parquet,
    warm_up_python,
    warm_up_sql,
)
from jobserver.pyspark_compat import handles

log = logging.getLogger(__name__)

ROUNDS = 10
"""How many times each query is run by default. Further runs would hardly be faster."""
ROWS = 100_000
"""The number of generated rows (about 2 MB), enough for the JVM to JIT-compile the loops in Spark's generated code."""
LOCK_RETRY_INTERVAL = 0.25
"""Seconds between tries to acquire the machine-wide warm-up lock."""
LOCK_HEARTBEAT_TIMEOUT = 60.0
"""A waiting driver ignores the lock if the holder sends no heartbeat for this many seconds. A query takes far less time."""
QUERY_POLL_INTERVAL = 5.0
"""How often to check for newly recorded queries of the context, in seconds."""
CANCEL_INTERVAL = 0.05
"""Seconds between attempts to cancel the warm-up's Spark jobs, while its threads are still running after `end`."""
FIRST_POLL_DELAY = 0.25
"""Seconds before the first poll for the context's queries, so that a request to cache the named objects can arrive first."""
MAX_CACHING_WAIT = 5.0
"""Warm-up queries wait up to this many seconds for named objects to be cached. After that, they run even if caching continues."""
ONE_QUERY = 3.0
"""The time limit for repeating a single query of the context during the warm-up, in seconds."""
GROUP = "rehearsal"
"""The job group of the warm-up's Spark jobs."""
_SCHEMA = "id long, name string, amount double"

Query = Callable[[DataFrame], Any]
WarmUpQuery = AbstractContextManager[Callable[[], Any]]
"""A query of the context, as a context manager that yields a function to run it once."""
More = Callable[[], Sequence[WarmUpQuery]]
"""Returns the queries that are new since its last call."""
Sign = Callable[[], None]
"""Sends a heartbeat, which shows the machine's other drivers that this warm-up is making progress."""


class QueryWarmUp:
    """Warms up a standby driver: first the initial warm-up, then queries on generated rows, then the context's own queries.

    * `folder` holds the generated rows. `lock` is the lock file that the machine's drivers share, or None to use no lock.
    * `warmed` is called when the initial warm-up has finished.
    * `clock` returns seconds, for timing the heartbeats of other drivers. `rounds` is how many times each query is run.
    """

    def __init__(
        self,
        spark: Spark,
        folder: Path,
        lock: Path | None,
        clock: Callable[[], float] = time.monotonic,
        rounds: int = ROUNDS,
        warmed: Callable[[], None] = lambda: None,
    ) -> None:
        self._warmed = warmed
        self._spark = spark
        self._folder = folder
        self._begun = False
        self._warm: Future[bool] = Future()
        self._path = (folder / "rehearsal.parquet").as_uri()
        self._lock = lock
        self._clock = clock
        self._rounds = rounds
        self._ending = threading.Event()
        self._thread: threading.Thread | None = None
        self._going_on = False
        self._done = False
        self._more: threading.Thread | None = None
        self._caught_up = threading.Event()
        self._repeating = False
        self._free = threading.Event()
        self._free.set()
        self._held_until = 0.0

    def begin(self) -> threading.Thread:
        """Start a thread that runs the initial warm-up and the queries on generated rows, and return that thread."""
        self._begun = self._going_on = True
        self._thread = threading.Thread(target=self._run, name="rehearsal", daemon=True)
        self._thread.start()
        return self._thread

    def go_on_with(self, more: More) -> None:
        """Runs the queries from `more()` in a new thread until `end` is called. They start after the work of `begin` is done."""
        self._more = threading.Thread(
            target=self._run_more, args=(more,), name="rehearsal-of-context", daemon=True
        )
        self._more.start()

    @contextlib.contextmanager
    def held(self) -> Iterator[None]:
        """Delays the context's warm-up queries until the `with` block ends, for at most `MAX_CACHING_WAIT` seconds."""
        self._held_until = self._clock() + MAX_CACHING_WAIT
        self._free.clear()
        try:
            yield
        finally:
            self._free.set()

    @property
    def going_on(self) -> bool:
        """Whether the warm-up is in progress. Queries found after the first poll for the context's queries are ignored here."""
        return self._going_on or (self._more is not None and not self._caught_up.is_set())

    @property
    def done(self) -> bool:
        """Whether every warm-up step that was started has finished."""
        return (self._done or not self._begun) and (self._more is None or self._caught_up.is_set())

    def end(self) -> None:
        """End the warm-up. Cancels the running query, but does not wait for it to stop."""
        ended = self._ending.is_set()
        self._ending.set()
        self._free.set()
        if (self._going_on or self._repeating) and not ended:
            with contextlib.suppress(Py4JError):  # JVM crashes are detected elsewhere
                cancel_group(self._spark, GROUP)
            if MAJOR < 4:
                threading.Thread(target=self._cancel_again, name="rehearsal-end", daemon=True).start()

    def _cancel_again(self) -> None:
        """Keep cancelling until the threads have exited, because Spark 3.5 does not cancel a group's future jobs."""
        while any(thread is not None and thread.is_alive() for thread in (self._thread, self._more)):
            with contextlib.suppress(Py4JError):
                cancel_group(self._spark, GROUP)
            time.sleep(CANCEL_INTERVAL)

    @property
    def warm(self) -> bool:
        """Whether the initial warm-up is complete."""
        return self._warm.done() and self._warm.exception() is None and self._warm.result()

    def wait_warm(self) -> bool:
        """Wait for the initial warm-up to end.

        Returns whether it was completed, or False if this driver does not warm up. Spark's errors propagate.
        """
        return self._begun and self._warm.result()

    def _run(self) -> None:
        try:
            self._warm_up()
            if not self._spark.executors.there:
                self._done = True  # nothing more can be done without executors
                return
            with self._machine_lock() as sign:
                self._run_warm_up(sign)
        except Exception as error:  # noqa: BLE001
            # Catch everything: Spark's errors have no common base class, and a failed warm-up only slows the first jobs.
            if not self._ending.is_set():
                log.warning("the query warm-up was aborted: %s", error)
        finally:
            self._going_on = False

    def _run_more(self, more: More) -> None:
        if self._thread is not None:
            self._thread.join()
        self._ending.wait(FIRST_POLL_DELAY)
        while not self._ending.is_set():
            try:
                if self._spark.executors.there and (fresh := more()):
                    with self._machine_lock() as sign:
                        # Set `_repeating` before `_repeat` checks `_ending`. `end` sets `_ending` before it checks `_repeating`,
                        # so in a race either `_repeat` stops or `end` cancels the query.
                        self._repeating = True
                        self._repeat(fresh, sign)
            except Exception as error:  # noqa: BLE001
                # Spark's errors have no common base class. Keep polling, because later queries may still work.
                if not self._ending.is_set():
                    log.warning("the warm-up with the context's queries was aborted: %s", error)
            self._repeating = False
            self._caught_up.set()
            self._ending.wait(QUERY_POLL_INTERVAL)
        self._caught_up.set()

    def _repeat(self, queries: Sequence[WarmUpQuery], sign: Sign) -> None:
        """Run each query up to `rounds` times. If a query fails, for example on deleted data, the other queries still run."""
        self._take_group(interrupt=False)  # an interrupt could permanently break a one-time initialization
        for query in queries:
            self._free.wait(max(self._held_until - self._clock(), 0.0))
            if self._ending.is_set():
                return
            end = self._clock() + ONE_QUERY
            try:
                with query as once:
                    for _ in range(self._rounds):
                        if self._ending.is_set() or self._clock() > end:
                            break
                        sign()
                        once()
            except Exception as error:  # noqa: BLE001
                # Catch everything, because Spark's errors have no common base class.
                if not self._ending.is_set():
                    log.info("skipped one of the context's queries in the warm-up: %s", error)

    def _warm_up(self) -> None:
        steps = (warm_up_sql, warm_up_python, lambda spark: warm_up_parquet(spark, self._folder))
        warm = False
        try:
            # A cancellation must not interrupt threads: an interrupt could permanently break a one-time initialization.
            self._take_group(interrupt=False)
            # Without executors, skip the steps but report success. The old driver keeps its cores until this driver is warm.
            for step in steps if self._spark.executors.wait(self._ending) else ():
                if not self._ending.is_set():
                    step(self._spark)
            warm = not self._ending.is_set()
            if warm:
                # Call `warmed` before completing `_warm`. Once `_warm` is complete, the server may bind the driver to a context
                # and raise the driver's CPU priority back to normal.
                self._warmed()
        except Exception as error:
            # Catch everything, as Spark's errors have no common base class. `wait_warm` raises the error to its caller.
            if not self._ending.is_set():
                self._warm.set_exception(error)
                raise
        self._warm.set_result(warm)

    def _take_group(self, *, interrupt: bool) -> None:
        """Run this thread's Spark jobs at low priority, in a job group that can be cancelled."""
        context = self._spark.java.scala_context
        context.setLocalProperty("spark.scheduler.pool", "background")
        context.setJobGroup(GROUP, "warm-up queries", interrupt)

    @contextlib.contextmanager
    def _machine_lock(self) -> Iterator[Sign]:
        """Hold the machine-wide warm-up lock for the duration of the `with` block. Yields the function that sends a heartbeat.

        Stops waiting for the lock when `end` is called, or after `LOCK_HEARTBEAT_TIMEOUT` seconds without a heartbeat.
        """
        if self._lock is None:
            yield lambda: None
            return
        self._lock.parent.mkdir(parents=True, exist_ok=True)
        with self._lock.open("a") as file:
            try:
                self._wait_for_lock(file)
                yield lambda: os.utime(file.fileno())
            finally:
                # Unlock explicitly, because a forked child process may have a copy of this file open.
                fcntl.flock(file, fcntl.LOCK_UN)

    def _wait_for_lock(self, file: IO[str]) -> None:
        seen, since = 0, self._clock()
        while not (self._ending.is_set() or _locked(file)):
            sign, now = os.fstat(file.fileno()).st_mtime_ns, self._clock()
            if sign != seen:
                seen, since = sign, now
            elif now - since > LOCK_HEARTBEAT_TIMEOUT:
                log.warning(
                    "another driver's warm-up has made no progress for %g s; starting this warm-up anyway",
                    LOCK_HEARTBEAT_TIMEOUT,
                )
                return
            self._ending.wait(LOCK_RETRY_INTERVAL)

    def _run_warm_up(self, sign: Sign) -> None:
        if self._ending.is_set():
            return
        sign()
        self._take_group(interrupt=True)
        session = self._spark.root.newSession()
        share_artifacts(handles.java_session(session))
        session.conf.set("spark.sql.shuffle.partitions", "1")
        name = f.concat(f.lit("r"), f.col("id") % 7).alias("name")
        made = session.range(0, ROWS, 1, 1).select("id", name, f.rand().alias("amount"))
        in_file = self._spark.java.scala_context.isLocal()  # remote executors cannot read a local file
        if in_file:
            made.write.mode("overwrite").parquet(self._path)
        for _ in range(self._rounds):
            if self._ending.is_set():
                return
            rows = session.read.schema(_SCHEMA).parquet(self._path) if in_file else made
            self._once(rows.persist(), sign)
        self._done = not self._ending.is_set()

    def _once(self, rows: DataFrame, sign: Sign) -> None:
        try:
            for query in queries():
                if not self._ending.is_set():
                    sign()
                    query(rows)
        finally:
            rows.unpersist(False)


def _locked(file: IO[str]) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def queries() -> Sequence[Query]:
    """One of each typical kind of analytical query, on rows with the columns `id`, `name` and `amount`."""
    return (
        lambda rows: rows.groupBy("name").agg(f.count("*"), f.sum("amount"), f.avg("amount")).collect(),
        lambda rows: rows.where("id = 17").collect(),
        lambda rows: rows.where("amount > 0.5").orderBy(f.desc("amount")).limit(10).collect(),
        lambda rows: rows.join(rows.groupBy("name").agg(f.max("amount").alias("most")), "name").count(),
        lambda rows: rows.select(f.countDistinct("name")).collect(),
    )
