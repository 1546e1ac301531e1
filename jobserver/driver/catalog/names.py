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
from typing import Any

from py4j.protocol import Py4JError
from pyspark.sql import DataFrame

from checkpoint.errors import CheckpointError
from jobserver.driver.catalog.saved import Catalog
from jobserver.driver.catalog.statements import outline
from jobserver.driver.catalog.writes import NamedWrites
from jobserver.driver.jobs.environment import JobNamedObjects
from jobserver.driver.jvm import java_classes
from jobserver.driver.objects.held import LiveVersion
from jobserver.driver.objects.named_objects import Registry
from jobserver.driver.orders import JobFailed
from jobserver.driver.queries.inputs import ActiveInputs, confined_versions
from jobserver.driver.spark.root import Spark
from jobserver.driver.spark.sessions import plan_of
from jobserver.driver.threads.jobthreads import (
    RunningAttempt,
    attempt_in,
    running_attempts,
    was_killed,
    work_for,
)
from jobserver.model import ErrorInfo
from jobserver.pyspark_compat import handles

JOB_KEY = "job "
"""Each catalog lookup from the JVM carries a caller ID: either a client session's ID, or a string that begins with this prefix.

The prefix is followed by a comma-separated list of the calling thread's Spark properties. One property may hold the job group.
"""
NO_JOB = JOB_KEY + "null,null,null,null"
"""The caller ID of the driver's own threads, such as the thread that restores the catalog."""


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
        self._inputs: ActiveInputs
        self._catalog: Catalog
        self._writes: NamedWrites
        self._serving = False
        self._global: str
        self.java: Any
        self._lock = threading.Lock()
        self._busy: dict[str, _ActiveSession] = {}

    def install(self) -> None:
        """Add the `NamedTables` extension to Spark and start answering its lookups. Call this before the driver's first query."""
        spark = self._spark
        self._global = spark.root.conf.get("spark.sql.globalTempDatabase")
        self.java = java_classes.new(spark.context, "NamedTables", self._global)
        self.java.install(spark.java.scala_context, handles.java_session(spark.root).extensions())
        threading.Thread(target=self._listen, name="names", daemon=True).start()

    def serve(self, registry: Registry, inputs: ActiveInputs, catalog: Catalog, writes: NamedWrites) -> None:
        """Start serving lookups from `registry` and `catalog`. Before this call, only a replica's queries find anything."""
        self._registry, self._inputs, self._catalog, self._writes = registry, inputs, catalog, writes
        self._serving = True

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

    def remarks(self, name: str) -> str | None:
        """Describes a materialized view or a streaming table. None for any other name."""
        return self._writes.statements.remarks(name.lower())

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
                request, requester, what, word = json.loads(self.java.question())
                word = word if what == "parse" else word.lower()
                respond = partial(self._respond, request, requester, what, word)
                if self._may_wait(requester, what, word):
                    # Use a new thread: lookups that wait for a DataFrame's rebuild could fill a pool and block the rebuild.
                    threading.Thread(target=respond, name="finder", daemon=True).start()
                else:
                    respond()

    def _may_wait(self, requester: str, what: str, word: str) -> bool:
        if not self._serving:
            return False
        if what.startswith("table "):
            return True
        if what == "created":
            return any(attempt.streams.checkpointed for attempt in self._readers(requester)[0])
        return what in ("plan", "write", "parse") or (what == "create" and not self._catalog.in_use)

    def _respond(self, request: str, requester: str, what: str, word: str) -> None:
        try:
            value, trouble = self._response(requester, what, word), None
        except Exception as error:  # noqa: BLE001 - Spark waits for a response, so send every error; the query then fails
            value, trouble = type(error).__name__, str(error) or repr(error)
        finally:
            work_for(None)
        self.java.answer(request, value, trouble)

    def _response(self, requester: str, what: str, word: str) -> Any:
        if what == "names":
            words = {name.lower() for name in self._registry.names()} if self._serving else ()
            return json.dumps([word for word in words if self._registry.frame_columns(word)])
        if (
            what in ("schema", "plan", "columns")
            and (confined := confined_versions(self._readers(requester)[0])) is not None
        ):
            held = confined.get(word)
            return held and (held.schema if what == "schema" else plan_of(held.value))
        if not self._serving:
            return None
        if what == "parse":
            return outline(word)
        if what.startswith("table "):
            self._before_access(requester, what, word)
            return None
        if what == "schema":
            known = self._registry.frame_columns(word)
            return known[1] if known else None
        attempts, found = self._readers(requester)
        if what == "write":
            self._write(requester, word, found)
            return None
        if what in ("plan", "columns"):
            if version := self._inputs.for_spark(word, attempts, found, may_block=what == "plan"):
                return plan_of(version.value)
            known = self._registry.frame_columns(word) if what == "columns" else None
            return known[1] if known else None
        if what == "updating":
            return any(self._registry.is_updated_by(word, attempt) for attempt in attempts) or None
        return None if requester == NO_JOB else self._note_use(what, attempts)

    def _before_access(self, requester: str, what: str, table: str) -> None:
        if (checksums := self._catalog.checksums) is None:
            return
        if what == "table read":
            checksums.before_read(table)
            return
        checksums.before_write(table, deletes=what == "table overwrite")
        for attempt in self._readers(requester)[0]:
            attempt.uses_catalog = True  # a write by path does not use the catalog

    def _write(self, requester: str, request_id: str, found: dict[str, LiveVersion]) -> None:
        """Execute a write to a named DataFrame. The request identifies its attempt, because a session may run several at once."""
        if (request := self._writes.find(request_id)) is None:
            return
        attempt = next(iter(self._readers(request.job())[0]), None)
        if attempt is None and was_killed(request.job().removeprefix(JOB_KEY).split(",")):
            raise RuntimeError(f"the job was killed before its rows were written to {request.name()}")
        if attempt is None and request.statement() is not None:
            # Spark Connect's threads do not name their attempt. All operations of a session have the same user.
            attempt = next(iter(self._readers(requester)[0]), None)
        work_for(attempt)
        try:
            self._writes.serve(request, attempt if requester.startswith(JOB_KEY) else None)
        finally:
            found.pop(request.name(), None)  # so that the later statements of a script read the new version
            for word, held in list(found.items()):
                if held.record is not None and held.record.definition is not None:
                    found.pop(word, None)  # the write may have changed a source of this view

    def _note_use(self, what: str, attempts: list[RunningAttempt]) -> str | None:
        """Mark `attempts` as having used the catalog, so that the catalog is saved when they end.

        If `attempts` is empty, the lookup came from a pooled thread whose job is unknown. All running attempts are then marked.
        """
        if (
            what == "use" and self._catalog.damage is not None
        ):  # otherwise, the tables would seem not to exist
            raise RuntimeError(self._catalog.damage)
        for attempt in attempts or running_attempts():
            attempt.uses_catalog = True
        if what == "created" and any(attempt.streams.checkpointed for attempt in attempts):
            self._catalog.save()
        if what == "create":
            self._catalog.use()
            return json.dumps(self._catalog.moved) if self._catalog.moved else None
        return None

    def _readers(self, requester: str) -> tuple[list[RunningAttempt], dict[str, LiveVersion]]:
        """Returns the attempts that the ID `requester` may stand for, and the DataFrame versions that they have looked up."""
        if requester.startswith(JOB_KEY):
            attempt = attempt_in(requester.removeprefix(JOB_KEY).split(","))
            if attempt is None:
                return [], {}
            return [attempt], {} if attempt.query.frames is None else attempt.query.frames
        with self._lock:
            busy = self._busy.get(requester) or _ActiveSession()
            return list(busy.attempts), busy.found
