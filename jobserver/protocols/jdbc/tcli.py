"""Field numbers of the structs in Hive's `TCLIService.thrift`. Each class has the name of its struct."""

from typing import Any

V6, V10 = 5, 9
"""Protocol versions. Before V6, results were not columnar."""
SUCCESS, ERROR = 0, 3
"""Codes of `TStatus`."""
REQUEST_HANDLE = 1
"""The field number of the session or operation handle in every request except `OpenSession`."""
RESPONSE_STATUS = 1
"""The field number of the `TStatus` in every response except that of `GetQueryId`."""
RESPONSE_VALUE = 2
"""The number of the field that follows the status in responses to `GetInfo`, `GetResultSetMetadata` and new operations."""


class TStatus:
    CODE, INFO_MESSAGES, SQL_STATE, ERROR_CODE, ERROR_MESSAGE = range(1, 6)


class THandleIdentifier:
    GUID, SECRET = 1, 2


class THandle:
    """The fields of `TOperationHandle`. `TSessionHandle` has only the first field."""

    ID, OPERATION_TYPE, HAS_RESULT_SET = 1, 2, 3


def handle(guid: bytes, secret: bytes) -> dict[int, Any]:
    """Returns a `TSessionHandle`, or the first field of a `TOperationHandle`."""
    return {THandle.ID: {THandleIdentifier.GUID: guid, THandleIdentifier.SECRET: secret}}


class TOpenSessionReq:
    PROTOCOL, CONFIGURATION = 1, 4


class TOpenSessionResp:
    PROTOCOL, SESSION_HANDLE, CONFIGURATION = 2, 3, 4


class TGetInfoReq:
    INFO_TYPE = 2


class TGetInfoValue:
    STRING, LENGTH = 1, 6


class TExecuteStatementReq:
    STATEMENT, CONF_OVERLAY, RUN_ASYNC, QUERY_TIMEOUT = range(2, 6)


class TGetTablesReq:
    """The field numbers of a GetTables request. The other metadata requests use the same numbers for catalog, schema and name."""

    CATALOG, SCHEMA, NAME, TABLE_TYPES = range(2, 6)


class TGetColumnsReq:
    COLUMN = 5


class TGetOperationStatusReq:
    GET_PROGRESS_UPDATE = 2


class TGetOperationStatusResp:
    STATE, SQL_STATE, ERROR_CODE, ERROR_MESSAGE, HAS_RESULT_SET, NUM_MODIFIED_ROWS = 2, 3, 4, 5, 9, 11


class TFetchResultsReq:
    ORIENTATION, MAX_ROWS, FETCH_TYPE = 2, 3, 4


class TFetchResultsResp:
    HAS_MORE_ROWS, RESULTS = 2, 3


class TGetQueryIdResp:
    """The only response without a status field."""

    QUERY_ID = 1


class TColumnDesc:
    NAME, TYPE_DESC, POSITION, COMMENT = range(1, 5)


class TRowSet:
    START_ROW_OFFSET, ROWS, COLUMNS = 1, 2, 3
