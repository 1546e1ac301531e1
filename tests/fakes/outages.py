"""Outages of the in-memory metadata store; see `jobserver/store/outages.py`."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, replace

from jobserver.model import JobRecord, JobState
from jobserver.model.errors import StoreUnavailable
from tests.fakes.database import FakeStore, Link
from tests.fakes.saved import Call

_READS = (
    "active_contexts",
    "context",
    "latest_context",
    "references",
    "fence",
    "job",
    "query",
    "queries",
    "read_sessions",
)


@dataclass
class FakeOutageRows:
    store: FakeStore
    call: Call
    server: str
    is_local = False

    async def test_write(self) -> None:
        await self.call("test_write", lambda: None)

    async def insert_ended(self, job: JobRecord) -> None:
        def insert() -> None:
            if job.id not in self.store.jobs and job.context_id in self.store.contexts:
                self.store.jobs[job.id] = replace(job, changed_at=job.ended_at)
                for move in (replace(job, state=JobState.RUNNING, error=None), job):
                    self.store.record(move, job.ended_at or job.submitted_at, self.server, None)

        await self.call("insert_ended", insert)


class FailingLink(Link):
    """`fault` is None, `down`, `frozen` or `read-only`. A frozen call takes effect once the fault has ended."""

    fault: str | None = None

    async def before(self, operation: str) -> None:
        while self.fault == "frozen":
            await asyncio.sleep(0.01)
        if self.fault == "down" or (self.fault == "read-only" and operation not in _READS):
            await asyncio.sleep(0)
            raise StoreUnavailable(f"the database is {self.fault}")
