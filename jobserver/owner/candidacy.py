"""This server's part in the elections of a context: whether to stand, and whether an owner that is seen is a newer one.

SQL is asked before an election only to avoid those that the grant would refuse anyway.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

from ha.clock import now
from ha.coordination import Elected, OwnerNode
from ha.errors import CoordinationLost
from ha.events import (
    ContextEnded,
    CoordinationSilent,
    ElectionLost,
    ElectionWon,
    Event,
    IncumbentAnswered,
    IncumbentSilent,
    OwnerSeen,
    Superseded,
)
from jobserver.model.errors import OwnerUnavailable, StoreUnavailable
from jobserver.owner.fail_points import Point
from jobserver.owner.parts import KeeperParts
from jobserver.owner.takeover import Takeover
from jobserver.owner.tasks import Background
from jobserver.peers.questions import Incarnation


class Candidacy:
    """`takeover`: the one that this server has begun, if any."""

    def __init__(
        self,
        context_id: str,
        parts: KeeperParts,
        background: Background,
        *,
        takeover: Callable[[], Takeover | None],
        post: Callable[[Event], None],
    ) -> None:
        self._context_id = context_id
        self._parts = parts
        self._background = background
        self._takeover = takeover
        self._post = post
        self._elected: OwnerNode | None = None

    def see_owner(self, node: OwnerNode) -> None:
        """Tells the machine of another owner, unless its election is older than our own.

        A lower count may be old news. Or ZooKeeper was wiped, and counts began anew. So ZooKeeper is asked.
        """
        if node.incarnation == self._parts.me.incarnation:
            return
        if self._elected is not None and node.election <= self._elected.election:
            self._background.spawn(self._ask_who_owns(self._elected), "ask-who-owns")
        else:
            self._post(OwnerSeen(node.server))

    async def _ask_who_owns(self, elected: OwnerNode) -> None:
        """Asks after our election: who holds the node then is the owner, whatever the counts say."""
        with contextlib.suppress(CoordinationLost):  # after a break everything is read anew
            node = await self._parts.coordination.owner(self._context_id)
            others = node is not None and node.incarnation != self._parts.me.incarnation
            if node is not None and others and self._elected is elected:
                self._post(OwnerSeen(node.server))

    async def ask_incumbent(self) -> Event:
        """Whether the owner that SQL names answers within the grace, in the same life: then it keeps its context."""
        ends = now() + self._parts.times.incumbent_grace
        row = await self._parts.takeover.store.fence(self._context_id)
        if row is not None and row.owner == self._parts.me.id:
            return IncumbentSilent()  # our own earlier life
        while (left := ends - now()) > 0:
            url = self._parts.url_of(row.owner) if row and row.owner else None
            if row and url:
                with contextlib.suppress(OwnerUnavailable):
                    lives = await self._parts.peers.ask(url, Incarnation(left)) == row.incarnation
                    return IncumbentAnswered() if lives else IncumbentSilent()
            await asyncio.sleep(min(0.1, left))
        return IncumbentSilent()

    async def elect(self, replaced: OwnerNode | None) -> Event:
        """Stands for election once; `replaced` is the owner node that it removes."""
        forbidden = await self._no_candidate()
        if forbidden is not None:
            return forbidden
        try:
            result = await self._parts.coordination.elect(self._context_id, replaced)
            if replaced is not None and not isinstance(result, Elected) and result.owner is None:
                # the dead owner's node has gone by itself meanwhile
                result = await self._parts.coordination.elect(self._context_id)
        except CoordinationLost as error:
            return CoordinationSilent(str(error))
        if isinstance(result, Elected):
            self._elected = result.node
            self._parts.takeover.reached(Point.ELECTED, self._context_id)
            return ElectionWon()
        if result.owner is None:
            return CoordinationSilent(f"no server was elected: {result.reason}")
        mine = result.owner.incarnation == self._parts.me.incarnation
        return ElectionWon() if mine else ElectionLost()

    async def _no_candidate(self) -> Event | None:
        """Why not to stand, if SQL knows a reason: the context has ended, or this owner was superseded while it was cut off."""
        try:
            context = await self._parts.takeover.store.context(self._context_id)
            takeover = self._takeover()
            superseded = takeover is not None and await takeover.is_superseded()
        except StoreUnavailable:
            return None
        if context is None or context.state.final:
            return ContextEnded()
        return Superseded("the database has a newer epoch") if superseded else None
