"""Notifies callers that are waiting for a context to start serving jobs."""

from __future__ import annotations

import asyncio

from ha.clock import shielded
from jobserver.model.errors import JobServerError


class GateWaiters:
    """Callers that wait for a context to serve jobs. A notification wakes only current waiters. Use only on the event loop."""

    def __init__(self) -> None:
        self._opened: asyncio.Future[None] | None = None

    async def wait(self) -> None:
        """Returns when `tell_open` is called, or raises the error passed to `tell_closed`."""
        if self._opened is None or self._opened.done():
            self._opened = asyncio.get_running_loop().create_future()
        await shielded(self._opened)

    def tell_open(self) -> None:
        """Notifies the waiters that the context is serving jobs."""
        if self._opened is not None and not self._opened.done():
            self._opened.set_result(None)

    def tell_closed(self, error: JobServerError) -> None:
        """Notifies the waiters that this server will not serve the context."""
        if self._opened is not None and not self._opened.done():
            self._opened.set_exception(error)
            self._opened.exception()  # marks the exception as retrieved, in case no waiter is left
