"""Runs a module as a program, like `python script.py` or `python -m package.module`."""

from __future__ import annotations

import atexit
import importlib.util
import json
import logging
import os
import sys
import threading
import traceback

from jobserver.job_process.loading import MainClass, program

_MOST = 255
"""The highest exit code; of a higher one the system tells the last eight bits."""


class Script:
    """A module that is run as a script: what it prints is its output, and an exit code other than 0 is a failure.

    Its process serves no other job: the script is the process's main module, and the end of the script that of a program.
    """

    def __init__(self, wanted: MainClass, given: list[str]) -> None:
        """Raises LoadRefused."""
        self._spec, self._code = program(wanted)
        self._arguments = given

    def validate(self) -> list[str]:
        """A script checks its arguments itself."""
        return []

    def run(self) -> str:
        """Run it. Raises what it raises, and ScriptFailed."""
        main = importlib.util.module_from_spec(self._spec)
        main.__name__ = "__main__"
        if not self._spec.parent:
            main.__spec__ = (
                None  # a file of its own: processes that it spawns read it by its path, not by its name
            )
        sys.modules["__main__"] = main
        sys.argv = [str(main.__file__), *self._arguments]
        root = logging.getLogger()
        root.handlers.clear()  # a script may call logging.basicConfig
        root.setLevel(logging.WARNING)
        process = os.getpid()
        failure: Exception | None = None
        try:
            exec(self._code, vars(main))
        except SystemExit as end:
            failure = _failure(end)
        except Exception as error:  # noqa: BLE001
            # a program that raises anything still ends as one
            failure = error
        if os.getpid() != process:
            _end_child(failure)
        end_as_program()
        if failure is not None:
            raise failure
        return "null"


def arguments(config: str) -> list[str]:
    """The texts under `arguments` in a job's configuration; a number is the text that was posted, such as 1.10."""
    given = json.loads(config, parse_int=str, parse_float=str).get("arguments") or []
    return [each if isinstance(each, str) else json.dumps(each) for each in given]


class ScriptFailed(Exception):
    """The script says that it failed, by this exit code."""

    def __init__(self, code: int, words: str = "") -> None:
        super().__init__(f"the script ended with exit code {code}{words and ': '}{words}")
        self.code = code


def _failure(end: SystemExit) -> ScriptFailed | None:
    """What `sys.exit` says. A text is told on stderr and means 1."""
    if end.code is None or isinstance(end.code, int):
        code = (end.code or 0) & _MOST
        return ScriptFailed(code) if code else None
    print(end.code, file=sys.stderr)
    return ScriptFailed(1, str(end.code))


def end_as_program() -> None:
    """Wait for the threads of the script or job and run what it has registered for the end, as Python does before it exits."""
    threading._shutdown()  # type: ignore[attr-defined]
    atexit._run_exitfuncs()


def _end_child(failure: Exception | None) -> None:
    """End a process that the script forked, and that has come to the script's end, too."""
    if failure is not None and not isinstance(failure, ScriptFailed):
        traceback.print_exception(failure)
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(failure.code if isinstance(failure, ScriptFailed) else int(failure is not None))
