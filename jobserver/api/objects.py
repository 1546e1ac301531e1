"""Routes for the named objects of a running context."""

from __future__ import annotations

from datetime import datetime
from typing import Any

from jobserver.api.auth.access_rules import Uses, listed_tables
from jobserver.api.envelopes import HttpResponse, json_response, ok
from jobserver.api.openapi.responses import Response
from jobserver.api.openapi.schemas import SUCCESS, array, ref
from jobserver.api.requests.calls import Call, found_name, of_context
from jobserver.api.requests.parameters import IntegerParameter, StringParameter
from jobserver.api.routing import Route
from jobserver.model import NamedObjectInfo, ObjectAction, ObjectRequest
from jobserver.model.access.grants import Kind, Level, allows
from jobserver.model.access.table_names import Tables, covers_object
from jobserver.model.ages import age_of
from jobserver.model.derived import public_part
from jobserver.model.errors import BadRequest, Forbidden
from jobserver.model.retention import retention_seconds

REFRESH = StringParameter("refresh", "Rebuild the object.")
REVERT = StringParameter("revert", "Version to revert to.")
DISCARD_DAMAGED = StringParameter(
    "discard-damaged",
    "Remove the damaged segments of a DataFrame. `lost_rows` in the response counts their rows.",
)
RETENTION = StringParameter(
    "retention", "Period after which a DataFrame's rows expire, such as `7d`, or `none`."
)
COLUMN = StringParameter("column", "Timestamp or date column that the retention period applies to.")
TIMEOUT = IntegerParameter(
    "timeout", "Seconds to wait for the build. The build continues after a timeout.", lowest=0
)


@Route(
    "GET",
    "/contexts/{name}/objects",
    "contexts:read",
    [Response(200, "The named objects.", array(ref("NamedObject")))],
    access=Uses(Kind.CONTEXT, Level.READ),
    tag="named objects",
)
async def list_objects(call: Call) -> HttpResponse:
    """Lists the named objects of a running context."""
    found = await of_context(call, call.name, call.service.objects.list)
    tables = await listed_tables(call)
    detailed = await _may_see_definitions(call, found)
    return json_response(
        [_shown(call, item, detailed=detailed) for item in found if _is_granted(tables, item)]
    )


@Route(
    "GET",
    "/contexts/{name}/objects/{item}",
    "contexts:read",
    [
        Response(200, "The named object.", ref("NamedObject")),
        Response(202, "The object is being rebuilt.", ref("NamedObject")),
    ],
    access=Uses(Kind.CONTEXT, Level.READ),
    tag="named objects",
)
async def get_object(call: Call) -> HttpResponse:
    """Returns a named object and its schema."""
    tables = await listed_tables(call)
    is_granted = covers_object(tables, call.item, "default")
    if tables is not None and "." in call.item:  # only the object knows its schema
        found = await of_context(call, call.name, call.service.objects.list)
        is_granted = any(item.name == call.item and _is_granted(tables, item) for item in found)
    if not is_granted:
        raise Forbidden(
            f"the query grant of {call.principal} does not cover {call.item}; ask the context's owner"
        )
    return await _respond(call, await _carried_out(call, ObjectRequest(call.item)))


@Route(
    "DELETE",
    "/contexts/{name}/objects/{item}",
    "contexts:delete",
    [Response(200, "The object was deleted durably.", SUCCESS)],
    access=Uses(Kind.CONTEXT, Level.MANAGE),
    tag="named objects",
    audit="delete object",
)
async def delete_object(call: Call) -> HttpResponse:
    """Deletes a named object."""
    await _carried_out(call, ObjectRequest(call.item, ObjectAction.DESTROY))
    return ok(f"Named object {call.item} destroyed")


@Route(
    "POST",
    "/contexts/{name}/objects/{item}",
    "contexts:start",
    [
        Response(200, "The operation is complete.", {"anyOf": [ref("NamedObject"), SUCCESS]}),
        Response(202, "The build is still running.", ref("NamedObject")),
    ],
    access=Uses(Kind.CONTEXT, Level.MANAGE),
    tag="named objects",
    parameters=[REFRESH, REVERT, DISCARD_DAMAGED, RETENTION, COLUMN, TIMEOUT],
    errors=[409],
    audit="change object",
)
async def post_object(call: Call) -> HttpResponse:
    """Rebuilds a named object, reverts it to an earlier version, discards its damaged segments, or sets its retention period."""
    wanted = [
        key for key in (REFRESH.name, REVERT.name, DISCARD_DAMAGED.name, RETENTION.name) if key in call.query
    ]
    if len(wanted) != 1:
        raise BadRequest(
            "specify exactly one action: ?refresh rebuilds the object, ?revert=<version> restores an earlier version, "
            "?discard-damaged gives up damaged segments, and ?retention=<period>&column=<name> removes old rows"
        )
    if wanted == ["revert"]:
        order = ObjectRequest(call.item, ObjectAction.REVERT, version=call.query[REVERT.name])
    elif wanted == ["retention"]:
        order = _retention_request(call)
    else:
        seconds = TIMEOUT.read(call.query)
        wait = call.limits.default_wait if seconds is None else min(seconds, call.limits.max_wait)
        if call.query.get(DISCARD_DAMAGED.name, "") not in ("", "true"):
            raise BadRequest("discard-damaged takes no value; omit the parameter to keep the segments")
        order = ObjectRequest(call.item, ObjectAction(wanted[0]), float(wait))
    return await _respond(call, await _carried_out(call, order))


def _is_granted(tables: Tables | None, item: NamedObjectInfo) -> bool:
    return covers_object(tables, item.name, str(item.details.get("table_schema", "default")))


def _retention_request(call: Call) -> ObjectRequest:
    period, column = call.query[RETENTION.name], call.query.get(COLUMN.name)
    try:
        retention_seconds(period, column)
    except ValueError as error:
        raise BadRequest(str(error)) from error
    return ObjectRequest(call.item, ObjectAction.RETAIN, retention=period, column=column)


async def _carried_out(call: Call, order: ObjectRequest) -> NamedObjectInfo | None:
    return await of_context(call, call.name, lambda name: call.service.objects.carry_out(name, order))


async def _may_see_definitions(call: Call, found: list[NamedObjectInfo]) -> bool:
    """Definitions and errors may quote data, so they need the access that allows reading any table of the context."""
    if call.caller.unrestricted or not any("derived" in item.details for item in found):
        return True
    owner = await call.service.access.owner_of(Kind.CONTEXT, await found_name(call, call.name))
    return "jobs:start" in call.caller.permissions and allows(call.caller, Level.RUN, owner)


async def _respond(call: Call, found: NamedObjectInfo | None) -> HttpResponse:
    if found is None:
        return ok()
    shown = _shown(call, found, detailed=await _may_see_definitions(call, [found]))
    return json_response(shown, 202 if found.details.get("refreshing") else 200)


def _shown(call: Call, item: NamedObjectInfo, *, detailed: bool) -> dict[str, Any]:
    shown = {"name": item.name, "kind": item.kind, "version": item.version, **item.details}
    if not detailed and "derived" in shown:
        shown["derived"] = public_part(shown["derived"])
    if changed_at := item.details.get("changed_at"):
        shown["age_seconds"] = age_of(datetime.fromisoformat(str(changed_at)), call.service.store.now())
    return shown
