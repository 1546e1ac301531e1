"""Handlers for the calls of HiveServer2's `TCLIService`. They serve both the HTTP transport and the binary transport.

A session or operation handle consists of a 16-byte ID and a 16-byte secret. The secret is also the session's name in the
database, so any server can find the session from a handle.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import cache
from importlib import metadata

from jobserver.api.auth.expiry import cannot_start, check_expiry
from jobserver.launch.link import LinkBroken
from jobserver.model import JobState
from jobserver.model.clients import dbapi, impyla, pyhive
from jobserver.model.errors import (
    BadRequest,
    JobServerError,
    NotFound,
    OwnerUnavailable,
    SessionEnded,
    Unavailable,
)
from jobserver.model.jobs.operations import JDBC
from jobserver.model.sessions import Dialect, Entry, Session
from jobserver.protocols.jdbc import columns, operation_log, settings, tcli, thrift
from jobserver.protocols.jdbc.calls import JdbcCall
from jobserver.protocols.jdbc.connection import Connection, StatementFailed
from jobserver.protocols.jdbc.failures import failure, sql_state
from jobserver.protocols.jdbc.opening import open_session
from jobserver.protocols.jdbc.results import Result
from jobserver.protocols.jdbc.thrift import Fields, Message, Struct
from jobserver.service import usage
from jobserver.service.long_inputs import processed

_RUNNING, _FINISHED, _CANCELED, _FAILED, _PENDING, _TIMED_OUT = 1, 2, 3, 5, 7, 8
_FETCH_NEXT, _FETCH_FIRST = 0, 4
_LISTINGS = {
    **{"GetTypeInfo": 1, "GetCatalogs": 2, "GetSchemas": 3, "GetTables": 4, "GetTableTypes": 5},
    **{"GetColumns": 6, "GetFunctions": 7, "GetPrimaryKeys": 8, "GetCrossReference": 8},
}
"""Maps the name of each metadata call to its TOperationType."""
_FINISHING = (
    *("GetOperationStatus", "GetQueryId", "GetResultSetMetadata", "FetchResults"),
    *("CancelOperation", "CloseOperation", "CloseSession"),
)
"""The calls that an expired token can still make. GetInfo is not among them, because pools use it to validate a connection."""


async def respond(call: JdbcCall, message: Message) -> bytes:
    """Returns the Thrift message with the result or the error of a call. Raises Rejected if an expired token starts work."""
    if call.caller.expired_at is not None and message.name not in _FINISHING:
        raise cannot_start()
    if message.name not in ("OpenSession", "CloseSession", *_CALLS):
        return thrift.exception(message, thrift.UNKNOWN_METHOD, f"unsupported method {message.name}")
    try:
        with call.service.monitoring.activity.rpc(
            "jdbc", message.name, call.principal, call.client
        ) as reported:
            response = await _handle_request(replace(call, reported=reported), message)
    except JobServerError as error:
        return failure(message, error, call.limits.redaction, _hint(call, message, error))
    return thrift.reply(message, {tcli.RESPONSE_STATUS: {tcli.TStatus.CODE: tcli.SUCCESS}, **response})


def _hint(call: JdbcCall, message: Message, error: JobServerError) -> str | None:
    text = message.fields.get(tcli.TExecuteStatementReq.STATEMENT)
    if message.name == "ExecuteStatement" and isinstance(text, bytes) and _is_pyhive(call, message):
        return pyhive.hive_wording(text.decode(errors="replace"), error.message)
    return None


async def _handle_request(call: JdbcCall, message: Message) -> Struct:
    if message.name == "OpenSession":
        return await open_session(call, message)
    # hive-jdbc 2.3 polls the status before every row. Once the status is FINISHED, respond from the cache and skip the database.
    if message.name == "GetOperationStatus" and (told := call.results.told(_requester(call, message))):
        return _finished(told)
    session = await _own_session(call, message)
    check_expiry(call.caller, session)
    call.reported.context = session.context_name
    if message.name == "CloseSession":
        await call.service.sessions.end(call.caller, session)
        call.opened.pop(session.name or "", None)
        return {}
    if session.ended:
        call.opened.pop(session.name or "", None)
        raise SessionEnded(f"Invalid SessionHandle: {session.reason} Connect again.")
    # Cancel and close skip the access check, so that a user who has lost access to the context can still clean up.
    cleans_up = message.name in ("CancelOperation", "CloseOperation")
    tables = () if cleans_up else await usage.check_sql(call.service, call.caller, session.context_name)
    may_be_retry = not call.is_binary and message.sequence > session.document["sequence"]
    connection = Connection(call, session, message.sequence if may_be_retry else None, tables)
    return await _CALLS[message.name](connection, message)


async def _own_session(call: JdbcCall, message: Message) -> Session:
    name = _in_handle(message, tcli.THandleIdentifier.SECRET)
    with contextlib.suppress(NotFound):
        session = await call.service.sessions.find(call.caller, Dialect.JDBC, name)
        if session.user == call.principal:
            return session
    raise SessionEnded(f"Invalid SessionHandle: user {call.principal} has no such connection. Connect again.")


async def _accept_client_info(_connection: Connection, _message: Message) -> Struct:
    """Ignores SetClientInfo, as Spark's Thrift Server does. Tools send this call to announce their name after connecting."""
    return {}


async def _query_id(connection: Connection, message: Message) -> Struct:
    """Handles GetQueryId by returning the job's ID. This response has the ID in field 1, where other responses have a status."""
    return {tcli.TGetQueryIdResp.QUERY_ID: (await connection.operation(_in_handle(message))).job_id}


async def _info(connection: Connection, message: Message) -> Struct:
    match message.fields.of(tcli.TGetInfoReq.INFO_TYPE, int):
        case 13 | 17:  # server name and DBMS name, from which tools choose their dialect
            return {tcli.RESPONSE_VALUE: {tcli.TGetInfoValue.STRING: "Spark SQL"}}
        case 18:
            return {tcli.RESPONSE_VALUE: {tcli.TGetInfoValue.STRING: _spark_version()}}
        case 30 | 32 | 35:  # maximum lengths of column, schema and table names
            return {tcli.RESPONSE_VALUE: {tcli.TGetInfoValue.LENGTH: thrift.long(128)}}
        case 10006:
            return {tcli.RESPONSE_VALUE: {tcli.TGetInfoValue.STRING: await _keywords(connection)}}
        case other:
            raise BadRequest(f"unsupported GetInfo type {other}")


async def _keywords(connection: Connection) -> str:
    """Returns all keywords of the driver's Spark release, separated by commas, as Spark's Thrift Server does."""
    endpoint = await connection.call.service.endpoints.reach(connection.session.context_id, JDBC)
    try:
        return str((await endpoint.call(do="keywords"))["keywords"])
    except LinkBroken as error:
        raise OwnerUnavailable("the context's driver did not respond; try again") from error


@cache
def _spark_version() -> str:
    return metadata.version("pyspark")


async def _execute(connection: Connection, message: Message) -> Struct:
    fields, request = message.fields, tcli.TExecuteStatementReq
    text, overlay = fields.text(request.STATEMENT), fields.texts(request.CONF_OVERLAY)
    in_force = settings.in_force(connection.session.document, overlay)
    timeout = settings.time_limit(in_force, fields.of(request.QUERY_TIMEOUT, int))
    is_dbapi = _is_dbapi(connection, message)
    is_pyhive = is_dbapi and _is_pyhive(connection.call, message)
    if is_dbapi:
        text = await processed(len(text), dbapi.adapted, text, in_force)
    if is_pyhive:
        text = await processed(len(text), pyhive.adapted, text)
    if is_pyhive and (found := pyhive.TABLES.fullmatch(text)):
        entry = await connection.look_up("ShowTables", {"schema": found[1]})
    else:
        entry = await connection.execute(text, overlay, timeout, dbapi=is_dbapi)
    if is_pyhive and pyhive.VIEWS.fullmatch(text):
        entry = await connection.amend(entry, column=1)
    waits = not fields.of(request.RUN_ASYNC, bool)
    handle = await _handle(connection, entry, 0, wait=waits)
    if is_pyhive and waits and pyhive.COLUMNS.fullmatch(text):
        await _hide_unreadable_rows(connection, entry)
    return handle


async def _hide_unreadable_rows(connection: Connection, entry: Entry) -> None:
    result = await connection.result(entry)
    lines, _ = await result.lines(result.start, result.end)
    rows = [json.loads(line.removesuffix(b",")) for line in lines]
    if (count := pyhive.readable_rows(rows)) < len(rows):
        await connection.amend(entry, rows=count)


def _is_dbapi(connection: Connection, message: Message) -> bool:
    """Detects PyHive and impyla. On the binary transport, they use protocol V6 and do not number their calls."""
    if (agent := connection.call.user_agent) is not None:
        return agent.startswith((pyhive.USER_AGENT, impyla.USER_AGENT))
    return message.sequence == 0 and connection.session.document.get("protocol") == tcli.V6


def _is_pyhive(call: JdbcCall, message: Message) -> bool:
    """Tells PyHive from impyla, which never waits for a statement. PyHive's `async_` mode needs no workaround of its own."""
    if call.user_agent is not None:
        return call.user_agent.startswith(pyhive.USER_AGENT)
    return message.sequence == 0 and not message.fields.get(tcli.TExecuteStatementReq.RUN_ASYNC)


def _is_impyla(call: JdbcCall, message: Message) -> bool:
    """Tells impyla's GetOperationStatus from that of PyHive, which says whether it wants the progress."""
    if call.user_agent is not None:
        return call.user_agent.startswith(impyla.USER_AGENT)
    return tcli.TGetOperationStatusReq.GET_PROGRESS_UPDATE not in message.fields


async def _list(connection: Connection, message: Message) -> Struct:
    fields, request = message.fields, tcli.TGetTablesReq
    patterns = {
        "catalog": fields.text(request.CATALOG),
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
    connection.call.reported.job_id = entry.job_id
    if wait:
        try:
            await connection.result(entry)
        except StatementFailed:  # close the operation here, because the client gets no handle for it
            await connection.close(entry)
            raise
    _open_operations(connection).add(entry.key)
    handle = tcli.handle(bytes.fromhex(entry.key), bytes.fromhex(connection.session.name or ""))
    return {
        tcli.RESPONSE_VALUE: {**handle, tcli.THandle.OPERATION_TYPE: kind, tcli.THandle.HAS_RESULT_SET: True}
    }


def _open_operations(connection: Connection) -> set[str]:
    return connection.call.opened.get(connection.session.name or "", set())


async def _status(connection: Connection, message: Message) -> Struct:
    entry = await connection.operation(_in_handle(message))
    try:
        found = await connection.poll(entry)
    except StatementFailed as error:
        state = _CANCELED if error.killed else _FAILED
        if error.error_class == "jobserver.TimeLimitExceeded":
            state = _TIMED_OUT if entry.document.get("timeout") else _FAILED
        if state != _CANCELED:
            connection.call.reported.outcome = "error"
        return {
            **_in_state(state),
            tcli.TGetOperationStatusResp.SQL_STATE: sql_state(error),
            tcli.TGetOperationStatusResp.ERROR_CODE: 0,
            tcli.TGetOperationStatusResp.ERROR_MESSAGE: error.message,
        }
    if isinstance(found, Result):
        if found.update_count is None and entry.document.get("writes_rows"):
            found.update_count = -1  # hive-jdbc takes a missing count for 0
        if entry.document.get("is_change") and _is_impyla(connection.call, message):
            return {**_finished(found), tcli.TGetOperationStatusResp.HAS_RESULT_SET: False}
        found.told_to = _requester(connection.call, message)
        return _finished(found)
    return _in_state(_RUNNING if found is JobState.RUNNING else _PENDING)


def _finished(result: Result) -> Struct:
    if result.update_count is None:
        return _in_state(_FINISHED)
    return {
        **_in_state(_FINISHED),
        tcli.TGetOperationStatusResp.NUM_MODIFIED_ROWS: thrift.long(result.update_count),
    }


def _in_state(state: int) -> Struct:
    """Returns an operation status. `HAS_RESULT_SET` is true, because hive-jdbc keeps polling otherwise."""
    return {tcli.TGetOperationStatusResp.STATE: state, tcli.TGetOperationStatusResp.HAS_RESULT_SET: True}


async def _schema(connection: Connection, message: Message) -> Struct:
    entry = await connection.operation(_in_handle(message))
    schema = (await connection.result(entry)).head["schema"]
    return {tcli.RESPONSE_VALUE: columns.table_schema(schema[_shown(entry)])}


def _shown(entry: Entry) -> slice:
    """Returns the slice of result columns to send to the client: all columns, unless the operation's entry selects one."""
    column = entry.document.get("column")
    return columns.ALL if column is None else slice(column, column + 1)


async def _fetch(connection: Connection, message: Message) -> Struct:
    fields, request, response = message.fields, tcli.TFetchResultsReq, tcli.TFetchResultsResp
    direction, most = fields.of(request.ORIENTATION, int), fields.of(request.MAX_ROWS, int)
    if direction not in (_FETCH_NEXT, _FETCH_FIRST) or most < 0:
        raise BadRequest(
            "FetchResults requires the orientation FETCH_NEXT or FETCH_FIRST, and a maxRows of at least 0"
        )
    entry, from_start = await connection.operation(_in_handle(message)), direction == _FETCH_FIRST
    if fields.of(request.FETCH_TYPE, int):
        lines = await operation_log.fetch_log(connection, entry, most, from_start=from_start)
        rows = columns.row_set_of(operation_log.SCHEMA, [[line] for line in lines], 0)
        return {response.HAS_MORE_ROWS: False, response.RESULTS: rows}
    result = await connection.result(entry)
    page = await connection.fetch(entry, result, most, from_start=from_start)
    if (count := entry.document.get("rows")) is not None:
        page = replace(page, lines=page.lines[: max(count - page.first_row, 0)])
    return {
        response.HAS_MORE_ROWS: page.more,
        response.RESULTS: columns.row_set(result.head["schema"], page.lines, page.first_row, _shown(entry)),
    }


async def _cancel(connection: Connection, message: Message) -> Struct:
    await connection.cancel(await connection.operation(_in_handle(message)))
    return {}


async def _close(connection: Connection, message: Message) -> Struct:
    _open_operations(connection).discard(_in_handle(message))
    # Without the database, a finished operation stays until its session ends, or dbt would report its write as failed. That is
    # not safe with sequence numbers, because a later statement could then be taken for a retry of this one.
    may_stay = connection.sequence is None and connection.call.results.told(
        _requester(connection.call, message)
    )
    # A retried call finds the operation already closed.
    with contextlib.suppress(NotFound, *([Unavailable] if may_stay else [])):
        await connection.close(await connection.operation(_in_handle(message)))
    return {}


_CALLS: dict[str, Callable[[Connection, Message], Awaitable[Struct]]] = {
    "GetInfo": _info,
    "SetClientInfo": _accept_client_info,
    "GetQueryId": _query_id,
    "ExecuteStatement": _execute,
    **dict.fromkeys(_LISTINGS, _list),
    "GetOperationStatus": _status,
    "GetResultSetMetadata": _schema,
    "FetchResults": _fetch,
    "CancelOperation": _cancel,
    "CloseOperation": _close,
}


def _in_handle(message: Message, part: int = tcli.THandleIdentifier.GUID) -> str:
    """Returns one `part` of the session or operation handle in a request: its ID or its secret, in hexadecimal."""
    found = message.fields.of(tcli.REQUEST_HANDLE, Fields).of(tcli.THandle.ID, Fields).of(part, bytes)
    if len(found) != 16:
        raise BadRequest(f"{message.name} requires a handle that was issued by this server")
    return found.hex()


def _requester(call: JdbcCall, message: Message) -> tuple[str, ...]:
    return call.principal, _in_handle(message), _in_handle(message, tcli.THandleIdentifier.SECRET)
