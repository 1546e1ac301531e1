"""Chooses the jobs whose rows an owner checks, to notice that the database has lost its last transactions."""

from __future__ import annotations

from checkpoint.receipts import Receipts
from ha.clock import now
from jobserver.model import JobRecord, JobState
from jobserver.model.rewinds import receipt_of, sample
from jobserver.owner.jobs.table import JobTable

PAUSE = 0.1
"""The last job that ends before a pause of this many seconds is always checked. A database failover causes such a pause."""


class Witnesses:
    """Use only on the event loop."""

    def __init__(self, table: JobTable) -> None:
        self._table = table
        self._ended: list[JobRecord] = []
        self._sampled_at = 0.0

    def ended(self, job: JobRecord) -> None:
        """Call when the job's end is committed. Keeps only the last job of each `PAUSE`."""
        if self._ended and now() - self._sampled_at < PAUSE:
            self._ended[-1] = job
        else:
            self._ended.append(job)
            self._sampled_at = now()

    def unfinished(self) -> dict[str, JobRecord]:
        """The unfinished jobs that the database has had. A queued job that has a slot may not be committed yet."""
        running = self._table.admission.running
        return {
            job.id: job
            for job in self._table.rows.values()
            if not job.state.final and not (job.state is JobState.QUEUED and job.id in running)
        }

    def receipts(self) -> Receipts:
        """What the database must have."""
        return {job.id: receipt_of(job) for job in (*sample([*self.unfinished().values()]), *self._ended)}

    def confirmed(self, receipts: Receipts) -> None:
        """Forgets the ended jobs that the database has, except the last one, which any later rewind would affect first."""
        self._ended[:-1] = [job for job in self._ended[:-1] if job.id not in receipts]
