"""Named objects of a running context: routes under /contexts/<name>/objects."""

from __future__ import annotations

from typing import Any

from jobserver.api.envelopes import Answer, json_answer, ok
from jobserver.api.requests.calls import Call, of_context
from jobserver.api.requests.parameters import Whole, Word
from jobserver.model import NamedObjectInfo, ObjectDeed, ObjectOrder
from jobserver.model.errors import BadRequest

REFRESH = Word("refresh", "Rebuild the object.")
REVERT = Word("revert", "Version to revert to.")
TIMEOUT = Whole("timeout", "Seconds to wait for the build. The build continues after a timeout.", lowest=0)


async def list_objects(call: Call) -> Answer:
    """GET /contexts/<name>/objects"""
    found = await of_context(call, call.name, call.service.objects.list)
    return json_answer([_shown(item) for item in found])


async def get_object(call: Call) -> Answer:
    """GET /contexts/<name>/objects/<object>: with its schema, and with older versions if it is damaged."""
    return _answer(await _carried_out(call, ObjectOrder(call.item)))


async def delete_object(call: Call) -> Answer:
    """DELETE /contexts/<name>/objects/<object>: answered when the object is gone for good."""
    await _carried_out(call, ObjectOrder(call.item, ObjectDeed.DESTROY))
    return ok(f"Named object {call.item} destroyed")


async def post_object(call: Call) -> Answer:
    """POST /contexts/<name>/objects/<object>?refresh or ?revert=<version>: 202 when the refresh takes longer than `timeout`."""
    wanted = [key for key in (REFRESH.name, REVERT.name) if key in call.query]
    if len(wanted) != 1:
        raise BadRequest(
            "say what to do with the object: ?refresh builds it anew, ?revert=<version> goes back to an older version"
        )
    if wanted == ["revert"]:
        order = ObjectOrder(call.item, ObjectDeed.REVERT, version=call.query[REVERT.name])
    else:
        seconds = TIMEOUT.read(call.query)
        wait = call.limits.default_wait if seconds is None else min(seconds, call.limits.max_wait)
        order = ObjectOrder(call.item, ObjectDeed.REFRESH, float(wait))
    return _answer(await _carried_out(call, order))


async def _carried_out(call: Call, order: ObjectOrder) -> NamedObjectInfo | None:
    return await of_context(call, call.name, lambda name: call.service.objects.carry_out(name, order))


def _answer(found: NamedObjectInfo | None) -> Answer:
    if found is None:
        return ok()
    return json_answer(_shown(found), 202 if found.details.get("refreshing") else 200)


def _shown(item: NamedObjectInfo) -> dict[str, Any]:
    return {"name": item.name, "kind": item.kind, "version": item.version, **item.details}
