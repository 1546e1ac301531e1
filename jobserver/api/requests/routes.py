"""All routes: their methods, paths and permissions, and how the route of a request is found. Pure.

A path that begins like a route but goes on in another way is a 404. A method that no route with this beginning has is a 405,
which names the methods in the order that existing clients know.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from enum import StrEnum
from urllib.parse import unquote

from jobserver.api.requests.rejections import no_route, unknown_method, wrong_method
from jobserver.model.errors import BadRequest


class Route(StrEnum):
    """Everything that can be asked."""

    LIST_BINARIES = "list_binaries"
    GET_BINARY = "get_binary"
    POST_BINARY = "post_binary"
    POST_JAR = "post_jar"
    DELETE_BINARY = "delete_binary"
    LIST_CONTEXTS = "list_contexts"
    GET_CONTEXT = "get_context"
    LIST_OBJECTS = "list_objects"
    GET_OBJECT = "get_object"
    POST_OBJECT = "post_object"
    DELETE_OBJECT = "delete_object"
    POST_CONTEXT = "post_context"
    DELETE_CONTEXT = "delete_context"
    RESET_CONTEXTS = "reset_contexts"
    LIST_JOBS = "list_jobs"
    GET_JOB = "get_job"
    GET_JOB_CONFIG = "get_job_config"
    GET_PROGRESS = "get_progress"
    GET_EVENTS = "get_events"
    GET_LOG = "get_log"
    GET_RESULT = "get_result"
    POST_JOB = "post_job"
    DELETE_JOB = "delete_job"
    DELETE_JOBS = "delete_jobs"
    GET_JOB_HISTORY = "get_job_history"
    LIST_CLIENTS = "list_clients"
    GET_CLIENT = "get_client"
    DELETE_CLIENT = "delete_client"
    LIST_TOKENS = "list_tokens"
    POST_TOKEN = "post_token"
    DELETE_TOKEN = "delete_token"
    GET_SUBMISSION = "get_submission"
    LIST_CONFIGS = "list_configs"
    GET_CONFIG = "get_config"
    PUT_CONFIG = "put_config"
    POST_CONFIG = "post_config"
    DELETE_CONFIG = "delete_config"
    LIST_QUERIES = "list_queries"
    GET_QUERY = "get_query"
    PUT_QUERY = "put_query"
    POST_QUERY = "post_query"
    DELETE_QUERY = "delete_query"
    LIST_OPERATIONS = "list_operations"
    TIMELINE = "timeline"
    ME = "me"
    PAGE_PASS = "page_pass"
    JDBC = "jdbc"
    JDBC_BY_SETTING = "jdbc_by_setting"
    LIVY_VERSION = "livy_version"
    LIST_SESSIONS = "list_sessions"
    POST_SESSION = "post_session"
    GET_SESSION = "get_session"
    GET_SESSION_STATE = "get_session_state"
    GET_SESSION_LOG = "get_session_log"
    DELETE_SESSION = "delete_session"
    LIST_STATEMENTS = "list_statements"
    POST_STATEMENT = "post_statement"
    GET_STATEMENT = "get_statement"
    CANCEL_STATEMENT = "cancel_statement"
    LIST_BATCHES = "list_batches"
    POST_BATCH = "post_batch"
    GET_BATCH = "get_batch"
    GET_BATCH_STATE = "get_batch_state"
    GET_BATCH_LOG = "get_batch_log"
    DELETE_BATCH = "delete_batch"
    LIST_DATA = "list_data"
    POST_DATA = "post_data"
    DELETE_DATA = "delete_data"
    RESET_DATA = "reset_data"
    HEALTH = "health"
    STATUSZ = "statusz"
    METRICZ = "metricz"
    PROMETHEUS = "prometheus"
    CLUSTER = "cluster"
    SWITCHOVER = "switchover"
    DRAIN = "drain"
    UNDRAIN = "undrain"
    GET_FAULTS = "get_faults"
    POST_FAULT = "post_fault"
    LIST_SCORECARDS = "list_scorecards"
    GET_SCORECARD = "get_scorecard"
    POST_SCORECARD = "post_scorecard"
    OPENAPI = "openapi"
    PAGE = "page"
    PAGE_FILE = "page_file"
    DOCS = "docs"


@dataclass(frozen=True, slots=True)
class Target:
    """The route of a request, with the decoded names in its path. `name`: the second part of the path. `item`: the fourth."""

    route: Route
    name: str = ""
    item: str = ""


_Shape = tuple[str, ...]
_ONE: _Shape = ("*",)
_OBJECT: _Shape = ("*", "objects", "*")
_VERBS = frozenset({"CONNECT", "DELETE", "GET", "HEAD", "OPTIONS", "PATCH", "POST", "PUT", "TRACE"})

_TABLE: dict[str, tuple[str, dict[tuple[str, _Shape], Route]]] = {
    "binaries": (
        "GET, POST, DELETE",
        {
            ("GET", ()): Route.LIST_BINARIES,
            ("GET", _ONE): Route.GET_BINARY,
            ("POST", _ONE): Route.POST_BINARY,
            ("DELETE", _ONE): Route.DELETE_BINARY,
        },
    ),
    "jars": (  # what the oldest clients call /binaries
        "GET, POST, DELETE",
        {
            ("GET", ()): Route.LIST_BINARIES,
            ("GET", _ONE): Route.GET_BINARY,
            ("POST", _ONE): Route.POST_JAR,
            ("DELETE", _ONE): Route.DELETE_BINARY,
        },
    ),
    "contexts": (
        "GET, POST, DELETE, PUT",
        {
            ("GET", ()): Route.LIST_CONTEXTS,
            ("GET", _ONE): Route.GET_CONTEXT,
            ("GET", ("*", "objects")): Route.LIST_OBJECTS,
            ("GET", _OBJECT): Route.GET_OBJECT,
            ("POST", _OBJECT): Route.POST_OBJECT,
            ("DELETE", _OBJECT): Route.DELETE_OBJECT,
            ("POST", _ONE): Route.POST_CONTEXT,
            ("POST", ("*", "switchover")): Route.SWITCHOVER,
            ("DELETE", _ONE): Route.DELETE_CONTEXT,
            ("PUT", ()): Route.RESET_CONTEXTS,
        },
    ),
    "jobs": (
        "GET, POST, DELETE",
        {
            ("GET", ()): Route.LIST_JOBS,
            ("GET", _ONE): Route.GET_JOB,
            ("GET", ("*", "config")): Route.GET_JOB_CONFIG,
            ("GET", ("*", "progress")): Route.GET_PROGRESS,
            ("GET", ("*", "events")): Route.GET_EVENTS,
            ("GET", ("*", "log")): Route.GET_LOG,
            ("GET", ("*", "result")): Route.GET_RESULT,
            ("POST", ()): Route.POST_JOB,
            ("DELETE", _ONE): Route.DELETE_JOB,
            ("DELETE", ()): Route.DELETE_JOBS,
            ("GET", ("*", "history")): Route.GET_JOB_HISTORY,
            ("GET", ("*", "submission")): Route.GET_SUBMISSION,
        },
    ),
    "clients": (
        "GET, DELETE",
        {
            ("GET", ()): Route.LIST_CLIENTS,
            ("GET", _ONE): Route.GET_CLIENT,
            ("DELETE", _ONE): Route.DELETE_CLIENT,
        },
    ),
    "tokens": (
        "GET, POST, DELETE",
        {
            ("GET", ()): Route.LIST_TOKENS,
            ("POST", _ONE): Route.POST_TOKEN,
            ("DELETE", _ONE): Route.DELETE_TOKEN,
        },
    ),
    "configs": (
        "GET, PUT, POST, DELETE",
        {
            ("GET", ()): Route.LIST_CONFIGS,
            ("GET", _ONE): Route.GET_CONFIG,
            ("PUT", _ONE): Route.PUT_CONFIG,
            ("POST", _ONE): Route.POST_CONFIG,
            ("DELETE", _ONE): Route.DELETE_CONFIG,
        },
    ),
    "queries": (
        "GET, PUT, POST, DELETE",
        {
            ("GET", ()): Route.LIST_QUERIES,
            ("GET", _ONE): Route.GET_QUERY,
            ("PUT", _ONE): Route.PUT_QUERY,
            ("POST", _ONE): Route.POST_QUERY,
            ("DELETE", _ONE): Route.DELETE_QUERY,
        },
    ),
    "audit": ("GET", {("GET", ()): Route.LIST_OPERATIONS}),
    "timeline": ("GET", {("GET", ()): Route.TIMELINE}),
    "me": ("GET", {("GET", ()): Route.ME}),
    "pass": ("POST", {("POST", ()): Route.PAGE_PASS}),
    "version": ("GET", {("GET", ()): Route.LIVY_VERSION}),
    "sessions": (
        "GET, POST, DELETE",
        {
            ("GET", ()): Route.LIST_SESSIONS,
            ("POST", ()): Route.POST_SESSION,
            ("GET", _ONE): Route.GET_SESSION,
            ("GET", ("*", "state")): Route.GET_SESSION_STATE,
            ("GET", ("*", "log")): Route.GET_SESSION_LOG,
            ("DELETE", _ONE): Route.DELETE_SESSION,
            ("GET", ("*", "statements")): Route.LIST_STATEMENTS,
            ("POST", ("*", "statements")): Route.POST_STATEMENT,
            ("GET", ("*", "statements", "*")): Route.GET_STATEMENT,
            ("POST", ("*", "statements", "*", "cancel")): Route.CANCEL_STATEMENT,
        },
    ),
    "batches": (
        "GET, POST, DELETE",
        {
            ("GET", ()): Route.LIST_BATCHES,
            ("POST", ()): Route.POST_BATCH,
            ("GET", _ONE): Route.GET_BATCH,
            ("GET", ("*", "state")): Route.GET_BATCH_STATE,
            ("GET", ("*", "log")): Route.GET_BATCH_LOG,
            ("DELETE", _ONE): Route.DELETE_BATCH,
        },
    ),
    "data": (
        "GET, POST, DELETE, PUT",
        {
            ("GET", ()): Route.LIST_DATA,
            ("POST", _ONE): Route.POST_DATA,
            ("DELETE", _ONE): Route.DELETE_DATA,
            ("PUT", ()): Route.RESET_DATA,
        },
    ),
    "jdbc": ("POST", {("POST", _ONE): Route.JDBC}),
    "cliservice": ("POST", {("POST", ()): Route.JDBC_BY_SETTING}),
    "healthz": ("GET", {("GET", ()): Route.HEALTH}),
    "statusz": ("GET", {("GET", ()): Route.STATUSZ}),
    "metricz": ("GET", {("GET", ()): Route.METRICZ}),
    "metrics": ("GET", {("GET", ()): Route.PROMETHEUS}),
    "cluster": (
        "GET, POST",
        {
            ("GET", ()): Route.CLUSTER,
            ("POST", ("*", "drain")): Route.DRAIN,
            ("POST", ("*", "undrain")): Route.UNDRAIN,
            ("GET", ("*", "faults")): Route.GET_FAULTS,
            ("POST", ("*", "faults")): Route.POST_FAULT,
        },
    ),
    "drills": (
        "GET, POST",
        {
            ("GET", ()): Route.LIST_SCORECARDS,
            ("GET", _ONE): Route.GET_SCORECARD,
            ("POST", ()): Route.POST_SCORECARD,
        },
    ),
    "openapi.json": ("GET", {("GET", ()): Route.OPENAPI}),
    "docs": ("GET", {("GET", ()): Route.DOCS}),
    "html": ("GET", {("GET", _ONE): Route.PAGE_FILE}),
    "": ("GET", {("GET", ()): Route.PAGE}),
}


def listed() -> Iterator[tuple[Route, str, str]]:
    """Every route with its method and path, in which `{id}`, `{name}` and `{item}` stand for names."""
    for first, (_, shapes) in _TABLE.items():
        for (method, shape), route in shapes.items():
            name = "{id}" if first == "jobs" else "{name}"
            parts = [name if at == 0 else part.replace("*", "{item}") for at, part in enumerate(shape)]
            yield route, method, "/" + "/".join([first, *parts])


def effective_method(method: str, override: str | None) -> str:
    """The method that counts: `_method` of the query wins, and HEAD is answered like GET. Raises Rejected (501)."""
    if override is not None:
        method = override.upper()
        if method not in _VERBS:
            raise unknown_method()
    return "GET" if method == "HEAD" else method


def target(method: str, raw_path: str) -> Target:
    """The route of a method and a path, which is still percent-encoded. Raises Rejected, BadRequest."""
    first, *rest = raw_path.removeprefix("/").split("/")
    if rest and rest[-1] == "":
        rest.pop()  # a slash at the end changes nothing
    entry = _TABLE.get(first)
    if entry is None:
        raise no_route()
    methods, shapes = entry
    route = shapes.get((method, _shape(rest)))
    if route is None and method not in methods.split(", "):
        raise wrong_method(methods)
    if route is None or "" in rest:
        raise no_route()
    return Target(route, _decoded(rest[0]) if rest else "", _decoded(rest[2]) if len(rest) > 2 else "")


def _shape(rest: list[str]) -> _Shape:
    """The path with `*` in the place of names."""
    if len(rest) > 2 and rest[1] in ("objects", "statements"):
        return ("*", rest[1], "*", *rest[3:])
    return ("*", *rest[1:]) if rest else ()


def _decoded(element: str) -> str:
    try:
        return unquote(element, errors="strict") if "%" in element else element
    except UnicodeDecodeError as error:
        raise BadRequest("the path is not percent-encoded UTF-8") from error


OPEN: None = None
"""For everybody: monitors, pages, and the description of the API."""
ANY_USER = ""
"""For all who have logged in, whatever their permissions."""
NEEDS: dict[Route, str | None] = {
    Route.LIST_BINARIES: "binaries:read",
    Route.GET_BINARY: "binaries:read",
    Route.POST_BINARY: "binaries:upload",
    Route.POST_JAR: "binaries:upload",
    Route.DELETE_BINARY: "binaries:delete",
    Route.LIST_CONTEXTS: "contexts:read",
    Route.GET_CONTEXT: "contexts:read",
    Route.LIST_OBJECTS: "contexts:read",
    Route.GET_OBJECT: "contexts:read",
    Route.POST_OBJECT: "contexts:start",
    Route.DELETE_OBJECT: "contexts:delete",
    Route.POST_CONTEXT: "contexts:start",
    Route.DELETE_CONTEXT: "contexts:delete",
    Route.RESET_CONTEXTS: "contexts:reset",
    Route.LIST_JOBS: "jobs:read",
    Route.GET_JOB: "jobs:read",
    Route.GET_JOB_CONFIG: "jobs:read",
    Route.GET_PROGRESS: "jobs:read",
    Route.GET_EVENTS: "jobs:read",
    Route.GET_LOG: "jobs:read",
    Route.GET_RESULT: "jobs:read",
    Route.POST_JOB: "jobs:start",
    Route.DELETE_JOB: "jobs:delete",
    Route.DELETE_JOBS: "jobs:delete",
    Route.GET_JOB_HISTORY: "jobs:read",
    Route.LIST_CLIENTS: "jobs:read",
    Route.GET_CLIENT: "jobs:read",
    Route.DELETE_CLIENT: "jobs:delete",
    Route.LIST_TOKENS: ANY_USER,
    Route.POST_TOKEN: ANY_USER,
    Route.DELETE_TOKEN: ANY_USER,
    Route.GET_SUBMISSION: "jobs:read",
    Route.LIST_CONFIGS: "jobs:read",
    Route.GET_CONFIG: "jobs:read",
    Route.PUT_CONFIG: "jobs:start",
    Route.POST_CONFIG: "jobs:start",
    Route.DELETE_CONFIG: "jobs:delete",
    Route.LIST_QUERIES: "jobs:read",
    Route.GET_QUERY: "jobs:read",
    Route.PUT_QUERY: "jobs:start",
    Route.POST_QUERY: "jobs:start",
    Route.DELETE_QUERY: "jobs:delete",
    Route.LIST_OPERATIONS: "cluster:read",
    Route.TIMELINE: "cluster:read",
    Route.ME: ANY_USER,
    Route.PAGE_PASS: ANY_USER,
    Route.JDBC: "jobs:start",
    Route.JDBC_BY_SETTING: "jobs:start",
    Route.LIVY_VERSION: ANY_USER,
    Route.LIST_SESSIONS: "jobs:read",
    Route.POST_SESSION: "jobs:start",
    Route.GET_SESSION: "jobs:read",
    Route.GET_SESSION_STATE: "jobs:read",
    Route.GET_SESSION_LOG: "jobs:read",
    Route.DELETE_SESSION: "jobs:start",
    Route.LIST_STATEMENTS: "jobs:read",
    Route.POST_STATEMENT: "jobs:start",
    Route.GET_STATEMENT: "jobs:read",
    Route.CANCEL_STATEMENT: "jobs:start",
    Route.LIST_BATCHES: "jobs:read",
    Route.POST_BATCH: "jobs:start",
    Route.GET_BATCH: "jobs:read",
    Route.GET_BATCH_STATE: "jobs:read",
    Route.GET_BATCH_LOG: "jobs:read",
    Route.DELETE_BATCH: "jobs:start",
    Route.LIST_DATA: "data:read",
    Route.POST_DATA: "data:upload",
    Route.DELETE_DATA: "data:delete",
    Route.RESET_DATA: "data:reset",
    Route.CLUSTER: "cluster:read",
    Route.SWITCHOVER: "cluster:move",
    Route.DRAIN: "cluster:move",
    Route.UNDRAIN: "cluster:move",
    Route.GET_FAULTS: "drills:run",
    Route.POST_FAULT: "drills:run",
    Route.LIST_SCORECARDS: "cluster:read",
    Route.GET_SCORECARD: "cluster:read",
    Route.POST_SCORECARD: "drills:run",
    Route.HEALTH: OPEN,
    Route.STATUSZ: OPEN,
    Route.METRICZ: OPEN,
    Route.PROMETHEUS: OPEN,
    Route.OPENAPI: OPEN,
    Route.PAGE: OPEN,
    Route.PAGE_FILE: OPEN,
    Route.DOCS: OPEN,
}
