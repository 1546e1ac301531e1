"""Runs SQL statements, alone or in a session, and prints their outcomes. Ctrl-C cancels a statement on the server."""

from __future__ import annotations

import signal
import sys
import uuid
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import pairwise
from pathlib import Path
from typing import Any

from jobserver.cli import credentials, jobs, shown, sql_messages
from jobserver.client import EndedJob, JobClient, Refused, Work
from jobserver.client.sql_sessions import SessionStatement, SqlSession
from jobserver.client.sync import Progress
from jobserver.model.errors import BadRequest, JobServerError, TimedOut
from jobserver.model.sql.effects import Effect, effect_of
from jobserver.model.sql.tokenizer import tokens

INTERRUPTED = 130
_UNKNOWN_NAMES = ("TABLE_OR_VIEW_NOT_FOUND", "SCHEMA_NOT_FOUND")
_NO_CONTEXT = (
    "Without --context, SQL runs in a new context, which has none of the other contexts' tables. "
    "Add --context NAME; `jobserver contexts` lists the names."
)
_DOES_NOT_LAST = (
    "warning: The effect of this statement does not last beyond this command, except in a shared-session context. "
    "Separate several statements with semicolons, or run `jobserver sql` without a statement to get a prompt."
)


@dataclass(frozen=True, slots=True)
class Options:
    """The command's options. `work` has neither a statement nor its arguments."""

    urls: Sequence[str]
    work: Work
    args: Mapping[str, Any]
    seconds: float | None
    as_json: bool
    out: Path | None
    escape: bool


class _JobStatement:
    """A statement outside a session, with the same methods as `SessionStatement`."""

    def __init__(self, client: JobClient, work: Work, seconds: float | None) -> None:
        self._client, key = client, uuid.uuid4().hex
        self._start = cache(lambda: client._carry_out(client._talk.start(work, key, seconds)))

    def submit(self) -> str:
        return job.id if isinstance(job := self._start(), EndedJob) else job

    def end(self, seconds: float | None, progress: Progress | None) -> EndedJob:
        if isinstance(job := self._start(), EndedJob):
            return job
        return self._client.end(self.submit(), seconds=seconds, progress=progress)

    def cancel(self) -> None:
        self._client.kill(self.submit())


def run_job(text: str, options: Options) -> int:
    """Runs a statement outside a session, where it can use the result cache."""
    client, out = credentials.client(options.urls), options.out
    work = replace(options.work, sql=text, config={"args": options.args} if options.args else {})
    work = work if out is None else jobs.for_file(work, out, escape=options.escape)
    try:
        with jobs.plain_refusals():
            job, interrupted = _wait(_JobStatement(client, work, options.seconds), options.seconds)
    except TimedOut as error:
        if error.job_id is None:
            raise
        _notify(error.message)
        return jobs.TIME_OVER
    except BadRequest as error:
        if _needs_context(error.message, options):
            raise BadRequest(f"{error.message.rstrip()}\n{_NO_CONTEXT}") from error
        raise
    if out is not None and job.status == "FINISHED":
        jobs.save(client, job, out, work.accept, as_json=options.as_json)
    else:
        _show(job, text, options)
    if job.status == "FINISHED" and effect_of(text) is not Effect.QUERY and sql_messages.is_temporary(text):
        _notify(_DOES_NOT_LAST)
    return INTERRUPTED if interrupted else jobs.CODES[job.status]


class Shell:
    """Runs statements in a session, which is open within a `with` block. Without a context, it creates a temporary one."""

    def __init__(self, options: Options) -> None:
        self._client = credentials.client(options.urls)
        self._options = options
        self._context = options.work.context or f"sql-{uuid.uuid4().hex[:12]}"
        self._is_lost = False

    def __enter__(self) -> Shell:
        with ExitStack() as stack:
            stack.enter_context(_exiting_on_signals())
            if self._options.work.context is None:
                self._create_context(stack)
            self.session = SqlSession(self._client, self._context)
            stack.callback(_clean_up, "close the session", lambda: self.session.close())
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_error: object) -> None:
        self._stack.close()

    def _create_context(self, stack: ExitStack) -> None:
        _notify(f"No --context was given. Starting the context {self._context}, which is deleted on exit.")
        delete = partial(self._client.delete_context, self._context)
        stack.callback(_clean_up, f"delete the context {self._context}", delete)
        try:
            credentials.client(self._options.urls, jobs.CONTEXT_START_TIMEOUT).create_context(self._context)
        except Refused as error:
            raise BadRequest(f"{error.message}\nUse --context to name a running context.") from error

    def run(self, text: str) -> int:
        """Runs a statement, prints its result or error, and returns its exit code."""
        names = {b[0] for a, b in pairwise(tokens(text)) if a[0] == ":"}
        args = {name: value for name, value in self._options.args.items() if name in names}
        statement = SessionStatement(self.session, replace(self._options.work, sql=text), args)
        try:
            job, code = self._finish(statement)
        except JobServerError as error:
            _notify(error.message)
            self._is_lost = isinstance(error, Refused) and error.status in (404, 409)
            return 1
        _show(job, text, self._options)
        return code or jobs.CODES[job.status]

    def _finish(self, statement: SessionStatement) -> tuple[EndedJob, int]:
        try:
            job, interrupted = _wait(statement, self._options.seconds)
        except TimedOut as error:
            if error.job_id is None:
                raise
            _notify(f"The statement did not end within {self._options.seconds:g} s.")
            return _cancel(statement), jobs.TIME_OVER
        return job, INTERRUPTED if interrupted else 0

    def reopen_if_lost(self) -> None:
        """Replaces the session if the last statement found that it has ended, as after its idle timeout."""
        if self._is_lost:
            self.session, self._is_lost = SqlSession(self._client, self._context), False
            _notify("A new session was opened, without the earlier settings, variables and temporary views.")


def _wait(statement: _JobStatement | SessionStatement, seconds: float | None) -> tuple[EndedJob, bool]:
    """Runs a statement, and cancels it on Ctrl-C. Returns its outcome and whether Ctrl-C was pressed."""
    try:
        with jobs.progress_bar(statement.submit()) as progress:
            return statement.end(seconds, progress), False
    except KeyboardInterrupt:
        return _cancel(statement), True


def _cancel(statement: _JobStatement | SessionStatement) -> EndedJob:
    """Returns the actual outcome, because a write may finish before it can be canceled."""
    _notify("Canceling the statement.")
    try:
        try:
            statement.cancel()
        except Refused as error:
            if error.status != 404:  # the job has finished
                raise BadRequest(f"The statement could not be canceled: {error.message}") from error
        return statement.end(None, None)
    except KeyboardInterrupt:
        _notify("The statement may still be running.")
        raise


def _show(job: EndedJob, text: str, options: Options) -> None:
    has_no_columns = (
        isinstance(job.value, dict) and job.value.get("schema") == [] and not job.value.get("rows")
    )
    if has_no_columns and not options.as_json:
        job = replace(job, value=sql_messages.summary(text, job.affected_rows))
    jobs.show_end(job, as_json=options.as_json)
    sys.stdout.flush()  # keeps results and messages in order if both go to one file
    if job.error is not None and _needs_context(str(job.error.get("message")), options):
        _notify(_NO_CONTEXT)


def _needs_context(message: str, options: Options) -> bool:
    return options.work.context is None and any(name in message for name in _UNKNOWN_NAMES)


def _notify(text: str) -> None:
    print(shown.harmless(text), file=sys.stderr)


def _clean_up(what: str, action: Callable[[], object]) -> None:
    """A failure is only reported, because it does not change the outcome of the statements."""
    try:
        action()
    except JobServerError as error:
        if not (isinstance(error, Refused) and error.status == 404):
            with suppress(OSError):  # the terminal may have been closed
                _notify(f"warning: Could not {what}: {error.message}")


@contextmanager
def _exiting_on_signals() -> Iterator[None]:
    """Turns SIGTERM and SIGHUP into SystemExit, so that the session is closed. A signal that `nohup` ignores stays ignored."""
    with ExitStack() as stack:
        for number in (signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) is signal.SIG_DFL:
                signal.signal(number, lambda received, _frame: sys.exit(128 + received))
                stack.callback(signal.signal, number, signal.SIG_DFL)
        yield
