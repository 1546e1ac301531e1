"""The temporary context that drills use: its data, its workload, and where it runs."""

from __future__ import annotations

import itertools
import json
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any
from urllib.parse import quote

from jobserver.client.core import FINAL, JSON
from jobserver.drills import checker, jobs, scala_workload
from jobserver.drills.checker import JobSeen, Operation, Place
from jobserver.drills.cluster import Cluster, with_query
from jobserver.drills.workload import Task, sql_task
from jobserver.model.errors import ContextInitFailed

BINARY = "jobserver_drill"
ATTEMPTS = "20"
"""The maximum number of attempts per job. It is high, so that jobs do not fail merely because the drill kills many drivers."""


class Context:
    """The context that a drill runs in. If `scala` is set, the Scala workload is used. Methods raise the errors of `Cluster`.

    Three attributes accumulate across drills. `updates` holds all updates sent, and `drivers` the ids of all drivers seen.
    `accounted` holds the ids of the jobs that later checks skip: those already checked, and those that `start` submitted.
    """

    def __init__(self, cluster: Cluster, name: str, *, scala: bool = False) -> None:
        self.cluster = cluster
        self.scala = scala
        self.name = name
        self.id = ""
        self.full_name = name
        """The context's name in GET /cluster, which may be prefixed with the user's name."""
        self.numbers = itertools.count(1)
        self.updates: list[Operation] = []
        self.drivers: set[str] = set()
        self.accounted: set[str] = set()
        self._fingerprints: Sequence[int] = ()

    def create(self, settings: Mapping[str, Any]) -> None:
        """Creates the context and its test data. Raises ContextInitFailed if the test data cannot be created."""
        cluster = self.cluster
        cluster.send(cluster.anybody(), "POST", with_query(f"/contexts/{self.name}", **settings))
        self.id = cluster.read(f"/contexts/{self.name}")["id"]
        self.full_name = cluster.until("the context", lambda: self.shown(cluster.anybody()))["name"]
        built = self.run("build", {"rows": jobs.ROWS, "parts": jobs.PARTS})
        if built.status != "FINISHED":
            raise ContextInitFailed(f"the drill's test data could not be created: {built.result}")
        if self.scala:
            self._fingerprints = built.result

    def delete(self) -> None:
        """Stops the context if it is running, and deletes its checkpoint without an undo period."""

        def ended() -> bool:
            found = self.cluster.find(f"/contexts/{self.name}")
            if found is not None and found["state"] not in (*FINAL, "STOPPING"):
                self.cluster.send(self.cluster.anybody(), "DELETE", f"/contexts/{self.name}?purge=true")
            return found is None or found["state"] in FINAL

        self.cluster.until(f"context {self.name} to stop", ended)

    def switchover(self, grace: str) -> None:
        path = with_query(f"/contexts/{quote(self.full_name)}/switchover", grace=grace)
        self.cluster.send(self.cluster.anybody(), "POST", path)

    # Jobs

    def task(self, kind: str) -> Task:
        """Returns the job that a client submits repeatedly. `kind` is `query` or the name of a function in `jobs.py`."""
        if self.scala:
            return scala_workload.task(kind, self._query(kind), self._fingerprints)
        if kind != "query":
            return Task(kind, self._query(kind), lambda n: {"number": n}, lambda n: n, sync=kind != "echo")
        return sql_task({"context": self.name, "maxAttempts": ATTEMPTS, "reuse": "false"})

    def start(self, function: str, config: Mapping[str, Any] | None = None, **query: str | None) -> str:
        """Submits a function of `jobs.py` and returns the job's id. `query` overrides URL parameters; None omits a parameter."""
        path = with_query("/jobs", **{**self._query(function), **query})
        headers = {"Idempotency-Key": uuid.uuid4().hex, "Content-Type": JSON}
        job_id: str = self.cluster.ask("POST", path, json.dumps(config or {}).encode(), headers).json()[
            "jobId"
        ]
        self.accounted.add(job_id)
        return job_id

    def run(self, function: str, config: Mapping[str, Any] | None = None, **query: str) -> JobSeen:
        """Like `start`, but waits for the job to finish."""
        return self.ended(self.start(function, config, **query))

    def ended(self, job_id: str) -> JobSeen:
        """Waits for a job to finish. A job that the servers have no record of gets the status LOST."""

        def poll() -> JobSeen | None:
            job = self.cluster.find(f"/jobs/{job_id}", wait="2s") or {"status": checker.LOST}
            over = job["status"] in (*FINAL, checker.LOST)
            return JobSeen(job_id, job["status"], job.get("result")) if over else None

        return self.cluster.until(f"job {job_id} to end", poll)

    def _query(self, function: str) -> dict[str, str]:
        binary, main = BINARY, f"{BINARY}:{function}"
        if self.scala and function in scala_workload.CLASSES:
            binary, main = scala_workload.BINARY, scala_workload.CLASSES[function]
        return {"context": self.name, "cp": binary, "mainClass": main, "maxAttempts": ATTEMPTS}

    # Placement

    def shown(self, server: str) -> dict[str, Any]:
        """The context's entry in one server's GET /cluster, or an empty dictionary."""
        contexts = self.cluster.send(server, "GET", "/cluster").json()["contexts"]
        return next((one for one in contexts if one["id"] == self.id), {})

    def traces(self) -> dict[str, Any]:
        """Returns the context's resources as each server reports them. Adds the ids of the reported drivers to `drivers`."""
        found = {server: self.cluster.faults(server, self.id)["context"] for server in self.cluster.urls}
        self.drivers |= in_use(found)
        return found

    def place(self) -> Place:
        """Returns the context's owner, epoch and driver. Waits until these are stable and the owner serves the context."""
        return self.cluster.until("the context to run", self._place)

    def _place(self) -> Place | None:
        """Returns the context's owner, epoch and driver, or None if they are changing. Reads them twice to detect a change."""
        owner = self.shown(self.cluster.anybody()).get("owner")
        if owner not in self.cluster.urls:
            return None
        before = _place_in(self.shown(owner))
        traces = self.cluster.faults(owner, self.id)["context"]
        if before is None or before.owner != owner:
            return None
        steady = traces["owns"] if before.driver is None else traces["serves"] == before.epoch
        if not steady or before != _place_in(self.shown(owner)):
            return None
        return replace(before, driver=traces["driver"]) if before.driver == 0 else before  # a pod has no pid


def _place_in(shown: Mapping[str, Any]) -> Place | None:
    if shown.get("state") != "RUNNING":
        return None
    driver, failover = shown["driver"] or {}, shown["last_failover"] or {}
    return Place(shown["epoch"], shown["owner"], driver.get("pid"), failover.get("kind", "started"))


def in_use(traces: Mapping[str, Mapping[str, Any]]) -> set[str]:
    """Ids of the context's driver and of its hot standby."""
    return {found[key] for found in traces.values() for key in ("driver", "standby") if found[key]}
