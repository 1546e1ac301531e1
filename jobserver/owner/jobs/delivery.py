"""Sends a job attempt to the driver once the database has recorded it. The driver reports the outcome later."""

from __future__ import annotations

import logging
from collections.abc import Callable

from jobserver.model import AttemptOutcome, BinaryRef, ErrorInfo, JobRecord, OutcomeKind
from jobserver.model.cells import is_cell
from jobserver.model.protocol import Message, Refused, Request
from jobserver.owner.jobs.outcomes import Outcomes
from jobserver.owner.jobs.waiters import JobWaiters
from jobserver.standby.link import DriverLink, LinkBroken, RefusedByDriver

log = logging.getLogger(__name__)

RUN_TIMEOUT = 10.0
"""How long the driver has to confirm that it received a job, in seconds."""

BinaryPath = Callable[[BinaryRef], str | None]


class Delivery:
    """Sends attempts to one driver. `binary_path` returns the local path of an uploaded binary, or None if there is none."""

    def __init__(
        self, link: DriverLink, outcomes: Outcomes, waiters: JobWaiters, binary_path: BinaryPath
    ) -> None:
        self._link = link
        self._outcomes = outcomes
        self._waiters = waiters
        self._binary_path = binary_path

    async def deliver(self, job: JobRecord) -> bool:
        """Sends the attempt to the driver. Returns False if the driver rejects it as a duplicate. Raises Superseded."""
        try:
            await self._link.request(Request.RUN, timeout=RUN_TIMEOUT, **self._run_message(job))
        except RefusedByDriver as refusal:
            if refusal.code == Refused.DUPLICATE:
                return False
            await self._outcomes.finish(
                AttemptOutcome(job.id, job.attempt, OutcomeKind.FAILED, error=ErrorInfo(refusal.message))
            )
        except LinkBroken as broken:
            log.warning(
                "job %s attempt %d: %s; the job will be handled by recovery", job.id, job.attempt, broken
            )
        return True

    def _run_message(self, job: JobRecord) -> Message:
        binaries = [
            {"name": ref.name, "type": ref.type.value, "digest": ref.digest, "path": self._binary_path(ref)}
            for ref in job.spec.binaries
        ]
        return {
            "job_id": job.id,
            "attempt": job.attempt,
            "main_class": job.spec.main_class,
            "binaries": binaries,
            "config": job.spec.config,
            "pool": job.spec.pool.value,
            **({"sql": None} if job.spec.sql is None else job.spec.sql.fields()),
            "result_format": job.spec.result_format.value,
            **({"for_csv": True} if job.spec.for_csv else {}),
            "reuse": job.spec.reuse,
            **({} if job.spec.accelerate else {"accelerate": False}),
            **({} if job.spec.appends_once else {"appends_once": False}),
            **({} if job.spec.stream is None else {"streaming": True}),
            "awaited": self._waiters.any_for_acceptance(job.id),
            **({"in_turn": True} if is_cell(job.spec) else {}),
        }
