"""The driver's side of Python jobs: it sends a request to a job process and handles the messages that come back."""

from __future__ import annotations

import signal
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from jobserver.driver.code.uploads import Uploads
from jobserver.driver.jobs.processes import JobProcess, JobProcesses
from jobserver.driver.orders import JobFailed, RunOrder
from jobserver.driver.threads.jobthreads import RunningAttempt
from jobserver.job_process.channel import ChannelClosed, Message
from jobserver.job_process.loading import LoadRefused, main_class
from jobserver.model import ErrorInfo, OutcomeKind, ResultFormat
from jobserver.model.contexts.settings import ContextSettings
from jobserver.results.frames import Columns, Produced
from sparkjobserver.api import JobEnvironment


@dataclass(frozen=True, slots=True)
class ContextFacts:
    """The details of the context that each job process receives.

    * `settings`: the context's settings. `paths`: directories that are appended to the import path of its jobs.
    * `session`: the key of the Java session that all jobs share, or empty if each job has its own.
    """

    settings: Mapping[str, Any] = field(default_factory=dict)
    paths: tuple[str, ...] = ()
    session: str = ""
    fresh: bool = False


def facts_of(settings: Mapping[str, Any], session: str = "") -> ContextFacts:
    parsed = ContextSettings.stored(settings)
    return ContextFacts(settings, parsed.python_paths, session, parsed.fresh_processes)


class PythonJobs:
    """Starts Python jobs in job processes.

    A streaming query waits up to `max_wait` seconds for a superseded driver to exit and stop writing the query's state.
    """

    def __init__(self, uploads: Uploads, processes: JobProcesses, result_limit: int, max_wait: float) -> None:
        self._uploads = uploads
        self._processes = processes
        self._always: Message = {"result_limit": result_limit, "patience": max_wait}
        self.context = ContextFacts()

    def begin(self, order: RunOrder, attempt: RunningAttempt, env: JobEnvironment) -> PythonJob:
        """Start a job. `env` handles the job's requests. Raises LoadRefused."""
        wanted = main_class(order.main_class)
        code = self._uploads.of_job(wanted, order.binaries)
        message = {
            "binary": order.binaries[0].name,
            "code": code.source.name,
            "source": [code.source.digest, code.source.type.value, code.source.module],
            "folder": str(code.folder),
            "includes": code.includes,
            "compiled": code.compiled,
        }
        process = self._started(code.source.name, order, attempt, env, message)
        return PythonJob(self._processes, process, is_script=wanted.is_script, fresh=self.context.fresh)

    def begin_load(
        self, order: RunOrder, attempt: RunningAttempt, env: JobEnvironment, details: Message
    ) -> PythonJob:
        """Start the built-in job that loads an uploaded file. The job process exits afterwards, to free its memory."""
        process = self._started("load", order, attempt, env, {"t": "load", **details})
        return PythonJob(self._processes, process, is_script=False, fresh=True)

    def _started(
        self, code: str, order: RunOrder, attempt: RunningAttempt, env: JobEnvironment, details: Message
    ) -> JobProcess:
        message = {
            **self._always,
            "job_id": order.ref.job_id,
            "attempt": order.ref.attempt,
            "epoch": env.epoch,
            "main_class": order.main_class,
            "config": order.config,
            "result_format": order.result_format.value,
            "group": attempt.group,
            "pool": attempt.pool,
            **details,
        }
        while True:
            process = self._taken(code)
            process.env, process.attempt, attempt.process, process.again = env, attempt, process, False
            try:
                process.control.send(
                    message if process.knows_context else {**message, **self._told_context()}
                )
            except ChannelClosed:  # the process exited while it was idle
                continue
            process.knows_context = True
            return process

    def _taken(self, code: str) -> JobProcess:
        try:
            return self._processes.take(code)
        except ChannelClosed:
            text = "failed to start a process for the job; see the driver's log for the cause"
            raise JobFailed(ErrorInfo(text, "JobProcessEnded")) from None

    def _told_context(self) -> Message:
        context = self.context
        return {"context": context.settings, "paths": context.paths, "session": context.session}


class PythonJob:
    """A Python job that has already been sent to its process. Implements `orders.RunnableJob`."""

    def __init__(self, processes: JobProcesses, process: JobProcess, *, is_script: bool, fresh: bool) -> None:
        self._processes = processes
        self._process = process
        self._is_script = is_script
        self._fresh = fresh

    def validate(self) -> list[str]:
        """Wait for the process to validate the job's input, and return the problems. If there are none, the job runs at once."""
        message, _ = self._next()
        return list(message["problems"]) if message["t"] == "invalid" else []

    def run(self) -> Produced:
        message, data = self._next()
        if message["t"] == "result":
            return data.decode()
        pieces = self._pieces(message)
        form = ResultFormat(message["format"])
        if form is ResultFormat.JSON:
            return (piece.decode() for piece in pieces)
        return Columns(form, pieces, partial(message.__getitem__, "shown"))

    def _pieces(self, first: Message) -> Iterator[bytes]:
        """Yield a result's bytes as they arrive. The final message describes the result; that is saved in `first["shown"]`."""
        whole = False
        try:
            while True:
                message, data = self._next()
                if message["t"] == "end":
                    whole, first["shown"] = True, message["shown"]
                    return
                yield data
        finally:
            if not whole:  # the result could not be stored or the job failed, so the rest will never be read
                self._processes.signal(self._process, signal.SIGKILL)

    def _next(self) -> tuple[Message, bytes]:
        """Return the next message. Raises the job's error if the message reports a failure."""
        process = self._process
        try:
            message, data = process.control.receive()
        except ChannelClosed:
            # Kill the process, because it may have closed the connection but still be running.
            self._processes.signal(process, signal.SIGKILL)
            process.ended.wait()
            if process.stopped_by is not None:
                raise process.stopped_by from None
            if self._is_script and process.status == 0:
                return {"t": "result"}, b"null"
            self._processes.cancel(process)
            raise JobFailed(process.end_told) from None
        if "again" in message:
            process.again = message["again"] and not self._fresh
            process.read_output()
        if message["t"] == "refused":
            raise LoadRefused(
                OutcomeKind(message["kind"]), message["message"], message["class"], message["stack"]
            )
        if message["t"] == "failed":
            raise JobFailed(ErrorInfo(message["message"], message["class"], message["stack"]))
        return message, data
