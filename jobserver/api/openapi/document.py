"""Makes `/openapi.json` (OpenAPI 3.1) of the routes, their operations and the parameters that handlers read. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from typing import Any

from jobserver import __version__
from jobserver.api.envelopes import JSON
from jobserver.api.openapi import livy
from jobserver.api.openapi.operations import OPERATIONS, PLAIN
from jobserver.api.openapi.replies import Operation, Reply
from jobserver.api.openapi.schemas import BODIES, SCHEMAS, Schema
from jobserver.api.requests.parameters import Parameter, Word
from jobserver.api.requests.routes import NEEDS, Route, listed

COMMON = (400, 404, 500, 503)
"""Errors of every route: bad request, not found, driver failed or wait over, a part of the cluster is away."""
GUARDED = (401, 403)
"""Errors of routes that need a permission."""

_HEADERS: dict[str, tuple[str, dict[str, Any]]] = {
    "Idempotency-Key": (
        "The client's name for one submission: 1 to 255 printable ASCII characters.",
        {"type": "string", "pattern": "^[ -~]{1,255}$"},
    ),
    "Prefer": ("`wait=<seconds>`: answer when the job ends, or after so long.", {"type": "string"}),
    "If-None-Match": ("Tag of an answer that the client has.", {"type": "string"}),
    "ETag": ("Tag of an answer that never changes.", {"type": "string"}),
    "Link": ('`<…>; rel="next"`: the next page, while there is one.', {"type": "string"}),
    "Last-Event-ID": ("Id of the last event that the client has seen.", {"type": "string"}),
    "Range": ("`bytes=<first>-<last>`: one range of the whole.", {"type": "string"}),
    "Content-Range": ("The range that is sent, and the size of the whole.", {"type": "string"}),
    "X-Log-Size": ("Bytes of the whole output until now.", {"type": "string"}),
    "X-Job-Id": ("The job whose rows are sent alone.", {"type": "string"}),
    "X-Reused": ("`true` where Spark did not run the query, as its answer was known.", {"type": "string"}),
    "X-Truncated": (
        "`true` where a query has more rows than its `limit` let through; absent where all are there.",
        {"type": "string"},
    ),
    "Location": ("Where to look.", {"type": "string"}),
    "Preference-Applied": ("The preference that was followed.", {"type": "string"}),
    "Retry-After": ("Seconds after which the same request may succeed.", {"type": "string"}),
}
_EXAMPLES = {"id": "job-0001", "name": "demo", "item": "rows"}
_MEANINGS = {"id": "The job's id.", "name": "A name, percent-encoded.", "item": "The named object's name."}
_DESCRIPTION = (
    "Any server takes every request. `_method=<VERB>` in the query replaces the method; HEAD is answered like GET. "
    "Web pages of other origins may only read, unless `access.origins` of the settings names them: 403. "
    "Bodies of refusals are JSON with `status` and `result`, or one sentence as text where existing servers send text."
)


def document() -> dict[str, Any]:
    """The whole description."""
    paths: dict[str, dict[str, Any]] = {}
    for route, method, path in listed():
        operation = OPERATIONS.get(route)
        if operation is not None:
            paths.setdefault(path, {})[method.lower()] = _operation(route, path, operation)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "HA Spark job server",
            "version": __version__,
            "description": _DESCRIPTION,
            "license": {"name": "Apache-2.0", "identifier": "Apache-2.0"},
        },
        "servers": [{"url": "."}],
        "paths": paths,
        "components": {"schemas": {**SCHEMAS, **BODIES, **livy.SCHEMAS}},
    }


def _operation(route: Route, path: str, operation: Operation) -> dict[str, Any]:
    alias = path.startswith("/jars")
    shown: dict[str, Any] = {
        "operationId": f"{route.value}_by_jars" if alias and route is not Route.POST_JAR else route.value,
        "tags": [operation.tag],
        "summary": operation.summary,
        "parameters": [
            *(_in_path(name, operation) for name in _names(path)),
            *(_in_query(parameter) for parameter in operation.parameters),
            *(_in_header(name) for name in operation.headers),
            *([_ANY_QUERY] if operation.any_query else []),
        ],
        "responses": _responses(operation, guarded=NEEDS[route] is not None),
    }
    if alias:
        shown["deprecated"] = True
    if operation.body:
        content = {kind: {"schema": schema} for kind, schema in operation.body.items()}
        shown["requestBody"] = {"required": False, "content": content}
    return shown


def _names(path: str) -> list[str]:
    return [part[1:-1] for part in path.split("/") if part.startswith("{")]


def _in_path(name: str, operation: Operation) -> dict[str, Any]:
    return {
        "name": name,
        "in": "path",
        "required": True,
        "description": (_MEANINGS | operation.in_path)[name],
        "schema": {"type": "string", "minLength": 1},
        "example": _EXAMPLES[name],
    }


def _in_query(parameter: Parameter) -> dict[str, Any]:
    return {
        "name": parameter.name,
        "in": "query",
        "required": isinstance(parameter, Word) and parameter.needed,
        "description": parameter.meaning,
        "schema": parameter.schema(),
    }


_ANY_QUERY = {
    "name": "settings",
    "in": "query",
    "style": "form",
    "explode": True,
    "description": "Settings of the context, each a parameter of its own.",
    "schema": {"type": "object", "additionalProperties": {"type": "string"}},
}


def _in_header(name: str) -> dict[str, Any]:
    meaning, schema = _HEADERS[name]
    return {"name": name, "in": "header", "required": False, "description": meaning, "schema": schema}


def _responses(operation: Operation, *, guarded: bool) -> dict[str, Any]:
    found = {str(reply.status): _reply(reply) for reply in operation.replies}
    for status in (*COMMON, *operation.refusals, *(GUARDED if guarded else ())):
        found[str(status)] = _refusal(status, operation.error)
    return dict(sorted(found.items()))


def _reply(reply: Reply) -> dict[str, Any]:
    shown: dict[str, Any] = {"description": reply.meaning}
    if reply.headers:
        shown["headers"] = _sent(reply.headers)
    if reply.content is not None:
        others = {kind: {"schema": {"type": "string", "format": "binary"}} for kind in reply.others}
        shown["content"] = {reply.type: {"schema": reply.content}, **others}
    return shown


def _refusal(status: int, error: Schema) -> dict[str, Any]:
    shown: dict[str, Any] = {
        "description": HTTPStatus(status).phrase,
        "content": {JSON: {"schema": error}, PLAIN: {"schema": {"type": "string"}}},
    }
    if status == HTTPStatus.SERVICE_UNAVAILABLE:
        shown["headers"] = _sent(("Retry-After",))
    return shown


def _sent(names: tuple[str, ...]) -> Mapping[str, Any]:
    return {name: {"description": _HEADERS[name][0], "schema": _HEADERS[name][1]} for name in names}
