"""The access rules of routes. `enforced` applies them, so that only a resource's team and those granted access can use it."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from enum import Enum
from typing import TypeVar

from jobserver.api.requests.calls import Call, found_name, renaming_in_errors
from jobserver.api.requests.rejections import not_allowed
from jobserver.model import JobRecord
from jobserver.model.access.grants import Kind, Level, Ownership, allows, is_exempt
from jobserver.model.access.query_permissions import matches
from jobserver.model.access.table_names import Tables
from jobserver.model.contexts.proxy_users import stored_name
from jobserver.model.errors import Forbidden
from jobserver.service.data_files import name_in

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Uses:
    """An access rule: the caller needs `level` access to the resource that the request path names.

    If `full_name` is true, the path already contains the resource's stored name, so no user prefix is added.
    """

    kind: Kind
    level: Level
    full_name: bool = False


@dataclass(frozen=True, slots=True)
class Creates:
    """The access rule of a route that creates or replaces a resource. The function `valid` raises BadRequest for a bad name."""

    kind: Kind
    valid: Callable[[str], object]


@dataclass(frozen=True, slots=True)
class Deletes:
    """The access rule of a route that deletes the resource named in the request path."""

    kind: Kind


class Rule(Enum):
    """The rules that need no arguments."""

    READS_JOB = "the caller may read the job in the path"
    READS_RESULT = "the same, or the caller ran the job with a queries:run permission"
    KILLS_JOB = "the caller may manage the job, or the context in which it runs"
    SUBMITS = "the handler checks everything that the job uses; a queries:run permission can be enough"
    ADMINISTRATORS = "the route affects all teams"
    FILTERED = "the handler returns or changes only what the caller may access"
    SESSIONS = "a session is accessible only to its user, and the handler checks its context"
    UNOWNED = "the route concerns nothing that a team owns"


AccessRule = Uses | Creates | Deletes | Rule
FOR_DASHBOARDS = (Rule.SUBMITS, Rule.READS_RESULT)
"""Routes with these rules also admit users who have only `queries:run`. The rule or the handler checks permissions later."""


async def enforced(rule: AccessRule | None, call: Call, handler: Callable[[Call], Awaitable[T]]) -> T:
    """Calls the handler if the rule allows it. If teams are configured, only administrators may use a route that has no rule."""
    if rule is Rule.READS_RESULT and "jobs:read" not in call.caller.permissions:
        await _check_dashboard_job(call)
    elif call.caller.team is None:
        pass
    elif isinstance(rule, Creates | Deletes):
        return await _writing(rule, call, handler)
    elif not call.caller.unrestricted:
        await _check(rule, call)
    return await handler(call)


async def _check(rule: Uses | Rule | None, call: Call) -> None:
    access = call.service.access
    match rule:
        case Uses():
            stored = call.name if rule.full_name else await stored_as(call, rule.kind, call.name)
            with renaming_in_errors(call.name, stored):
                await access.check(call.caller, rule.level, rule.kind, stored)
        case Rule.READS_JOB | Rule.READS_RESULT:
            call.job = await call.service.jobs.find(call.name)
            await access.check_job(call.caller, Level.READ, call.job)
        case Rule.KILLS_JOB:
            job = await call.service.jobs.find(call.name)
            if not await _hosts(call, job):
                await access.check_job(call.caller, Level.MANAGE, job)
        case Rule.ADMINISTRATORS | None:
            raise Forbidden("this request affects all teams, so it requires the permission *")


async def _writing(rule: Creates | Deletes, call: Call, handler: Callable[[Call], Awaitable[T]]) -> T:
    if isinstance(rule, Deletes):
        stored = await stored_as(call, rule.kind, call.name)
    else:
        rule.valid(stored := call.name)
        if rule.kind is Kind.CONTEXT:
            rule.valid(stored := stored_name(call.limits.proxy_users, call.caller, stored))
    async with call.service.access.writing(call.caller, rule.kind, stored, creates=isinstance(rule, Creates)):
        return await handler(call)


async def stored_as(call: Call, kind: Kind, name: str) -> str:
    """Returns the name under which the ownership of a resource is stored."""
    if kind is Kind.CONTEXT:
        return await found_name(call, name)
    return name_in(name) if kind is Kind.DATA else name


async def listed_tables(call: Call) -> Tables | None:
    """The tables that the caller may see in the context that the path names, or None if the caller may see everything."""
    if is_exempt(call.caller):
        return None
    return await call.service.access.listed_tables(call.caller, await found_name(call, call.name))


async def _hosts(call: Call, job: JobRecord) -> bool:
    """Whether the job is unfinished and runs in a context that the caller manages. Always False if the context has no team."""
    if job.state.final:
        return False
    owner = await call.service.access.owner_of(Kind.CONTEXT, job.context_name)
    return owner.team is not None and allows(call.caller, Level.MANAGE, owner)


async def may_kill(call: Call, job: JobRecord) -> bool:
    """Whether the caller may kill `job` as part of a request that kills all jobs of a context."""
    return (
        is_exempt(call.caller)
        or allows(call.caller, Level.MANAGE, Ownership(job.team))
        or await _hosts(call, job)
    )


async def _check_dashboard_job(call: Call) -> None:
    caller = call.caller
    job = await call.service.store.job(call.name) if caller.queries else None
    if (
        job is None
        or job.principal != caller.name
        or not (job.saved_query and matches(caller.queries, job.saved_query))
    ):
        raise not_allowed("jobs:read")
    await call.service.access.check_job(caller, Level.READ, job)
    call.job = job
