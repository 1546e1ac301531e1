"""Assembles the parts of a driver, and activates it for a context. `commands.py` passes requests on to these parts."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

from checkpoint import driver_logs
from checkpoint.base import Base
from checkpoint.errors import CheckpointError
from checkpoint.follow import resume
from checkpoint.writer import CheckpointWriter
from jobserver.driver import binding, s3a
from jobserver.driver.binding import BindingRefused
from jobserver.driver.config import DriverConfig
from jobserver.driver.hot_standby import HotStandby
from jobserver.driver.job_factory import ActiveContext, JobFactory
from jobserver.driver.job_services import JobServices
from jobserver.driver.jvm.yielding import DriverPriority
from jobserver.driver.lifetime import Lifetime
from jobserver.driver.listener import Connection
from jobserver.driver.log_saver import LogSaver
from jobserver.driver.masking import SECRETS
from jobserver.driver.objects.journal import Journal
from jobserver.driver.objects.late_writes import AsyncLimits
from jobserver.driver.objects.named_objects import Registry
from jobserver.driver.ownership import Ownership
from jobserver.driver.spark import stored_rows, unsaved
from jobserver.driver.spark.root import Spark
from jobserver.driver.spark.session_pool import SessionPool
from jobserver.driver.standby.query_warm_up import QueryWarmUp
from jobserver.driver.standby.recorded_queries import QueryNotes
from jobserver.driver.store_access import StoreAccess
from jobserver.driver.threads.unkillable import UnkillableThreads
from jobserver.model.contexts.settings import ContextSettings
from jobserver.model.messages.events import ExitReport, HigherEpoch
from jobserver.model.messages.replies import ReasonsToStay
from jobserver.model.messages.requests import Activate
from jobserver.model.protocol import Refused
from jobserver.pyspark_compat import handles

log = logging.getLogger(__name__)

SEALERS = 8
"""The number of background threads for checkpoint store operations."""


class Driver:
    """Everything in a driver process except its sockets and its shutdown, which the callback `end` requests."""

    def __init__(
        self,
        config: DriverConfig,
        spark: Spark,
        lifetime: Lifetime,
        priority: DriverPriority,
        end: Callable[[str], None],
        pool_size: int = 4,
    ) -> None:
        self.config = config
        self.spark = spark
        self.end = end
        self._priority = priority
        self._sealers = UnkillableThreads("sealer", SEALERS)
        self._background = UnkillableThreads("background", 2)
        self._pool = SessionPool(spark, pool_size)
        self.ownership = Ownership(lifetime)
        self.store = StoreAccess(config)
        lock = config.archive_dir / "rehearsal.lock" if config.archive_dir else None
        self.warm_up = QueryWarmUp(spark, config.dir, lock, rounds=config.rehearsal_rounds)
        self.warm_up.warmed = self._warmed
        self.jobs = JobFactory(
            config, spark, self._pool, self._sealers, self.store.binary, self.store.data_file
        )
        self.services = JobServices(
            config, spark, self.ownership, self.store, self.jobs, self._background, end
        )
        self.standby = HotStandby(
            config, spark, self.ownership, self.store, self.jobs, self.warm_up, priority, self._background
        )

    def install_extensions(self) -> None:
        """Add the driver's extensions and listeners to Spark. Call it before the first query and the first job process."""
        self.jobs.names.install()
        self.jobs.accelerator.install()
        stored_rows.install_segment_caches(self.spark.root)
        self._pool.start()
        self.services.install()

    def connect_store(self) -> None:
        """Connect to an S3 checkpoint store in the background. Raises BrokenConfig if Spark has no connector for it."""
        if self.config.s3 is not None and (files := self.store.open()) is not None:
            s3a.connect(files, handles.jvm(self.spark.context), handles.java_context(self.spark.context))

    def _warmed(self) -> None:
        """Called after the initial warm-up. Uses the idle time to prepare Spark sessions and a job process for the first jobs."""
        self._priority.idle()
        self._pool.prepare()
        self.jobs.prepare()

    def activate(self, connection: Connection, request: Activate, reply: Callable[[], None]) -> None:
        """Becomes the driver of a context, with the objects in the manifest `request.base`. Raises BindingRefused."""
        context, ownership = request.context, self.ownership
        self._priority.activated()
        self.warm_up.end()
        with ownership.changing:
            new = binding.activate(ownership.binding, context, request.epoch, request.token)
            SECRETS.add(context.settings)
            journal = self._open_journal(request)
            self.jobs.accelerator.configure(context.settings)
            registry = self._registry(journal, fill_caches=request.fill_caches)
            served = ActiveContext(registry, journal, self._epoch, self.services.report_progress)
            self.jobs.serve(served, context.settings)
            ownership.become_active(connection, new, journal, reply)
        self._start_background_work(request, served)
        log.info(
            "activated for context %s with epoch %d from manifest %s", context.id, request.epoch, request.base
        )

    def _epoch(self) -> int:
        return self.ownership.binding.epoch

    def _open_journal(self, request: Activate) -> Journal | None:
        files, context_id, keys = self.store.open(), request.context.id, self.store.keys
        if files is None or request.base is None:
            return None
        try:
            known = self.standby.follower.known if self.standby.follower else Base(None)
            loaded = resume(files, context_id, known, request.base, keys)
        except CheckpointError as error:
            raise BindingRefused(
                Refused.FAILED, f"manifest {request.base} cannot be loaded: {error}"
            ) from error
        writer = CheckpointWriter(files, context_id, request.epoch, request.token, loaded, keys)
        has_replicas = ContextSettings.stored(request.context.settings).replicas > 0
        return Journal(
            files,
            context_id,
            writer,
            self._superseded,
            keys,
            self.config.proxy_user,
            has_replicas=has_replicas,
        )

    def _superseded(self, epoch: int) -> None:
        self.ownership.send(HigherEpoch(epoch))

    def _registry(self, journal: Journal | None, *, fill_caches: bool) -> Registry:
        return Registry(
            self.jobs.storage(journal.folder if journal else None),
            journal,
            self._sealers,
            self._background,
            self.standby.follower.end() if self.standby.follower else None,
            limits=AsyncLimits(self.config.async_interval, self.config.async_max_lag),
            most=self.config.object_limit,
            rebuild=self.jobs.rebuilds(self.services.rebuilt) if journal else None,
            fill_caches=fill_caches,
            jobs_run=lambda: bool(self.services.runner.running),
        )

    def _start_background_work(self, request: Activate, served: ActiveContext) -> None:
        origin = driver_logs.Origin(
            request.context.id, request.epoch, self.config.driver_id, self.config.reached_at
        )
        LogSaver(self.store.files, origin, self.config.dir).start()
        if served.registry.cleanup is not None:
            served.registry.cleanup.after_drop()
        self.spark.executors.claim(request.replaces, self.ownership.later_epoch_began)
        if served.folder is not None:
            served.registry.integrity.follow(
                lambda seconds: stored_rows.next_failed_folder(self.spark.root, seconds)
            )
            QueryNotes(
                self.spark, served.folder, self._epoch, self.store.keys, self.jobs.uploads.sources
            ).begin(self.jobs.queries.hit_counts, self.jobs.accelerator.loaded_names)

    def data(self) -> dict[str, Any] | None:
        """Statistics about the named objects and the result cache. None while the driver has no context."""
        if self.jobs.registry is None:
            return None
        caches = {
            "answers": self.jobs.queries.result_cache_summary(),
            "accelerator": self.jobs.accelerator.summary(),
        }
        return {**self.jobs.registry.summary(), **caches}

    def rest(self, limit: float) -> ReasonsToStay:
        """Checkpoints pending object updates and deletes old checkpoints. Returns any reasons why the context must not sleep."""
        # List unfinished work before saving. Otherwise, an object completed between the two steps would not be saved or listed.
        going_on = {
            "named objects that are being built": self.jobs.served.registry.being_built(),
            "streaming queries": unsaved.streams(self.spark),
            "jobs whose output is not stored yet": self.services.logs.unstored(),
        }
        sealed = self.jobs.served.registry.rest(limit)
        unsealed = [] if sealed else ["named object updates that are not checkpointed yet"]
        return ReasonsToStay((*unsaved.phrases(going_on), *unsealed), tuple(self.jobs.unsaved()))

    def last_word(self, why: str, heap_full: bool) -> None:
        """Sends the owner the reason why this driver is exiting.

        If the heap ran out while caches were being filled, a flag in the message tells the next driver not to fill its caches.
        The flag is not stored in the checkpoint, because it would be permanent there and every takeover would have to read it.
        """
        filling = any(
            each is not None and each.fills_caches for each in (self.jobs.registry, self.standby.follower)
        )
        self.ownership.send(ExitReport(why, fill_caches=not (heap_full and filling)))
