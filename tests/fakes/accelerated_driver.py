"""A fake driver that reports engines and an accelerator, and a cluster whose drivers are all of that kind."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

from jobserver.driver.orders import RunOrder, run_order
from jobserver.model import AttemptOutcome, AttemptRef, ErrorInfo, OutcomeKind
from jobserver.model.contexts.accelerator import EngineUse
from jobserver.model.messages.events import AttemptFinished
from jobserver.model.protocol import Message
from tests.fakes.cluster import FakeCluster
from tests.fakes.driver import FakeLauncher
from tests.fakes.known_jobs import KnownJobs

SUMMARY = {"state": "running", "reason": None, "accelerated": 4, "spark": 1, "tables": 2, "bytes": 3000}


class AcceleratedDriver(KnownJobs):
    """Reports `engine` with every outcome and `accelerator` with every ping. `orders` are the run requests it received."""

    def __init__(self, pid: int) -> None:
        super().__init__(pid)
        self.engine: EngineUse | None = None
        self.accelerator: Message | None = None
        self.orders: list[RunOrder] = []

    def _on_run(self, request, writer):
        self.orders.append(run_order(request))
        return super()._on_run(request, writer)

    def _end(
        self,
        attempt: AttemptRef,
        kind: OutcomeKind,
        result: str | None = None,
        error: ErrorInfo | None = None,
    ) -> None:
        outcome = AttemptOutcome(attempt.job_id, attempt.attempt, kind, result, error)
        outcome = self.jobs[attempt] = replace(outcome, engine=self.engine)
        self._event(AttemptFinished(outcome))

    def _on_ping(self, request, writer):
        return replace(super()._on_ping(request, writer), data={"accelerator": self.accelerator})


@asynccontextmanager
async def accelerated_cluster(folder: Path) -> AsyncIterator[FakeCluster]:
    """A cluster without servers yet."""
    cluster = FakeCluster(folder, launcher=FakeLauncher(AcceleratedDriver))
    try:
        yield cluster
    finally:
        await cluster.close()
