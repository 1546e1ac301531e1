"""Named DataFrames in the sessions of clients and of JVM jobs: `NAME`, `default.NAME` and `global_temp.NAME`.

Spark asks for each name when it needs it (`NamedTables.java`), so updates, removals and restores need no notice, and a listing
reads no data. A global view that a client makes or drops is a named DataFrame that is updated or removed. Its tables are
saved as those of Livy sessions are.
"""

from __future__ import annotations

import contextlib
import json
import threading
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from py4j.protocol import Py4JError
from pyspark.sql import DataFrame

from checkpoint.errors import CheckpointError
from jobserver.driver.cells.catalog import Catalog
from jobserver.driver.jobs.environment import JobNamedObjects
from jobserver.driver.jobs.orders import JobFailed
from jobserver.driver.jvm import java_classes
from jobserver.driver.objects.held import Held
from jobserver.driver.objects.named_objects import Registry
from jobserver.driver.spark.root import Spark
from jobserver.driver.spark.sessions import plan_of
from jobserver.driver.threads.jobthreads import RunningAttempt, work_for
from jobserver.driver.threads.unkillable import UnkillableThreads
from jobserver.model import ErrorInfo

FINDERS = 8
"""Threads that find DataFrames. One that is being restored, or made by its recipe, holds up its thread."""
JOB_KEY = "job "
"""Precedes the job group in the questions of JVM jobs."""


@dataclass(slots=True)
class _Busy:
    """A session while jobs run in it. `found`: the versions that they read, so that one query never reads two of a name."""

    attempts: list[RunningAttempt] = field(default_factory=list)
    found: dict[str, Held] = field(default_factory=dict)
    sharing: threading.Lock = field(default_factory=threading.Lock)


class Names:
    """Answers Spark's questions. `enter` lets the calling thread use Spark for an attempt.

    `jvm_attempts`: the attempts that run JVM code, by job group. A hot standby creates this before it has a registry.
    """

    def __init__(
        self,
        spark: Spark,
        registry: Callable[[], Registry],
        catalog: Callable[[], Catalog],
        enter: Callable[[RunningAttempt], None],
        jvm_attempts: Mapping[str, RunningAttempt],
    ) -> None:
        self._spark = spark
        self._registry = registry
        self._catalog = catalog
        self._enter = enter
        self._jvm_attempts = jvm_attempts
        self._global = spark.root.conf.get("spark.sql.globalTempDatabase")
        self.java = java_classes.new(
            spark.context, java_classes.compiled(spark.context, "NamedTables"), self._global
        )
        self.class_loader = self.java.getClass().getClassLoader()
        self._lock = threading.Lock()
        self._busy: dict[str, _Busy] = {}
        self._finders = UnkillableThreads("finder", FINDERS)
        threading.Thread(target=self._listen, name="names", daemon=True).start()

    def attach(self, java_session: Any, session: str) -> None:
        """Show the names to a Java session. `session`: as its operations name it. May be repeated. Raises CheckpointError."""
        self._catalog().use()
        state = java_session.sessionState()
        if self._catalog().warehouse is not None:
            state.conf().setConfString("spark.sql.warehouse.dir", self._catalog().warehouse)
        self.java.attach(java_session, state.catalog(), session)

    def save_tables(self) -> None:
        """Seal the tables and schemas that a write has made or dropped. Raises JobFailed."""
        try:
            self._catalog().save()
        except CheckpointError as error:
            text = f"The statement ran to its end, but the catalog could not be saved: {error}. The next write saves it."
            raise JobFailed(ErrorInfo(text, "NotSaved")) from error

    @contextlib.contextmanager
    def used_by(self, attempt: RunningAttempt, session: str) -> Iterator[None]:
        """Versions that the session reads in the block stay until the attempt ends. Then its global views become named data."""
        with self._lock:
            busy = self._busy.setdefault(session, _Busy())
            busy.attempts.append(attempt)
            busy.found = {}
        try:
            yield
            with busy.sharing:
                self._share(attempt, session)
        except Exception:
            # else the next operation would share the global views of this failed one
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
        changes, objects = views.changes(), JobNamedObjects(self._registry())
        for word, view in list(changes.items()):
            known = self._registry().frame_columns(word.lower())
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
        with contextlib.suppress(Py4JError):  # the JVM has ended, and so will the driver
            while True:
                question, session, what, word = json.loads(self.java.question())
                if what == "plan":
                    self._finders.submit(
                        partial(self._answer, question, partial(self._plan, session, word.lower()))
                    )
                elif what == "columns":
                    self._answer(question, partial(self._columns, word.lower()))
                else:
                    self._answer(question, self._names)

    def _answer(self, question: str, find: Callable[[], Any]) -> None:
        try:
            value, trouble = find(), None
        except Exception as error:  # noqa: BLE001
            # whatever it is, Spark waits for an answer; the client's query fails with this text
            value, trouble = None, str(error) or repr(error)
        self.java.answer(question, value, trouble)

    def _names(self) -> str:
        words = {name.lower() for name in self._registry().names()}
        return json.dumps([word for word in words if self._columns(word)])

    def _columns(self, word: str) -> str | None:
        known = self._registry().frame_columns(word)
        return known[1] if known else None

    def _plan(self, session: str, word: str) -> Any:
        if session.startswith(JOB_KEY):
            attempt = self._jvm_attempts.get(session.removeprefix(JOB_KEY))
            newest = self._find(word, [attempt] if attempt else [])
            return None if newest is None else plan_of(newest.value)
        with self._lock:
            busy = self._busy.get(session) or _Busy()
            found, attempts = busy.found, list(busy.attempts)
        held = found.get(word) or self._find(word, attempts)
        return None if held is None else plan_of(found.setdefault(word, held).value)

    def _find(self, word: str, attempts: list[RunningAttempt]) -> Held | None:
        """Spark does not tell for which of a session's jobs it asks: all of them count as users of the version."""
        if not attempts:
            return self._registry().find_frame(word)
        try:
            for attempt in attempts:
                work_for(attempt)
                held = self._registry().find_frame(word)
            return held
        finally:
            work_for(None)
