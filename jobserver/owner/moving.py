"""Planned moves: the steps of the old owner until the next one is elected, and the callers who wait for a move on this server.

An owner may also be asked to replace only its driver, because the driver's machine is being emptied. Then it takes the steps of
both owners, with its own next epoch in place of the election.

Until the election a move can be taken back: a step that fails ends in `MoveFailed`, and the keeper opens the gate again. From the
election on it is an ordinary takeover, so a move that breaks there is survived like any failure.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from ha.actions import HandOver, Quiesce
from ha.coordination import OwnerNode
from ha.events import DriverLost, Event, MoveAsked, MoveFailed, OwnerSeen, Quiet, TakeOverAsked
from ha.phases import Phase
from jobserver.model.errors import JobServerError, MoveRefused
from jobserver.model.protocol import MOVED, Request
from jobserver.owner.takeover import Takeover
from jobserver.peers.questions import FLUSH_TIMEOUT, MakeReady, Move, Peers, TakeOver

YOUNG_LIMIT = 2.0
"""Seconds that jobs which started during the move have to end with the gate closed, at most the grace."""
PROFILES_WAIT = 0.15
"""Most seconds for storing the last profiles, because clients are waiting."""
END_TIMEOUT = 5.0
"""Seconds within which a driver confirms that it is going to end."""


@dataclass(frozen=True, slots=True)
class Mover:
    """One move of one context, at its old owner. `node`: our owner node, which the next owner replaces.

    A context that sleeps is only handed over: its `takeover` has neither jobs nor a driver.
    """

    order: Move
    node: OwnerNode
    takeover: Takeover
    peers: Peers
    url_of: Callable[[str], str | None]

    @property
    def to(self) -> str:
        """The server that has the context after the move; the old owner, if only the driver is replaced."""
        return self.order.to or self.node.server

    async def work_of(self, action: Quiesce | HandOver) -> Event:
        """Carries the action out."""
        try:
            if isinstance(action, HandOver) and self.order.to is None:
                return await self._end_driver()
            if isinstance(action, HandOver):
                return await self._hand_over(adopt=action.adopt)
            return await self._quiesce()
        except JobServerError as error:
            return MoveFailed(error.message)

    async def _quiesce(self) -> Event:
        """First the next owner makes a driver ready, while all jobs go on. Only then no more jobs may start."""
        await self.peers.ask(self._url(), MakeReady(self.order.context_id, self.order.seconds))
        await self._let_jobs_end(self.order.grace)
        await self._seal()
        return Quiet(self.to)

    async def _let_jobs_end(self, grace: float) -> None:
        """Gives running jobs the grace to end while others start. Then the gate closes, and those that started meanwhile, mostly
        short ones, may end, too. What still runs goes back to the queue. Raises MoveRefused for a job that may not run twice.

        Long jobs had their time before the gate closed, so they hold up no short one.
        """
        jobs = self.takeover.jobs
        if jobs is None:
            raise RuntimeError("cannot wait for the jobs of a context that is asleep")
        old = jobs.running
        await jobs.table.ended(old, grace)
        jobs.pause()
        await jobs.table.ended(jobs.running - old, min(grace, YOUNG_LIMIT))
        stuck = jobs.table.not_again()
        if stuck:
            raise MoveRefused(
                f"job {stuck[0].id} cannot be retried (onFailover is fail, or this is its last attempt) and did not "
                f"finish within {grace:g} s; retry with a longer grace period, or keep the driver"
            )
        await jobs.put_back(f"The context moved to server {self.to}")

    async def _seal(self) -> None:
        reply = await self.takeover.link.request(
            Request.FLUSH, timeout=FLUSH_TIMEOUT + 5.0, seconds=FLUSH_TIMEOUT
        )
        if not reply["sealed"]:
            raise MoveRefused(
                "updates of named objects could not be checkpointed within "
                f"{FLUSH_TIMEOUT:g} s; check the checkpoint store, then retry"
            )

    async def _hand_over(self, *, adopt: bool) -> Event:
        node = self.node
        order = TakeOver(node.context_id, node.server, node.incarnation, node.election, adopt)
        await self.peers.ask(self._url(), order)
        return OwnerSeen(self.to)

    async def _end_driver(self) -> Event:
        """Ends the old driver of an owner that stays: nothing runs in it, all data is sealed, and the next driver is ready."""
        with contextlib.suppress(TimeoutError):
            await asyncio.wait_for(self.takeover.profiles.flush(), PROFILES_WAIT)
        await self.takeover.link.request(Request.SHUTDOWN, timeout=END_TIMEOUT, reason=MOVED)
        return DriverLost("it was shut down because its host is being drained")

    def _url(self) -> str:
        url = self.url_of(self.to)
        if url is None:
            raise MoveRefused(f"unknown server {self.to}; GET /cluster lists the servers")
        return url


class Moves:
    """The moves of a context in which this server takes part, as the old owner or as the next one, and who waits for them."""

    def __init__(self) -> None:
        self._mover: Mover | None = None
        self._moved: asyncio.Future[None] | None = None
        self._elected: asyncio.Future[None] | None = None
        self._planned = False
        self._replacing = False

    def begin(self, mover: Mover) -> asyncio.Future[None]:
        """As the old owner: the future is done when the next owner is elected. Raises MoveRefused."""
        if self._moved is not None:
            raise MoveRefused("the context is already being moved; GET /cluster shows its current owner")
        self._mover = mover
        self._moved = asyncio.get_running_loop().create_future()
        return self._moved

    def expect(self) -> asyncio.Future[None]:
        """As the next owner: the future is done when this server is elected."""
        if self._elected is None:
            self._elected = asyncio.get_running_loop().create_future()
        self._planned = True
        return self._elected

    def work_of(self, action: Quiesce | HandOver) -> Awaitable[Event]:
        """The step of the move under way."""
        if self._mover is None:
            raise RuntimeError("a switchover step ran without a switchover request")
        self._replacing = isinstance(action, HandOver) and self._mover.order.to is None
        return self._mover.work_of(action)

    @property
    def planned(self) -> bool:
        """Whether the takeover in progress is a planned move."""
        return self._planned

    def told(self, how: str) -> str:
        """How a takeover that is now complete is recorded: as `moved-…` if it was a planned move."""
        planned, self._planned = self._planned, False
        return f"moved-{how.removeprefix('restored-')}" if planned else how

    def came_too_late(self, event: Event, phase: Phase) -> None:
        """Refuses a move whose event the machine ignored: the context had changed its phase before."""
        if isinstance(event, MoveAsked):
            self._end_move(f"the context was in phase {phase}; retry later")
        elif isinstance(event, TakeOverAsked):
            self._end_election(f"the context was in phase {phase} on this server; retry later")

    def follow(self, phase: Phase, because: str) -> None:
        """Answers the callers who wait, if the new phase decides their move."""
        if self._moved is None and self._elected is None and not self._planned:
            return  # the usual case: no move
        if phase not in (Phase.QUIESCING, Phase.HANDING):
            replaced = self._replacing and phase is Phase.GRANTING
            self._planned, self._replacing = self._planned or replaced, False
            self._end_move(None if replaced or phase is Phase.WATCHING else because)
        if phase in _IDLE:
            self._end_election(because)
        elif phase is not Phase.ELECTING:
            self._end_election(None)
        if phase is Phase.SLEEPING:
            self._planned = False

    def _end_move(self, refused: str | None) -> None:
        moved, self._moved = self._moved, None
        _answer(moved, refused)

    def _end_election(self, refused: str | None) -> None:
        if refused is not None:
            self._planned = False
        elected, self._elected = self._elected, None
        _answer(elected, refused)


_IDLE = (Phase.WATCHING, Phase.WAITING, Phase.ASKING, Phase.ENDED)


def _answer(waiting: asyncio.Future[None] | None, refused: str | None) -> None:
    if waiting is None or waiting.done():
        return
    if refused is None:
        waiting.set_result(None)
    else:
        waiting.set_exception(MoveRefused(refused))
        waiting.exception()  # the caller may be gone
