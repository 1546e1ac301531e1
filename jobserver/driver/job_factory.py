"""Creates runnable jobs from the owner's run requests, and connects them to the services of the driver's context."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from checkpoint.errors import Missing
from checkpoint.manifest import Kind
from jobserver.driver.accelerator.accelerator import Accelerator
from jobserver.driver.catalog.names import Names
from jobserver.driver.catalog.statements import Origin, Statements
from jobserver.driver.catalog.writes import NamedWrites
from jobserver.driver.code.uploads import Source, Uploads
from jobserver.driver.config import DriverConfig
from jobserver.driver.ingest.job import StreamJob
from jobserver.driver.ingest.tables import StreamingTables
from jobserver.driver.jobs.applications import as_script
from jobserver.driver.jobs.environment import JobNamedObjects, recipe_of, sealer
from jobserver.driver.jobs.jar_jobs import JarJobs
from jobserver.driver.jobs.jvm_requests import JvmServices
from jobserver.driver.jobs.load_jobs import LoadJobs, loaded_name
from jobserver.driver.jobs.processes import JobProcess, JobProcesses
from jobserver.driver.jobs.python_jobs import PythonJobs, facts_of
from jobserver.driver.jobs.rebuilding import ProcessRebuilder, Rebuilds
from jobserver.driver.jobs.refresh_jobs import RefreshJob
from jobserver.driver.jobs.requests import Requests, RequestServices
from jobserver.driver.jobs.streaming import StreamingJobs
from jobserver.driver.objects.exchange import SESSION, Exchange, JavaRdd
from jobserver.driver.objects.journal import ContextFolder, Journal
from jobserver.driver.objects.jvm_storage import JvmObjectStorage
from jobserver.driver.objects.named_objects import Registry
from jobserver.driver.objects.progress import JobProgress
from jobserver.driver.objects.segments import SegmentPool
from jobserver.driver.objects.storage import SparkObjectStorage
from jobserver.driver.orders import RunnableJob, RunOrder
from jobserver.driver.queries import query_check
from jobserver.driver.queries.inputs import ActiveInputs, ReplicaInputs
from jobserver.driver.queries.router import QueryRouter
from jobserver.driver.queries.sql_jobs import result_cache_memory
from jobserver.driver.replica.replica import Replica
from jobserver.driver.result_cache.eligibility import EligibilityCheck
from jobserver.driver.sessions.endpoints import Endpoints
from jobserver.driver.sessions.livy import Sessions
from jobserver.driver.spark import session_upkeep, unsaved
from jobserver.driver.spark.root import Spark, prepare_thread
from jobserver.driver.spark.session_pool import SessionPool
from jobserver.driver.spark.sessions import JobSession, shared_session
from jobserver.driver.spark.shipping import Shipping
from jobserver.driver.threads.jobthreads import RunningAttempt, entered, set_entered
from jobserver.driver.threads.unkillable import UnkillableThreads
from jobserver.driver.views.spark_plans import SparkViewEngine
from jobserver.driver.views.views import Views
from jobserver.job_process.channel import Channel
from jobserver.model import BinaryType
from jobserver.model.applications import APPLICATION
from jobserver.model.cells import CELL, CLOSING
from jobserver.model.contexts.launch_spec import LOCAL
from jobserver.model.derived import STREAM_JOB, DerivedKind
from jobserver.model.derived_statements import Refresh
from jobserver.model.loads import LOAD
from jobserver.model.operations import ENDPOINTS
from jobserver.model.refreshes import REFRESH_JOB
from jobserver.pyspark_compat import handles
from sparkjobserver.api import JobEnvironment

_SCALA_API = "scala api"
"""The key under which the processes of Livy sessions find the JVM's ApiRuntime object."""


@dataclass(frozen=True, slots=True)
class ActiveContext:
    """The context that the driver serves.

    * The callback `epoch` returns the driver's current epoch. The callback `report` stores an attempt's progress report.
    * `shared` is the Java session that all jobs of the context share, or None if each job has its own.
    """

    registry: Registry
    journal: Journal | None
    epoch: Callable[[], int]
    report: Callable[[RunningAttempt, float | None, str], None]
    shared: Any = None

    @property
    def folder(self) -> ContextFolder | None:
        """The folder with the context's data, or None if it has no checkpoint."""
        return self.journal.folder if self.journal else None


class JobFactory:
    """Creates jobs and holds the services that they share.

    `stored` reads an upload from the checkpoint store. `data_file` returns the local path of a data file.
    """

    def __init__(
        self,
        config: DriverConfig,
        spark: Spark,
        pool: SessionPool,
        sealers: UnkillableThreads,
        stored: Callable[[str], bytes],
        data_file: Callable[[str], str],
    ) -> None:
        self._config = config
        self._spark = spark
        self._pool = pool
        self._sealers = sealers
        self._stored = stored
        self._data_file = data_file
        self._served: ActiveContext | None = None
        self.replica: Replica | None = None
        self.sessions: Sessions
        self.statements: Statements
        self.names = Names(spark, self._enter)
        self.accelerator = Accelerator(spark, config, lambda *query: self.queries.is_repeatable(*query))
        self._segments = SegmentPool()
        self._eligibility = EligibilityCheck(spark)
        self.queries: QueryRouter = QueryRouter(
            self.accelerator.shapes, self._eligibility, self._sql_session, config.result_limit
        )
        self.endpoints = Endpoints(spark, self.names, config.result_limit, self.queries)
        self.kinds: dict[str, Callable[[RunningAttempt, RunOrder], RunnableJob]] = {}
        """Maps the main class of each built-in job to its factory. Built-in jobs have neither uploaded code nor a SQL query."""
        self.kinds |= dict.fromkeys(ENDPOINTS, self.endpoints.job)
        self.kinds[REFRESH_JOB] = lambda attempt, order: RefreshJob(
            self.served.registry, order, partial(self._refresh_view, attempt)
        )
        self.streaming = StreamingJobs()
        settings, values = dict(spark.context.getConf().getAll()), config.dir / "values"
        self.processes = JobProcesses(spark, values, settings, self._respond)
        self.exchange = Exchange(spark, lambda: self.processes.places, values)
        self.uploads = Uploads(config.dir / "code", Shipping(spark, config.dir / "shipped").ship, stored)
        self._python = PythonJobs(self.uploads, self.processes, config.result_limit, config.orphan_timeout)
        services = JvmServices(
            spark, lambda: self.served.registry, lambda: self.processes.places, self.exchange.share, data_file, {},
            self._checkpoint, config.orphan_timeout,
        )  # fmt: skip
        self._jars = JarJobs(spark, config, stored, services)
        self._loads = LoadJobs(config.dir / LOCAL)
        self._services = RequestServices(
            self.exchange, self.processes, spark.added, self._enter, self.code_folder,
            self._checkpoint, self._scala, self._loads.running,
        )  # fmt: skip

    @property
    def served(self) -> ActiveContext:
        """The active context. Jobs run only in an active driver."""
        assert self._served is not None
        return self._served

    @property
    def registry(self) -> Registry | None:
        """The named objects of the active context, or None until the activation."""
        return None if self._served is None else self._served.registry

    def prepare(self) -> None:
        """In the background, start a spare job process and load the result cache's eligibility check, for the first jobs."""
        self.processes.prepare()
        self._sealers.submit(self._eligibility.load)

    def serve(self, served: ActiveContext, settings: Mapping[str, Any]) -> None:
        """Start serving a context. `settings` are those that the context has now."""
        shared = shared_session(settings, self._spark)
        self.statements = Statements(served.registry, served.journal)
        served.registry.removing = self.statements.removing
        self.statements.kinds[DerivedKind.VIEW] = Views(
            served.registry, SparkViewEngine(self._spark, served.folder)
        )
        tables = self.statements.kinds[DerivedKind.TABLE] = StreamingTables(
            self._spark, served.registry, served.folder
        )
        self.kinds[STREAM_JOB] = partial(StreamJob, tables, self._checkpoint)
        self._served = ActiveContext(served.registry, served.journal, served.epoch, served.report, shared)
        self._python.context = facts_of(settings, "" if shared is None else SESSION)
        self._jars.scopes.configure(json.dumps(settings))
        self.sessions = Sessions(
            self._config,
            self._spark,
            self.processes,
            served.registry,
            served.journal,
            self._python.context.paths,
            self.accelerator,
        )
        writes = NamedWrites(self._spark, served.registry, served.folder, self.streaming, self.statements)
        self.sessions.catalog.table_access = self.names.java.tableAccess()
        served.registry.integrity.on_reports = self.sessions.catalog.notice
        self.inputs = ActiveInputs(served.registry, served.journal, shares_session=shared is not None)
        self.names.serve(served.registry, self.inputs, self.sessions.catalog, writes)
        if self.replica is not None:
            self.names.forget_tables()
        self.kinds |= {CELL: self.sessions.cell, CLOSING: self.sessions.closing}
        self.accelerator.on_spark_read = served.registry.fill_deferred_cache
        if cleanup := served.registry.cleanup:
            cleanup.plan_caches = [self.queries.forget_outdated_plans]
        self.queries.serve(self.inputs, served.folder, result_cache_memory(settings) if shared is None else 0)

    def replicate(self, replica: Replica, settings: Mapping[str, Any]) -> None:
        """Lets this hot standby run queries. Its result cache stays valid after an activation."""
        self.queries.serve(ReplicaInputs(replica.pin), replica.folder, result_cache_memory(settings))
        self.replica = replica
        self._sealers.submit(partial(query_check.load, self._spark.context))
        self._sealers.submit(self._eligibility.load)

    def storage(self, folder: ContextFolder | None) -> JvmObjectStorage:
        return JvmObjectStorage(
            SparkObjectStorage(
                self._spark, self.exchange, folder, self._sealers, self.accelerator, self._segments
            ),
            self._jars,
        )

    def rebuilds(self, left: Callable[[RunningAttempt], None]) -> Rebuilds:
        """Create the component that rebuilds named objects. `left` is called after each rebuild to release its resources."""
        return Rebuilds(
            ProcessRebuilder(self._python, self._config.driver_id, left, self._data_file), JobNamedObjects
        )

    def job(self, attempt: RunningAttempt, order: RunOrder) -> RunnableJob:
        """Load the requested job, or start it in its process. Raises LoadRefused."""
        self.queries.admit(attempt, order)
        if order.manifest is not None:
            return (
                self.queries.sql_job(attempt, order, order.sql)
                if order.sql
                else self.endpoints.job(attempt, order)
            )
        if self.sessions.catalog_waits:
            self.sessions.restore_catalog()
        if not order.binaries and order.main_class in self.kinds:
            return self.kinds[order.main_class](attempt, order)
        return self.sessions.saving_catalog(self._ordinary_job(attempt, order), attempt, order)

    def _ordinary_job(self, attempt: RunningAttempt, order: RunOrder) -> RunnableJob:
        served = self.served
        if served.shared is not None:
            session_upkeep.refresh(self._spark, served.shared)
        if order.sql is not None:
            return self.queries.sql_job(attempt, order, order.sql)
        if not order.binaries and order.main_class.startswith(APPLICATION):
            order = as_script(order, self._config, self._spark)
        if any(binary.type is BinaryType.JAR for binary in order.binaries):
            program = self._jars.as_program(order)
            if program is None:
                return self._jars.job(attempt, order, served.shared)
            order = program
        if served.shared is not None:
            self.exchange.share_session(served.shared)
        env = self._environment(attempt, order)
        if not order.binaries and order.main_class == LOAD:
            attempt.leaving.append(lambda: self.accelerator.expect(loaded_name(order)))
            attempt.appends_once = True  # records the append, whatever the job's retry settings are
            appended = bool(served.journal and served.journal.appended_by(order.ref.job_id))
            details = {"limit": self._config.load_limit, "appended": appended}
            return self._loads.job(
                order, served.folder, partial(self._python.begin_load, order, attempt, env, details)
            )
        return self._python.begin(order, attempt, env)

    def unsaved(self) -> list[str]:
        """Describe the state that jobs have created and that would be lost if this driver stopped. Makes blocking JVM calls."""
        registry, shared = self.served.registry, self.served.shared
        held = [one for name in registry.names() if (one := registry.held(name))]
        frames = [one.value for one in held if one.kind == Kind.DATAFRAME]
        frames += [each.frame for one in held if one.record and one.record.segments for each in one.segments]
        rdds = [one.value.java for one in held if isinstance(one.value, JavaRdd)]
        unkept = [one.name for one in held if not one.options.kept]
        return [
            *unsaved.phrases({"named objects with strategy none": unkept}),
            *(() if shared is None else unsaved.in_session(self._spark, shared)),
            *unsaved.in_catalog(self._spark, self._config.dir, self.sessions.saved_catalog()),
            *unsaved.phrases({"unsaved variables of Livy sessions": self.sessions.unsaved()}),
            *unsaved.in_caches(self._spark, frames, rdds, self._jars.cached_datasets()),
        ]

    def code_folder(self, source: Source) -> Path:
        """The folder with an upload's code. Raises RuntimeError if the upload is no longer stored, and may raise LoadRefused."""
        try:
            return self.uploads.provide(source, partial(self._stored, source.digest)).folder
        except Missing as error:
            text = f"a stored object requires the code of binary {source.digest}, which is no longer stored"
            raise RuntimeError(text) from error

    def _refresh_view(self, attempt: RunningAttempt, name: str) -> bool:
        views = self.statements.kinds.get(DerivedKind.VIEW)
        if views is None or views.describe(name) is None:
            return False
        self._enter(attempt)
        origin = Origin(handles.java_session(self._spark.root), attempt.ref.job_id, attempt)
        views.refresh(Refresh(DerivedKind.VIEW, name), origin)
        return True

    def _sql_session(self, attempt: RunningAttempt) -> JobSession:
        session = attempt.session = JobSession(
            self._spark, attempt, self._pool, self._served and self._served.shared
        )
        return session

    def _environment(self, attempt: RunningAttempt, order: RunOrder) -> JobEnvironment:
        ref, served, recipe = attempt.ref, self.served, recipe_of(order)
        progress = JobProgress(
            ref, served.journal, partial(served.report, attempt), self.storage(served.folder).others,
            lambda path: served.registry.hold(path, ref), partial(self.sessions.save_catalog, attempt),
        )  # fmt: skip
        return JobEnvironment(
            ref.job_id, JobNamedObjects(served.registry, recipe), None, attempt=ref.attempt, epoch=served.epoch(),
            progress=progress, sealer=sealer(ref, progress, served.registry, recipe), data_files=self._data_file,
        )  # fmt: skip

    # Requests from the processes of Python jobs (`RequestServices` in `jobs/requests.py`)

    def _respond(self, process: JobProcess, channel: Channel) -> None:
        Requests(self._services, process, channel).serve()

    def _enter(self, attempt: RunningAttempt) -> None:
        """Prepare the calling thread to make Spark calls on behalf of an attempt that runs in a job process."""
        if entered() is not attempt:
            root = handles.java_session(self._spark.root)
            prepare_thread(self._spark, attempt, threading.get_ident(), root, None)
            set_entered(attempt)

    def _checkpoint(self, attempt: RunningAttempt, name: str) -> str:
        return self.streaming.checkpoint(attempt, self.served.folder, name)

    def _scala(self, attempt: RunningAttempt) -> str:
        self._jars.register(attempt)
        self.processes.places.share(_SCALA_API, self._jars.scopes.api)
        return _SCALA_API
