"""Generates `/openapi.json` (OpenAPI 3.1) from the route declarations."""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from typing import Any

from jobserver import __version__
from jobserver.api.auth.principals import PUBLIC
from jobserver.api.envelopes import JSON
from jobserver.api.openapi.responses import Response
from jobserver.api.openapi.schemas import BODIES, BYTES, PLAIN_TEXT, SCHEMAS, Schema
from jobserver.api.requests.parameters import Parameter, StringParameter
from jobserver.api.routing import Route, Router

COMMON = (400, 404, 500, 503)
"""Error statuses that every route can return."""
GUARDED = (401, 403)
"""Error statuses of routes that require a permission."""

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
    "X-Engine": (
        "Engine that ran the finished job's queries on named DataFrames: `duckdb`, `spark`, or `mixed` if both did.",
        {"type": "string"},
    ),
    "X-Recorded": (
        "`false` if the job is not recorded yet, because the database is unavailable.",
        {"type": "string"},
    ),
    "X-Replica": ("Server whose replica answered the query. Absent if the owner did.", {"type": "string"}),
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


def document(router: Router) -> dict[str, Any]:
    paths: dict[str, dict[str, Any]] = {}
    schemas = {**SCHEMAS, **BODIES}
    for endpoint in router.endpoints:
        path, route = endpoint.path, endpoint.route
        schemas |= route.schemas
        if route.responses:
            paths.setdefault(path, {})[route.method.lower()] = _operation(route, path)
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
        "components": {"schemas": schemas},
    }


def _operation(route: Route, path: str) -> dict[str, Any]:
    alias = path == route.legacy_path
    shown: dict[str, Any] = {
        "operationId": f"{route.name}_by_{path.split('/')[1]}" if alias else route.name,
        "tags": [route.tag],
        "summary": route.summary,
        "parameters": [
            *(_in_path(name, route) for name in _names(path)),
            *(_in_query(parameter) for parameter in route.parameters),
            *(_in_header(name) for name in route.headers),
            *([_ANY_QUERY] if route.any_query else []),
        ],
        "responses": _responses(route),
    }
    if alias or route.deprecated:
        shown["deprecated"] = True
    if route.body:
        content = {kind: {"schema": schema} for kind, schema in route.body.items()}
        shown["requestBody"] = {"required": False, "content": content}
    return shown


def _names(path: str) -> list[str]:
    return [part[1:-1] for part in path.split("/") if part.startswith("{")]


def _in_path(name: str, route: Route) -> dict[str, Any]:
    return {
        "name": name,
        "in": "path",
        "required": True,
        "description": {**_MEANINGS, **route.path_descriptions}[name],
        "schema": {"type": "string", "minLength": 1},
        "example": _EXAMPLES[name],
    }


def _in_query(parameter: Parameter) -> dict[str, Any]:
    return {
        "name": parameter.name,
        "in": "query",
        "required": isinstance(parameter, StringParameter) and parameter.needed,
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


def _responses(route: Route) -> dict[str, Any]:
    found = {str(response.status): _success(response) for response in route.responses}
    for status in (*COMMON, *route.errors, *(GUARDED if route.permission is not PUBLIC else ())):
        found[str(status)] = _error(status, route.error_schema)
    return dict(sorted(found.items()))


def _success(response: Response) -> dict[str, Any]:
    shown: dict[str, Any] = {"description": response.description}
    if response.headers:
        shown["headers"] = _sent(response.headers)
    if response.content is not None:
        others = {kind: {"schema": BYTES} for kind in response.others}
        shown["content"] = {response.type: {"schema": response.content}, **others}
    return shown


def _error(status: int, error: Schema) -> dict[str, Any]:
    shown: dict[str, Any] = {
        "description": HTTPStatus(status).phrase,
        "content": {JSON: {"schema": error}, PLAIN_TEXT: {"schema": {"type": "string"}}},
    }
    if status in (HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.TOO_MANY_REQUESTS):
        shown["headers"] = _sent(("Retry-After",))
    return shown


def _sent(names: tuple[str, ...]) -> Mapping[str, Any]:
    return {name: {"description": _HEADERS[name][0], "schema": _HEADERS[name][1]} for name in names}
