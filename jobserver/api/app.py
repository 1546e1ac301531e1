"""The aiohttp application: it routes, authorizes and audits each request, and sends the handler's response.

A single aiohttp handler receives every path, and `routing.py` finds the route. aiohttp's own router cannot be used, because
trailing slashes, `_method` and routing errors must behave as in Spark Job Server.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import time
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from aiohttp import web

from jobserver.api import (
    binaries,
    clients,
    cluster,
    cluster_secret,
    context_settings,
    contexts,
    cors,
    cross_origin_tokens,
    current_user,
    drills,
    history,
    job_search,
    job_views,
    jobs,
    loads,
    metrics,
    objects,
    profiles,
    saved,
    schedules,
    sharing,
    streams,
    tokens,
    web_ui,
)
from jobserver.api.access_log import USER, logged_path
from jobserver.api.auth import login
from jobserver.api.auth.access_rules import FOR_DASHBOARDS, enforced
from jobserver.api.auth.expiry import admit_even_if_expired
from jobserver.api.auth.principals import ANY_USER, NoAuthentication, Principals, UsersFile
from jobserver.api.diagnostics import logs, spark_ui
from jobserver.api.envelopes import HttpResponse, StreamedResponse, internal_error, text_response
from jobserver.api.masking import audit_detail
from jobserver.api.metrics import COUNTERS, Metrics
from jobserver.api.requests.calls import Call
from jobserver.api.requests.limits import ApiLimits
from jobserver.api.requests.masked_values import check_unmasked
from jobserver.api.requests.queries import METHOD, plain_query
from jobserver.api.routing import ROUTER, Endpoint, Route, Router, effective_method
from jobserver.model.access.users import Caller
from jobserver.model.errors import JobServerError
from jobserver.service.saved import note
from jobserver.service.service import Service

log = logging.getLogger(__name__)

REST_MODULES = (
    *(binaries, contexts, objects, loads, jobs, job_views, profiles, history, clients, tokens, saved),
    *(cluster, cluster_secret, current_user, login, sharing, metrics, drills, web_ui),
    *(job_search, logs, spark_ui, streams, schedules, context_settings),
)
"""The modules that declare the routes of the REST API."""
_REST_ROUTES = Router(*REST_MODULES)

_HEADER_LIMITS = {"max_field_size": 32 * 1024, "max_headers": 128}
"""The size of one header in bytes, and the number of headers. An access token with 200 groups takes 16 KiB as a password."""
_MAX_AUDIT_VALUE = 255
"""Maximum length of a value in the audit log, in characters."""


def make_app(
    service: Service,
    limits: ApiLimits | None = None,
    principals: Principals | None = None,
    router: Router = _REST_ROUTES,
) -> web.Application:
    """Returns the application that serves the routes of `router`. Sub-applications such as `/internal` are matched first.

    Without `principals`, authentication is disabled.
    """
    bounds = limits or ApiLimits()
    app = web.Application(handler_args=_HEADER_LIMITS)
    app[ROUTER] = router
    if isinstance(principals, UsersFile):
        app[login.COMPANY_LOGIN] = principals.company
    app[COUNTERS] = Metrics(
        service.health_monitor, (one.route for one in router.endpoints), service.monitoring
    )
    api = _Api(router, service, bounds, app[COUNTERS], principals or NoAuthentication())
    app.on_shutdown.append(api.end_lasting)
    for path in ("/jobs", "/{path:(?s:.*)}"):  # /jobs is the busiest path, so it gets a route without a regex
        app.router.add_route("*", path, api.serve, expect_handler=_expect)
    return app


class _Api:
    """Serves every request."""

    def __init__(
        self, router: Router, service: Service, limits: ApiLimits, metrics: Metrics, principals: Principals
    ) -> None:
        self._router = router
        self._principals = principals
        self._service = service
        self._limits = limits
        self._metrics = metrics
        self._lasting: set[asyncio.Task[Any]] = set()

    async def end_lasting(self, _app: web.Application) -> None:
        """Cancels the event streams when this server shuts down. Their clients resume on another server."""
        for task in self._lasting:
            task.cancel()

    async def _stream(self, response: StreamedResponse, request: web.Request) -> web.StreamResponse:
        task = asyncio.current_task()
        if not response.lasting or task is None:
            return await _stream(response, request)
        self._lasting.add(task)
        try:
            return await _stream(response, request)
        finally:
            self._lasting.discard(task)

    async def serve(self, request: web.Request) -> web.StreamResponse:
        """Handles a request, and converts any error to a response."""
        began = time.perf_counter()
        response: HttpResponse | StreamedResponse | None = None
        if request.method == "OPTIONS":
            response = cors.preflight(request, request.query.get("_method"), self._limits.trusted_origins)
        route = None
        if response is None:
            response, route = await self._respond(request)
        self._metrics.responded(route, request.method, response.status, time.perf_counter() - began)
        if "Origin" in request.headers:
            response = _shared(response, cors.shared(request, self._limits.trusted_origins))
            if self._has_pass(request):
                response = _shared(response, {"Access-Control-Expose-Headers": "*"})
        if response.status == 401 and request.headers.get("X-Requested-With") == "page":
            # The web UI has its own login form. `WWW-Authenticate` would make the browser open its login dialog too.
            response = replace(
                response, headers={k: v for k, v in response.headers.items() if k != "WWW-Authenticate"}
            )
        return (
            await self._stream(response, request)
            if isinstance(response, StreamedResponse)
            else _response(response)
        )

    def _has_pass(self, request: web.Request) -> bool:
        """Whether the request has a valid cross-origin token. The web UI sends one after it fails over from another server."""
        shown = request.headers.get(cross_origin_tokens.HEADER)
        return shown is not None and cross_origin_tokens.holds(
            self._limits.secret, request.headers.get("Origin", ""), shown, self._service.store.now()
        )

    async def _respond(self, request: web.Request) -> tuple[HttpResponse | StreamedResponse, Route | None]:
        route, call, raw_path = None, None, request.rel_url.raw_path
        try:
            method = effective_method(request.method, request.query.get(METHOD))
            endpoint, name, item = self._router.match(method, raw_path)
            route = endpoint.route
            if not (route.any_origin or self._has_pass(request)):
                cors.check_change(request, method, self._limits.trusted_origins)
            permission = ANY_USER if route.access in FOR_DASHBOARDS else route.permission
            try:
                if route.admits_expired:
                    who = await admit_even_if_expired(self._principals, request.headers, permission)
                else:
                    who = await self._principals.admit(request.headers, permission)
            except JobServerError as refusal:
                call = Call(self._service, self._limits, name, {}, request, caller=Caller(""))
                fallback = route.unauthenticated if refusal.http_status == 401 else None
                if fallback is None or (other := await fallback(call)) is None:
                    raise
                return other, route
            request[USER] = who.name
            query = _query(request, endpoint, reads=method == "GET")
            if "redacted" in request.rel_url.raw_query_string:
                check_unmasked(query, self._limits.redaction)
            call = Call(self._service, self._limits, name, query, request, item, who, self._principals.teams)
            response = await enforced(route.access, call, endpoint.handler)
            if route.audit is not None and response.status < 400:
                await _audit(call, route.audit)
            return response, route
        except JobServerError as error:
            error.message = self._limits.redaction.text(error.message)
            return route.on_error(error) if route else self._router.on_unmatched(raw_path, error), route
        except Exception:  # a client must not see the details of a bug
            self._metrics.unforeseen()
            path, fields = logged_path(raw_path), {"user": request.get(USER)}
            log.exception("unexpected error while handling %s %s", request.method, path, extra=fields)
            return internal_error(), route
        finally:
            if call is not None and call.memory is not None:
                call.memory.release()


def _query(request: web.Request, endpoint: Endpoint, *, reads: bool) -> Mapping[str, str]:
    if not request.query:
        return {}
    sent, any_name = request.rel_url.raw_query_string, endpoint.route.any_query
    return plain_query(request.query, sent, endpoint.query_names, any_name=any_name, reads=reads)


async def _audit(call: Call, action: str) -> None:
    rule = call.limits.redaction
    detail = {
        name: value[:_MAX_AUDIT_VALUE]
        for name, value in audit_detail(rule, call.audited or call.query).items()
        if name != METHOD
    }
    if call.item:
        detail["item"] = call.item[:_MAX_AUDIT_VALUE]
    target = rule.text(call.name)[:_MAX_AUDIT_VALUE]
    if operation := await note(call.service.store, call.principal, action, target, detail):
        call.service.health_monitor.rewinds.remember(operation)


def _shared(
    response: HttpResponse | StreamedResponse, headers: Mapping[str, str]
) -> HttpResponse | StreamedResponse:
    """Adds headers to a response. `Vary` is merged with the existing value."""
    vary = ", ".join(each["Vary"] for each in (response.headers, headers) if "Vary" in each)
    return replace(response, headers={**response.headers, **headers, **({"Vary": vary} if vary else {})})


def _response(response: HttpResponse) -> web.Response:
    return web.Response(body=response.body, status=response.status, headers=_headers(response))


def _headers(response: HttpResponse | StreamedResponse) -> dict[str, str]:
    return {"Content-Type": response.content_type, **response.headers}


async def _stream(reply: StreamedResponse, request: web.Request) -> web.StreamResponse:
    """Streams a body. An error aborts the connection, so that the client cannot mistake a partial body for a complete one."""
    response = web.StreamResponse(status=reply.status, headers=_headers(reply))
    response.content_length = reply.length
    try:
        async with contextlib.aclosing(reply.chunks) as chunks:
            await response.prepare(request)
            if request.method != "HEAD":
                async for chunk in chunks:
                    await response.write(chunk)
    except ConnectionError:  # the client has disconnected
        return response
    except JobServerError as error:
        log.warning("the response stream for %s ended early: %s", request.rel_url.raw_path, error.message)
        if request.transport is not None:
            request.transport.abort()
        return response
    await response.write_eof()
    return response


async def _expect(request: web.Request) -> web.StreamResponse | None:
    """Handles `Expect: 100-continue`. aiohttp's own handler fails on header values that are not valid text."""
    if request.headers.get("Expect", "").lower() != "100-continue":
        return _response(text_response("The expectation of the Expect header cannot be met.", 417))
    await request.writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
    request.writer.output_size = 0  # otherwise aiohttp assumes that the final response has already begun
    return None
