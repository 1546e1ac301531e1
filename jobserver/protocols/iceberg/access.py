"""Applies the grants of queries to readers outside a context: when they load a table, and again for each file."""

from __future__ import annotations

import asyncio

from aiohttp import web
from cachetools import TTLCache

from checkpoint import layout
from checkpoint.keys import Secret
from ha.clock import now, shielded
from jobserver.api.auth.principals import Principals
from jobserver.iceberg.refusals import qualified_name
from jobserver.model import ContextRecord
from jobserver.model.access.foreign_reads import team_caller
from jobserver.model.access.table_names import Tables, covers
from jobserver.model.access.users import Caller
from jobserver.model.errors import Forbidden
from jobserver.model.schedules import RunAs
from jobserver.protocols.iceberg import tokens
from jobserver.protocols.iceberg.tokens import TableToken
from jobserver.service import usage
from jobserver.service.open_tables.tables import Check, LeasedTable
from jobserver.service.service import Service

BUCKET = "table-files"
"""The first segment of the path of each file. To clients of S3, it is a bucket."""
PERMISSIONS = ("jobs:query", "jobs:start")
READ_ONLY = "this Iceberg catalog is read-only; change a table with SQL in the context that owns it"
RECHECK = 1.0
"""Seconds for which the requests of one reader share a lookup of the user and the context."""


async def granted(service: Service, caller: Caller, context: str) -> Tables | None:
    """The tables that the caller may query, or None for all. Raises Forbidden or NotFound."""
    if caller.permissions.isdisjoint(PERMISSIONS):
        raise Forbidden(f"reading a table requires the permission {' or '.join(PERMISSIONS)}")
    return await usage.check_sql(service, caller, context)


async def check(service: Service, caller: Caller, context: str, schema: str, table: str) -> None:
    """Raises Forbidden or NotFound unless the caller may query the table. Does not reveal whether the table exists."""
    if "." in schema or not covers(await granted(service, caller, context), table, schema):
        raise Forbidden(
            f"the query grant of {caller.name} does not cover {schema[:255]}.{table[:255]}; ask the context's owner"
        )


async def load(
    service: Service,
    caller: Caller,
    context: str,
    schema: str,
    table: str,
    usable: Check = lambda record: None,
) -> LeasedTable:
    """Checks the caller's grants, and then calls `OpenTables.lease`."""
    await check(service, caller, context, schema, table)
    leased = await service.open_tables.lease(context, schema, table, caller.name, usable)
    await check(service, caller, context, schema, table)  # the name may have passed to another team meanwhile
    return leased


def token_for(secret: Secret, caller: Caller, table: LeasedTable, *, as_team: bool = False) -> str:
    """The token with which the caller can read the table's files. `as_team` is for a result of `team_caller`."""
    reader = RunAs(caller.name, caller.groups, caller.entry_id, caller.token_id)
    context, (schema, name) = table.context, qualified_name(table.lease.record)
    team = caller.team if as_team else None
    return tokens.encode(
        secret, TableToken(context.name, context.id, schema, name, table.lease.name, reader, team)
    )


def path_of(context_id: str, object_name: str) -> str:
    """The path below which a server has the table's files. A data file is at `data/<folder in the context>/<name>`."""
    return f"{BUCKET}/{layout.component(context_id)}/{layout.component(object_name)}"


class Readers:
    """Checks the tokens of requests for files. Use only on the event loop."""

    def __init__(self, service: Service, principals: Principals) -> None:
        self._service, self._principals = service, principals
        self._lookups = TTLCache[tuple[str, RunAs, str | None], asyncio.Task[tuple[Caller, ContextRecord]]](
            1000, RECHECK, now
        )

    async def admit(self, token: TableToken) -> ContextRecord:
        """Returns the token's context if its user may still read its table. Raises Forbidden, NotFound or Unavailable."""
        if (lookup := self._lookups.get(key := (token.context, token.reader, token.team))) is None:
            lookup = self._lookups[key] = asyncio.create_task(self._look_up(*key), name="table-reader")
        caller, context = await shielded(lookup)
        if context.id != token.context_id:
            caller, context = await self._look_up(*key)
        if context.id != token.context_id:
            raise Forbidden(f"context {token.context} was deleted; load the table again")
        await check(self._service, caller, token.context, token.schema, token.table)
        return context

    async def _look_up(self, context: str, reader: RunAs, team: str | None) -> tuple[Caller, ContextRecord]:
        try:
            caller = (
                await self._principals.current(reader, may_cache=True)
                if team is None
                else team_caller(reader.user, team)
            )
        except Forbidden as error:
            raise Forbidden(f"the user {reader.user} was removed, or their API token was revoked") from error
        return caller, await self._service.open_tables.context(context)


READERS = web.AppKey("table_readers", Readers)
