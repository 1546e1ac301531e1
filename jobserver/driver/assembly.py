"""Creates and connects the parts of an active context. This is on the path of every failover, so it restores no data."""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial

from checkpoint.base import Base
from checkpoint.errors import CheckpointError
from checkpoint.follow import resume
from checkpoint.writer import CheckpointWriter
from jobserver.driver.active_context import ActiveContext
from jobserver.driver.binding import BindingRefused
from jobserver.driver.catalog.inventory import Inventory
from jobserver.driver.catalog.relative_paths import RelativePaths
from jobserver.driver.catalog.saved import Catalog
from jobserver.driver.catalog.statements import Statements
from jobserver.driver.catalog.table_edits import TableEdits
from jobserver.driver.catalog.writes import NamedWrites
from jobserver.driver.ingest.tables import StreamingTables
from jobserver.driver.job_services import JobServices
from jobserver.driver.jobs.environment import JobNamedObjects
from jobserver.driver.jobs.python_jobs import facts_of
from jobserver.driver.jobs.rebuilding import ProcessRebuilder, Rebuilds
from jobserver.driver.jvm import java_classes
from jobserver.driver.objects.assembly import ObjectParts, assemble_objects
from jobserver.driver.objects.undo import Undo
from jobserver.driver.queries.inputs import ActiveInputs
from jobserver.driver.queries.planned_inserts import PlannedInserts
from jobserver.driver.queries.sql_jobs import result_cache_memory
from jobserver.driver.runtime import Runtime
from jobserver.driver.sessions.livy import Sessions
from jobserver.driver.spark.sessions import shared_session
from jobserver.driver.standby.following import Standby
from jobserver.driver.storage.exchange import SESSION
from jobserver.driver.storage.hooks import CommitHooks, RegistryHooks
from jobserver.driver.storage.journal import Journal
from jobserver.driver.storage.late_writes import AsyncLimits
from jobserver.driver.views.column_changes import check_views
from jobserver.driver.views.spark_plans import SparkViewEngine
from jobserver.driver.views.views import Views
from jobserver.model.contexts.settings import ContextSettings
from jobserver.model.derived import DerivedKind
from jobserver.model.messages.requests import Activate
from jobserver.model.protocol import Refused
from jobserver.pyspark_compat import handles


def assemble_context(
    runtime: Runtime,
    request: Activate,
    follower: Standby | None,
    services: JobServices,
    superseded: Callable[[int], None],
) -> ActiveContext:
    """Makes `runtime` serve a context, with the objects in the manifest `request.base`. Raises BindingRefused.

    `follower` has the objects that this driver restored as a hot standby. `superseded` gets each higher epoch that is found.
    Where two parts need each other, the first gets a lambda that refers to the second. Nothing runs until all exist.
    """
    config, spark, settings = runtime.config, runtime.spark, request.context.settings
    journal = _open_journal(runtime, request, follower, superseded, lambda: parts.commit_hooks)
    folder = journal.folder if journal else None
    runtime.accelerator.configure(settings)
    runtime.caches.is_on = request.fill_caches
    hooks = RegistryHooks(
        catch_up_view=lambda name: views.catch_up(name),
        compute_view=lambda stored: views.compute(stored),
        keep_expired=lambda *expired: views.histories.keeping(*expired),
        recompute_view=lambda name: views.start_recompute(name),
        removing=lambda name: statements.removing(name),
        damage_reported=lambda reports: catalog.notice(reports),
        forget_outdated_plans=runtime.queries.forget_outdated_plans,
        copy_to_file_table=lambda live, record: edits.copy_to_file_table(
            live, record, runtime.names.forget_tables
        ),
    )
    rebuilder = ProcessRebuilder(runtime.python, config.driver_id, services.rebuilt, runtime.store.data_file)
    parts: ObjectParts = assemble_objects(
        runtime.storage(folder), journal, hooks, runtime.sealers, runtime.background, follower.end() if follower else None,
        limits=AsyncLimits(config.async_interval, config.async_max_lag),
        most=config.object_limit,
        rebuild=Rebuilds(rebuilder, JobNamedObjects) if journal else None,
        fill_caches=request.fill_caches,
        jobs_run=lambda: bool(services.runner.running),
    )  # fmt: skip
    registry, commits, derived, tables = parts.registry, parts.commits, parts.derived, parts.tables
    shared = shared_session(settings, spark)
    inputs = ActiveInputs(registry, derived, journal, shares_session=shared is not None)
    engine = SparkViewEngine(
        spark,
        folder,
        runtime.accelerator,
        lambda: sessions.restore_catalog() if sessions.catalog_waits else None,
    )
    views: Views = Views(registry, derived, parts.rewrites, engine)
    check_columns = partial(check_views, derived, engine)
    streaming = StreamingTables(
        spark, registry, commits, derived, tables, parts.rewrites, folder, views, check_columns
    )
    statements: Statements = Statements(
        registry, derived, tables.alter, journal, {DerivedKind.VIEW: views, DerivedKind.TABLE: streaming}
    )
    facts = runtime.python.context = facts_of(settings, "" if shared is None else SESSION)
    runtime.jars.scopes.configure(json.dumps(settings))
    catalog: Catalog = Catalog(spark, config.dir, journal, registry, derived, runtime.names.java)
    sessions: Sessions = Sessions(
        config, spark, runtime.processes, registry, journal, catalog, facts.paths, runtime.accelerator
    )
    context = runtime.context = ActiveContext(
        journal, parts, inputs, views, streaming, statements, sessions, shared
    )

    undo = (
        Undo(registry, commits, parts.turns, tables, derived, journal, views.erase_computed)
        if journal
        else None
    )
    edits: TableEdits = TableEdits(spark, registry, tables, catalog, undo, check_columns, statements)
    writes = NamedWrites(
        spark, registry, commits, parts.appends, tables, folder, runtime.streaming, statements, edits
    )
    runtime.names.relative_paths = RelativePaths(config.dir, journal)
    runtime.names.inventory = Inventory(
        lambda: java_classes.new(
            spark.context, "JdbcCatalog", handles.java_session(spark.root).sessionState()
        ),
        registry,
        statements.describe,
        lambda: services.stream_monitor.report[0],
    )
    runtime.names.serve(
        registry,
        parts.job_records,
        inputs,
        catalog,
        writes,
        journal,
        ContextSettings.stored(settings).stored_partitions,
    )
    if runtime.replica is not None:
        runtime.names.forget_tables()
    # In a shared session, other jobs could change what a query means, so no result is cached.
    runtime.queries.serve(inputs, folder, result_cache_memory(settings) if shared is None else 0)
    runtime.queries.inserts = PlannedInserts(spark, registry, parts.small_appends) if shared is None else None
    parts.start()
    return context


def _open_journal(
    runtime: Runtime,
    request: Activate,
    follower: Standby | None,
    superseded: Callable[[int], None],
    hooks: Callable[[], CommitHooks],
) -> Journal | None:
    files, context_id, keys = runtime.store.open(), request.context.id, runtime.store.keys
    if files is None or request.base is None:
        return None
    try:
        loaded = resume(files, context_id, follower.known if follower else Base(None), request.base, keys)
    except CheckpointError as error:
        raise BindingRefused(Refused.FAILED, f"manifest {request.base} cannot be loaded: {error}") from error
    writer = CheckpointWriter(files, context_id, request.epoch, request.token, loaded, keys)
    own = ContextSettings.stored(request.context.settings)
    user = runtime.config.proxy_user
    return Journal(
        files,
        context_id,
        writer,
        superseded,
        hooks,
        keys,
        user,
        has_replicas=own.replicas > 0,
        undo_period=own.undo_period,
    )
