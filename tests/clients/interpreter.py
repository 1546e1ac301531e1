"""A Python of another environment that runs a test's code piece by piece and keeps its names, as a notebook does.

So a client stays connected while the test kills a server. That Python runs this file, which may import the standard library only.
"""

import ast
import contextlib
import json
import os
import select
import signal
import subprocess
import sys
import textwrap
import traceback

PATIENCE = 240.0
"""Seconds for one piece of code."""


class ClientError(Exception):
    """The code has raised; the text is its traceback."""


class Interpreter:
    """What the code prints goes to the test's output."""

    def __init__(self, python, folder, variables):
        ours = {name: value for name, value in os.environ.items() if not name.startswith(("PYTHON", "SPARK"))}
        self._process = subprocess.Popen(
            [python, "-P", __file__],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            cwd=folder,
            env={**ours, "HOME": str(folder), "no_proxy": "*", **variables},
            text=True,
            start_new_session=True,
        )

    def run(self, source, /, **names):
        """The value of the code's last expression, by way of JSON; what JSON lacks comes as its `repr`. Raises ClientError."""
        self.start(source, **names)
        return self.result()

    def start(self, source, /, **names):
        """Sets the names and begins to run the code. Call `result` before the next."""
        print(json.dumps([textwrap.dedent(source), names]), file=self._process.stdin, flush=True)

    def result(self):
        """Waits for the code that was started; as `run`."""
        output = select.poll()  # `select.select` fails for descriptors above 1,023
        output.register(self._process.stdout, select.POLLIN)
        assert output.poll(PATIENCE * 1000), f"the client did not finish within {PATIENCE:g} s"
        line = self._process.stdout.readline()
        assert line, f"the client has ended with the code {self._process.wait()}"
        answer = json.loads(line)
        if "error" in answer:
            raise ClientError(answer["error"])
        return answer["value"]

    def kill(self):
        """Ends it at once, so that its clients close nothing."""
        if self._process.returncode is None:
            with contextlib.suppress(ProcessLookupError), self._process:
                os.killpg(self._process.pid, signal.SIGKILL)


def _value(source, names):
    code = ast.parse(source)
    last = code.body.pop().value if code.body and isinstance(code.body[-1], ast.Expr) else None
    exec(compile(code, "<test>", "exec"), names)
    return last and eval(compile(ast.Expression(last), "<test>", "eval"), names)


def _serve():
    answers = os.fdopen(os.dup(1), "w")
    os.dup2(2, 1)
    names = {"__name__": "__main__"}
    for line in sys.stdin:
        source, given = json.loads(line)
        names.update(given)
        try:
            answer = json.dumps({"value": _value(source, names)}, default=repr)
        except BaseException:  # noqa: BLE001 - Airflow defers a task by one that is no Exception
            answer = json.dumps({"error": traceback.format_exc()})
        print(answer, file=answers, flush=True)


if __name__ == "__main__":
    _serve()
