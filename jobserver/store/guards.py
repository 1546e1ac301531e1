"""SQL conditions that a write includes in its own statement, such as the check that its server still owns the context.

A separate SELECT could be outdated by the time the UPDATE runs. The condition must be part of the write and must lock the row
that it checks. SQLite has a single writer and ignores the lock clause, but the other databases need it.
"""

from __future__ import annotations

from collections.abc import Collection
from enum import StrEnum
from typing import Any

from sqlalchemy import Column, ColumnElement, bindparam, literal_column, or_, select

from jobserver.model import Fence
from jobserver.store.tables import contexts, fences


def fenced(context_id: Column[str] | None) -> ColumnElement[bool]:
    """An SQL condition: the fence of the row's context still has the caller's epoch and token, which `fence_values` binds.

    `context_id` is None for a table whose rows have no context.
    """
    row = (
        select(fences.c.epoch)
        .where(
            *(() if context_id is None else (fences.c.context_id == context_id,)),
            fences.c.context_id == bindparam("fence_context"),
            fences.c.epoch == bindparam("fence_epoch"),
            fences.c.token == bindparam("fence_token"),
        )
        .correlate(None if context_id is None else context_id.table)
        .with_for_update(read=True)
    )
    return row.exists()


def fence_values(fence: Fence) -> dict[str, Any]:
    """The parameters of `fenced`."""
    return {"fence_context": fence.context_id, "fence_epoch": fence.epoch, "fence_token": fence.token}


def confirmed(context_id: Column[str]) -> ColumnElement[bool]:
    """Like `fenced`, for a replica's query. It also holds if the checkpoint store has confirmed the query's manifest."""
    return or_(bindparam("fence_epoch") == literal_column("0"), fenced(context_id))


def confirmation_values(context_id: str, fence: Fence | None) -> dict[str, Any]:
    """The parameters of `confirmed`. `fence` is that of the driver that confirmed the manifest, or None for the store."""
    return fence_values(fence or Fence(context_id, 0, ""))


def context_in(states: Collection[StrEnum], context_id: Column[str]) -> ColumnElement[bool]:
    """True while the row's context is in one of `states`."""
    row = (
        select(contexts.c.id)
        .where(contexts.c.id == context_id, among(contexts.c.state, states))
        .correlate(context_id.table)
        .with_for_update(read=True)
    )
    return row.exists()


def among(state: Column[str], states: Collection[StrEnum]) -> ColumnElement[bool]:
    """An SQL condition: the column's value is one of `states`. The states are constants, so it is safe to inline them.

    Unlike a list of bind parameters, inlined values give the same SQL text in every call, which halves the statement's cost.
    """
    return state.in_([literal_column(f"'{one.value}'") for one in sorted(states)])
