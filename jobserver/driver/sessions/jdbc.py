"""Runs the statements and metadata calls of JDBC connections. `jobserver/model/jdbc.py` defines their input and result.

This endpoint has no port: servers implement the protocol, and the rows are the job's result, which outlives the driver. Each job
carries the state of its connection, so the Spark sessions here are only a cache.
"""

from __future__ import annotations

import contextlib
import json
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain
from typing import Any

from pyspark.sql import DataFrame

from jobserver.driver.accelerator import values
from jobserver.driver.accelerator.literals import Args
from jobserver.driver.accelerator.shapes import ShapedQuery
from jobserver.driver.catalog.names import Names
from jobserver.driver.jvm import java_classes
from jobserver.driver.orders import JobFailed
from jobserver.driver.queries.planned_inserts import Insert
from jobserver.driver.queries.query_check import check_session
from jobserver.driver.queries.router import QueryRouter
from jobserver.driver.sessions.jdbc_metadata import catalog_listing, detailed_listing, listing
from jobserver.driver.sessions.jdbc_session import JdbcSession
from jobserver.driver.sessions.session_cache import SessionCache
from jobserver.driver.sessions.state import SPARK_ERRORS, without_plan
from jobserver.driver.spark import session_upkeep
from jobserver.driver.spark.root import Spark, prepare_thread
from jobserver.driver.threads.jobthreads import RunningAttempt, set_entered
from jobserver.job_process.loading import error_info
from jobserver.model import ALL_ROWS, ErrorInfo, ResultFormat
from jobserver.model.clients import dbapi
from jobserver.model.jdbc import first_line, within_limit
from jobserver.model.jobs.operations import Operation
from jobserver.model.session_state import MAX_STATE_SIZE, loss_report
from jobserver.model.sql.effects import Effect
from jobserver.model.sql.names import schema_in
from jobserver.pyspark_compat import executions, handles
from jobserver.results.frames import Columns, rows_of

KEPT_SESSIONS = 128
"""The maximum number of cached sessions. An evicted session is recreated from its connection's state."""
_LISTING = "catalog listing"
"""The key of the session that lists the catalog for clients without a cached session."""
ON_REPLICA = "replica "
"""The prefix of the key of a session that a replica has created."""
_encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


@dataclass(slots=True)
class JdbcQuery:
    """Implements `shapes.Statement` and `sql_jobs.CacheableQuery`.

    `enter` prepares the calling thread to use the session, and `rows_of` computes the result of a Java DataFrame.
    """

    session: JdbcSession
    operation: Operation
    enter: Callable[[], None]
    is_alone: Callable[[], bool]
    rows_of: Callable[[Any], Iterator[str]]
    result_limit: int
    shaped: ShapedQuery | None
    frame: Any = None
    row_limit: int = -1

    converter = staticmethod(values.for_jdbc)

    def run(self) -> Iterator[str]:
        if self.shaped is not None and (result := self.shaped.run(self)) is not None:
            return text_of(*result, self.result_limit)
        return self.rows_of(self.original())

    def plans(self) -> Any:
        return self.original().queryExecution()

    def original(self) -> Any:
        if self.frame is None:
            self.enter()
            self.frame = self.session.sql(self.operation.text, self.operation.tables)
        return self.frame

    def analyze(self, text: str, args: Args) -> Any:
        tables = self.operation.tables
        return self.session.java.sql(text) if tables is None else self.session.sql(text, tables)

    def head(self) -> str:
        """Called last. Raises ValueError if another statement may have changed the session's settings during the planning."""
        if not self.is_alone():
            raise ValueError("the session has run another statement at the same time")
        return first_line({"schema": json.loads(self.session.catalog.columns(self.frame))})


class JdbcEndpoint:
    """Runs the operations of JDBC connections. Thread-safe. Results are truncated at `result_limit` bytes."""

    def __init__(self, spark: Spark, names: Names, result_limit: int, queries: QueryRouter) -> None:
        self._queries = queries
        self._result_limit = result_limit
        self._spark = spark
        self._names = names
        self._user = handles.jvm(
            spark.context
        ).org.apache.spark.sql.catalyst.CurrentUserContext.CURRENT_USER()
        self._sessions: SessionCache[JdbcSession] = SessionCache(
            KEPT_SESSIONS, lambda session: session_upkeep.release(spark, session.java)
        )

    @property
    def port(self) -> int:
        """Always raises ValueError, because the JDBC endpoint has no port."""
        raise ValueError("the JDBC endpoint has no port")

    def respond(self, request: dict[str, Any]) -> dict[str, Any] | None:
        """Handle a request from a server: `close` evicts a cached session, and `tables`, `columns` and `keywords` list those."""
        if request["do"] == "keywords":
            util = handles.jvm(self._spark.context).org.apache.spark.sql.catalyst.util
            return {"keywords": util.SQLKeywordUtils.keywords().mkString(",")}
        if request["do"] == "close":
            self._sessions.drop(request["session"])
            self._sessions.drop(ON_REPLICA + request["session"])
            return None
        if request["do"] not in ("tables", "columns"):
            raise ValueError(f"unsupported JDBC endpoint request {request['do']!r}")
        with contextlib.ExitStack() as uses:
            for key in (request["session"] or _LISTING, _LISTING):
                if (session := uses.enter_context(self._sessions.using(key))) is not None:
                    break
            else:
                session = uses.enter_context(self._sessions.using_new(self._new_session(_LISTING)))
                self._sessions.keep(_LISTING, session)
            session_upkeep.refresh(self._spark, session.java)
            granted = None if request["granted"] is None else tuple(request["granted"])
            if request.get("details"):
                return detailed_listing(session.catalog, granted, self._names.inventory)
            return catalog_listing(session.catalog, request.get("table"), granted, self._names.inventory)

    def run(self, attempt: RunningAttempt, operation: Operation, *, accelerate: bool) -> Iterator[Any]:
        """The pieces of the operation's result. Those of Arrow and Parquet follow their `Columns`. Raises JobFailed."""
        try:
            if operation.tables is not None:
                check_session(operation.details["state"], operation.details.get("settings", {}))
            with contextlib.ExitStack() as uses:
                session = self._session(attempt, operation, uses)
                is_alone = uses.enter_context(session.running())

                def enter() -> None:
                    self._enter(attempt, session)
                    uses.callback(self._user.remove)
                    self._user.set(operation.details["user"])

                if accelerate and (scope := _query_scope(session, operation)) is not None:
                    rows = partial(self._rows, session, operation)
                    create = partial(JdbcQuery, session, operation, enter, is_alone, rows, self._result_limit)
                    schema = schema_in(session.state)
                    result = self._queries.jdbc_result(attempt, operation.text, scope, schema, create)
                    assert not isinstance(result, Columns)
                    yield from [result] if isinstance(result, str) else result
                    return
                enter()
                if operation.details.get("dbapi") and operation.tables is None:
                    if dbapi.creates_index(operation.text):
                        attempt.warn(dbapi.INDEX_WARNING)
                        yield from text_of(first_line({"schema": []}), [], self._result_limit)
                        return
                    text = dbapi.with_typed_values(operation.text, session.columns_of)
                    operation = replace(operation, text=text)
                inserts, insert = (
                    self._queries.inserts,
                    _insert_in(session, operation) if accelerate else None,
                )
                if inserts and insert and inserts.run(attempt, insert):
                    head = {"schema": [], **self._news(session, operation)}
                    yield from text_of(first_line(head), [], self._result_limit)
                    return

                def learn(frame: Any) -> None:
                    if inserts and insert and is_alone():  # another statement may change the settings
                        inserts.learn(insert, frame)

                yield from (
                    self._listing
                    if "patterns" in operation.details
                    else partial(self._statement, attempt, learn)
                )(session, operation)
        except SPARK_ERRORS as error:
            info = error_info(error)
            message = without_plan(info.message)
            raise JobFailed(ErrorInfo(message, info.error_class, info.stack)) from error

    def _listing(self, session: JdbcSession, operation: Operation) -> Iterator[str]:
        head, rows = listing(
            operation.text,
            session.catalog,
            operation.details["patterns"],
            operation.tables,
            self._names.inventory,
        )
        return within_limit(first_line(head), (f",\n{json.dumps(row)}" for row in rows), self._result_limit)

    def _statement(
        self,
        attempt: RunningAttempt,
        executed: Callable[[Any], None],
        session: JdbcSession,
        operation: Operation,
    ) -> Iterator[Any]:
        settings, rest = operation.details["settings"], operation.details.get("rest")
        with session.using(settings):
            execute = partial(
                session.sql, operation.text, operation.tables, args=rest and json.loads(rest["args"])
            )
            frame = (
                attempt.tracked.run(execute, session.java.emptyDataFrame) if attempt.tracked else execute()
            )
        if operation.details["effect"] != Effect.QUERY:
            executed(frame)
            session.note(operation.text)
        elif rest:
            yield from self._rest_rows(DataFrame(frame, session.python), rest)
            return
        yield from self._rows(session, operation, frame)

    def _rows(self, session: JdbcSession, operation: Operation, frame: Any) -> Iterator[str]:
        head = {"schema": json.loads(session.catalog.columns(frame)), **self._news(session, operation)}
        with session.using(operation.details["settings"]):
            rows = java_classes.new(self._spark.context, "JdbcRows", frame, self._result_limit)
            with contextlib.closing(rows):
                if (plan := rows.planToPrefetch()) is not None and executions.prefetch(plan):
                    rows.setPrefetched()
                yield from within_limit(first_line(head), iter(rows.piece, ""), self._result_limit)

    def _rest_rows(self, frame: DataFrame, rest: dict[str, Any]) -> Iterator[Any]:
        most = None if rest["limit"] == ALL_ROWS else rest["limit"]
        rows = rows_of(frame, ResultFormat(rest["format"]), self._result_limit, most)
        if isinstance(rows, Columns):
            return chain([rows], rows.pieces)
        return iter([rows]) if isinstance(rows, str) else rows

    def _news(self, session: JdbcSession, operation: Operation) -> dict[str, Any]:
        state = session.state
        if state["version"] == operation.details["state"]["version"]:
            return {}
        if len(json.dumps(state)) > MAX_STATE_SIZE:
            self._sessions.drop(operation.session)
            text = f"The connection's state would exceed {MAX_STATE_SIZE} characters. Drop some views or variables first."
            raise JobFailed(ErrorInfo(text, "jobserver.StateTooLarge"))
        return {"state": state}

    def _session(
        self, attempt: RunningAttempt, operation: Operation, uses: contextlib.ExitStack
    ) -> JdbcSession:
        """Gets or restores the connection's session. It stays valid until `uses` closes."""
        state = operation.details["state"]
        session = uses.enter_context(self._sessions.using(operation.session))
        if session is not None and session.state["version"] >= state["version"]:
            return session
        session = uses.enter_context(self._sessions.using_new(self._new_session(operation.session)))
        self._enter(attempt, session)
        lost = session.restore(self._names.relocated(state))
        # A kill may have interrupted the restore. Do not cache such a session, so that the next statement restores it again.
        # The client never sees a replica's error, so its next query would run with the wrong schema or settings.
        if not attempt.killing and not (lost and attempt.query.on_replica):
            self._sessions.keep(operation.session, session)
        if lost:
            text = loss_report(lost) if state["version"] else f"Could not apply {', '.join(lost)}."
            raise JobFailed(ErrorInfo(f"The statement did not run. {text}", "jobserver.StateLost"))
        return session

    def _new_session(self, key: str) -> JdbcSession:
        java = self._spark.new_session()
        # Use the java.time classes, because the legacy date classes shift dates before 1582.
        java.conf().set("spark.sql.datetime.java8API.enabled", "true")
        self._names.attach(java, key)
        return JdbcSession(
            self._spark, java, java_classes.new(self._spark.context, "JdbcCatalog", java.sessionState())
        )

    def _enter(self, attempt: RunningAttempt, session: JdbcSession) -> None:
        prepare_thread(self._spark, attempt, threading.get_ident(), session.java, None)
        set_entered(attempt)
        session_upkeep.refresh(self._spark, session.java)


def _query_scope(session: JdbcSession, operation: Operation) -> str | None:
    """The scope of a query that may use the result cache and planned shapes. None for any other operation."""
    details = operation.details
    if details.get("effect") != Effect.QUERY or details["settings"] or "rest" in details:
        return None
    scope = session.shape_scope(operation.text, details["user"], operation.tables)
    # If the session's state is newer, the result must contain it.
    return scope if session.state["version"] == details["state"]["version"] else None


def _insert_in(session: JdbcSession, operation: Operation) -> Insert | None:
    details = operation.details
    if details.get("effect") != Effect.WRITE or details["settings"] or operation.tables is not None:
        return None
    args = rest["args"] if (rest := details.get("rest")) else "null"
    return Insert.parse(operation.text, args, lambda head: session.shape_scope(head, details["user"], None))


def text_of(head: str, rows: Sequence[Sequence[Any]], limit: int) -> Iterator[str]:
    """The pieces of a result whose rows are converted already."""
    chunks = (rows[at : at + 1000] for at in range(0, len(rows), 1000))
    return within_limit(head, ("".join(f",\n{_encode(row)}" for row in chunk) for chunk in chunks), limit)
