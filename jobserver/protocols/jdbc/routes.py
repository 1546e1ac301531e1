"""HiveServer2's HTTP transport. Each request body is one Thrift call."""

from __future__ import annotations

from functools import partial

from jobserver.api.auth.access_rules import Rule
from jobserver.api.envelopes import HttpResponse
from jobserver.api.openapi.responses import Response
from jobserver.api.openapi.schemas import BYTES
from jobserver.api.requests.calls import Call
from jobserver.api.routing import Route
from jobserver.protocols.jdbc import handlers, thrift
from jobserver.protocols.jdbc.calls import JDBC_PARTS, PERMISSION, JdbcCall
from jobserver.protocols.jdbc.opening import CONTEXT

THRIFT = "application/x-thrift"
_route = partial(
    Route,
    "POST",
    permission=PERMISSION,
    responses=[Response(200, "The result or error of the call.", BYTES, THRIFT)],
    access=Rule.SESSIONS,
    admits_expired=True,
    tag="jobs",
    body={THRIFT: BYTES, "application/octet-stream": BYTES},
    errors=[408, 413],
)


@_route("/jdbc/{name}", name="jdbc")
@_route(
    "/cliservice",
    name="jdbc_by_setting",
    summary=f"Handles a call from a JDBC client that selects its context with the `{CONTEXT}` setting.",
)
async def post_call(call: Call) -> HttpResponse:
    """Handles a JDBC client's call to this context, using the HiveServer2 protocol.

    Errors are reported in the Thrift response, because clients show only the status code of an HTTP error.
    """
    message, request = thrift.read_call(await call.body()), call.request
    agent = request.headers.get("User-Agent", "")
    jdbc = JdbcCall(request.app[JDBC_PARTS], call.caller, call.name, agent, client=request.remote)
    return HttpResponse(200, await handlers.respond(jdbc, message), THRIFT)
