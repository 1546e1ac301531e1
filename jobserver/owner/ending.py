"""Stops an owned context: on request, after its last job, or after a failed job."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable

from ha.clock import shielded
from ha.events import ContextEnded, Event
from jobserver.model import ContextState, ErrorInfo, JobRecord, JobState
from jobserver.model.errors import OwnerUnavailable
from jobserver.owner.jobs.waiters import JobWaiters
from jobserver.owner.takeover import Takeover
from jobserver.owner.tasks import Background


class ContextEnd:
    """Stops one context. `stop_timeout` is in seconds. Use only on the event loop.

    The `owned` callback returns this server's completed `Takeover` of the context, or None if there is none.
    """

    def __init__(
        self,
        background: Background,
        waiters: JobWaiters,
        *,
        owned: Callable[[], Takeover | None],
        post: Callable[[Event], None],
        stop_timeout: float,
    ) -> None:
        self._background = background
        self._waiters = waiters
        self._owned = owned
        self._post = post
        self._stop_timeout = stop_timeout
        self._stopping: asyncio.Task[None] | None = None

    @property
    def under_way(self) -> bool:
        """Whether the context is being stopped. A stopping context is not moved, and its driver is not replaced."""
        return self._stopping is not None

    async def stop(self, state: ContextState = ContextState.FINISHED, *, force: bool = False) -> None:
        """Stops the context and waits until it has stopped. `force` kills the driver immediately. Raises OwnerUnavailable."""
        takeover = self._owned()
        if takeover is None:
            raise OwnerUnavailable("this server does not own the context")
        if force:
            takeover.link.on_closed = lambda why: None  # do not replace the killed driver
            takeover.kill_driver()
        if self._stopping is not None:
            await asyncio.wait([self._stopping])
            return
        self._stopping = self._background.spawn(self._stop(takeover, state), "stop-context")
        self._stopping.add_done_callback(self._stopped)
        await shielded(self._stopping)

    def stop_soon(self, state: ContextState, name: str) -> None:
        """Stops the context in the background. If the owner changes, the next owner sees STOPPING and completes the stop."""
        self._background.spawn(self._stop_quietly(state), name)

    def job_ended(self, takeover: Takeover, job: JobRecord) -> None:
        """Stops the context after a job if the context is ad hoc, or if the job ended in ERROR and `stop_on_error` is set.

        The caller passes the job's own `takeover`, because a killed job can end after the next takeover has begun.
        """
        if self._stopping is not None:
            return
        if takeover.context.adhoc:
            self.stop_soon(ContextState.FINISHED, "stop-adhoc")
        elif job.state is JobState.ERROR and takeover.stop_on_error:
            self.stop_soon(ContextState.KILLED, "stop-on-error")

    async def _stop_quietly(self, state: ContextState) -> None:
        with contextlib.suppress(OwnerUnavailable):
            await self.stop(state)

    def _stopped(self, task: asyncio.Task[None]) -> None:
        """Clears `_stopping` when the stop task ends, so that a failed stop can be retried."""
        self._stopping = None

    async def _stop(self, takeover: Takeover, state: ContextState) -> None:
        await takeover.writes.request_stop()
        if takeover.jobs is not None:
            takeover.jobs.close()
        takeover.link.on_closed = lambda why: None
        await takeover.shut_down(self._stop_timeout)
        name = takeover.context.name
        await takeover.writes.end_context(
            state, None, ErrorInfo(f"Context ({name}) for this job was terminated")
        )
        await self._tell_ended(takeover)
        self._post(ContextEnded())

    async def _tell_ended(self, takeover: Takeover) -> None:
        for job_id in self._waiters.waited_for():
            job = await takeover.writes.job(job_id)
            if job is not None and job.state.final:
                self._waiters.ended(job)
