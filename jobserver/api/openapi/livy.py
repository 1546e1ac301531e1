"""What Livy's routes do, read and answer. Pure data."""

from __future__ import annotations

from dataclasses import replace

from jobserver.api.envelopes import JSON
from jobserver.api.livy.bodies import COUNTS, SHARED, TEXTS
from jobserver.api.livy.handlers import DO_AS, FIRST_LINE, FROM, LINES, ORDER, SIZE
from jobserver.api.openapi.replies import Operation, Reply
from jobserver.api.openapi.schemas import NUMBER, TEXT, WHOLE, Schema, array, nullable, record, ref
from jobserver.api.requests.parameters import Parameter
from jobserver.api.requests.routes import Route
from jobserver.service.livy.openings import FILES, JOIN

_MEANINGS = {"name": "The id or the name.", "item": "The statement's id."}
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
        "description": f"Settings of Spark and of the context. `{JOIN}` names a context to join.",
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
    replies = (Reply(200, "The answer.", answer),)
    return Operation(
        "livy", summary, replies, parameters=(*parameters, DO_AS), error=_MESSAGE, in_path=_MEANINGS
    )


def _posts(summary: str, answer: Schema, body: Schema) -> Operation:
    return replace(
        _asks(f"{summary} After a 5xx nothing was accepted.", answer),
        replies=(Reply(201, "Accepted.", answer, headers=("Location",)),),
        refusals=(408, 409, 413, 422, 429),
        headers=("Idempotency-Key",),
        body={JSON: {**body, "additionalProperties": False}},
    )


def _lists(what: str, each: Schema) -> Operation:
    page = record({"from": WHOLE, "total": WHOLE, "sessions": array(each)})
    return _asks(f"The caller's {what} that live, or have ended in the last ten minutes.", page, FROM, SIZE)


OPERATIONS: dict[Route, Operation] = {
    Route.LIVY_VERSION: _asks("The release of Livy whose API is offered.", record({"version": TEXT})),
    Route.POST_SESSION: _posts(
        "Starts a session.",
        _SESSION,
        record(
            {}, kind=_KIND, heartbeatTimeoutInSecond=_COUNT, ttl=_DURATION, idleTimeout=_DURATION, **_POSTED
        ),
    ),
    Route.LIST_SESSIONS: _lists("sessions", _SESSION),
    Route.GET_SESSION: _asks("One session. During a failover the answer waits, up to 50 s.", _SESSION),
    Route.GET_SESSION_STATE: _asks("A session's state.", record({"id": WHOLE, "state": _SESSION_STATE})),
    Route.GET_SESSION_LOG: _asks(
        "What its statements wrote to stderr, and why it ended.", _LOG, FIRST_LINE, LINES
    ),
    Route.DELETE_SESSION: _asks("Ends a session, and its context if that is its own.", _MESSAGE),
    Route.POST_STATEMENT: _posts(
        "Runs code after the session's earlier statements.",
        _STATEMENT,
        record({"code": TEXT}, kind={"enum": ["spark", "pyspark", "sql"]}),
    ),
    Route.LIST_STATEMENTS: _asks(
        "A session's statements.",
        record({"total_statements": WHOLE, "statements": array(_STATEMENT)}),
        FROM,
        SIZE,
        ORDER,
    ),
    Route.GET_STATEMENT: _asks("One statement, with its output once it has ended.", _STATEMENT),
    Route.CANCEL_STATEMENT: _asks("Interrupts a statement. The session keeps its names.", _MESSAGE),
    Route.POST_BATCH: _posts(
        "Runs a Python script, or the main class of a jar.",
        _BATCH,
        record({"file": TEXT}, className=TEXT, args=array(TEXT), **_POSTED),
    ),
    Route.LIST_BATCHES: _lists("batches", _BATCH),
    Route.GET_BATCH: _asks("One batch, for as long as its job is on record.", _BATCH),
    Route.GET_BATCH_STATE: _asks("A batch's state.", record({"id": WHOLE, "state": _BATCH_STATE})),
    Route.GET_BATCH_LOG: _asks("A batch's output, and why it failed.", _LOG, FIRST_LINE, LINES),
    Route.DELETE_BATCH: _asks("Kills a batch, and answers when it has ended. It stays on record.", _MESSAGE),
}
