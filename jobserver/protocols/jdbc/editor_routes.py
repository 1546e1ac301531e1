"""Routes for SQL editors such as the web UI: a context's catalog, and SQL sessions with JSON requests and responses.

A SQL session is stored and run as a JDBC connection, so it survives the same failures. Its entries are never removed before it
ends, so a retried statement always finds its job.
"""

from __future__ import annotations

import re
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from jobserver.api import job_responses
from jobserver.api.access_log import JOB
from jobserver.api.auth.access_rules import Rule, Uses
from jobserver.api.envelopes import HttpResponse, StreamedResponse, json_response, ok
from jobserver.api.headers import preferred_wait, submitted_format
from jobserver.api.job_views import valued
from jobserver.api.openapi.responses import COLUMNAR, Response
from jobserver.api.openapi.schemas import ANY, SUCCESS, TEXT, array, posted, record, ref
from jobserver.api.requests.bodies import configuration, refuse
from jobserver.api.requests.calls import Call, found_name, renaming_in_errors
from jobserver.api.requests.names import check_key
from jobserver.api.requests.parameters import Flag, StringParameter
from jobserver.api.requests.statements import ARGS, LIMIT, check_posted, sql_query
from jobserver.api.requests.submissions import ACCELERATE, request_digest
from jobserver.api.routing import Route
from jobserver.launch.link import LinkBroken
from jobserver.model import JobState, ResultFormat, SqlQuery
from jobserver.model.access.grants import Kind, Level
from jobserver.model.errors import NotFound, OwnerUnavailable, SessionEnded
from jobserver.model.jobs.operations import JDBC
from jobserver.model.sessions import Dialect, Session
from jobserver.model.sql.effects import Effect, effect_of
from jobserver.protocols.jdbc.calls import JDBC_PARTS, PERMISSION, JdbcCall
from jobserver.protocols.jdbc.connection import Connection
from jobserver.protocols.jdbc.settings import in_force, time_limit
from jobserver.service import usage
from jobserver.service.jobs import Submission, Submitted
from jobserver.service.long_inputs import processed
from jobserver.service.sessions import OpenSessionRequest

SESSION = StringParameter("session", "ID of a SQL session whose temporary views and catalogs are included.")
CATALOG = StringParameter("catalog", "The table's catalog, as the list of tables returns it.")
SCHEMA = StringParameter("schema", "The table's schema. Omit it for a temporary view.")
TABLE = StringParameter("table", "Name of the table or view.", needed=True)
DETAILS = Flag(
    "details",
    "Adds `dependencies`, and each table's kind, comment, size, times, layout, columns, checks and definition, as in "
    "`information_schema`. Omits functions and temporary views.",
)
_WARNINGS = {"warnings": array(TEXT)}
_TABLE = record({"catalog": TEXT, "schema": TEXT, "name": TEXT, "type": {"enum": ["TABLE", "VIEW"]}})
_CATALOG = record({"tables": array(_TABLE), "functions": array(TEXT), **_WARNINGS}, dependencies=array(ANY))
_COLUMNS = record({"columns": array(record({"name": TEXT, "type": TEXT})), **_WARNINGS})
_ID = re.compile(r"jdbc-([0-9]{1,18})")
_route = partial(Route, permission=PERMISSION, access=Uses(Kind.CONTEXT, Level.QUERY), tag="SQL editor")


@dataclass(frozen=True, slots=True, kw_only=True)
class _RestConnection(Connection):
    """A connection whose statement has the parameters, row limit and result format of a SQL job."""

    query: SqlQuery
    form: ResultFormat
    accelerate: bool

    def _submission(self, text: str, details: dict[str, Any]) -> Submission:
        rest = {"args": self.query.args, "limit": self.query.limit, "format": self.form.value}
        stored = (
            ResultFormat.JSON if self.form is ResultFormat.CSV else self.form
        )  # `valued` converts it to CSV
        requested = Connection._submission(self, text, {**details, "rest": rest})
        return replace(requested, result_format=stored, accelerate=requested.accelerate and self.accelerate)


@_route(
    "GET",
    "/contexts/{name}/catalog",
    responses=[Response(200, "The catalog. Temporary views have an empty catalog and schema.", _CATALOG)],
    parameters=[SESSION, DETAILS],
)
async def get_catalog(call: Call) -> HttpResponse:
    """Lists the tables, views and functions of a context, without running a job. Wakes a sleeping context."""
    return json_response(await _call_driver(call, do="tables", details=DETAILS.read(call.query)))


@_route(
    "GET",
    "/contexts/{name}/columns",
    responses=[Response(200, "The columns. The list is empty if the table does not exist.", _COLUMNS)],
    parameters=[CATALOG, SCHEMA, TABLE, SESSION],
)
async def get_columns(call: Call) -> HttpResponse:
    """Lists the columns of a table or view, without running a job. Wakes a sleeping context."""
    table = [parameter.read(call.query) or "" for parameter in (CATALOG, SCHEMA, TABLE)]
    return json_response(await _call_driver(call, do="columns", table=table))


async def _call_driver(call: Call, **request: Any) -> Any:
    stored = await found_name(call, call.name)
    with renaming_in_errors(call.name, stored):
        granted = await usage.check_sql(call.service, call.caller, stored)
    context = await call.service.store.latest_context(stored)
    if context is None or context.state.final:
        raise NotFound(f"context {call.name} not found")
    named = SESSION.read(call.query)
    session = (await _own_session(call, stored, named)).id if named else None
    try:
        endpoint = await call.service.endpoints.reach(context.id, JDBC)
        return await endpoint.call(session=session, granted=granted, **request)
    except LinkBroken as error:
        raise OwnerUnavailable(f"the driver of context {call.name} did not respond; try again") from error


@_route(
    "POST",
    "/contexts/{name}/sql-sessions",
    responses=[Response(201, "The session was opened.", record({"id": TEXT}))],
    headers=["Idempotency-Key"],
    errors=[409, 422, 429],
)
async def open_sql_session(call: Call) -> HttpResponse:
    """Opens a SQL session, whose statements share temporary views, variables and settings."""
    stored, key = await found_name(call, call.name), check_key(call.idempotency_key)
    document = {"state": {"version": 0, "settings": {}, "schema": []}}
    digest = request_digest("POST", call.request.path, "", b"")
    opening = OpenSessionRequest(
        Dialect.JDBC, stored, None, document, idempotency_key=key, request_digest=digest
    )
    with renaming_in_errors(call.name, stored):
        await usage.check_sql(call.service, call.caller, stored)
        return json_response({"id": (await call.service.sessions.open(call.caller, opening)).label}, 201)


@_route(
    "POST",
    "/contexts/{name}/sql-sessions/{item}",
    responses=[
        Response(200, "The result or error of the statement.", ref("JobValue"), others=COLUMNAR),
        Response(202, "The statement is still running.", ref("JobStarted")),
    ],
    parameters=[ACCELERATE],
    headers=["Idempotency-Key", "Prefer"],
    body=posted(record({"sql": TEXT}, args=ARGS, limit=LIMIT.schema())),
    errors=[406, 408, 409, 413, 429],
)
async def post_sql_statement(call: Call) -> HttpResponse | StreamedResponse:
    """Runs one statement in a SQL session. After a 202, repeat the request with the same `Idempotency-Key` until the
    statement has ended. The session's changes are stored when that last request responds.
    """
    session = await _own_session(call, await found_name(call, call.name), call.item)
    if session.ended:
        raise SessionEnded(f"The SQL session {session.label} has ended. {session.reason}")
    key, body = check_key(call.idempotency_key), await call.body()
    config = await configuration(body, call.charset, call.limits, call.content_type)
    check_posted({}, config)
    form = submitted_format(call.request.headers.get("Accept"))
    query = sql_query({}, config, form, call.limits) or refuse("the body must contain sql")
    is_query = await processed(len(query.text), effect_of, query.text) is Effect.QUERY
    # A JDBC connection recognizes a retry by the number of the call, so derive one from the key and the body.
    number = None if key is None else int(request_digest("POST", key, "", body), 16)
    if not is_query:
        form = ResultFormat.JSON
    jdbc = JdbcCall(call.request.app[JDBC_PARTS], call.caller)
    tables = await usage.check_sql(call.service, call.caller, session.context_name)
    accelerate = ACCELERATE.read(call.query)
    connection = _RestConnection(jdbc, session, number, tables, query=query, form=form, accelerate=accelerate)
    entry = await connection.execute(query.text, {}, time_limit(in_force(session.document, {})))
    wait = preferred_wait(call.request.headers)
    seconds = call.limits.default_wait if wait is None else min(wait, call.limits.max_wait)
    try:
        job = call.request[JOB] = await connection.job(entry, seconds)
    finally:
        jdbc.operations.forget(entry)
    if job.state is JobState.FINISHED and not is_query:
        await connection.poll(entry)  # stores the session's new state
        connection.call.results.forget(job.id)
    return await valued(call, job_responses.submitted(Submitted(job), sync=job.state.final), job)


@_route(
    "POST",
    "/contexts/{name}/sql-sessions/{item}/cancel",
    responses=[Response(200, "No statement of the session is running any more.", SUCCESS)],
    access=Rule.SESSIONS,
)
async def cancel_sql_statements(call: Call) -> HttpResponse:
    """Kills the unfinished statements of your SQL session, which stays open."""
    session = await _own_session(call, await found_name(call, call.name), call.item)
    connection = Connection(JdbcCall(call.request.app[JDBC_PARTS], call.caller), session, None, ())
    for entry in await call.service.sessions.unfinished(session):
        await connection.cancel(entry)
    return ok()


@_route(
    "DELETE",
    "/contexts/{name}/sql-sessions/{item}",
    responses=[Response(200, "The session was closed.", SUCCESS)],
    access=Rule.SESSIONS,
)
async def close_sql_session(call: Call) -> HttpResponse:
    """Closes your SQL session, and kills its unfinished statements."""
    session = await _own_session(call, await found_name(call, call.name), call.item)
    await call.service.sessions.end(call.caller, session)
    return ok()


async def _own_session(call: Call, context: str, label: str) -> Session:
    """Raises NotFound unless the caller opened this session in this context. Connections of JDBC clients have a name."""
    found = _ID.fullmatch(label)
    session = await call.service.sessions.find(call.caller, Dialect.JDBC, int(found[1])) if found else None
    if session is None or (session.name, session.user, session.context_name) != (
        None,
        call.principal,
        context,
    ):
        raise NotFound(f"{call.principal} has no SQL session {label[:50]} in context {call.name}")
    return session
