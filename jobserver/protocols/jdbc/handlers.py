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

from jobserver.api.access_rules import Rule
from jobserver.api.envelopes import Answer
from jobserver.api.openapi.responses import Response
from jobserver.api.openapi.schemas import BYTES
from jobserver.api.requests.calls import Call, told_of
from jobserver.api.requests.masked_values import check_unmasked
from jobserver.api.routing import Route
from jobserver.model import JobState
from jobserver.model.errors import BadRequest, Forbidden, JobServerError, LimitReached, NotFound, SessionEnded
from jobserver.model.proxy_users import stored_name
from jobserver.model.sessions import Dialect, Ending, Entry
from jobserver.protocols.jdbc import columns, tcli, thrift
from jobserver.protocols.jdbc.connection import Connection, StatementFailed
from jobserver.protocols.jdbc.results import Result, Results
from jobserver.protocols.jdbc.thrift import Fields, Message, Struct
from jobserver.service import usage
from jobserver.service.sessions import Opening

RESULTS = web.AppKey("jdbc results", Results)
THRIFT = "application/x-thrift"
CONTEXT = "spark.jobserver.context"
"""The setting that names the context where the path does not."""

_V6, _V10 = 5, 9
"""Versions of the protocol. Before V6, results were not in columns."""
_SUCCESS, _ERROR = 0, 3
_RUNNING, _FINISHED, _CANCELED, _FAILED, _PENDING, _TIMED_OUT = 1, 2, 3, 5, 7, 8
_FETCH_NEXT, _FETCH_FIRST = 0, 4
_LISTINGS = {
    **{"GetTypeInfo": 1, "GetCatalogs": 2, "GetSchemas": 3, "GetTables": 4, "GetTableTypes": 5},
    **{"GetColumns": 6, "GetFunctions": 7, "GetPrimaryKeys": 8, "GetCrossReference": 8},
}
"""With their TOperationType."""
_REQUIRED: dict[str, Struct] = {
    "OpenSession": {tcli.TOpenSessionResp.PROTOCOL: _V6},
    "GetInfo": {tcli.RESPONSE_VALUE: {tcli.TGetInfoValue.STRING: ""}},
}
"""Fields without which a client cannot even read an error."""
_SQLALCHEMY_TABLES = re.compile(r"SHOW TABLES(?: IN `([^`]+)`)?")
_SUPERSET_VIEWS = re.compile(r"SHOW VIEWS(?: IN `[^`]+`)?")
_route = partial(
    Route,
    "POST",
    permission="jobs:start",
    responses=[Response(200, "The result or error of the call.", BYTES, THRIFT)],
    access=Rule.SESSIONS,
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
        with call.service.monitoring.activity.rpc("jdbc", message.name, call.principal):
            answer = {tcli.RESPONSE_STATUS: {tcli.TStatus.CODE: _SUCCESS}, **await _answer(call, message)}
    except JobServerError as error:
        status = {
            tcli.TStatus.CODE: _ERROR,
            tcli.TStatus.INFO_MESSAGES: _hints(message, error),
            tcli.TStatus.SQL_STATE: _sql_state(error),
            tcli.TStatus.ERROR_CODE: 0,
            tcli.TStatus.ERROR_MESSAGE: call.limits.redaction.text(error.message),
        }
        answer = {tcli.RESPONSE_STATUS: status, **_REQUIRED.get(message.name, {})}
    return Answer(200, thrift.reply(message, answer), THRIFT)


async def _answer(call: Call, message: Message) -> Struct:
    if message.name == "OpenSession":
        return await _open(call, message)
    # hive-jdbc 2.3 asks before every single row, so this answer must not need SQL
    if message.name == "GetOperationStatus" and call.request.app[RESULTS].was_told(_asker(call, message)):
        return _in_state(_FINISHED)
    sessions, session = call.service.sessions, None
    with contextlib.suppress(NotFound):
        session = await sessions.find(
            call.caller, Dialect.JDBC, _in_handle(message, tcli.THandleIdentifier.SECRET)
        )
    if session is None or session.user != call.principal:
        raise SessionEnded(
            f"Invalid SessionHandle: user {call.principal} has no such connection. Connect again."
        )
    if message.name == "CloseSession":
        await sessions.end(call.caller, session)
        return {}
    if session.ended:
        raise SessionEnded(f"Invalid SessionHandle: {session.reason} Connect again.")
    if message.name not in (
        "CancelOperation",
        "CloseOperation",
    ):  # a user whose grant was revoked can still clean up
        await usage.check_context(call.service, call.caller, session.context_name)
    sequence = message.sequence if message.sequence > session.document["sequence"] else None
    return await _CALLS[message.name](Connection(call, session, sequence, call.request.app[RESULTS]), message)


async def _open(call: Call, message: Message) -> Struct:
    version = message.fields.of(tcli.TOpenSessionReq.PROTOCOL, int)
    given = message.fields.texts(tcli.TOpenSessionReq.CONFIGURATION)
    if version < _V6:
        raise BadRequest("this client is too old: the HiveServer2 protocol of Hive 0.13 or later is required")
    settings = {re.sub(r"^set:(hiveconf:|hivevar:)?", "", key): value for key, value in given.items()}
    check_unmasked(settings, call.limits.redaction)
    named, schema = settings.pop(CONTEXT, ""), settings.pop("use:database", "default")
    if settings.pop("hive.server2.proxy.user", call.principal) not in (call.principal, call.caller.account):
        raise BadRequest(
            "hive.server2.proxy.user is not supported, because Spark runs as the user of the context"
        )
    if not (context := call.name or named):
        raise BadRequest(
            f"no context was specified; use the path /jdbc/CONTEXT, or set {CONTEXT} in the connection's configuration"
        )
    call.service.jobs.check_settings(settings)
    state = {
        "version": 0,
        "settings": settings,
        "schema": [] if schema in ("", "default") else schema.split("."),
    }
    stored, secret = stored_name(call.limits.proxy_users, call.caller, context), secrets.token_bytes(16)
    document = {"sequence": message.sequence, "state": state}
    with told_of(context, stored):
        await usage.check_context(call.service, call.caller, stored)
        opening = Opening(Dialect.JDBC, stored, secret.hex(), document)
        session = await call.service.sessions.open(call.caller, opening)
    if settings or state["schema"]:
        await _try_out(Connection(call, session, None, call.request.app[RESULTS]))
    return {
        tcli.TOpenSessionResp.PROTOCOL: min(version, _V10),
        tcli.TOpenSessionResp.SESSION_HANDLE: _identified(secret, secret),
        tcli.TOpenSessionResp.CONFIGURATION: thrift.map_of(thrift.STRING, {}),
    }


def _identified(guid: bytes, secret: bytes) -> Struct:
    return {tcli.THandle.ID: {tcli.THandleIdentifier.GUID: guid, tcli.THandleIdentifier.SECRET: secret}}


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
    match message.fields.of(tcli.TGetInfoReq.INFO_TYPE, int):
        case 13 | 17:  # the names of the server and the database, by which tools choose their dialect
            return {tcli.RESPONSE_VALUE: {tcli.TGetInfoValue.STRING: "Spark SQL"}}
        case 18:
            return {tcli.RESPONSE_VALUE: {tcli.TGetInfoValue.STRING: _spark_version()}}
        case 30 | 32 | 35:  # the longest names of columns, schemas and tables
            return {tcli.RESPONSE_VALUE: {tcli.TGetInfoValue.LENGTH: thrift.long(128)}}
        case 10006:  # keywords beyond those of ODBC
            return {tcli.RESPONSE_VALUE: {tcli.TGetInfoValue.STRING: ""}}
        case other:
            raise BadRequest(f"unsupported GetInfo type {other}")


@cache
def _spark_version() -> str:
    return metadata.version("pyspark")


async def _execute(connection: Connection, message: Message) -> Struct:
    fields, request = message.fields, tcli.TExecuteStatementReq
    text = fields.text(request.STATEMENT)
    pyhive = connection.call.request.headers.get("User-Agent", "").startswith("Python/THttpClient")
    if pyhive and (found := _SQLALCHEMY_TABLES.fullmatch(text)):
        # its dialect for SQLAlchemy takes the first column for the name; Spark has the schema there
        entry = await connection.look_up("ShowTables", {"schema": found[1]})
    else:
        entry = await connection.execute(
            text, fields.texts(request.CONF_OVERLAY), fields.of(request.QUERY_TIMEOUT, int)
        )
    if pyhive and _SUPERSET_VIEWS.fullmatch(text):  # Superset does the same with views
        entry = await connection.call.service.sessions.change_entry(
            entry, lambda old: replace(old, document={**old.document, "column": 1})
        )
    return await _handle(connection, entry, 0, wait=not fields.of(request.RUN_ASYNC, bool))


async def _list(connection: Connection, message: Message) -> Struct:
    fields, request = message.fields, tcli.TGetTablesReq
    patterns = {
        "schema": fields.text(request.SCHEMA),
        "name": fields.text(request.NAME),
        "column": fields.text(tcli.TGetColumnsReq.COLUMN) if message.name == "GetColumns" else None,
        "types": [thrift.as_text(one) for one in fields.of(request.TABLE_TYPES, list)]
        if message.name == "GetTables"
        else None,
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
    handle = _identified(bytes.fromhex(entry.key), bytes.fromhex(connection.session.name or ""))
    return {
        tcli.RESPONSE_VALUE: {**handle, tcli.THandle.OPERATION_TYPE: kind, tcli.THandle.HAS_RESULT_SET: True}
    }


async def _status(connection: Connection, message: Message) -> Struct:
    entry = await connection.operation(_in_handle(message))
    try:
        found = await connection.poll(entry)
    except StatementFailed as failure:
        state = _CANCELED if failure.killed else _FAILED
        if failure.error_class == "jobserver.TimeLimitExceeded":
            state = _TIMED_OUT if entry.document.get("timeout") else _FAILED
        return {
            **_in_state(state),
            tcli.TGetOperationStatusResp.SQL_STATE: _sql_state(failure),
            tcli.TGetOperationStatusResp.ERROR_CODE: 0,
            tcli.TGetOperationStatusResp.ERROR_MESSAGE: failure.message,
        }
    if isinstance(found, Result):
        found.told_to = _asker(connection.call, message)
        return _in_state(_FINISHED)
    return _in_state(_RUNNING if found is JobState.RUNNING else _PENDING)


def _in_state(state: int) -> Struct:
    """Returns an operation status. It always announces a result set, because hive-jdbc polls until it does."""
    return {tcli.TGetOperationStatusResp.STATE: state, tcli.TGetOperationStatusResp.HAS_RESULT_SET: True}


async def _schema(connection: Connection, message: Message) -> Struct:
    entry = await connection.operation(_in_handle(message))
    schema = (await connection.result(entry)).head["schema"]
    return {tcli.RESPONSE_VALUE: columns.table_schema(schema[_shown(entry)])}


def _shown(entry: Entry) -> slice:
    """The columns that the client gets: all, unless the operation names one."""
    column = entry.document.get("column")
    return columns.ALL if column is None else slice(column, column + 1)


async def _fetch(connection: Connection, message: Message) -> Struct:
    fields, request, response = message.fields, tcli.TFetchResultsReq, tcli.TFetchResultsResp
    direction, most = fields.of(request.ORIENTATION, int), fields.of(request.MAX_ROWS, int)
    if fields.of(request.FETCH_TYPE, int):  # the operation log, which is always empty
        return {response.HAS_MORE_ROWS: False, response.RESULTS: columns.row_set([], [], 0)}
    if direction not in (_FETCH_NEXT, _FETCH_FIRST) or most < 1:
        raise BadRequest(
            "FetchResults requires the orientation FETCH_NEXT or FETCH_FIRST, and a maxRows of at least 1"
        )
    entry = await connection.operation(_in_handle(message))
    result = await connection.result(entry)
    page = await connection.fetch(entry, result, most, from_start=direction == _FETCH_FIRST)
    return {
        response.HAS_MORE_ROWS: page.more,
        response.RESULTS: columns.row_set(result.head["schema"], page.lines, page.first_row, _shown(entry)),
    }


async def _cancel(connection: Connection, message: Message) -> Struct:
    await connection.cancel(await connection.operation(_in_handle(message)))
    return {}


async def _close(connection: Connection, message: Message) -> Struct:
    with contextlib.suppress(NotFound):  # a repeated call
        await connection.close(await connection.operation(_in_handle(message)))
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


def _in_handle(message: Message, part: int = tcli.THandleIdentifier.GUID) -> str:
    """Returns the ID or the secret of the call's handle, in hexadecimal."""
    found = message.fields.of(tcli.REQUEST_HANDLE, Fields).of(tcli.THandle.ID, Fields).of(part, bytes)
    if len(found) != 16:
        raise BadRequest(f"{message.name} requires a handle that was issued by this server")
    return found.hex()


def _asker(call: Call, message: Message) -> tuple[str, ...]:
    return call.principal, _in_handle(message), _in_handle(message, tcli.THandleIdentifier.SECRET)


def _sql_state(error: JobServerError) -> str:
    """Pools of connections drop one whose error begins with 08."""
    if isinstance(error, SessionEnded):
        return "08003"
    if isinstance(error, Forbidden):
        return "42501"
    if isinstance(error, LimitReached):
        return "53400"  # configuration limit exceeded
    found = re.search(r"SQLSTATE: (\w{5})", error.message)
    return found[1] if found else "HY000"


def _hints(message: Message, error: JobServerError) -> thrift.Written | None:
    """PyHive's dialect for SQLAlchemy knows that a table is missing only by Hive's words."""
    text = message.fields.get(tcli.TExecuteStatementReq.STATEMENT)
    if (
        isinstance(text, bytes)
        and text.startswith(b"DESCRIBE ")
        and "TABLE_OR_VIEW_NOT_FOUND" in error.message
    ):
        return thrift.list_of(
            thrift.STRING, [b"SemanticException: Table not found " + text.removeprefix(b"DESCRIBE ")]
        )
    return None
