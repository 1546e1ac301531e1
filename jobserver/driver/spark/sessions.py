"""The sessions of SQL jobs, and the one that all jobs share in contexts of old clients.

A job gets temporary views and settings of its own, a shared cache, and named DataFrames as tables. Only the first use takes a
Java session from the pool and prepares the calling thread.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from pyspark.sql import DataFrame, SparkSession

from jobserver.driver.job_process.statements import paths_in, words_in
from jobserver.driver.spark.root import Spark, prepare_thread
from jobserver.driver.spark.session_pool import PooledSession, SessionPool
from jobserver.driver.threads.jobthreads import RunningAttempt, entered, set_entered
from jobserver.model.context_factories import factory_of
from jobserver.model.launch_spec import flatten

_OWN = frozenset({"_sc", "_jsc", "_jvm", "_jsparkSession", "_conf", "_catalog"}) | {
    name for name, value in vars(SparkSession).items() if isinstance(value, cached_property)
}
"""Attributes that a job's session does not copy from the root session: `conf` and others would still be the root's. Spark 3.5
keeps them in fields after their first use, Spark 4 in cached properties."""
_KEEPING_WORDS = frozenset({"add", "jar", "jars", "file", "files", "archive", "archives"})
"""Words of SQL statements that may leave something in a session that cannot be found: ADD JAR and the like."""
_PLAN, _VIEWS = "_jobserver_plan", "_jobserver_views"
"""The attributes in which a shared DataFrame keeps its plan, and its views by their names."""

FindFrame = Callable[[str], tuple[str, DataFrame] | None]
"""Returns the version and the shared DataFrame of a named object, by its name in lower case."""


@dataclass(frozen=True, slots=True)
class SharedSession:
    """The Java session that all jobs of a context share, in contexts of old clients.

    `mirrored`: the versions of the named objects that have a view in it, by the view's name. A thread that changes such a view
    holds `changing`; otherwise a job could put back the version that it found before an update.
    """

    java: Any
    mirrored: dict[str, str] = field(default_factory=dict)
    changing: AbstractContextManager[Any] = field(default_factory=threading.Lock)

    def view_is_a_jobs(self, name: str) -> None:
        """Note that a job has made a view of that name itself: it does not show a named object any more."""
        self.mirrored.pop(name.strip("`").lower(), None)


def shared_session(settings: Mapping[str, Any], spark: Spark) -> SharedSession | None:
    """The session that all jobs of a context with these settings share; None if each job has its own."""
    return None if factory_of(dict(flatten(settings))) is None else SharedSession(spark.new_session())


class JobSession(SparkSession):  # type: ignore[misc]
    """A job's session. Its first use takes a Java session; the first use in each thread prepares that thread."""

    def __init__(
        self,
        spark: Spark,
        attempt: RunningAttempt,
        pool: SessionPool,
        names: NamesInSql,
        shared: SharedSession | None = None,
    ) -> None:
        self.__dict__.update({key: value for key, value in spark.root.__dict__.items() if key not in _OWN})
        self._spark = spark
        self._attempt = attempt
        self._pool = pool
        self._names = names
        self._java_session: Any = shared.java if shared else None
        self._pooled: PooledSession | None = None
        self._traced = False
        self._mirrored: dict[str, str] = shared.mirrored if shared else {}
        self._changing = shared.changing if shared else nullcontext()

    @property
    def _jsparkSession(self) -> Any:
        self._enter()
        return self._java_session

    @property
    def _sc(self) -> Any:
        self._enter()
        return self._spark.context

    @property
    def _jsc(self) -> Any:
        self._enter()
        return self._spark.context._jsc

    @property
    def _jvm(self) -> Any:
        return self._spark.context._jvm

    def _enter(self) -> None:
        """Prepare the calling thread, once for each job."""
        if self._java_session is None:
            self._pooled = self._pool.take()
            self._java_session = self._pooled.java
        if entered() is not self._attempt:
            reusable = None if self._pooled is None else self._pooled.reusable
            prepare_thread(self._spark, self._attempt, threading.get_ident(), self._java_session, reusable)
            set_entered(self._attempt)

    def sql(self, sqlQuery: str, *args: Any, **kwargs: Any) -> DataFrame:
        """As SparkSession.sql. Named DataFrames that the text mentions are there as views of the same name."""
        words = words_in(sqlQuery)
        self.mirror(words)
        self._traced = self._traced or not words.isdisjoint(_KEEPING_WORDS)
        added = paths_in(sqlQuery)
        self._spark.added.check(added)
        answer = super().sql(sqlQuery, *args, **kwargs)
        self._spark.added.note(added)
        return answer

    def leave(self, *, again: bool) -> Callable[[], None]:
        """Detach the Java session, because the job has ended. `again`: nothing of the job can still use it.

        Returns a function that gives the Java session back to the pool, which then checks it. Call it when nobody waits for the
        job any more.
        """
        pooled = self._pooled
        if pooled is None or not again or self._traced:
            return _nothing
        views, self._mirrored = self._mirrored, {}
        self._pooled, self._java_session = None, None
        return lambda: self._pool.give_back(pooled, views)

    def mirror(self, words: Iterable[str]) -> None:
        """Make views of the named DataFrames that these words mean, and remove those of objects that are gone."""
        for word in words:
            found = self._names.find(word)
            if (found[0] if found else None) != self._mirrored.get(word):
                with self._changing:
                    self._mirror_newest(word)

    def _mirror_newest(self, word: str) -> None:
        found = self._names.find(word)
        if found is not None and self._mirrored.get(word) != found[0]:
            self._show(word, found[1])
            self._mirrored[word] = found[0]
        elif found is None and self._mirrored.pop(word, None) is not None:
            self.catalog.dropTempView(word)  # in a shared session, later jobs must not find a removed object

    def _show(self, word: str, shared: DataFrame) -> None:
        """Make the view. That costs as much as a small query, so later sessions get the one that the first has made."""
        views = vars(shared).setdefault(_VIEWS, {})
        if word in views:
            self._jsparkSession.sessionState().catalog().createTempView(word, views[word], True)
            return
        self._adopted(shared).createOrReplaceTempView(f"`{word}`")
        if self._pooled is not None:  # in a shared session a job may have replaced it meanwhile
            views[word] = self._jsparkSession.sessionState().catalog().getRawTempView(word).get()

    def _adopted(self, shared: DataFrame) -> DataFrame:
        """A DataFrame of this session with the plan of a shared one, and so with its cache."""
        return DataFrame(self._spark.java.rows_of(self._jsparkSession, plan_of(shared)), self)


def plan_of(shared: DataFrame) -> Any:
    """The analyzed plan of a shared DataFrame. The JVM is asked once; then the DataFrame keeps it."""
    known = vars(shared).get(_PLAN)
    if known is None:
        known = vars(shared)[_PLAN] = shared._jdf.queryExecution().analyzed()
    return known


def _nothing() -> None:
    pass


class NamesInSql:
    """Finds named DataFrames by words of an SQL text. `find` is replaced as soon as the driver has named objects."""

    def __init__(self, find: FindFrame = lambda _word: None) -> None:
        self.find = find
