"""Exposes named DataFrames in the catalog of every session, as `NAME`, `default.NAME` and `global_temp.NAME`.

Spark looks up each name on demand (`NamedTables.java`), so the driver need not tell Spark about changes. Listing the names
reads no data. If a JDBC or Spark Connect client creates or drops a global view, the named DataFrame is updated or removed.
"""

from __future__ import annotations

import contextlib
import json
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import Any, assert_never

from py4j.protocol import Py4JError
from pyspark.sql import DataFrame

from checkpoint.errors import CheckpointError
from jobserver.driver.catalog import entries, information_schema, requests, table_source, time_travel
from jobserver.driver.catalog.foreign_tables import ForeignTables, UnknownContext
from jobserver.driver.catalog.inventory import Inventory
from jobserver.driver.catalog.relative_paths import RelativePaths
from jobserver.driver.catalog.requests import Caller, Request
from jobserver.driver.catalog.saved import Catalog
from jobserver.driver.catalog.statements import outline
from jobserver.driver.catalog.writes import NamedWrites
from jobserver.driver.jobs.environment import JobNamedObjects
from jobserver.driver.jvm import java_classes
from jobserver.driver.objects.named_objects import Registry
from jobserver.driver.orders import JobFailed
from jobserver.driver.queries.inputs import ActiveInputs, confined_definition, confined_versions
from jobserver.driver.spark.root import Spark
from jobserver.driver.spark.sessions import plan_of
from jobserver.driver.storage.journal import Journal
from jobserver.driver.storage.live_version import LiveVersion
from jobserver.driver.storage.pins import LookupThread
from jobserver.driver.storage.versions import is_computed
from jobserver.driver.tables.job_records import JobRecords
from jobserver.driver.threads.jobthreads import (
    RunningAttempt,
    attempt_in,
    running_attempts,
    was_killed,
    work_for,
)
from jobserver.model import ErrorInfo
from jobserver.model.derived import StatementRefused
from jobserver.pyspark_compat import handles

_NEVER_WAITING = (
    requests.Description
    | requests.Definitions
    | requests.GetSchema
    | requests.GetColumns
    | requests.GetOffset
    | requests.IsUpdating
    | requests.GetLeftOver
    | requests.UseCatalog
    | requests.Warn
)
"""The requests that the listening thread answers itself."""


@dataclass(slots=True)
class _ActiveSession:
    """A client session that has running jobs.

    `found` caches the version that each name resolved to, so that a query never sees two versions of the same DataFrame.
    """

    attempts: list[RunningAttempt] = field(default_factory=list)
    found: dict[str, LiveVersion] = field(default_factory=dict)
    sharing: threading.Lock = field(default_factory=threading.Lock)


class Names:
    """Serves Spark's catalog lookups. `enter` prepares the calling thread to use Spark for an attempt."""

    def __init__(self, spark: Spark, enter: Callable[[RunningAttempt], None]) -> None:
        self._spark = spark
        self._enter = enter
        self._registry: Registry
        self._job_records: JobRecords
        self._inputs: ActiveInputs
        self._catalog: Catalog
        self._writes: NamedWrites
        self._journal: Journal | None
        self.relative_paths: RelativePaths
        self.foreign_tables: ForeignTables
        self.inventory: Inventory
        self._serving = False
        self._global: str
        self.java: Any
        self._requests: Any
        self._lock = threading.Lock()
        self._busy: dict[str, _ActiveSession] = {}

    def install(self) -> None:
        """Add the `NamedTables` extension to Spark and start answering its lookups. Call this before the driver's first query."""
        spark = self._spark
        self._global = spark.root.conf.get("spark.sql.globalTempDatabase")
        self.java = java_classes.new(spark.context, "NamedTables", self._global)
        self.java.install(spark.java.scala_context, handles.java_session(spark.root).extensions())
        self._requests = self.java.requests()
        LookupThread(target=self._listen, name="names", daemon=True).start()

    def serve(
        self,
        registry: Registry,
        job_records: JobRecords,
        inputs: ActiveInputs,
        catalog: Catalog,
        writes: NamedWrites,
        journal: Journal | None,
        stores_layouts: bool,
    ) -> None:
        """Start serving lookups from `registry` and `catalog`. Before this call, only a replica's queries find anything."""
        self._registry, self._inputs, self._catalog, self._writes = registry, inputs, catalog, writes
        self._job_records, self._journal = job_records, journal
        self._serving = True
        self.java.activate(stores_layouts)

    def forget_tables(self) -> None:
        """Discards what a replica has learned about the catalog's tables."""
        self.java.forgetTables()

    def attach(self, java_session: Any, session: str) -> None:
        """Link a JVM SparkSession to the client session with the ID `session`. Idempotent. Raises CheckpointError."""
        if self._serving:
            self._catalog.use()
        self.java.attach(java_session, java_session.sessionState().catalog(), session)

    def relocated(self, state: Any) -> Any:
        """A client session's JSON state, with its URLs rewritten if this context is a copy of another one."""
        return self._catalog.relocation.rewrite_json(state) if self._serving else state

    def save_tables(self) -> None:
        """Save the catalog to the checkpoint after a statement has created or dropped tables or schemas. Raises JobFailed."""
        try:
            self._catalog.save()
        except CheckpointError as error:
            text = (
                f"The statement completed, but the catalog could not be saved: {error}. It will be saved with the "
                "next write."
            )
            raise JobFailed(ErrorInfo(text, "NotSaved")) from error

    @contextlib.contextmanager
    def used_by(self, attempt: RunningAttempt, session: str) -> Iterator[None]:
        """Run the `with` block as an operation of a client session.

        The DataFrame versions that the block reads are retained until the attempt ends. If the block succeeds, the global views
        that it created are stored as named objects.
        """
        with self._lock:
            busy = self._busy.setdefault(session, _ActiveSession())
            busy.attempts.append(attempt)
            busy.found = {}
        try:
            yield
            with busy.sharing:
                self._share(attempt, session)
        except Exception:
            # Discard the failed operation's global views. Otherwise, the next operation would store them as named objects.
            if busy.attempts == [attempt] and (views := self.java.changed(session)):
                views.changes().clear()
            raise
        finally:
            with self._lock:
                busy.attempts.remove(attempt)
                busy.found = {}
                if not busy.attempts:
                    del self._busy[session]

    def _share(self, attempt: RunningAttempt, session: str) -> None:
        if (views := self.java.changed(session)) is None:
            return
        self._enter(attempt)
        changes, objects = views.changes(), JobNamedObjects(self._registry)
        for word, view in list(changes.items()):
            known = self._registry.frame_columns(word.lower())
            try:
                if view.isDefined():
                    rows = views.session().table(f"{self._global}.`{word.replace('`', '``')}`")
                    build = partial(DataFrame, rows, self._spark.root)
                    objects.update(known[0] if known else word, build, strategy="materialize")
                elif known:
                    objects.destroy(known[0])
            finally:
                changes.remove(word, view)

    def _listen(self) -> None:
        with contextlib.suppress(Py4JError):  # the JVM has exited, so the driver will exit too
            while True:
                request_id, caller, request = requests.decode(self._requests.next())
                respond = partial(self._respond, request_id, caller, request)
                if self._serving and self._may_wait(caller, request):
                    # Use a new thread: lookups that wait for a DataFrame's rebuild could fill a pool and block the rebuild.
                    threading.Thread(target=respond, name="finder", daemon=True).start()
                else:
                    respond()

    def _may_wait(self, caller: Caller, request: Request) -> bool:
        match request:
            case requests.AfterCreate():
                return any(attempt.streams.checkpointed for attempt in self._readers(caller)[0])
            case requests.BeforeStatement(is_stored):
                return not is_stored
            case requests.BeforeCreate():
                return not self._catalog.in_use
            case _:
                return not isinstance(request, _NEVER_WAITING)

    def _respond(self, request_id: str, caller: Caller, request: Request) -> None:
        try:
            value = self._response(caller, request)
        except Exception as error:  # noqa: BLE001 - Spark waits for a response, so send every error; the query then fails
            self._requests.fail(request_id, type(error).__name__, str(error) or repr(error))
        else:
            self._requests.respond(request_id, value)
        finally:
            work_for(None)

    def _response(self, caller: Caller, request: Request) -> Any:
        attempts, found = self._readers(caller)
        match request:
            case requests.ListNames() | requests.GetEntry() | requests.HasObject():
                return self._describe(request, attempts, found)
            case requests.GetSchema() | requests.GetPlan() | requests.GetColumns():
                return self._look_up(request, attempts, found)
            case requests.GetDefinition(name):
                return confined_definition(attempts, name)
            case requests.Warn(text):
                for attempt in attempts:
                    attempt.warn(text)
                return None
            case requests.GetForeignTable() if not self._serving:
                raise UnknownContext("A replica cannot read a table of another context.")
            case requests.GetVersion():
                if not self._serving or any(one.restricted or one.query.on_replica for one in attempts):
                    raise StatementRefused("The access level query does not allow time travel.")
                return time_travel.plan(self._spark, self._registry, self._journal, request)
            case requests.GetInformation():
                return self._information(request, caller, attempts)
            case _ if not self._serving:
                return None
            case requests.DefinitionsChanged(changes):
                return self._catalog.note_definitions(json.loads(changes))
            case requests.GetOffset() | requests.GetBatch():
                if isinstance(request, requests.GetBatch):
                    self._job_records.record_stream_read(request.name)
                return table_source.respond(self._spark, self._registry, request)
            case requests.GetForeignTable():
                return self.foreign_tables.find(request, attempts, caller.session)
            case requests.IsUpdating(name):
                return any(self._registry.is_updated_by(name, attempt) for attempt in attempts)
            case requests.GetLeftOver(name):
                job = next((one.ref for one in attempts if one.records_tables), None)
                return job and self._job_records.left_over(name, job)
            case requests.ParseStatement(text):
                return outline(text)
            case requests.BeforeStatement(is_stored):
                return any(one.tracked and one.tracked.admit(is_stored=is_stored) for one in attempts)
            case requests.Write(key):
                return self._write(caller, key, found)
            case requests.UseCatalog() | requests.BeforeCreate() | requests.AfterCreate():
                return None if caller == requests.DRIVER else self._note_use(request, attempts)
            case requests.BeforeTableRead() | requests.BeforeTableWrite():
                return self._before_access(request, attempts)
            case requests.BeforeRelativeWrite():
                return self.relative_paths.before_write(attempts[0], request) if attempts else None
            case requests.AwaitFence() | requests.SaveCatalog():
                saves = isinstance(request, requests.SaveCatalog)
                return self._catalog.save() if saves else self._catalog.await_fence()
            case _:
                assert_never(request)

    def _describe(
        self, request: requests.Description, attempts: list[RunningAttempt], found: dict[str, LiveVersion]
    ) -> str | bool | None:
        if isinstance(request, requests.ListNames):
            return json.dumps(
                entries.names_in(self._registry, request.schema, tables=request.tables)
                if self._serving
                else []
            )
        if (confined := confined_versions(attempts)) is not None or not self._serving:
            version = (confined or {}).get(request.name)
            return None if version is None else entries.entry(version.record, None)
        known = self._registry.frame_columns(request.name)
        if isinstance(request, requests.HasObject):
            return known is not None or self._registry.show(request.name) is not None
        if known is None:  # a query keeps the versions that it has pinned
            return entries.entry(found[request.name].record, None) if request.name in found else None
        return entries.entry(self._registry.record(known[0]), self._journal if request.files else None)

    def _look_up(
        self, request: requests.FrameLookup, attempts: list[RunningAttempt], found: dict[str, LiveVersion]
    ) -> Any:
        name, only_schema = request.name, isinstance(request, requests.GetSchema)
        if (confined := confined_versions(attempts)) is not None:
            version = confined.get(name)
            return version and (version.schema if only_schema else _plan_for(attempts, version))
        if not self._serving:
            return None
        needs_plan = isinstance(request, requests.GetPlan)
        if not only_schema and (
            version := self._inputs.for_spark(name, attempts, found, may_block=needs_plan)
        ):
            return _plan_for(attempts, version)
        known = None if needs_plan else self._registry.frame_columns(name)
        return known[1] if known else None

    def _information(
        self, request: requests.GetInformation, caller: Caller, attempts: list[RunningAttempt]
    ) -> str | None:
        if not self._serving or confined_versions(attempts) is not None:
            raise RuntimeError("A replica cannot read information_schema.")
        if not request.rows:
            return information_schema.columns_of(request.name)
        if not attempts and caller.session is None:  # the grants would be unknown
            raise RuntimeError("Only a running job or statement can read information_schema.")
        self._catalog.use()
        return information_schema.rows_of(request.name, self.inventory, attempts)

    def _before_access(self, request: requests.TableAccess, attempts: list[RunningAttempt]) -> None:
        if (checksums := self._catalog.checksums) is None:
            return
        if isinstance(request, requests.BeforeTableRead):
            checksums.before_read(request.name)
            return
        checksums.before_write(request.name, deletes=request.deletes)
        for attempt in attempts:
            attempt.uses_catalog = True  # a write by path does not use the catalog

    def _write(self, caller: Caller, key: str, found: dict[str, LiveVersion]) -> None:
        """Execute a write to a named DataFrame. The request identifies its attempt, because a session may run several at once."""
        if (request := self._writes.find(key)) is None:
            return
        job = Caller.parse(request.job())
        attempt = next(iter(self._readers(job)[0]), None)
        if attempt is None and was_killed(job.groups):
            raise RuntimeError(f"the job was killed before its rows were written to {request.name()}")
        if attempt is None and request.statement() is not None:
            # Spark Connect's threads do not name their attempt. All operations of a session have the same user.
            attempt = next(iter(self._readers(caller)[0]), None)
        work_for(attempt)
        try:
            self._writes.serve(request, attempt if caller.session is None else None, found.clear)
        finally:
            if attempt is not None:
                attempt.query.forget_foreign_tables()  # a context can also read its own tables in that way
            found.pop(request.name(), None)  # so that the later statements of a script read the new version
            for lower_name, version in list(found.items()):
                if is_computed(version) or (version.record and version.record.definition):
                    found.pop(lower_name, None)  # the write may have changed a source of this view

    def _note_use(self, request: requests.CatalogUse, attempts: list[RunningAttempt]) -> str | None:
        """Mark `attempts` as having used the catalog, so that the catalog is saved when they end.

        If `attempts` is empty, the lookup came from a pooled thread whose job is unknown. All running attempts are then marked.
        """
        if isinstance(request, requests.UseCatalog) and self._catalog.damage is not None:
            raise RuntimeError(self._catalog.damage)  # otherwise, the tables would seem not to exist
        for attempt in attempts or running_attempts():
            attempt.uses_catalog = True
        if isinstance(request, requests.AfterCreate) and any(
            attempt.streams.checkpointed for attempt in attempts
        ):
            self._catalog.save()
        if isinstance(request, requests.BeforeCreate):
            self._catalog.use()
            return json.dumps(self._catalog.moved) if self._catalog.moved else None
        return None

    def _readers(self, caller: Caller) -> tuple[list[RunningAttempt], dict[str, LiveVersion]]:
        """Returns the attempts that `caller` may stand for, and the DataFrame versions that they have looked up."""
        if caller.session is None:
            attempt = attempt_in(caller.groups)
            if attempt is None:
                return [], {}
            return [attempt], {} if attempt.query.frames is None else attempt.query.frames
        with self._lock:
            busy = self._busy.get(caller.session) or _ActiveSession()
            return list(busy.attempts), busy.found


def _plan_for(attempts: list[RunningAttempt], version: LiveVersion) -> Any:
    for attempt in attempts:
        attempt.query.record_lookup(version.serial)
    return plan_of(version.value)
