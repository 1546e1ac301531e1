"""Decides whether a caller may access a resource, based on its owning team and its grants. This module performs no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from jobserver.model.access.table_names import Tables
from jobserver.model.access.teams import PERSONAL
from jobserver.model.access.users import Caller
from jobserver.model.errors import Forbidden

EVERYBODY = "*"
"""The grantee that stands for every authenticated user."""


class Kind(StrEnum):
    """The kinds of resources that can be shared. The enum values are stored in the database and appear in URLs."""

    BINARY = "binary"
    CONTEXT = "context"
    QUERY = "query"
    CONFIG = "config"
    DATA = "data"
    JOB = "job"
    SCHEDULE = "schedule"


class Level(StrEnum):
    """Levels of access. Each includes the levels before it. `QUERY` can be granted only for a context."""

    READ = "read"
    QUERY = "query"
    RUN = "run"
    MANAGE = "manage"


_RANK = {level: rank for rank, level in enumerate(Level)}


@dataclass(frozen=True, slots=True)
class Ownership:
    """Who may access a resource. `team` is the owning team, or None if the resource is open to everybody.

    `grants` maps each grantee (a team, a personal team or `EVERYBODY`) to its level of access. `tables` maps each grantee
    with the level `QUERY` to the tables and views that its grant covers.
    """

    team: str | None = None
    creator: str | None = None
    grants: Mapping[str, Level] = field(default_factory=dict)
    tables: Mapping[str, Tables] = field(default_factory=dict)


OPEN = Ownership()


def is_exempt(caller: Caller) -> bool:
    """Whether ownership never restricts the caller, because teams are not configured or the caller is an administrator."""
    return caller.team is None or caller.unrestricted


def allows(caller: Caller, level: Level, ownership: Ownership) -> bool:
    """Whether the resource's owning team or grants give the caller this level of access. Permissions are checked separately."""
    if is_exempt(caller) or ownership.team is None or ownership.team in caller.teams:
        return True
    granted = (ownership.grants.get(grantee) for grantee in (EVERYBODY, *caller.teams))
    return any(each is not None and _RANK[each] >= _RANK[level] for each in granted)


def granted_tables(caller: Caller, ownership: Ownership) -> Tables | None:
    """The tables of all the caller's `query` grants, or None if `query` is not the caller's highest level."""
    if (
        not ownership.tables
        or allows(caller, Level.RUN, ownership)
        or not allows(caller, Level.QUERY, ownership)
    ):
        return None
    return tuple(
        sorted({name for each in (EVERYBODY, *caller.teams) for name in ownership.tables.get(each, ())})
    )


def check(caller: Caller, level: Level, kind: Kind, name: str, ownership: Ownership) -> None:
    """Raises Forbidden if the caller lacks this level of access. The message names the owning team and the missing grant."""
    if not allows(caller, level, ownership):
        raise Forbidden(
            f"{kind} {name} belongs to {described(ownership.team or '')}, and {caller.name} lacks "
            f"the {level} grant for it; ask its owner or an administrator"
        )


def described(team: str) -> str:
    """Describes a team for messages, such as `team sales`, or `user ann` for a personal team."""
    return f"user {team.removeprefix(PERSONAL)}" if team.startswith(PERSONAL) else f"team {team}"
