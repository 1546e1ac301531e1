"""Writes a job's log records to the job's output."""

from __future__ import annotations

import logging
import sys
from pathlib import Path


class OutputHandler(logging.Handler):
    """Writes records to the current `sys.stderr`, which the job may have replaced."""

    def emit(self, record: logging.LogRecord) -> None:
        try:
            line = self.format(record)
        except Exception:  # noqa: BLE001
            # The job may have logged arguments that do not match the format string.
            line = f"{record.levelname} {record.msg!r} (cannot be formatted)"
        try:
            sys.stderr.write(f"{line}\n")
        except (OSError, ValueError):  # the job has closed stderr
            return


def is_not_py4j_noise(record: logging.LogRecord) -> bool:
    """A log filter that drops py4j's records below WARNING.

    When a JVM dies, py4j logs a traceback for each Java object that is released, in some cases through the root logger. These
    chained tracebacks grow to megabytes. The caller gets the failure as an exception anyway.
    """
    return record.levelno >= logging.WARNING or Path(str(record.pathname)).parent.name != "py4j"


def silence_py4j(handler: logging.Handler) -> None:
    """Filters the handler, and keeps py4j from creating a record when it closes the connection of a thread that has ended.

    Such a record asks for the current thread. Python 3.13 and later then create a dummy thread object, which is never freed.
    """
    handler.addFilter(is_not_py4j_noise)
    logging.getLogger("py4j.clientserver").setLevel(logging.WARNING)


def job_log_handler() -> logging.Handler:
    handler = OutputHandler()
    silence_py4j(handler)
    handler.setFormatter(logging.Formatter("%(asctime)s %(levelname)s %(name)s: %(message)s"))
    return handler
