"""Takes HTTP requests, finds the handler of each, and sends what it answers.

One aiohttp handler takes every path, and `requests/routes.py` finds the route: trailing slashes, `_method` and refusals
must be as existing clients know them, which differs from aiohttp's way.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import replace
from typing import Any

from aiohttp import web

from jobserver.api import (
    binaries,
    clients,
    cluster,
    contexts,
    cors,
    drills,
    history,
    job_views,
    jobs,
    metrics,
    objects,
    pages,
    passes,
    saved,
    tokens,
    visitors,
)
from jobserver.api.envelopes import Answer, Streamed, error_answer, internal_error, text_answer
from jobserver.api.metrics import COUNTERS, Metrics
from jobserver.api.openapi.operations import OPERATIONS
from jobserver.api.requests.calls import Call
from jobserver.api.requests.limits import ApiLimits
from jobserver.api.requests.principals import Everybody, Principals
from jobserver.api.requests.queries import METHOD, plain_query
from jobserver.api.requests.routes import NEEDS, Route, Target, effective_method, target
from jobserver.model.errors import JobServerError
from jobserver.protocols.jdbc import handlers as jdbc
from jobserver.protocols.jdbc.results import Results
from jobserver.protocols.livy import handlers as livy
from jobserver.protocols.livy.responses import error as livy_error
from jobserver.service.saved import note
from jobserver.service.service import Service

log = logging.getLogger(__name__)

Handler = Callable[[Call], Awaitable[Answer | Streamed]]

HANDLERS: dict[Route, Handler] = {
    Route.LIST_BINARIES: binaries.list_binaries,
    Route.GET_BINARY: binaries.get_binary,
    Route.POST_BINARY: binaries.post_binary,
    Route.POST_JAR: binaries.post_jar,
    Route.DELETE_BINARY: binaries.delete_binary,
    Route.LIST_CONTEXTS: contexts.list_contexts,
    Route.GET_CONTEXT: contexts.get_context,
    Route.LIST_OBJECTS: objects.list_objects,
    Route.GET_OBJECT: objects.get_object,
    Route.POST_OBJECT: objects.post_object,
    Route.DELETE_OBJECT: objects.delete_object,
    Route.POST_CONTEXT: contexts.post_context,
    Route.DELETE_CONTEXT: contexts.delete_context,
    Route.RESET_CONTEXTS: contexts.reset_contexts,
    Route.LIST_JOBS: jobs.list_jobs,
    Route.GET_JOB: jobs.get_job,
    Route.GET_JOB_CONFIG: jobs.get_job_config,
    Route.GET_PROGRESS: job_views.get_progress,
    Route.GET_EVENTS: job_views.get_events,
    Route.GET_LOG: job_views.get_log,
    Route.GET_RESULT: job_views.get_result,
    Route.POST_JOB: jobs.post_job,
    Route.DELETE_JOB: jobs.delete_job,
    Route.DELETE_JOBS: jobs.delete_jobs,
    Route.GET_JOB_HISTORY: history.job_history,
    Route.LIST_CLIENTS: clients.list_clients,
    Route.GET_CLIENT: clients.get_client,
    Route.DELETE_CLIENT: clients.delete_client,
    Route.LIST_TOKENS: tokens.list_tokens,
    Route.POST_TOKEN: tokens.post_token,
    Route.DELETE_TOKEN: tokens.delete_token,
    Route.GET_SUBMISSION: history.job_submission,
    Route.LIST_CONFIGS: saved.list_configs,
    Route.GET_CONFIG: saved.get_config,
    Route.PUT_CONFIG: saved.put_config,
    Route.POST_CONFIG: saved.put_config,
    Route.DELETE_CONFIG: saved.delete_config,
    Route.LIST_QUERIES: saved.list_queries,
    Route.GET_QUERY: saved.get_query,
    Route.PUT_QUERY: saved.put_query,
    Route.POST_QUERY: saved.put_query,
    Route.DELETE_QUERY: saved.delete_query,
    Route.LIST_OPERATIONS: history.list_operations,
    Route.TIMELINE: history.list_timeline,
    Route.ME: visitors.me,
    Route.PAGE_PASS: visitors.page_pass,
    Route.JDBC: jdbc.post_call,
    Route.JDBC_BY_SETTING: jdbc.post_call,
    **livy.HANDLERS,
    Route.LIST_DATA: binaries.list_data,
    Route.POST_DATA: binaries.post_data,
    Route.DELETE_DATA: binaries.delete_data,
    Route.RESET_DATA: binaries.reset_data,
    Route.HEALTH: cluster.health,
    Route.STATUSZ: pages.statusz,
    Route.METRICZ: metrics.metricz,
    Route.PROMETHEUS: metrics.prometheus,
    Route.CLUSTER: cluster.cluster,
    Route.SWITCHOVER: cluster.switchover,
    Route.DRAIN: cluster.drain,
    Route.UNDRAIN: cluster.undrain,
    Route.GET_FAULTS: drills.get_faults,
    Route.POST_FAULT: drills.post_fault,
    Route.LIST_SCORECARDS: drills.list_scorecards,
    Route.GET_SCORECARD: drills.get_scorecard,
    Route.POST_SCORECARD: drills.post_scorecard,
    Route.OPENAPI: pages.openapi,
    Route.PAGE: pages.page,
    Route.PAGE_FILE: pages.page_file,
    Route.DOCS: pages.docs,
}


AUDITED: dict[Route, str] = {
    Route.POST_BINARY: "upload",
    Route.POST_JAR: "upload",
    Route.DELETE_BINARY: "delete binary",
    Route.POST_CONTEXT: "create context",
    Route.DELETE_CONTEXT: "delete context",
    Route.RESET_CONTEXTS: "reset contexts",
    Route.POST_OBJECT: "change object",
    Route.DELETE_OBJECT: "delete object",
    Route.DELETE_JOB: "kill",
    Route.DELETE_JOBS: "kill all of a context",
    Route.POST_TOKEN: "create token",
    Route.DELETE_TOKEN: "withdraw token",
    Route.PUT_CONFIG: "save config",
    Route.POST_CONFIG: "save config",
    Route.DELETE_CONFIG: "delete config",
    Route.PUT_QUERY: "save query",
    Route.POST_QUERY: "save query",
    Route.DELETE_QUERY: "delete query",
    Route.POST_DATA: "upload data",
    Route.DELETE_DATA: "delete data",
    Route.RESET_DATA: "reset data",
    Route.SWITCHOVER: "switchover",
    Route.DRAIN: "drain",
    Route.UNDRAIN: "undrain",
}
"""Routes that the audit notes, with its name for what they do. Jobs have a history of their own."""

_NOTED = 255
"""Longest text in the audit, in characters."""


def make_app(
    service: Service, limits: ApiLimits | None = None, principals: Principals | None = None
) -> web.Application:
    """The REST API on the parts of a server. Applications that are added to it, like `/internal`, are asked first.

    Without `principals` everybody may do everything.
    """
    bounds = limits or ApiLimits()
    app = web.Application(client_max_size=min(bounds.max_config, bounds.max_body))
    app[jdbc.RESULTS] = Results()
    app[COUNTERS] = Metrics(service.vitals)
    api = _Api(service, bounds, app[COUNTERS], principals or Everybody())
    app.on_shutdown.append(api.end_lasting)
    for path in ("/jobs", "/{path:(?s:.*)}"):  # the busiest path is found without a pattern
        app.router.add_route("*", path, api.serve, expect_handler=_expect)
    return app


class _Api:
    """Serves every request."""

    def __init__(self, service: Service, limits: ApiLimits, metrics: Metrics, principals: Principals) -> None:
        self._principals = principals
        self._service = service
        self._limits = limits
        self._metrics = metrics
        self._lasting: set[asyncio.Task[Any]] = set()

    async def end_lasting(self, _app: web.Application) -> None:
        """Ends streams of events when this server leaves: their clients go on at another server."""
        for task in self._lasting:
            task.cancel()

    async def _stream(self, answer: Streamed, request: web.Request) -> web.StreamResponse:
        task = asyncio.current_task()
        if not answer.lasting or task is None:
            return await _stream(answer, request)
        self._lasting.add(task)
        try:
            return await _stream(answer, request)
        finally:
            self._lasting.discard(task)

    async def serve(self, request: web.Request) -> web.StreamResponse:
        """Answers a request. Every error becomes an answer, too."""
        began = time.perf_counter()
        answer: Answer | Streamed | None = None
        if request.method == "OPTIONS":
            answer = cors.preflight(request, request.query.get("_method"), self._limits.trusted_origins)
        route = None
        if answer is None:
            answer, route = await self._answer(request)
        self._metrics.answered(route, request.method, answer.status, time.perf_counter() - began)
        if "Origin" in request.headers:
            answer = _shared(answer, cors.shared(request, self._limits.trusted_origins))
            if self._has_pass(request):
                answer = _shared(answer, {"Access-Control-Expose-Headers": "*"})
        if answer.status == 401 and request.headers.get("X-Requested-With") == "page":
            # the page has its own form; with a challenge the browser would open one, too
            answer = replace(
                answer, headers={k: v for k, v in answer.headers.items() if k != "WWW-Authenticate"}
            )
        return await self._stream(answer, request) if isinstance(answer, Streamed) else _response(answer)

    def _has_pass(self, request: web.Request) -> bool:
        """Whether the request comes from the page of a server of this cluster."""
        shown = request.headers.get(passes.HEADER)
        return shown is not None and passes.holds(
            self._limits.secret, request.headers.get("Origin", ""), shown, self._service.store.now()
        )

    async def _answer(self, request: web.Request) -> tuple[Answer | Streamed, Route | None]:
        found: Target | None = None
        try:
            method = effective_method(request.method, request.query.get(METHOD))
            found = target(method, request.rel_url.raw_path)
            if not self._has_pass(request):
                cors.check_change(request, method, self._limits.trusted_origins)
            who = await self._principals.admit(request.headers, NEEDS[found.route])
            query = _query(request, found.route, reads=method == "GET")
            call = Call(self._service, self._limits, found.name, query, request, found.item, who)
            answer = await HANDLERS[found.route](call)
            await _note(call, found, answer)
            return answer, found.route
        except JobServerError as error:
            route = None if found is None else found.route
            if livy.has_path(request.rel_url.raw_path):
                return livy_error(error), route
            return error_answer(error, route), route
        except Exception:  # a client must not see the details of a bug
            self._metrics.unforeseen()
            log.exception(
                "a request ended in an error nobody foresaw: %s %s", request.method, request.raw_path
            )
            return internal_error(), None if found is None else found.route


_PARAMETERS = {
    route: frozenset({METHOD, *(parameter.name for parameter in operation.parameters)})
    for route, operation in OPERATIONS.items()
}


def _query(request: web.Request, route: Route, *, reads: bool) -> Mapping[str, str]:
    if not request.query:
        return {}
    operation = OPERATIONS.get(route)
    any_name = operation is not None and operation.any_query
    known, sent = _PARAMETERS.get(route, ()), request.rel_url.raw_query_string
    return plain_query(request.query, sent, known, any_name=any_name, reads=reads)


async def _note(call: Call, found: Target, answer: Answer | Streamed) -> None:
    """Notes in the audit what the request has changed."""
    action = AUDITED.get(found.route)
    if action is None or answer.status >= 400:
        return
    detail = {name: value[:_NOTED] for name, value in call.query.items() if name != METHOD}
    if found.item:
        detail["item"] = found.item[:_NOTED]
    await note(call.service.store, call.principal, action, found.name[:_NOTED], detail)


def _shared(answer: Answer | Streamed, headers: Mapping[str, str]) -> Answer | Streamed:
    """Adds headers to an answer. Its own `Vary` stays, too."""
    vary = ", ".join(each["Vary"] for each in (answer.headers, headers) if "Vary" in each)
    return replace(answer, headers={**answer.headers, **headers, **({"Vary": vary} if vary else {})})


def _response(answer: Answer) -> web.Response:
    return web.Response(body=answer.body, status=answer.status, headers=_headers(answer))


def _headers(answer: Answer | Streamed) -> dict[str, str]:
    return {"Content-Type": answer.content_type, **answer.headers}


async def _stream(answer: Streamed, request: web.Request) -> web.StreamResponse:
    """Sends a body piece by piece. An error ends the connection, so that no client takes a part for the whole."""
    response = web.StreamResponse(status=answer.status, headers=_headers(answer))
    response.content_length = answer.length
    try:
        async with contextlib.aclosing(answer.chunks) as chunks:
            await response.prepare(request)
            if request.method != "HEAD":
                async for chunk in chunks:
                    await response.write(chunk)
    except ConnectionError:  # the client has gone
        return response
    except JobServerError as error:
        log.warning("the stream of %s ended early: %s", request.raw_path, error.message)
        if request.transport is not None:
            request.transport.abort()
        return response
    await response.write_eof()
    return response


async def _expect(request: web.Request) -> web.StreamResponse | None:
    """Tells a client that asks first to send its body. aiohttp's own handler fails on headers that are not text."""
    if request.headers.get("Expect", "").lower() != "100-continue":
        return _response(text_answer("The expectation of the Expect header cannot be met.", 417))
    await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
    request.writer.output_size = 0  # else aiohttp believes that it has sent the head of the answer
    return None
