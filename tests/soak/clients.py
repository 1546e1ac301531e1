"""The workload of one context: queries, appends, updates, views, a stream and a schedule. Checks its results at the end."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass, replace
from datetime import datetime
from typing import Any

from jobserver.client.core import FINAL
from jobserver.drills import checker, evidence
from jobserver.drills.checker import Operation
from jobserver.drills.cluster import with_query
from jobserver.drills.context import ATTEMPTS, Context
from jobserver.drills.jobs import COMMIT_PAUSE
from jobserver.drills.runner import NEEDED
from jobserver.drills.stream_workload import READER, VIEW_READER, Stream
from jobserver.drills.workload import Task, Workload, sql_task
from jobserver.model.drills import Check
from tests.mariadb import Databases
from tests.soak import rows
from tests.soak.site import Site

BINARY = "soak_jobs"
QUERY_PAUSE, READ_PAUSE, JOB_PAUSE = 0.5, 2.0, 8.0
"""Seconds between two accelerated queries, two queries of the appended rows or of their view, and two jobs of each other kind."""
INTERRUPTED = "interrupted after it had appended or changed rows"
"""The error of a Python job whose driver failed after its append. A SQL job must survive that."""


@dataclass(frozen=True, slots=True)
class Standby:
    """A hot standby, which may be a replica. `driver` is its ID."""

    server: str
    driver: str


def run(context: Context, function: str) -> Any:
    """The result of a function of `jobs.py`."""
    job = context.run(function, cp=BINARY, mainClass=f"{BINARY}:{function}")
    assert job.status == "FINISHED", job
    return job.result


class Clients:
    """Creates a team's context and its clients. `excused` matches the errors that its jobs may fail with.

    All pauses are multiplied by `slower`.
    """

    def __init__(
        self, site: Site, team: str, name: str, settings: Mapping[str, str], excused: str, slower: int = 1
    ) -> None:
        self.cluster = cluster = site.client(team=team)
        self._kills = site.kills
        self.team, self.excused, self._slower = team, excused, slower
        self.context = context = Context(cluster, name)
        context.create({**NEEDED, **settings})
        run(context, "create_tables")
        self.stream = Stream(context)
        self._runs: dict[str, rows.Run] = {}
        on_spark = replace(
            sql_task({"context": name, "maxAttempts": "20", "accelerate": "false"}), kind="spark"
        )
        append = Task(rows.APPEND, {"context": name, "maxAttempts": ATTEMPTS}, _insert, lambda _number: {})
        readers = [self.stream.reader(kind) for kind in (READER, VIEW_READER)]
        self.jobs = self._workload([on_spark, append, context.task("rewrite"), *readers], JOB_PAUSE)
        self.workloads = [
            self.jobs,
            self._workload([context.task("query")], QUERY_PAUSE),
            self._workload([_read(name, kind) for kind in rows.QUERIES], READ_PAUSE),
        ]

    def _workload(self, tasks: list[Task], pause: float) -> Workload:
        urls, patience = list(self.cluster.urls.values()), self.cluster.patience
        return Workload(
            lambda: urls,
            tasks,
            pause=pause * self._slower,
            patience=patience,
            exchange=self.cluster.exchange,
            numbers=self.context.numbers,
        )

    def start(self) -> None:
        """Starts the stream and the schedule."""
        self.stream.start(COMMIT_PAUSE * self._slower)
        job = {"cp": BINARY, "mainClass": f"{BINARY}:record_run", "context": self.context.name}
        self.cluster.ask("PUT", with_query(f"/schedules/{self.context.name}", every=f"{rows.EVERY}s", **job))

    def standby(self) -> Standby:
        """Waits until the context has a hot standby that has warmed up."""

        def warm() -> Standby | None:
            for one in self.cluster.read(f"/contexts/{self.context.name}")["standbys"]:
                if one["mode"] == "hot" and one.get("rehearsed"):
                    driver = self.cluster.faults(one["server"], self.context.id)["context"]["standby"]
                    return driver and Standby(one["server"], driver)
            return None

        return self.cluster.until(f"a hot standby of {self.context.name}", warm, pause=1.0)

    @property
    def history(self) -> list[Operation]:
        """All jobs that the clients have submitted."""
        return [one for workload in self.workloads for one in list(workload.history)]

    @property
    def run_ids(self) -> set[str]:
        """The jobs of all scheduled runs that `read_runs` has seen."""
        return set(self._runs)

    def stored_rows(self) -> int:
        """The rows of the stream and of the appends, as far as the clients have seen them."""
        history = self.history
        appends = sum(one.kind == rows.APPEND and one.acknowledged for one in history)
        return rows.streamed(history) + rows.APPEND_ROWS * appends

    # Checks

    def read_runs(self, database: Databases) -> list[rows.Run]:
        """Returns all scheduled runs so far. Call it often, because the cleanup deletes their jobs."""
        for job_id, key, state, error, seconds in database.run(
            "SELECT id, idempotency_key, state, error, TIMESTAMPDIFF(SECOND, ended_at, UTC_TIMESTAMP()) FROM jobserver.jobs"
            f" WHERE context_id = '{self.context.id}' AND idempotency_key LIKE 'schedule:%'"
        ):
            due = datetime.fromisoformat(key.split(":", 2)[2]).timestamp()
            now = time.monotonic()
            is_excused = self._kills.excuse(error, now - (time.time() - due), now - (seconds or 0))
            self._runs[job_id] = rows.Run(job_id, due, state, error or "", is_excused)
        return list(self._runs.values())

    def check(self, database: Databases) -> list[Check]:
        """Checks all results, after the clients have stopped."""
        history, (runs, stored) = self.history, self._settled(database)
        self.context.updates += [one for one in history if one.kind == "update"]
        checks = [
            checker.answers(self._kills.others(history, ("spark", "query", *rows.QUERIES)), self.excused),
            rows.appends([one for one in history if one.kind == rows.APPEND], stored["appended"]),
            rows.freshness(history, stored["appended"]),
            rows.view(stored["view"], stored["definition"], stored["appended"]),
            rows.scheduled_runs(runs, stored["scheduled"], self.excused),
            *evidence.of_data(self.context, history),
            # `self.stream` would compare the whole history with the rows that it saw after the last fault.
            *Stream(self.context, self.stream.job_id).check(history),
        ]
        return [replace(check, name=f"{self.context.name}: {check.name}") for check in checks]

    def _settled(self, database: Databases) -> tuple[list[rows.Run], dict[str, list[Any]]]:
        """Waits until the schedule is not behind, and pauses it. Returns its runs, and the rows that are stored after them."""
        until = time.time()
        self.cluster.until("the last run", lambda: any(one.due >= until for one in self.read_runs(database)))
        self.cluster.ask("POST", f"/schedules/{self.context.name}/pause")

        def read() -> tuple[list[rows.Run], dict[str, list[Any]]] | None:
            # Pausing does not cancel a submission that has begun, so one more run may appear.
            runs, stored = self.read_runs(database), run(self.context, "read_tables")
            ended = all(one.state in FINAL for one in runs) and runs == self.read_runs(database)
            return (runs, stored) if ended else None

        return self.cluster.until("the scheduled runs to end", read)


def _read(context: str, kind: str) -> Task:
    def config(number: int) -> dict[str, Any]:
        return {"sql": rows.QUERIES[kind], "args": {"least": rows.window_start(number)}}

    return Task(kind, {"context": context, "maxAttempts": ATTEMPTS}, config, lambda _number: {})


def _insert(number: int) -> dict[str, str]:
    return {"sql": f"insert into appended select {number} from range(0, {rows.APPEND_ROWS}, 1, 1)"}
