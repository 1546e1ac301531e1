"""The first step of a takeover: raises the fence of the context in SQL, which makes this server the only one that may write."""

from __future__ import annotations

from dataclasses import dataclass

from ha.coordination import ServerInfo
from ha.events import ContextEnded, GrantRefused
from jobserver.model import ContextRecord, Fence, FenceRow
from jobserver.model.errors import OutcomeUnknown
from jobserver.owner.fail_points import Point
from jobserver.owner.parts import TakeoverParts
from jobserver.owner.writes import LIVING, answered


@dataclass(frozen=True, slots=True)
class Grant:
    """The right to write under a new epoch, and the context as read after it was granted. `source`: the owner before."""

    fence: Fence
    context: ContextRecord
    source: str | None


async def grant(
    context_id: str, parts: TakeoverParts, me: ServerInfo, held: Fence | None
) -> Grant | GrantRefused | ContextEnded:
    """Raises the fence by one. Epochs are only compared, never counted: one that is skipped does no harm.

    `held`: the fence of an owner that replaces its driver. Only if that fence is still its own may it raise it: an owner that
    was superseded may have lost its driver to the next owner, and must not take the context back.
    """
    row = await answered(context_id, lambda: parts.store.fence(context_id))
    if row is None:
        return ContextEnded()
    if held is not None and row.token != held.token:
        return GrantRefused()
    fence = Fence(context_id, row.epoch + 1, parts.new_token())
    if not await answered(context_id, lambda: _raise_fence(parts, me, row, fence)):
        return GrantRefused()
    parts.reached(Point.GRANTED, context_id)
    context = await answered(context_id, lambda: parts.store.context(context_id))
    if context is None or context.state not in LIVING:
        return ContextEnded()
    return Grant(fence, context, row.owner)


async def _raise_fence(parts: TakeoverParts, me: ServerInfo, row: FenceRow, fence: Fence) -> bool:
    """Whether the fence is ours now. After a lost reply its token tells."""
    context_id = fence.context_id
    try:
        granted = await parts.store.grant(context_id, row.epoch, me.id, me.incarnation, fence.token)
    except OutcomeUnknown:
        granted = False
    if granted:
        return True
    found = await answered(context_id, lambda: parts.store.fence(context_id))
    return found is not None and found.token == fence.token
