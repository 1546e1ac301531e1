"""The request to run a job, and the interface that every kind of job implements.

Jobs are loaded in their own thread, so that loading is part of the attempt and can be killed.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import Protocol

from jobserver.driver.code.uploads import DriverBinary
from jobserver.job_process.frames import Produced
from jobserver.model import AttemptRef, BinaryType, ErrorInfo, Pool, ResultFormat, SqlQuery
from jobserver.model.protocol import Message, ProtocolError


class JobFailed(Exception):
    """A job has raised an error in its process or in the JVM. `error` describes it."""

    def __init__(self, error: ErrorInfo) -> None:
        super().__init__(error.message)
        self.error = error


@dataclass(frozen=True, slots=True)
class RunOrder:
    """A request from the owner to run a job. `awaited` means that a client is waiting to learn whether the job was accepted."""

    ref: AttemptRef
    main_class: str
    binaries: tuple[DriverBinary, ...]
    config: str
    pool: Pool
    sql: SqlQuery | None = None
    result_format: ResultFormat = ResultFormat.JSON
    awaited: bool = True
    reuse: bool = True
    in_turn: bool = False
    accelerate: bool = True
    appends_once: bool = True
    streaming: bool = False


class RunnableJob(Protocol):
    """A loaded job."""

    def validate(self) -> list[str]:
        """Return the problems with the job's input. The job may run if there are none. Errors from user code propagate."""

    def run(self) -> Produced:
        """Run the job and return its result. Raises UnusableResult. Errors from user code propagate."""


def run_order(message: Message) -> RunOrder:
    """Read a `run` request. Raises ProtocolError."""
    try:
        binaries = tuple(
            _binary(item["name"], item["type"], item["digest"], item["path"]) for item in message["binaries"]
        )
        return RunOrder(
            attempt_ref(message),
            message["main_class"],
            binaries,
            message["config"],
            Pool(message.get("pool", Pool.INTERACTIVE)),
            SqlQuery.within(message),
            ResultFormat("csv" if message.get("for_csv") else message.get("result_format", "json")),
            message.get("awaited") is not False,
            message.get("reuse") is not False,
            "in_turn" in message,
            message.get("accelerate") is not False,
            message.get("appends_once") is not False,
            message.get("streaming") is True,
        )
    except (KeyError, TypeError, ValueError) as error:
        raise ProtocolError(f"a run request has a missing or invalid field: {error!r}") from error


@lru_cache(maxsize=1024)
def _binary(name: str, kind: str, digest: str, path: str | None) -> DriverBinary:
    """Create a `DriverBinary`. Results are cached, because most jobs use a binary that an earlier job has used."""
    return DriverBinary(name, BinaryType(kind), digest, Path(path) if path else None)


def attempt_ref(message: Message) -> AttemptRef:
    """The attempt that a request names. Raises ProtocolError."""
    job_id, number = message.get("job_id"), message.get("attempt")
    if not isinstance(job_id, str) or not isinstance(number, int) or number < 1:
        raise ProtocolError("the request has no job_id or attempt")
    return AttemptRef(job_id, number)
