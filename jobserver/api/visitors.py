"""What a caller may know of their own standing: who they are, and where their page may go on."""

from __future__ import annotations

from jobserver.api import passes
from jobserver.api.envelopes import Answer, json_answer
from jobserver.api.requests.calls import Call
from jobserver.api.requests.principals import ANONYMOUS
from jobserver.model.errors import BadRequest
from jobserver.model.origins import origin_of

_PRIVATE = {"Cache-Control": "no-store"}


async def me(call: Call) -> Answer:
    """GET /me: the name is null where nobody has to log in."""
    name = None if call.caller is ANONYMOUS else call.caller.name
    return json_answer({"name": name, "permissions": sorted(call.caller.permissions)}, headers=_PRIVATE)


async def page_pass(call: Call) -> Answer:
    """POST /pass: a pass and the servers that take it. It is a POST, so that foreign pages are refused."""
    request = call.request
    origin = origin_of(request.headers.get("Origin", ""))
    if origin is None:
        raise BadRequest("a pass is for web pages: the header Origin must name an http or https origin")
    urls = [server.url for _, server in sorted(call.service.coordination.servers.items())]
    # a page that shows a pass has come from another server, which may be gone
    direct = passes.HEADER in request.headers or passes.reaches_directly(origin, urls)
    issued = passes.issue(call.limits.secret, origin, call.service.store.now())
    return json_answer({"pass": issued, "servers": urls if direct else []}, headers=_PRIVATE)
