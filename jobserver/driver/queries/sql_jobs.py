"""Runs SQL queries as jobs, in a driver thread and without uploaded code. Reuses a result while the data is unchanged."""

from __future__ import annotations

import json
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

from pyspark.errors import AnalysisException, IllegalArgumentException, ParseException
from pyspark.sql import DataFrame

from jobserver.driver.accelerator import values
from jobserver.driver.accelerator.literals import Args
from jobserver.driver.accelerator.shapes import ShapedQuery
from jobserver.driver.queries.query_check import restricted_sql
from jobserver.driver.result_cache.entries import CacheKey, ResultCache
from jobserver.driver.result_cache.hit_counts import MAX_WARM_UP_DURATION, HitCounts
from jobserver.driver.threads.jobthreads import RunningAttempt, current
from jobserver.model import ALL_ROWS, ResultFormat, SqlQuery
from jobserver.model.access.table_names import Tables
from jobserver.model.contexts.settings import ContextSettings
from jobserver.pyspark_compat import handles
from jobserver.results.frames import Produced, json_head, json_result, rows_of


class SqlJob:
    """A job that runs one SQL statement. Implements `orders.RunnableJob` and `shapes.Statement`.

    It calls `session()` to get its Spark session. Commands such as CREATE VIEW already take effect in `validate`, because Spark
    runs them eagerly. If `tables` is given, it restricts the statement instead of the query's own grant.
    """

    converter = staticmethod(values.for_rest)

    def __init__(
        self,
        session: Callable[[], Any],
        query: SqlQuery,
        form: ResultFormat,
        result_limit: int,
        shaped: ShapedQuery | None = None,
        tables: Tables | None = None,
    ) -> None:
        self._tables = tables or query.tables
        self._shaped = shaped
        self.row_limit = -1 if query.limit == ALL_ROWS else query.limit + 1
        self.on_analyzed: Callable[[Any], None] = lambda frame: None
        """Gets the statement's Java DataFrame. A command has run by then."""
        self._session = session
        self._query = query
        self._form = form
        self._result_limit = result_limit
        self._frame: Any = None
        self._plans: Any = None

    def validate(self) -> list[str]:
        """Analyze the statement, and return any syntax error or unresolved name as a problem."""
        try:
            if not (self._shaped and self._shaped.is_valid):
                self._analyzed()
        except (ParseException, AnalysisException, IllegalArgumentException) as error:
            return [str(error).partition(";\n'")[0].strip()]
        return []

    def run(self) -> Produced:
        most = None if self._query.limit == ALL_ROWS else self._query.limit
        if self._shaped is not None and (result := self._shaped.run(self)) is not None:
            return json_result(*result, self._result_limit, most)
        frame = self._analyzed()
        return rows_of(frame, self._form, self._result_limit, most, frame.sparkSession.take)

    def plans(self) -> Any:
        if self._plans is None:
            self._plans = self.original().queryExecution()
        return self._plans

    def is_alone(self) -> bool:
        """Only a job with a session of its own gets to the result cache."""
        return True

    def original(self) -> Any:
        return handles.java_frame(self._analyzed())

    def analyze(self, text: str, args: Args) -> Any:
        return handles.java_frame(self._sql(self._analyzed().sparkSession, text, args))

    def head(self) -> str:
        return json_head(self._analyzed())

    def _analyzed(self) -> Any:
        if self._frame is None:
            session, attempt = self._session(), current()
            execute = partial(self._sql, session, self._query.text, json.loads(self._query.args))
            tracked = attempt.tracked if attempt else None
            self._frame = tracked.run(execute, lambda: session.range(0).select()) if tracked else execute()
            self.on_analyzed(handles.java_frame(self._frame))
        return self._frame

    def _sql(self, session: Any, text: str, args: Args) -> Any:
        if (tables := self._tables) is None:
            return session.sql(text, args=args or None)
        return DataFrame(
            restricted_sql(session.sparkContext, handles.java_session(session), text, args, tables), session
        )


@dataclass(frozen=True, slots=True)
class ResultCaching:
    """The result cache and its helpers, shared by a context's queries. `is_repeatable` is as in `QueryRouter`."""

    results: ResultCache
    is_repeatable: Callable[[str, Any], bool]
    hit_counts: HitCounts


class CacheableQuery(Protocol):
    """A SQL job or a JDBC query. Methods raise Spark's errors."""

    def plans(self) -> Any:
        """The query's QueryExecution."""

    def run(self) -> Produced:
        """Computes the result."""

    def is_alone(self) -> bool:
        """Whether no other statement has run in its session so far. Such a statement could change the settings."""


class CachedQuery:
    """A query that bypasses Spark if its result is cached. Create it before Spark analyzes the query.

    `is_planned` means that the query's shape has a plan, and does not read the clock. `written` means that Spark reads all
    versions from checkpoint files. Only then is the plan kept for standby warm-ups, as other plans could hold rows in memory.
    """

    def __init__(
        self,
        job: CacheableQuery,
        cache_key: CacheKey,
        attempt: RunningAttempt,
        caching: ResultCaching,
        *,
        is_planned: bool,
        written: bool,
    ) -> None:
        attempt.query.record_cache_key(cache_key.versions)
        self._is_planned = is_planned
        self._job = job
        self._cache_key = cache_key
        self._attempt = attempt
        self._caching = caching
        self._written = written
        self.is_known = caching.results.contains(cache_key, attempt)
        """Whether the result is cached or being computed. The query is then valid."""

    def run(self) -> Produced:
        """Return the cached result if there is one. Otherwise, run the query and cache its result if it is eligible."""
        caching, query = self._caching, self._cache_key.query
        if not (self.is_known or self._is_planned or self._is_cacheable()):
            return self._job.run()
        began = time.monotonic()
        produced = caching.results.get_or_compute(
            self._cache_key, self._attempt, self._job.run, self._matches_key
        )
        if self._attempt.query.cached:
            caching.hit_counts.reused(query)
        elif (
            self._written
            and not self._attempt.query.shaped
            and time.monotonic() - began < MAX_WARM_UP_DURATION
        ):
            caching.hit_counts.ran(query, self._job.plans().analyzed(), self._cache_key.versions)
        return produced

    def _is_cacheable(self) -> bool:
        is_repeatable = self._caching.is_repeatable(self._cache_key.query.text, self._job.plans())
        return is_repeatable and self._matches_key()

    def _matches_key(self) -> bool:
        return self._job.is_alone() and not self._attempt.query.has_read_others


@dataclass(frozen=True, slots=True)
class CachedSqlJob:
    """A SQL job that runs through the result cache. Implements `orders.RunnableJob`."""

    job: SqlJob
    cached: CachedQuery

    def validate(self) -> list[str]:
        return [] if self.cached.is_known else self.job.validate()

    def run(self) -> Produced:
        return self.cached.run()


def result_cache_memory(settings: Mapping[str, Any]) -> int:
    """The size of the result cache of a context with these settings, in bytes."""
    return ContextSettings.stored(settings).reuse_memory
