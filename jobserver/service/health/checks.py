"""Health checks and metrics of a server, for `/healthz`, `/metricz` and `/metrics`.

Only one read check of the checkpoint store runs at a time, so that requests do not pile up on a store that hangs. A checkpoint
store that is full or read-only passes the read check, so `WriteProbe` also writes a small test file periodically.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import time
import uuid
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path

from checkpoint import layout
from checkpoint.cleanup import reserve
from checkpoint.domains import domain_phrase
from checkpoint.errors import CheckpointError, StoreFailure, StoreUnavailable
from checkpoint.files import FileStore
from ha.clock import shielded
from ha.coordination import Coordination, Link
from ha.reach import concerning, unreached_by
from jobserver.model.errors import JobServerError
from jobserver.model.jobs.listing import JobQuery
from jobserver.owner.registry import ContextRegistry
from jobserver.service.health.damage import DamageMonitor
from jobserver.service.health.freshness import stream_warnings
from jobserver.service.health.stalls import StallMonitor
from jobserver.service.outages.rewinds import RewindMonitor
from jobserver.standby.pool import DriverPool
from jobserver.standby.redundancy import redundancy_warnings
from jobserver.store.metadata import Metadata

log = logging.getLogger(__name__)

LISTING_TIMEOUT = 2.0
"""Timeout for listing a folder in the checkpoint store, in seconds."""
TEST_WRITE_INTERVAL = 4.0
"""Interval between test writes to the checkpoint store and the server's directory, in seconds."""
HURRIED_INTERVAL = 0.4
"""The shortest pause between test writes while work is delayed, in seconds."""
QUIET_INTERVAL = 60.0
"""The interval while no call fails, for the stores of domains and, while no job is queued, for S3.

Every server tests every domain. On S3, each write is billed, and may leave an object version.
"""
TEST_WRITE_TIMEOUT = 15.0
"""A test write that takes longer than this many seconds is reported as a problem."""
SLOW_WRITE = 2.0
"""While test writes take longer than this many seconds, jobs are assumed to be waiting for the store."""
CONTENT = b"written to see whether the store takes data\n"
_SO = "updates of named objects, large results and uploads fail"
_CAUSES = {
    StoreFailure.AWAY: "store unavailable",
    StoreFailure.FULL: "disk full or quota exceeded",
    StoreFailure.SAFE_MODE: "HDFS safe mode",
    StoreFailure.REFUSED: "access denied",
    StoreFailure.OTHER: "other error",
}


@dataclass(frozen=True, slots=True)
class Health:
    """The health of a server. `down` is the reason why it cannot serve requests. `degraded` lists lesser problems."""

    down: str | None = None
    degraded: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Gauge:
    """The current value of a metric. `name` is in snake_case."""

    name: str
    meaning: str
    value: float


class HealthMonitor:
    """Checks this server's health and collects its gauges."""

    def __init__(
        self,
        me: str,
        store: Metadata,
        coordination: Coordination,
        files: FileStore,
        registry: ContextRegistry,
        pool: DriverPool,
        writes: WriteProbe,
        trouble: Callable[[], Mapping[str, int]] = dict,
        warnings: Callable[[], list[str]] = list,
        domain_files: Mapping[str, FileStore] | None = None,
    ) -> None:
        """`trouble` counts this server's checkpoint store errors by kind. `warnings` returns messages about imminent problems."""
        self._me = me
        self._store = store
        self._coordination = coordination
        self._files = files
        self._registry = registry
        self._pool = pool
        self._writes = writes
        self._trouble = trouble
        writes.failures = lambda: self._store_failures().total()
        self._warnings: Callable[[], list[str]] = lambda: (
            warnings() + self.yarn_warnings() + self.domain_warnings()
        )
        self._requesting: asyncio.Task[str | None] | None = None
        self._requested_at = 0.0
        self.damage = DamageMonitor(store, files, domain_files)
        self.stalls = StallMonitor(me, store, registry, lambda: writes.is_slow, writes.hurry)
        writes.are_jobs_waiting = self.stalls.are_jobs_waiting
        self.rewinds = RewindMonitor(store, files)
        self.yarn_warnings: Callable[[], list[str]] = list
        self.domain_warnings: Callable[[], list[str]] = list

    async def health(self) -> Health:
        """Returns the server's health. The server is down if the database is unavailable.

        It is degraded if ZooKeeper, the checkpoint store, a server or a driver is unreachable, or if the database or the
        checkpoint store is read-only. It is also degraded if one of its contexts has no executors, cannot access the checkpoint
        store from Spark, has a failed or restarting stream, lacks replicas, has all its drivers in one zone, or is blocked. A
        context is blocked if its queued jobs must wait while it runs, one at a time, the jobs that may have crashed its driver.
        """
        down, files = await asyncio.gather(self._without_sql(), self._without_files())
        unwritten = None if down is not None else await self._store.write_trouble()
        if unwritten is not None:
            unwritten = (
                "the database is readable but not writable; new jobs are rejected and "
                f"drivers hold job results until it recovers ({unwritten})"
            )
        files = files or self._writes.trouble()
        zookeeper = None
        if self._coordination.link is not Link.CONNECTED:
            zookeeper = "ZooKeeper is unavailable; running contexts continue, but failover to another server is not possible"
        parts = [
            reason
            for reason in (zookeeper, unwritten, files, self._writes.server_dir_trouble)
            if reason is not None
        ] + self._warnings()
        # If the whole checkpoint store is failing, `parts` already says so. Otherwise, add each context's storage errors.
        if files is None:
            parts += [
                text for controller in self._registry.owned() if (text := controller.watch.storage_trouble)
            ]
        parts += [*self.damage.lost, *self.damage.damaged, *self.stalls.problems, *self.rewinds.warnings]
        for controller in self._registry.holding():
            parts += stream_warnings(controller.streams.context_name, controller.streams.all())
            if controller.jobs is not None:
                context = replace(controller.jobs.context, driver=controller.driver)
                parts += redundancy_warnings(context, self._me, self._coordination.servers)
        return Health(
            down,
            (*parts, *concerning(self._me, self._coordination.servers), *self._starved(), *self._blocked()),
        )

    def _blocked(self) -> list[str]:
        """Returns a message for each context whose queue must wait, because jobs suspected of crashing the driver run alone."""
        return [
            f"context {jobs.context.name} is blocked for at most {math.ceil(jobs.table.isolation.seconds_left)} s more: "
            f"its driver died repeatedly, and the jobs that may have caused this run alone (waiting jobs: {jobs.counts[1]})"
            for controller in self._registry.owned()
            if (jobs := controller.jobs) is not None and jobs.table.admission.isolating and jobs.counts[1]
        ]

    def _starved(self) -> list[str]:
        me = self._coordination.servers.get(self._me)
        return [one.sentence for one in me.starved] if me else []

    def gauges(self) -> list[Gauge]:
        """Returns the current gauges of this server, without any I/O."""
        counts = [
            controller.jobs.counts for controller in self._registry.owned() if controller.jobs is not None
        ]
        link = self._coordination.link is Link.CONNECTED
        leads = self._coordination.leader == self._me
        return [
            Gauge(
                "contexts_owned", "Number of awake contexts that this server owns and serves.", len(counts)
            ),
            Gauge(
                "jobs_running",
                "Number of running jobs in this server's contexts.",
                sum(run for run, _ in counts),
            ),
            Gauge(
                "jobs_waiting",
                "Number of queued jobs in this server's contexts.",
                sum(wait for _, wait in counts),
            ),
            Gauge(
                "jobs_stuck",
                "Number of killed jobs that the drivers of this server's contexts could not stop, and that still run.",
                sum(controller.watch.stuck_jobs for controller in self._registry.owned()),
            ),
            Gauge("drivers_warm", "Number of warm drivers that are ready for a context.", self._pool.ready),
            Gauge(
                "servers",
                "Number of servers in the cluster, as seen by this server.",
                len(self._coordination.servers),
            ),
            Gauge("leader", "1 if this server is the leader, otherwise 0.", float(leads)),
            Gauge(
                "zookeeper_connected", "1 if this server is connected to ZooKeeper, otherwise 0.", float(link)
            ),
            *self._sleep_gauges(),
            *self._memory_gauges(),
            Gauge(
                "unreachable",
                "Number of servers and driver machines that this server cannot connect to.",
                len(unreached_by(self._me, self._coordination.servers)),
            ),
            Gauge(
                "contexts_without_executors",
                "Number of this server's contexts that cannot get executors.",
                len(self._starved()),
            ),
            *self._store_gauges(),
            *self._disk_gauges(),
            *self._result_cache_gauges(),
            self._accelerator_gauge(),
        ]

    def named_data_queries(self) -> Mapping[str, int]:
        """The number of queries on named DataFrames by engine, since this server started."""
        return self._registry.queries.by_engine

    def _accelerator_gauge(self) -> Gauge:
        summaries = [
            (controller.watch.data or {}).get("accelerator") for controller in self._registry.owned()
        ]
        return Gauge(
            "accelerator_memory_bytes",
            "Size of the tables that the accelerators of this server's contexts hold in memory, in bytes.",
            sum(summary["bytes"] for summary in summaries if summary),
        )

    def _result_cache_gauges(self) -> list[Gauge]:
        counts = Counter[str]()
        for controller in self._registry.owned():
            counts.update((controller.watch.data or {}).get("answers"))
        return [
            Gauge(
                "answers_reused",
                "Number of result cache hits in the drivers of this server's contexts.",
                counts["reused"],
            ),
            Gauge(
                "answers_kept",
                "Number of cached results in the drivers of this server's contexts.",
                counts["kept"],
            ),
            Gauge(
                "answers_kept_bytes",
                "Size of the cached results in the drivers of this server's contexts, in bytes.",
                counts["bytes"],
            ),
        ]

    def _memory_gauges(self) -> list[Gauge]:
        budget = self._pool.budget
        size, waiting = (budget.size, len(budget.report.waiting)) if budget.report else (0, 0)
        return [
            Gauge(
                "memory_budget_bytes", "Memory budget of this server, in bytes. It is 0 if disabled.", size
            ),
            Gauge("memory_charged_bytes", "Memory that counts against the budget, in bytes.", budget.used),
            Gauge(
                "contexts_waiting_for_memory",
                "Number of contexts that wait for memory on this server.",
                waiting,
            ),
        ]

    def _sleep_gauges(self) -> list[Gauge]:
        sleepers = self._registry.sleepers
        kept = sum(bool(controller.idleness.kept_awake_by) for controller in self._registry.owned())
        return [
            Gauge(
                "contexts_asleep",
                "Number of this server's contexts that are asleep. They are not counted as owned.",
                len(sleepers.asleep),
            ),
            Gauge("contexts_kept_awake", "Number of this server's idle contexts that cannot sleep.", kept),
            Gauge("wakings", "Number of times that this server has woken a context.", sleepers.wakings),
            Gauge(
                "waking_seconds",
                "Total time that this server has spent waking contexts, in seconds.",
                sleepers.waking_seconds,
            ),
        ]

    def _disk_gauges(self) -> list[Gauge]:
        store, own = self._writes.store_full, self._writes.server_dir_trouble is not None
        return [
            Gauge("checkpoint_store_full", "1 if the checkpoint store is full, otherwise 0.", float(store)),
            Gauge("server_dir_full", "1 if this server's directory is full, otherwise 0.", float(own)),
        ]

    def _store_failures(self) -> Counter[str]:
        counts = Counter(self._trouble())
        for controller in self._registry.owned():
            counts.update(controller.watch.store_trouble)
        return counts

    def _store_gauges(self) -> list[Gauge]:
        owned, counts = list(self._registry.owned()), self._store_failures()
        damaged = sum(len(controller.damage) for controller in owned)
        spoilt = sum(len((controller.watch.data or {}).get("damaged", ())) for controller in owned)
        return [
            Gauge(
                "checkpoint_damaged",
                "Number of damaged manifests that this server's contexts had to skip.",
                damaged,
            ),
            Gauge(
                "checkpoint_damaged_objects",
                "Number of named objects in this server's contexts whose data is known to be damaged.",
                spoilt,
            ),
            Gauge(
                "contexts_damaged",
                "Number of contexts in the cluster with checkpoint files that were reported as damaged.",
                len(self.damage.damaged),
            ),
            Gauge(
                "contexts_without_checkpoint",
                "Number of contexts in the cluster that cannot start, because their checkpoint is missing or too old.",
                len(self.damage.lost),
            ),
            *(
                Gauge(
                    f"checkpoint_trouble_{trouble.value.replace(' ', '_')}",
                    f"Number of failed checkpoint store calls by this server and its drivers (cause: {_CAUSES[trouble]}).",
                    counts[trouble.value],
                )
                for trouble in StoreFailure
            ),
        ]

    async def _without_sql(self) -> str | None:
        try:
            await self._store.find_jobs(JobQuery(1))
        except JobServerError as error:
            return error.message
        return None

    async def _without_files(self) -> str | None:
        if self._requesting is None or self._requesting.done():
            self._requesting = asyncio.create_task(self._check_files(), name="ask-checkpoint-store")
            self._requested_at = time.monotonic()
        try:
            return await asyncio.wait_for(shielded(self._requesting), LISTING_TIMEOUT)
        except TimeoutError:
            waited = time.monotonic() - self._requested_at
            return f"the checkpoint store has not responded for {waited:.0f} s; updates of named objects are delayed or fail"

    async def _check_files(self) -> str | None:
        try:
            await asyncio.to_thread(self._files.names, layout.DATA)
        except CheckpointError as error:
            return f"the checkpoint store is unavailable; updates of named objects fail ({error})"
        return None


class WriteProbe:
    """Periodically writes, reads and removes a test file in the checkpoint store, in a folder named after this server.

    It also refills the store's reserve, and checks that `server_dir` has free space. `failures` counts failed calls to the store.
    """

    def __init__(
        self,
        files: FileStore,
        me: str,
        clock: Callable[[], float] = time.monotonic,
        server_dir: Path | None = None,
        domain: str | None = None,
    ) -> None:
        self._domain = domain
        self._files = files
        self._folder = layout.probe_folder(me)
        self._clock = clock
        self._found: str | None = None
        self._begun: float | None = None
        self._duration = 0.0
        self._server_dir = server_dir
        self._checked_at, self._failures_seen = -math.inf, 0
        self._pause: asyncio.Task[None] | None = None
        self.failures: Callable[[], int] = int
        self.are_jobs_waiting: Callable[[], bool] = bool
        self.store_full = False
        self.server_dir_trouble: str | None = None

    def trouble(self) -> str | None:
        """Returns why the store is not writable, or None if it is writable or the first check has not finished."""
        begun = self._begun
        waited = 0.0 if begun is None else self._clock() - begun
        if waited > TEST_WRITE_TIMEOUT:
            return (
                f"a test write to the checkpoint store has been pending for {waited:.0f} "
                "s; updates of named objects are delayed or fail"
            )
        return self._found

    @property
    def is_slow(self) -> bool:
        """Whether the current or the last test write has been slow, or has failed although the store is not full."""
        waited = 0.0 if self._begun is None else self._clock() - self._begun
        return (self._found is not None and not self.store_full) or max(waited, self._duration) > SLOW_WRITE

    async def run(self) -> None:
        while True:
            try:
                await asyncio.to_thread(self._check_server_dir)
                if self._is_due():
                    await self.poll()
            except Exception:
                # Keep running: if this task exited, the store would be reported as healthy forever.
                log.exception("could not check whether the checkpoint store is writable")
            self._pause = asyncio.create_task(asyncio.sleep(TEST_WRITE_INTERVAL), name="pause-test-writes")
            try:
                await asyncio.wait([self._pause])
            finally:
                self._pause.cancel()

    def hurry(self) -> None:
        """Starts the next check now, because delayed work may be waiting for the store. S3 is not tested more often."""
        if self._pause and not self._is_billed and self._clock() - self._checked_at >= HURRIED_INTERVAL:
            self._pause.cancel()

    @property
    def _is_billed(self) -> bool:
        return self._files.url(self._folder).startswith("s3a:")

    def _is_due(self) -> bool:
        if self._found is not None:
            return True
        if self._domain is None and (self.is_slow or self.are_jobs_waiting() or not self._is_billed):
            return True
        before, self._failures_seen = self._failures_seen, self.failures()
        return before != self._failures_seen or self._clock() - self._checked_at >= QUIET_INTERVAL

    def _check_server_dir(self) -> None:
        if self._server_dir is None:
            return
        try:
            reserve.check_space(self._server_dir)
            self.server_dir_trouble = None
        except OSError as error:
            if error.errno in reserve.NO_SPACE and self.server_dir_trouble is None:
                self.server_dir_trouble = (
                    "the server's directory (server.dir) is full; drivers cannot start, and uploads and shuffles "
                    f"fail ({error.strerror})"
                )
                log.warning("%s", self.server_dir_trouble)

    async def poll(self) -> None:
        """Runs one check. It has no timeout, so it waits for as long as the store hangs."""
        before, began = self._found, self._clock()
        self._begun = began
        try:
            self._found = await asyncio.to_thread(self._try)
        finally:
            self._begun, self._checked_at = None, self._clock()
            self._duration = self._checked_at - began
        if self._found is not None and before is None:
            log.warning("%s%s", self._found, domain_phrase(self._domain))
        elif self._found is None and before is not None:
            log.info("the checkpoint store is writable again%s", domain_phrase(self._domain))

    def _try(self) -> str | None:
        path = f"{self._folder}/{uuid.uuid4().hex}"
        try:
            self._files.write_new(path, CONTENT)
            read = self._files.read(path)
            self._files.remove(self._folder)
            reserve.refill(self._files)
        except CheckpointError as error:
            self.store_full = isinstance(error, StoreUnavailable) and error.trouble is StoreFailure.FULL
            with contextlib.suppress(CheckpointError):  # if this fails, the next check cleans up
                self._files.remove(self._folder)
            cause = " because it is full" if self.store_full else ""
            return f"the checkpoint store is not writable{cause}; {_SO} ({error})"
        self.store_full = False
        if read != CONTENT:
            return f"the checkpoint store returned different data than was written; {_SO} or are corrupted"
        return None
