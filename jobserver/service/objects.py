"""Shows and changes named objects. The owner of the context is asked, and asks its driver.

While the context has no owner, a request waits; after `patience` seconds it ends in OwnerUnavailable, which is a 503.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ha.clock import now, seconds_left
from jobserver.model import ContextRecord, NamedObjectInfo, ObjectDeed, ObjectOrder
from jobserver.model.errors import NotFound, OwnerUnavailable
from jobserver.owner.registry import NobodyAsked
from jobserver.peers.questions import (
    Answer,
    HandleObject,
    ListObjects,
    NamedObject,
    OwnerQuestion,
    SumUpObjects,
)
from jobserver.service.owners import Owners
from jobserver.store.metadata import Metadata

Lost = list[OwnerUnavailable]
"""Errors of owners that may have done what was asked."""
RETRY = 0.1
"""Seconds between two looks for the owner."""


class Objects:
    """`patience`: seconds that a request waits for an owner."""

    def __init__(self, store: Metadata, owners: Owners, *, patience: float) -> None:
        self._store = store
        self._owners = owners
        self._patience = patience

    async def list(self, context: str) -> list[NamedObjectInfo]:
        """Named objects of a living context. Raises NotFound, OwnerUnavailable."""
        return [_info(found) for found in await self._ask(context, ListObjects)]

    async def summary(self, context: ContextRecord) -> dict[str, Any] | None:
        """Sums up the named objects of a context; None while it sleeps, or when its owner does not answer."""
        if context.state.final or context.asleep:
            return None
        try:
            return await self._owners.ask(SumUpObjects(context.id))
        except OwnerUnavailable:
            return None

    async def carry_out(self, context: str, order: ObjectOrder) -> NamedObjectInfo | None:
        """Shows or changes one object; None once it is destroyed. Raises NotFound, ObjectRefused, OwnerUnavailable."""
        fields = order.name, order.deed, order.seconds, order.version
        lost: Lost = []
        try:
            found = await self._ask(context, lambda context_id: HandleObject(context_id, *fields), lost)
        except NotFound:
            # an earlier try, whose answer was lost with its driver or owner, has destroyed it
            if lost and order.deed is ObjectDeed.DESTROY:
                return None
            raise
        return None if found is None else _info(found)

    async def _ask(
        self,
        name: str,
        question: Callable[[str], OwnerQuestion[Answer]],
        lost: Lost | None = None,
    ) -> Answer:
        """Asks owners until one answers. `question` makes the question from the id of the context.

        Errors of owners that may have done what was asked are added to `lost`.
        """
        deadline = now() + self._patience
        while True:
            context = await self._store.latest_context(name)
            if context is None or context.state.final:
                raise NotFound(f"context {name} not found")
            try:
                return await self._owners.ask(question(context.id))
            except OwnerUnavailable as error:
                if lost is not None and not isinstance(error, NobodyAsked):
                    lost.append(error)
                if (left := seconds_left(deadline)) <= 0:
                    raise
                await self._owners.change(min(RETRY, left))


def _info(item: NamedObject) -> NamedObjectInfo:
    details = {key: value for key, value in item.items() if key not in ("name", "kind", "version")}
    return NamedObjectInfo(item["name"], item["kind"], item["version"], details)
