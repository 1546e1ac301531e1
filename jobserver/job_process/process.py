"""The main loop of a job process, which runs Python jobs one at a time. All its jobs use the same version of the code.

If a job leaves a lasting change, such as another working directory, a modified environment or a running thread, the driver is
told not to reuse the process.
"""

from __future__ import annotations

import contextlib
import ctypes
import gc
import io
import logging
import os
import resource
import signal
import socket
import sys
import threading
import types
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, TextIO

from py4j.protocol import Py4JError
from pyhocon import ConfigFactory

from jobserver.job_process import relative_paths, restart
from jobserver.job_process.added_files import AddedFileChecks
from jobserver.job_process.channel import Channel, ChannelClosed, Message
from jobserver.job_process.driver_client import Driver
from jobserver.job_process.environment import environment
from jobserver.job_process.legacy_context import given_context
from jobserver.job_process.loading import LoadRefused, constructed, error_info, load, main_class
from jobserver.job_process.module_isolation import has_late_numpy, put_first
from jobserver.job_process.output import job_log_handler
from jobserver.job_process.script import Script, ScriptFailed, arguments, run_exit_handlers
from jobserver.job_process.values import ValueExchange
from jobserver.model import ErrorInfo, ResultFormat
from jobserver.pyspark_compat import catalog_errors, handles
from jobserver.pyspark_compat.application import Kind
from jobserver.pyspark_compat.docstrings import keeping_docstrings
from jobserver.pyspark_compat.spark_objects import SparkObjects
from jobserver.results.frames import Columns, Produced, is_frame, is_pandas, pandas_rows, rows_of
from jobserver.results.json_values import UnusableResult, to_json
from jobserver.tabular.errors import UnreadableFile
from sparkjobserver.configuration import configuration

if TYPE_CHECKING:
    from jobserver.job_process.load_job import LoadJob

_C = ctypes.CDLL(None)
_LINE_BUFFERED = 1
_COLLECT_AFTER = 0.5
"""Idle seconds before a garbage collection. A DataFrame in a reference cycle would keep VACUUM from erasing its files."""
_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGCHLD, signal.SIGALRM)
_handler_of = sys.modules["_signal"].getsignal
"""The C version of `signal.getsignal`. It is faster than the public version, which raises and catches an error internally."""
_LIMITS = [getattr(resource, f"RLIMIT_{name}") for name in ("AS", "DATA", "CPU", "FSIZE", "NOFILE", "NPROC")]
_SET_BY_IMPORTS = (b"KMP_DUPLICATE_LIB_OK", b"KMP_INIT_AT_FORK")
"""Harmless environment variables that scikit-learn sets on import.

A process is reused even if a job has set them, because a new process would need seconds to import scikit-learn again.
"""


class Killed(BaseException):
    """Raised in a job to kill it. Not an `Exception`, so that the job's `except Exception` does not catch it."""


class JobProcess:
    """Runs the jobs that the driver sends over the socket `control`.

    The socket `door` passes new connections to the driver. `first` is the driver's first message, given only after a restart.
    """

    def __init__(self, control: socket.socket, door: socket.socket, first: Message | None = None) -> None:
        self._pid = os.getpid()
        self._control = Channel(control, bytes.fromhex(first.get("unread", "")) if first else b"")
        self._door = door
        self._anew = first is not None
        self._first = first or self._control.receive()[0]
        _write_line_by_line()
        _renew_streams()
        self._driver = Driver(door)
        with keeping_docstrings():
            self._spark = SparkObjects(self._first, self._driver.call)
        AddedFileChecks(self._spark, self._driver).install()
        relative_paths.install(self._spark, self._driver)
        catalog_errors.install()
        self._exchange = ValueExchange(self._spark, Path(self._first["values"]), self._code_folder)
        self._code = ""
        self._context_config: Any = ConfigFactory.from_dict({})
        self._threads = set(threading.enumerate())
        self._condition: dict[str, Any] = {}
        if first is None:
            self._control.send({"t": "ready"})

    def serve(self, order: Message | None = None) -> None:
        """Runs jobs until the driver closes the connection. `order` is the message with the first job, if it has already arrived.

        Afterward, the process exits like a normal program, so threads that a job left running can finish.
        """
        # OSError and Py4JError mean that the job broke its connection to Spark.
        with contextlib.suppress(ChannelClosed, OSError, Py4JError):
            while self._run(order or self._control.receive()[0]):
                order = None
                self._spark.leave()
                self._exchange.drop_old()
                _renew_streams()
                self._control.send({"t": "ready"})
                if not self._control.has_news(_COLLECT_AFTER):
                    gc.collect()
                    handles.release_unused(self._spark.context)
            self._control.receive()
        run_exit_handlers()

    def _run(self, order: Message) -> bool:
        """Runs a job. Returns whether this process can be reused for another job."""
        if "paths" in order and not self._anew and has_late_numpy(order["paths"]):
            restart.begin(self._control, self._door, self._first, order)
        if order.get("t") == "session":
            from jobserver.job_process.livy import session

            session.serve(self._control, self._spark, self._driver, order)
            return False
        streams = sys.stdout, sys.stderr
        self._prepare(order)
        self._spark.begin(order["group"], f"job {order['job_id']}", order["pool"])
        try:
            last, data = self._last_message(order)
        finally:
            if os.getpid() != self._pid:  # in a forked child of the job; only the parent may respond
                os._exit(0)
        self._spark.uploaded.free_unused()
        for stream in (*streams, sys.stdout, sys.stderr):
            with contextlib.suppress(Exception):  # the job may have closed or replaced the stream
                stream.flush()
        _C.fflush(None)
        # Do not reuse the process after a MemoryError, because a module may still hold the data that filled the memory.
        again = last.get("class") != MemoryError.__name__ and self._is_unchanged()
        self._control.send({**last, "again": again}, data)
        return again

    def _prepare(self, order: Message) -> None:
        """Sets up the job's uploaded code and the context's settings. The driver sends both with the process's first job."""
        if "code" in order and self._code != order["code"]:
            if not put_first(Path(order["folder"]), anew=self._anew):
                restart.begin(self._control, self._door, self._first, order)
            self._code = order["code"]
            self._exchange.code = {order["code"]: order["source"]}
            self._spark.use_code(order["code"], order["includes"], own_workers=order["compiled"])
        if "context" in order:
            self._context_config = ConfigFactory.from_dict(order["context"])
            # Put these paths last. Old clients bundle Spark Job Server's `sparkjobserver` package, which must not shadow ours.
            sys.path.extend(order["paths"])
            if order["session"]:
                self._spark.join_session(order["session"])
        self._condition = self._condition or _condition()

    def _last_message(self, order: Message) -> tuple[Message, bytes]:
        try:
            job = self._job(order)
            if problems := job.validate():
                return {"t": "invalid", "problems": problems}, b""
            self._control.send({"t": "accepted"})
            return self._sent(job.run())
        except LoadRefused as refused:
            return {"t": "refused", "kind": refused.kind.value, **_plain(refused.error)}, b""
        except BaseException as error:  # noqa: BLE001
            # A job may raise anything, even SystemExit or KeyboardInterrupt. Every exception becomes the job's outcome.
            return {"t": "failed", **_plain(_error_of(error))}, b""

    def _job(self, order: Message) -> Script | CodeJob | LoadJob:
        if order.get("t") == "load":
            # Import late, because this module's libraries would slow down the start of every process.
            from jobserver.job_process.load_job import LoadJob

            self._spark.application.begin(Kind.JOB)
            env = environment(self._driver, self._exchange, order, self._context_config)
            return LoadJob(self._driver, self._spark.session, env, order)
        wanted = main_class(order["main_class"])
        self._spark.application.begin(Kind.SCRIPT if wanted.is_script else Kind.JOB)
        if wanted.is_script:
            return Script(wanted, arguments(order["config"]))
        config = configuration(order["config"])
        target = load(wanted, order["binary"])
        env = environment(self._driver, self._exchange, order, self._context_config)
        form, limit = ResultFormat(order["result_format"]), order["result_limit"]
        return CodeJob(target, wanted.is_function, self._spark.session, env, config, (form, limit))

    def _sent(self, produced: Produced) -> tuple[Message, bytes]:
        if isinstance(produced, str):
            return {"t": "result"}, _encoded(produced)
        if isinstance(produced, Columns):
            form, pieces = produced.format, produced.pieces
        else:
            form, pieces = ResultFormat.JSON, map(_encoded, produced)
        self._control.send({"t": "pieces", "format": form.value})
        for piece in pieces:
            self._control.send({"t": "piece"}, piece)
        return {"t": "end", "shown": produced.shown() if isinstance(produced, Columns) else ""}, b""

    def _code_folder(self, source: list[str]) -> Path:
        return Path(self._driver.call("code", source=source)["folder"])

    def _is_unchanged(self) -> bool:
        """Whether the process is in the same state as before its first job. Only then can it be reused."""
        if not self._threads.issuperset(threading.enumerate()):
            return False
        try:
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            return False  # the job left a child process
        except ChildProcessError:
            pass
        try:
            return _condition() == self._condition
        except OSError:  # the working directory was deleted, or stdout or stderr was closed
            return False


class CodeJob:
    """Runs an uploaded job class or function. `results` is the pair (result format for DataFrames, byte limit for JSON)."""

    def __init__(
        self, target: Callable[..., Any], is_function: bool, session: Any, env: Any, config: Any,
        results: tuple[ResultFormat, int],
    ) -> None:  # fmt: skip
        self._session = session
        self._env = env
        self._data = config
        self._results = results
        self._is_function = is_function
        self._target: Any = target if is_function else constructed(target)

    def validate(self) -> list[str]:
        """Calls the job's `validate` method, keeps the return value for `run_job`, and returns any reported problems."""
        if self._is_function:
            return []
        self._session = given_context(self._target, self._session, self._env.context_config)
        if not hasattr(self._target, "validate"):
            return []
        data = self._target.validate(self._session, self._env, self._data)
        problems = problems_in(data)
        self._data = data
        return problems

    def run(self) -> Produced:
        """Runs the job and returns its result. A returned DataFrame is converted to its rows."""
        call = self._target if self._is_function else self._target.run_job
        value = call(self._session, self._env, self._data)
        form, limit = self._results
        if is_frame(value):
            return rows_of(value, form, limit)
        return pandas_rows(value, limit) if is_pandas(value) else to_json(value, limit)


def problems_in(data: Any) -> list[str]:
    """Returns the problem messages in the result of a job's `validate` method.

    `ValidationProblem` is recognized by its class name, because an upload may contain its own copy of the job API.
    """
    items = data if isinstance(data, (list, tuple)) else [data]
    if not items or type(items[0]).__name__ != "ValidationProblem":
        return []
    return [str(getattr(item, "problem", item)) for item in items]


def _error_of(error: BaseException) -> ErrorInfo:
    info = error_info(error)
    if isinstance(error, (SystemExit, KeyboardInterrupt)):
        message = f"the job raised {info.error_class} ({info.message}) instead of returning a result"
        return ErrorInfo(message, info.error_class, info.stack)
    if isinstance(error, Killed):
        return ErrorInfo("the job was terminated by SIGTERM", "JobProcessEnded")
    if isinstance(error, (UnusableResult, ScriptFailed, UnreadableFile)):
        return ErrorInfo(str(error), type(error).__name__)
    return info


def _plain(error: ErrorInfo) -> Message:
    return {"message": error.message, "class": error.error_class, "stack": error.stack}


def _encoded(text: str) -> bytes:
    """Encodes JSON text as UTF-8, and escapes lone surrogates. They occur only inside strings, so the JSON stays valid."""
    return text.encode("utf-8", "backslashreplace")


def _condition() -> dict[str, Any]:
    """A snapshot of the process state that would affect later jobs."""
    umask = os.umask(0o022)
    os.umask(umask)
    root = logging.getLogger()
    # Copy the environment as raw bytes, because decoding it would take longer than running a small job.
    variables = vars(os.environ)["_data"].copy()
    for name in _SET_BY_IMPORTS:
        variables.pop(name, None)
    return {
        "folder": os.getcwd(),  # noqa: PTH109 - faster than pathlib, and a client is waiting
        "environment": variables,
        "path": list(sys.path),
        "umask": umask,
        "limits": [resource.getrlimit(kind) for kind in _LIMITS],
        "timeout of sockets": socket.getdefaulttimeout(),
        "recursion": sys.getrecursionlimit(),
        "logging": (root.manager.disable, root.level, list(root.handlers)),
        "output": [os.fstat(number).st_ino for number in (1, 2)],
        "main module": sys.modules.get("__main__"),
        "alarm": signal.getitimer(signal.ITIMER_REAL),
        "signals": [_handler_of(number) for number in _SIGNALS],
    }


def _end_job(*_: object) -> None:
    raise Killed


def _reset_sigterm_in_child() -> None:
    """Runs in a job's forked child. Restores the default SIGTERM handler, and unblocks SIGTERM, which the fork hook blocked."""
    if signal.getsignal(signal.SIGTERM) is _end_job:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGTERM})


def _renew_streams() -> None:
    """Reopens stdout and stderr, because the previous job may have closed them."""
    sys.stdout, sys.stderr = _stream(1), _stream(2)


def _stream(number: int) -> TextIO:
    """Opens a file descriptor as a text stream that escapes characters which UTF-8 cannot encode."""
    raw = io.BufferedWriter(io.FileIO(number, "w", closefd=False))
    return io.TextIOWrapper(raw, "utf-8", errors="backslashreplace", line_buffering=True)


def _write_line_by_line() -> None:
    """Makes C's stdout line-buffered, so that output from C and Python appears in the order in which it was written."""
    _C.setvbuf(ctypes.c_void_p.in_dll(_C, "stdout"), None, _LINE_BUFFERED, 0)


def run(
    control: socket.socket, door: socket.socket, first: Message | None = None, order: Message | None = None
) -> None:
    """Runs the job process until the driver closes the connection."""
    sys.modules["__main__"] = types.ModuleType("__main__")  # hide our main module from `multiprocessing`
    root = logging.getLogger()
    root.handlers[:] = [job_log_handler()]
    root.setLevel(logging.INFO)

    signal.signal(signal.SIGTERM, _end_job)
    signal.signal(signal.SIGURG, lambda *_: None)  # interrupts blocking calls, so Python notices a SIGTERM
    os.register_at_fork(
        before=partial(signal.pthread_sigmask, signal.SIG_BLOCK, {signal.SIGTERM}),
        after_in_parent=partial(signal.pthread_sigmask, signal.SIG_UNBLOCK, {signal.SIGTERM}),
        after_in_child=_reset_sigterm_in_child,
    )
    JobProcess(control, door, first).serve(order)
