"""What uses the cluster during an upgrade: a program of the previous release, and data that keeps growing."""

from __future__ import annotations

import json
import shutil
import subprocess
import threading
from collections import Counter
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from jobserver.client import Work
from jobserver.local.processes import wait_until
from tests.deployment.conftest import CONTEXT, ROOT
from tests.deployment.releases import READY, Release, released_java
from tests.deployment.rollout import Rollout

APPLICATION = Path(__file__).with_name("application")


class Program:
    """Runs application/program.py with the interpreter and the packages of a release."""

    def __init__(self, rollout: Rollout, release: Release) -> None:
        python = next(release.home.glob("venv-*/bin/python"))
        self._command = [python, "-P", APPLICATION / "program.py"]
        self._options = {"cwd": rollout.folder, "env": rollout.variables, "text": True}
        self._log = rollout.folder / "load.jsonl"

    def __call__(self, *words: str) -> Any:
        return json.loads(subprocess.check_output([*self._command, *words], **self._options))

    @contextmanager
    def load(self) -> Iterator[None]:
        """Runs the program's clients. No operation and no HTTP request may fail, except for a refused connection."""
        command = [*self._command, "load"]
        with (
            self._log.open("w") as log,
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=log, **self._options),
        ):
            self.wait_for_each_client()
            yield
        *operations, requests = self._lines()
        slowest = max(each["seconds"] for each in operations)
        print(
            f"Operations: {Counter(each['kind'] for each in operations)}; the slowest took {slowest:.1f} s."
        )
        print(f"HTTP requests: {requests}")
        assert [each for each in operations if each["error"]] == []
        assert requests.keys() <= {"ok", "refused"}

    def wait_for_each_client(self) -> None:
        """Waits until each of the four clients has completed three more operations."""
        known = len(self._lines())

        def done() -> bool:
            counts = Counter(each["kind"] for each in self._lines()[known:])
            return len(counts) == 4 and min(counts.values()) >= 3

        assert wait_until(done, READY, 0.5), self._lines()[known:]
        assert [each for each in self._lines() if each["error"]] == []

    def _lines(self) -> list[Any]:
        return [json.loads(line) for line in self._log.read_text().split("\n")[:-1]]


def deploy_application(rollout: Rollout, release: Release) -> Program:
    """Compiles the jar as docs/guides/scala.md describes, and stores the application's data."""
    classpath = rollout.run(release, "classpath").strip()
    compiler = [released_java(), "-cp", classpath, "scala.tools.nsc.Main", "-usejavacp"]
    subprocess.run([*compiler, "-d", rollout.folder / "stock.jar", APPLICATION / "Stock.scala"], check=True)
    shutil.copy(ROOT / "examples" / "sales.csv", rollout.folder)
    (rollout.folder / "incoming").mkdir()
    (rollout.folder / "incoming" / "clicks.json").write_text("".join(f'{{"id": {n}}}\n' for n in range(50)))
    program = Program(rollout, release)
    assert program("create") == release.version
    program("store", "")
    return program


class LiveData:
    """An appended DataFrame, a catalog table, a stream and a schedule. Each of `tables` has the IDs from 0 to `last`."""

    def __init__(self, rollout: Rollout, release: Release) -> None:
        self.folder, self.last, self.tables = rollout.folder / "clicks", 0, ["visits", "receipts", "clicks"]
        self._rollout = rollout
        self.folder.mkdir()
        _write_id(self.folder, self.last)
        rollout.job("grow")
        rollout.client.submit(
            Work("shop:ingest", ["shop"], context=CONTEXT, config={"folder": str(self.folder)})
        )
        rollout.run(release, "schedule", "set", "totals", "--every", "10s", "--query", "total")

    @property
    def expected(self) -> list[int]:
        return list(range(self.last + 1))

    def advance(self) -> None:
        """Adds a row to each table, checks that each has every row once, and waits for another run of the schedule."""
        earlier_run = self._last_run().get("jobId")
        self.last += 1
        _write_id(self.folder, self.last)
        self._rollout.sql(f"insert into visits values ({self.last}, current_timestamp())")
        self._rollout.sql(f"insert into receipts values ({self.last})")
        expected = dict.fromkeys(self.tables, self.expected)
        found = partial(ids_in, self._rollout, self.tables)
        assert wait_until(lambda: found() == expected, READY, 1.0), found()

        def has_run() -> bool:
            run = self._last_run()
            return run.get("status") == "FINISHED" and run["jobId"] != earlier_run

        assert wait_until(has_run, READY, 1.0), self._last_run()

    def _last_run(self) -> dict[str, Any]:
        return self._rollout.client.schedule("totals")["lastRun"] or {}


class Deliveries:
    """The input of a streaming table: files with one ID each, from 0 to `count` - 1. Holding `pause` stops them."""

    def __init__(self, folder: Path) -> None:
        folder.mkdir()
        self.folder, self.count, self.pause = folder, 0, threading.Lock()

    @contextmanager
    def running(self) -> Iterator[None]:
        """Delivers a file every two seconds."""
        stop = threading.Event()

        def repeat() -> None:
            while not stop.wait(2.0):
                with self.pause:
                    self.deliver()

        with ThreadPoolExecutor(1) as pool:
            delivering = pool.submit(repeat)
            try:
                yield
            finally:
                stop.set()
            delivering.result()

    def deliver(self) -> None:
        _write_id(self.folder, self.count)
        self.count += 1


def _write_id(folder: Path, number: int) -> None:
    (draft := folder / ".draft").write_text(f'{{"id": {number}}}\n')
    draft.rename(folder / f"{number}.json")


def ids_in(rollout: Rollout, tables: Iterable[str]) -> dict[str, list[int]]:
    rows = {table: rollout.sql(f"select id from {table}").value["rows"] for table in tables}
    return {table: sorted(number for (number,) in found) for table, found in rows.items()}
