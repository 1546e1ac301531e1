"""Routes for historical records: a job's states and submission, the audit log, and the cluster timeline."""

from __future__ import annotations

import json
from datetime import timedelta
from typing import Any

from jobserver.api.auth.access_rules import Rule
from jobserver.api.auth.private_jobs import check_open, find_open
from jobserver.api.envelopes import HttpResponse, instant, json_response
from jobserver.api.masking import arguments_for, audit_detail, binary_for, statement_for
from jobserver.api.openapi.responses import Response
from jobserver.api.openapi.schemas import array, ref
from jobserver.api.requests.calls import Call
from jobserver.api.requests.parameters import IntegerParameter, TimestampParameter
from jobserver.api.routing import Route
from jobserver.model.access import grants
from jobserver.model.access.grants import Level, Ownership, allows, is_exempt
from jobserver.model.history import Operation
from jobserver.model.timeline import OF_SERVERS, Kind, detail_for
from jobserver.service.long_inputs import processed

LIMIT = IntegerParameter("limit", "Maximum number of entries to return.", lowest=0)
SINCE = TimestampParameter("since", "Return only events at or after this time. Defaults to the last 30 days.")


@Route(
    "GET",
    "/jobs/{id}/history",
    "jobs:read",
    [Response(200, "The states of the job.", array(ref("JobMove")))],
    access=Rule.READS_JOB,
)
async def get_job_history(call: Call) -> HttpResponse:
    """Returns the state history of a job, oldest first."""
    await check_open(call)
    moves = await call.service.jobs.history(call.name)
    return json_response(
        [
            {
                "attempt": move.attempt,
                "state": move.state.value,
                "at": instant(move.at),
                "server": move.server,
                "epoch": move.epoch,
                "reason": move.reason,
            }
            for move in moves
        ]
    )


@Route(
    "GET",
    "/jobs/{id}/submission",
    "jobs:read",
    [Response(200, "The submission.", ref("Submission"))],
    access=Rule.READS_JOB,
)
async def get_submission(call: Call) -> HttpResponse:
    """Returns the user who submitted a job, and the job's binaries or SQL statement."""
    job = await find_open(call)
    spec = job.spec
    what: dict[str, Any] = (
        {"cp": [binary_for(call, job, binary.name) for binary in spec.binaries]}
        if spec.sql is None
        else {
            "sql": await processed(len(spec.sql.text), statement_for, call, job, spec.sql.text),
            "args": await processed(len(spec.sql.args), arguments_for, call, job, json.loads(spec.sql.args)),
        }
    )
    if job.team is not None:
        what["team"] = job.team
    if session := await call.service.sessions.of_job(job):
        what["session"] = session.label
    on_failover = "rerun" if spec.write_once else spec.on_failover.value
    return json_response(
        {"principal": job.principal, **what, "pool": spec.pool.value, "onFailover": on_failover}
    )


@Route(
    "GET",
    "/audit",
    "cluster:read",
    [Response(200, "The audit log entries.", array(ref("Operation")))],
    access=Rule.FILTERED,
    tag="server",
    parameters=[LIMIT],
)
async def list_operations(call: Call) -> HttpResponse:
    """Returns the audit log of actions by operators and clients, newest first."""
    most = call.limits.length(LIMIT.read(call.query))
    rule = call.limits.redaction  # mask secrets here, because earlier releases stored audit entries unmasked
    return json_response(
        [
            {
                "at": instant(operation.at),
                "principal": operation.principal,
                "action": operation.action,
                "target": rule.text(operation.target),
                "detail": audit_detail(rule, operation.detail),
                "server": operation.server,
            }
            for operation in await call.service.store.audit.newest(
                most, None if is_exempt(call.caller) else call.principal
            )
        ]
    )


@Route(
    "GET",
    "/timeline",
    "cluster:read",
    [Response(200, "The timeline.", array(ref("TimelineEntry")))],
    access=Rule.FILTERED,
    tag="server",
    parameters=[LIMIT, SINCE],
)
async def timeline(call: Call) -> HttpResponse:
    """Lists failovers, planned moves, servers that joined or left, and what the database has lost, newest first."""
    store = call.service.store
    since = SINCE.read(call.query) or store.now() - timedelta(days=30)
    entries = await store.audit.timeline(tuple(Kind), call.limits.length(LIMIT.read(call.query)), since)
    visible = await call.service.access.visible(
        call.caller, grants.Kind.CONTEXT, {entry.target for entry in entries}
    )
    return json_response(
        [_entry(call, entry) for entry in entries if entry.action in OF_SERVERS or entry.target in visible]
    )


def _entry(call: Call, entry: Operation) -> dict[str, Any]:
    head = {"at": instant(entry.at), "kind": entry.action}
    if entry.action in OF_SERVERS:
        return {**head, "server": entry.target}
    detail = detail_for(entry, lambda team: allows(call.caller, Level.READ, Ownership(team)))
    return {**head, "server": entry.server, "context": entry.target, **detail}
