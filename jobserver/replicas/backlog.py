"""Lets a free replica take the oldest query that waits in the owner's queue. Use only on the event loop."""

from __future__ import annotations

import asyncio


class Backlog:
    """The IDs of this server's queries that no replica had room for, oldest first. Each waits for its turn to try again.

    The queries are also in the owner's queue, so a missed turn only delays them.
    """

    def __init__(self) -> None:
        self._turns: dict[str, asyncio.Future[None]] = {}

    def __len__(self) -> int:
        return len(self._turns)

    def wait(self, job_id: str) -> None:
        """Adds a query at the end. One that has had its turn keeps its place."""
        self._turns[job_id] = asyncio.get_running_loop().create_future()

    def turn_of(self, job_id: str) -> asyncio.Future[None] | None:
        return self._turns.get(job_id)

    def leave(self, job_id: str) -> None:
        """Removes a query, if it is there. If it had its turn, a replica may have room for the next one too."""
        if (turn := self._turns.pop(job_id, None)) is not None and turn.done():
            self.advance()

    def advance(self) -> None:
        """Gives the oldest waiting query its turn."""
        if (turn := next((one for one in self._turns.values() if not one.done()), None)) is not None:
            turn.set_result(None)
