"""What Livy's routes do, read and answer. Pure data."""

from __future__ import annotations

from dataclasses import replace

from jobserver.api.envelopes import JSON
from jobserver.api.openapi.replies import Operation, Reply
from jobserver.api.openapi.schemas import NUMBER, TEXT, WHOLE, Schema, array, nullable, record, ref
from jobserver.api.requests.parameters import Parameter
from jobserver.api.requests.routes import Route
from jobserver.protocols.livy.bodies import COUNTS, SHARED, TEXTS
from jobserver.protocols.livy.handlers import DO_AS, FIRST_LINE, FROM, LINES, ORDER, SIZE
from jobserver.protocols.livy.placement import FILES, JOIN

_MEANINGS = {"name": "ID or name of the session or batch.", "item": "ID of the statement."}
_SESSION_STATE: Schema = {"enum": ["starting", "idle", "busy", "dead"]}
_BATCH_STATE: Schema = {"enum": ["starting", "running", "success", "dead", "killed"]}
_KIND: Schema = {"enum": ["spark", "pyspark", "sql", SHARED]}
_COUNT: Schema = {**WHOLE, "minimum": 0}
_DURATION: Schema = {**TEXT, "examples": ["30m"]}
_SHOWN: dict[str, Schema] = {
    "id": WHOLE,
    "owner": TEXT,
    **dict.fromkeys(("name", "appId", "proxyUser"), nullable(TEXT)),
    "appInfo": record({"sparkUiUrl": TEXT, "driverLogUrl": TEXT}),
    "log": array(TEXT),
}
_POSTED: dict[str, Schema] = {
    "conf": {
        "type": "object",
        "additionalProperties": {"type": ["string", "number", "boolean"]},
        "description": f"Spark and context settings. `{JOIN}` specifies an existing context to join.",
    },
    **dict.fromkeys(("name", "proxyUser", *TEXTS), TEXT),
    **dict.fromkeys(FILES, array(TEXT)),
    **dict.fromkeys(COUNTS, _COUNT),
}
_OUTPUT = record(
    {"status": {"enum": ["ok", "error"]}, "execution_count": WHOLE},
    data={"type": "object", "maxProperties": 1},
    ename=TEXT,
    evalue=TEXT,
    traceback=array(TEXT),
)

SCHEMAS: dict[str, Schema] = {
    "LivyMessage": record({"msg": TEXT}),
    "LivySession": record({**_SHOWN, "state": _SESSION_STATE, "kind": _KIND}),
    "LivyBatch": record({**_SHOWN, "state": _BATCH_STATE}),
    "LivyLog": record({"id": WHOLE, "from": WHOLE, "total": WHOLE, "log": array(TEXT)}),
    "LivyStatement": record(
        {
            **dict.fromkeys(("id", "started", "completed"), WHOLE),
            "code": TEXT,
            "state": {"enum": ["waiting", "running", "available", "cancelled"]},
            "output": nullable(_OUTPUT),
            "progress": NUMBER,
        }
    ),
}
_MESSAGE, _SESSION, _BATCH, _LOG, _STATEMENT = map(ref, SCHEMAS)


def _asks(summary: str, answer: Schema, *parameters: Parameter) -> Operation:
    replies = (Reply(200, "The request succeeded.", answer),)
    return Operation(
        "livy", summary, replies, parameters=(*parameters, DO_AS), error=_MESSAGE, in_path=_MEANINGS
    )


def _posts(summary: str, answer: Schema, body: Schema) -> Operation:
    return replace(
        _asks(f"{summary} A 5xx response means that the request was not accepted.", answer),
        replies=(Reply(201, "The request was accepted.", answer, headers=("Location",)),),
        refusals=(408, 409, 413, 422, 429),
        headers=("Idempotency-Key",),
        body={JSON: {**body, "additionalProperties": False}},
    )


def _lists(what: str, each: Schema) -> Operation:
    page = record({"from": WHOLE, "total": WHOLE, "sessions": array(each)})
    return _asks(
        f"Lists the current user's {what} that are active or have ended in the last ten minutes.",
        page,
        FROM,
        SIZE,
    )


OPERATIONS: dict[Route, Operation] = {
    Route.LIVY_VERSION: _asks(
        "Returns the Livy version whose API the server implements.", record({"version": TEXT})
    ),
    Route.POST_SESSION: _posts(
        "Creates a session.",
        _SESSION,
        record(
            {}, kind=_KIND, heartbeatTimeoutInSecond=_COUNT, ttl=_DURATION, idleTimeout=_DURATION, **_POSTED
        ),
    ),
    Route.LIST_SESSIONS: _lists("sessions", _SESSION),
    Route.GET_SESSION: _asks(
        "Returns a session. During a failover, the response is delayed by up to 50 s.", _SESSION
    ),
    Route.GET_SESSION_STATE: _asks(
        "Returns the state of a session.", record({"id": WHOLE, "state": _SESSION_STATE})
    ),
    Route.GET_SESSION_LOG: _asks(
        "Returns the stderr output of a session's statements, and the reason why the session ended.",
        _LOG,
        FIRST_LINE,
        LINES,
    ),
    Route.DELETE_SESSION: _asks(
        "Closes a session. If the session has its own context, that context is also stopped.", _MESSAGE
    ),
    Route.POST_STATEMENT: _posts(
        "Submits a statement, which runs after the session's earlier statements.",
        _STATEMENT,
        record({"code": TEXT}, kind={"enum": ["spark", "pyspark", "sql"]}),
    ),
    Route.LIST_STATEMENTS: _asks(
        "Lists the statements of a session.",
        record({"total_statements": WHOLE, "statements": array(_STATEMENT)}),
        FROM,
        SIZE,
        ORDER,
    ),
    Route.GET_STATEMENT: _asks("Returns a statement, including its output if it has ended.", _STATEMENT),
    Route.CANCEL_STATEMENT: _asks(
        "Cancels a statement. The session keeps its variables and definitions.", _MESSAGE
    ),
    Route.POST_BATCH: _posts(
        "Submits a batch that runs a Python script or the main class of a jar.",
        _BATCH,
        record({"file": TEXT}, className=TEXT, args=array(TEXT), **_POSTED),
    ),
    Route.LIST_BATCHES: _lists("batches", _BATCH),
    Route.GET_BATCH: _asks("Returns a batch. It is available for as long as its job is retained.", _BATCH),
    Route.GET_BATCH_STATE: _asks(
        "Returns the state of a batch.", record({"id": WHOLE, "state": _BATCH_STATE})
    ),
    Route.GET_BATCH_LOG: _asks(
        "Returns the output of a batch, and the reason why it failed.", _LOG, FIRST_LINE, LINES
    ),
    Route.DELETE_BATCH: _asks(
        "Kills a batch and responds when it has ended. The record of the batch is retained.", _MESSAGE
    ),
}
