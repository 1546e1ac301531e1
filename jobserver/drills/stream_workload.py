"""The stream workload: a job that appends to a named DataFrame during all drills, and clients that query it and its view."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence

from jobserver.client.core import FINAL
from jobserver.drills import checker, jobs, stream_checker
from jobserver.drills.checker import JobSeen, Operation
from jobserver.drills.context import ATTEMPTS, Context
from jobserver.drills.stream_checker import RowsSeen, ViewSeen
from jobserver.drills.workload import Task
from jobserver.model.drills import Check
from jobserver.model.errors import ContextInitFailed, TimedOut

READER = "read-events"
"""The `Task.kind` of the client that reads the stream's DataFrame."""
VIEW_READER = "read-summary"
"""The `Task.kind` of the client that reads the materialized view."""


class Stream:
    """Starts and checks the streaming job of one context, or checks the job `job_id`. Methods raise the errors of `Cluster`."""

    def __init__(self, context: Context, job_id: str = "") -> None:
        self._context = context
        self.job_id = job_id
        self._rows = 0
        self._view_reads: list[ViewSeen] = []

    def start(self, pause: int = jobs.COMMIT_PAUSE) -> None:
        """Submits the stream's job with default options, and waits for its first batch. Raises ContextInitFailed."""
        created = self._context.run("create_events")
        if created.status != "FINISHED":
            raise ContextInitFailed(f"the stream's DataFrame and view could not be created: {created.result}")
        self.job_id = self._context.start("feed_events", {"pause": pause}, maxAttempts=None)
        self._context.cluster.until("the stream's first batch", lambda: self._ended() or self._read()[0].rows)
        if self._ended():
            raise ContextInitFailed(f"the stream could not be started: {self._job().result}")

    def reader(self, kind: str = READER) -> Task:
        """A reading client's task. It accepts any result, because `check` judges the results together."""
        query = {"context": self._context.name, "maxAttempts": ATTEMPTS}
        sql = jobs.VIEW_QUERY if kind == VIEW_READER else jobs.EVENTS_QUERY
        return Task(kind, query, lambda _number: {"sql": sql}, lambda _number: {})

    def check(self, history: Sequence[Operation]) -> list[Check]:
        """Waits until the stream has stored a new batch. Then checks its rows, and what the readers saw during one drill."""
        done = [one for one in history if one.acknowledged]
        reads = [(one.ended, RowsSeen(*one.result["rows"][0])) for one in done if one.kind == READER]
        seen, earlier = [rows for _, rows in reads], self._rows
        self._rows = max([earlier, *(one.rows for one in seen)])
        recovered, repeated = self._read()
        seen.append(recovered)
        for one in done:
            if one.kind == VIEW_READER:
                at_least = max([earlier, *(rows.rows for ended, rows in reads if ended < one.begun)])
                self._view_reads.append(ViewSeen(one.result["rows"], at_least, recovered.rows))

        def is_decided() -> bool:
            nonlocal repeated
            now, repeated = self._read()
            seen.append(now)
            return stream_checker.has_advanced(recovered, now) or self._ended()

        with contextlib.suppress(TimedOut):
            self._context.cluster.until("a new batch", is_decided)
        view_reads, self._view_reads = self._view_reads, []
        return [
            stream_checker.reads(seen, earlier),
            stream_checker.stream(self._job(), recovered, seen[-1], repeated),
            stream_checker.view(view_reads),
        ]

    def _read(self) -> tuple[RowsSeen, int]:
        """Returns the state of the DataFrame and the number of repeated batches. Records the view's rows for the next check."""
        job = self._context.run("read_events")
        if job.status != "FINISHED":
            raise ContextInitFailed(f"the stream's DataFrame or its view cannot be read: {job.result}")
        now = RowsSeen(*job.result["rows"])
        self._view_reads.append(ViewSeen(job.result["view"], self._rows, now.rows))
        self._rows = now.rows
        return now, job.result["repeated"]

    def _job(self) -> JobSeen:
        job = self._context.cluster.find(f"/jobs/{self.job_id}") or {"status": checker.LOST}
        return JobSeen(self.job_id, job["status"], job.get("result"))

    def _ended(self) -> bool:
        return self._job().status in FINAL
