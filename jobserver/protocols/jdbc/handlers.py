"""Handlers for HiveServer2's `TCLIService`. Each request body is one Thrift call.

A handle consists of a 16-byte ID and a 16-byte secret. The secret is the name of the connection's session, so any server can
look the session up in the database.
"""

from __future__ import annotations

import contextlib
import re
import secrets
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import cache, partial
from importlib import metadata

from aiohttp import web

from jobserver.api.envelopes import Answer
from jobserver.api.openapi.responses import Response
from jobserver.api.openapi.schemas import BYTES
from jobserver.api.requests.calls import Call, told_of
from jobserver.api.routing import Route
from jobserver.model import JobState
from jobserver.model.errors import BadRequest, JobServerError, NotFound, SessionEnded
from jobserver.model.proxy_users import stored_name
from jobserver.model.sessions import Dialect, Ending, Entry, TimeLimits
from jobserver.protocols.jdbc import columns, thrift
from jobserver.protocols.jdbc.connection import Connection, StatementFailed
from jobserver.protocols.jdbc.results import Result, Results
from jobserver.protocols.jdbc.thrift import Fields, Message, Struct
from jobserver.service.sessions import Opening

RESULTS = web.AppKey("jdbc results", Results)
THRIFT = "application/x-thrift"
CONTEXT = "spark.jobserver.context"
"""The setting that names the context where the path does not."""
IDLE = 24 * 3600.0
"""Seconds without a call after which a connection ends: HTTP does not tell that a client has gone."""

_V6, _V10 = 5, 9
"""Versions of the protocol. Before V6, results were not in columns."""
_SUCCESS, _ERROR = 0, 3
_RUNNING, _FINISHED, _CANCELED, _FAILED, _PENDING, _TIMED_OUT = 1, 2, 3, 5, 7, 8
_HAS_ROWS = {9: True}
"""Part of every status: hive-jdbc asks until it hears that."""
_FETCH_NEXT, _FETCH_FIRST = 0, 4
_LISTINGS = {
    **{"GetTypeInfo": 1, "GetCatalogs": 2, "GetSchemas": 3, "GetTables": 4, "GetTableTypes": 5},
    **{"GetColumns": 6, "GetFunctions": 7, "GetPrimaryKeys": 8, "GetCrossReference": 8},
}
"""With their TOperationType."""
_REQUIRED: dict[str, Struct] = {"OpenSession": {2: _V6}, "GetInfo": {2: {1: ""}}}
"""Fields without which a client cannot even read an error."""
_SQLALCHEMY_TABLES = re.compile(r"SHOW TABLES(?: IN `([^`]+)`)?")
_SUPERSET_VIEWS = re.compile(r"SHOW VIEWS(?: IN `[^`]+`)?")
_route = partial(
    Route,
    "POST",
    permission="jobs:start",
    responses=[Response(200, "The result or error of the call.", BYTES, THRIFT)],
    tag="jobs",
    body={THRIFT: BYTES, "application/octet-stream": BYTES},
    errors=[408, 413],
)


@_route("/jdbc/{name}", name="jdbc")
@_route(
    "/cliservice",
    name="jdbc_by_setting",
    summary=f"Handles a call from a JDBC client that selects its context with the `{CONTEXT}` setting.",
)
async def post_call(call: Call) -> Answer:
    """Handles a JDBC client's call to this context, using the HiveServer2 protocol.

    Errors are reported in the Thrift response, because clients show only the status code of an HTTP error.
    """
    message = thrift.read_call(await call.body())
    if message.name not in ("OpenSession", "CloseSession", *_CALLS):
        return Answer(200, thrift.unknown_method(message), THRIFT)
    try:
        answer = {1: {1: _SUCCESS}, **await _answer(call, message)}
    except JobServerError as error:
        status = {1: _ERROR, 2: _hints(message, error), 3: _sql_state(error), 4: 0, 5: error.message}
        answer = {1: status, **_REQUIRED.get(message.name, {})}
    return Answer(200, thrift.reply(message, answer), THRIFT)


async def _answer(call: Call, message: Message) -> Struct:
    if message.name == "OpenSession":
        return await _open(call, message)
    # hive-jdbc 2.3 asks before every single row, so this answer must not need SQL
    if message.name == "GetOperationStatus" and call.request.app[RESULTS].was_told(_asker(call, message)):
        return {2: _FINISHED, **_HAS_ROWS}
    sessions, session = call.service.sessions, None
    with contextlib.suppress(NotFound):
        session = await sessions.find(call.caller, Dialect.JDBC, _in_handle(message, 2))
    if session is None or session.user != call.principal:
        raise SessionEnded(
            f"Invalid SessionHandle: user {call.principal} has no such connection. Connect again."
        )
    if message.name == "CloseSession":
        await sessions.end(call.caller, session)
        return {}
    if session.ended:
        raise SessionEnded(f"Invalid SessionHandle: {session.reason} Connect again.")
    sequence = message.sequence if message.sequence > session.document["sequence"] else None
    return await _CALLS[message.name](Connection(call, session, sequence, call.request.app[RESULTS]), message)


async def _open(call: Call, message: Message) -> Struct:
    version, given = message.fields.of(1, int), message.fields.texts(4)
    if version < _V6:
        raise BadRequest("this client is too old: the HiveServer2 protocol of Hive 0.13 or later is required")
    settings = {re.sub(r"^set:(hiveconf:|hivevar:)?", "", key): value for key, value in given.items()}
    named, schema = settings.pop(CONTEXT, ""), settings.pop("use:database", "default")
    if settings.pop("hive.server2.proxy.user", call.principal) != call.principal:
        raise BadRequest(
            "hive.server2.proxy.user is not supported, because Spark runs as the user of the context"
        )
    if not (context := call.name or named):
        raise BadRequest(
            f"no context was specified; use the path /jdbc/CONTEXT, or set {CONTEXT} in the connection's configuration"
        )
    state = {
        "version": 0,
        "settings": settings,
        "schema": [] if schema in ("", "default") else schema.split("."),
    }
    stored, secret = stored_name(call.limits.proxy_users, call.caller, context), secrets.token_bytes(16)
    document = {"sequence": message.sequence, "state": state}
    with told_of(context, stored):
        opening = Opening(Dialect.JDBC, stored, secret.hex(), document, TimeLimits(heartbeat=IDLE))
        session = await call.service.sessions.open(call.caller, opening)
    if settings or state["schema"]:
        await _try_out(Connection(call, session, None, call.request.app[RESULTS]))
    return {2: min(version, _V10), 3: {1: {1: secret, 2: secret}}, 4: thrift.map_of(thrift.STRING, {})}


async def _try_out(connection: Connection) -> None:
    """Refuses a connection whose schema or settings Spark does not take."""
    try:
        entry = await connection.execute("SELECT current_schema()", {})
        await connection.result(entry)
        await connection.close(entry)
    except JobServerError as error:
        call = connection.call
        await call.service.sessions.end(call.caller, connection.session, Ending.FAILED, error.message[:1000])
        raise


async def _info(_connection: Connection, message: Message) -> Struct:
    match message.fields.of(2, int):
        case 13 | 17:  # the names of the server and the database, by which tools choose their dialect
            return {2: {1: "Spark SQL"}}
        case 18:
            return {2: {1: _spark_version()}}
        case 30 | 32 | 35:  # the longest names of columns, schemas and tables
            return {2: {6: thrift.long(128)}}
        case 10006:  # keywords beyond those of ODBC
            return {2: {1: ""}}
        case other:
            raise BadRequest(f"unsupported GetInfo type {other}")


@cache
def _spark_version() -> str:
    return metadata.version("pyspark")


async def _execute(connection: Connection, message: Message) -> Struct:
    fields, text = message.fields, message.fields.text(2)
    pyhive = connection.call.request.headers.get("User-Agent", "").startswith("Python/THttpClient")
    if pyhive and (found := _SQLALCHEMY_TABLES.fullmatch(text)):
        # its dialect for SQLAlchemy takes the first column for the name; Spark has the schema there
        entry = await connection.look_up("ShowTables", {"schema": found[1]})
    else:
        entry = await connection.execute(text, fields.texts(3), fields.of(5, int))
    if pyhive and _SUPERSET_VIEWS.fullmatch(text):  # Superset does the same with views
        entry = await connection.call.service.sessions.change_entry(
            entry, lambda old: replace(old, document={**old.document, "column": 1})
        )
    return await _handle(connection, entry, 0, wait=not fields.of(4, bool))


async def _list(connection: Connection, message: Message) -> Struct:
    fields = message.fields
    patterns = {
        "schema": fields.text(3),
        "name": fields.text(4),
        "column": fields.text(5) if message.name == "GetColumns" else None,
        "types": [thrift.as_text(one) for one in fields.of(5, list)] if message.name == "GetTables" else None,
    }
    entry = await connection.look_up(message.name, patterns)
    return await _handle(connection, entry, _LISTINGS[message.name], wait=True)


async def _handle(connection: Connection, entry: Entry, kind: int, *, wait: bool) -> Struct:
    if wait:
        try:
            await connection.result(entry)
        except StatementFailed:  # the client gets no handle that it could close
            await connection.close(entry)
            raise
    return {
        2: {
            1: {1: bytes.fromhex(entry.key), 2: bytes.fromhex(connection.session.name or "")},
            2: kind,
            3: True,
        }
    }


async def _status(connection: Connection, message: Message) -> Struct:
    entry = await connection.operation(_in_handle(message, 1))
    try:
        found = await connection.poll(entry)
    except StatementFailed as failure:
        state = _CANCELED if failure.killed else _FAILED
        if failure.error_class == "jobserver.TimeLimitExceeded":
            state = _TIMED_OUT if entry.document.get("timeout") else _FAILED
        return {2: state, 3: _sql_state(failure), 4: 0, 5: failure.message, **_HAS_ROWS}
    if isinstance(found, Result):
        found.told_to = _asker(connection.call, message)
        return {2: _FINISHED, **_HAS_ROWS}
    return {2: _RUNNING if found is JobState.RUNNING else _PENDING, **_HAS_ROWS}


async def _schema(connection: Connection, message: Message) -> Struct:
    entry = await connection.operation(_in_handle(message, 1))
    return {2: columns.table_schema((await connection.result(entry)).head["schema"][_shown(entry)])}


def _shown(entry: Entry) -> slice:
    """The columns that the client gets: all, unless the operation names one."""
    column = entry.document.get("column")
    return columns.ALL if column is None else slice(column, column + 1)


async def _fetch(connection: Connection, message: Message) -> Struct:
    direction, most, of_log = (message.fields.of(number, int) for number in (2, 3, 4))
    if of_log:
        return {2: False, 3: columns.row_set([], [], 0)}
    if direction not in (_FETCH_NEXT, _FETCH_FIRST) or most < 1:
        raise BadRequest(
            "FetchResults requires the orientation FETCH_NEXT or FETCH_FIRST, and a maxRows of at least 1"
        )
    entry = await connection.operation(_in_handle(message, 1))
    result = await connection.result(entry)
    page = await connection.fetch(entry, result, most, from_start=direction == _FETCH_FIRST)
    return {
        2: page.more,
        3: columns.row_set(result.head["schema"], page.lines, page.first_row, _shown(entry)),
    }


async def _cancel(connection: Connection, message: Message) -> Struct:
    await connection.cancel(await connection.operation(_in_handle(message, 1)))
    return {}


async def _close(connection: Connection, message: Message) -> Struct:
    with contextlib.suppress(NotFound):  # a repeated call
        await connection.close(await connection.operation(_in_handle(message, 1)))
    return {}


_CALLS: dict[str, Callable[[Connection, Message], Awaitable[Struct]]] = {
    "GetInfo": _info,
    "ExecuteStatement": _execute,
    **dict.fromkeys(_LISTINGS, _list),
    "GetOperationStatus": _status,
    "GetResultSetMetadata": _schema,
    "FetchResults": _fetch,
    "CancelOperation": _cancel,
    "CloseOperation": _close,
}


def _in_handle(message: Message, part: int) -> str:
    """The id (1) or the secret (2) of the call's handle."""
    found = message.fields.of(1, Fields).of(1, Fields).of(part, bytes)
    if len(found) != 16:
        raise BadRequest(f"{message.name} requires a handle that was issued by this server")
    return found.hex()


def _asker(call: Call, message: Message) -> tuple[str, ...]:
    return call.principal, _in_handle(message, 1), _in_handle(message, 2)


def _sql_state(error: JobServerError) -> str:
    """Pools of connections drop one whose error begins with 08."""
    if isinstance(error, SessionEnded):
        return "08003"
    found = re.search(r"SQLSTATE: (\w{5})", error.message)
    return found[1] if found else "HY000"


def _hints(message: Message, error: JobServerError) -> thrift.Written | None:
    """PyHive's dialect for SQLAlchemy knows that a table is missing only by Hive's words."""
    text = message.fields.get(2)
    if (
        isinstance(text, bytes)
        and text.startswith(b"DESCRIBE ")
        and "TABLE_OR_VIEW_NOT_FOUND" in error.message
    ):
        return thrift.list_of(
            thrift.STRING, [b"SemanticException: Table not found " + text.removeprefix(b"DESCRIBE ")]
        )
    return None
