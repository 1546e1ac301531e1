"""Cells: the statements of Livy sessions, as a kind of job. Pure.

A cell has no upload and no query: its main class names the kind, and its configuration holds the rest. So servers of release
190e955 store it and pass it on unchanged, and their drivers refuse it.

Who submits cells must see to it that a cell is accepted, or refused for good, before the session's next one is submitted. The
owner then runs them one after the other, by their numbers. A finished cell's result is a JSON object with one media type as its
key, such as `{"text/plain": "2"}`.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from enum import StrEnum
from typing import Any

from jobserver.model import ErrorInfo, JobRecord, JobSpec, JobState, OnFailover, OutcomeKind

CELL = "livy statement"
"""The main class of cells. With its blank it is the name of no class."""
CLOSING = "livy session end"
"""The main class of the job that ends a session's process and removes what the session has saved."""
SAVED = "cells."
"""The beginning of the keys under which manifests hold what cells have saved, beside the progress of jobs."""
OLDER_RELEASE = (
    "The statement did not run, because the context's server or driver runs an older release that cannot serve this session. "
    "Move the context to an upgraded server (jobserver switchover), then run it again."
)


class Language(StrEnum):
    """What a cell is written in; the values are Livy's kinds."""

    PYTHON = "pyspark"
    SCALA = "spark"
    SQL = "sql"


@dataclass(frozen=True, slots=True)
class Cell:
    """One statement. `session`: the id of its session. `settings`: of Spark SQL, with which that session begins."""

    session: str
    number: int
    language: Language
    code: str
    settings: Mapping[str, str] = field(default_factory=dict)

    def spec(self) -> JobSpec:
        """The job that runs it, once at most."""
        return JobSpec(CELL, (), json.dumps(asdict(self)), max_attempts=1, on_failover=OnFailover.FAIL)


def is_cell(spec: JobSpec) -> bool:
    """Whether the job is a cell."""
    return spec.main_class == CELL and not spec.binaries


def cell_of(config: str) -> Cell:
    """The cell in the configuration of its job."""
    told = json.loads(config)
    return Cell(told["session"], told["number"], Language(told["language"]), told["code"], told["settings"])


def closing_spec(session: str) -> JobSpec:
    """The job that frees all that a session has in a context which lives on. It may run twice."""
    return JobSpec(CLOSING, (), json.dumps({"session": session}))


def error_output(job: JobRecord) -> dict[str, Any]:
    """Livy's `ename`, `evalue` and `traceback` of a cell that has ended in ERROR or was KILLED."""
    error = job.error or ErrorInfo("The statement failed")
    name, text = error.error_class.rpartition(".")[2] or "Error", error.message
    if error.error_class == "jobserver.DriverDied":
        name, text = "DriverLost", interrupted(f"the driver of context {job.context_name} died")
    elif job.state is JobState.KILLED and name.endswith("JobKilledException"):
        name, text = "KeyboardInterrupt", "The statement was cancelled."
    elif job.outcome is OutcomeKind.LOADING_FAILED:  # an older driver has looked for an upload
        name, text = "OlderRelease", OLDER_RELEASE
    return {"ename": name, "evalue": text, "traceback": error.stack.splitlines(keepends=True)}


def interrupted(why: str) -> str:
    """What the user is told of a cell that lost its process."""
    return (
        f"The statement was interrupted: {why}. It may have had effects, and was not repeated. "
        "The session continues from its last saved state."
    )
