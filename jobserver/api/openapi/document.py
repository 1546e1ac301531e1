"""Makes `/openapi.json` (OpenAPI 3.1) of the routes, their operations and the parameters that handlers read. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from typing import Any

from jobserver import __version__
from jobserver.api.envelopes import JSON
from jobserver.api.openapi.operations import OPERATIONS, PLAIN
from jobserver.api.openapi.replies import Operation, Reply
from jobserver.api.openapi.schemas import BODIES, SCHEMAS, Schema
from jobserver.api.requests.parameters import Parameter, Word
from jobserver.api.requests.routes import NEEDS, Route, listed
from jobserver.protocols.livy import openapi

COMMON = (400, 404, 500, 503)
"""Errors of every route: bad request, not found, driver failed or wait over, a part of the cluster is away."""
GUARDED = (401, 403)
"""Errors of routes that need a permission."""

_HEADERS: dict[str, tuple[str, dict[str, Any]]] = {
    "Idempotency-Key": (
        "Idempotency key that makes a submission safe to retry. It has 1 to 255 printable ASCII characters.",
        {"type": "string", "pattern": "^[ -~]{1,255}$"},
    ),
    "Prefer": (
        "With `wait=<seconds>`, the server responds when the job ends or when that time has elapsed.",
        {"type": "string"},
    ),
    "If-None-Match": ("ETag of a response that the client has cached.", {"type": "string"}),
    "ETag": ("Entity tag of an immutable response.", {"type": "string"}),
    "Link": ('Link to the next page, if there is one, in the form `<…>; rel="next"`.', {"type": "string"}),
    "Last-Event-ID": ("ID of the last event that the client received.", {"type": "string"}),
    "Range": ("A single byte range, in the form `bytes=<first>-<last>`.", {"type": "string"}),
    "Content-Range": ("The returned byte range and the total size.", {"type": "string"}),
    "X-Log-Size": ("Current total size of the output, in bytes.", {"type": "string"}),
    "X-Job-Id": ("ID of the job, if the response body contains only its rows.", {"type": "string"}),
    "X-Reused": (
        "Set to `true` if the result came from the result cache and Spark did not run the query.",
        {"type": "string"},
    ),
    "X-Truncated": (
        "Set to `true` if the query has more rows than its `limit`. Absent if all rows are returned.",
        {"type": "string"},
    ),
    "Location": ("URL of the resource to request next.", {"type": "string"}),
    "Preference-Applied": ("The preference that the server applied.", {"type": "string"}),
    "Retry-After": ("Number of seconds to wait before retrying the request.", {"type": "string"}),
}
_EXAMPLES = {"id": "job-0001", "name": "demo", "item": "rows"}
_MEANINGS = {
    "id": "ID of the job.",
    "name": "Name of the resource, percent-encoded.",
    "item": "Name of the named object.",
}
_DESCRIPTION = (
    "Any server accepts any request. The query parameter `_method=<VERB>` overrides the HTTP "
    "method, and HEAD is handled like GET. Cross-origin requests that make changes are rejected "
    "with 403 unless their origin is listed in the `access.origins` setting. An error response is "
    "JSON with `status` and `result`, or a plain-text message in the cases where Spark Job Server "
    "returns plain text."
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
        "components": {"schemas": {**SCHEMAS, **BODIES, **openapi.SCHEMAS}},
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
    "description": "Context settings, each as a separate query parameter.",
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
