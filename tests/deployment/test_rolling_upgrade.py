"""The manual's upgrade and rollback, while a program with the previous release's client and jar uses the cluster."""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import subprocess
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from jobserver.client import Work
from jobserver.local.processes import wait_until
from jobserver.store import schema
from tests.deployment.agents import READY, Release
from tests.deployment.conftest import CONTEXT, ROOT
from tests.deployment.rollout import Rollout
from tests.integration.conftest import java, zookeeper  # noqa: F401 - fixtures
from tests.integration.test_push import Machines, machines  # noqa: F401 - fixtures
from tests.mariadb import Databases

pytestmark = pytest.mark.usefixtures("python")

APPLICATION = Path(__file__).with_name("application")
LIVE_FIELDS = {"segments", "streams", "retention"}
"""The fields of an object that needs manifest format 4."""
CLICKS = 50


class Program:
    """Runs application/program.py with the interpreter and the packages of a release."""

    def __init__(self, rollout: Rollout, release: Release) -> None:
        [python] = rollout.unpacked(release).glob("venv-*/bin/python")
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


@pytest.fixture
async def rollout(machines: Machines, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Rollout]:  # noqa: F811 - a fixture
    monkeypatch.setenv("HOME", str(machines.folder))  # push.sh reads ~/.netrc
    running = Rollout(machines, asyncio.get_running_loop())
    yield running
    running.end()


async def test_an_upgrade_and_its_rollback_fail_no_request_and_keep_all_data(
    databases: Databases,
    before: Release,
    today: Release,
    rollout: Rollout,
    java: Path,  # noqa: F811 - a fixture
) -> None:
    if before.version == "0.1.0":
        pytest.skip("0.1.0 has no Scala API; test_push.py upgrades from it")

    def scenario() -> None:
        rollout.install(before, databases.new())
        program = deploy_application(rollout, before, java)
        data = {"": program("read", "")}
        assert data[""]["revoked token"] == 401

        def compare() -> None:
            program.wait_for_each_client()
            assert {prefix: program("read", prefix) for prefix in data} == data

        with program.load():
            upgrade(rollout, today)
            compare()  # new servers with the old driver
            replace_driver(rollout, today)
            compare()

            use_new_features(rollout, today)
            program("store", "new_")
            data = {prefix: program("read", prefix) for prefix in ("", "new_")}
            live = program("objects", "orders", "visits", "clicks")
            assert [size for size, *_ in live.values()] == [21_000, 100, CLICKS]

            prepare_rollback(rollout, today)
            rollout.push(before, before.version)
            compare()  # old servers with the new driver
            replace_driver(rollout, before)
            compare()
            assert program("objects", *live) == live

    await asyncio.to_thread(scenario)


async def test_a_rollback_without_its_preparation_loses_no_appended_rows_and_no_schedule(
    databases: Databases, before: Release, today: Release, rollout: Rollout
) -> None:
    if before.version != "0.2.0":
        pytest.skip("this test is about the manifest format that 0.2.0 cannot read; set FROM=171e5a0")
    client, count = rollout.client, Work(sql="select count(*) from sales", context=CONTEXT)

    def reported() -> bool:
        return any("has format 4" in file.with_name("log").read_text() for file in rollout.settings)

    def scenario() -> None:
        rollout.install(today, databases.new())
        client.create_context(CONTEXT, {"standby": "cold"})
        for options in ((), ("--append",)):
            rollout.run(today, "load", ROOT / "examples" / "sales.csv", "--context", CONTEXT, *options)
        client.put_schedule("count", count, every="1h")

        rollout.push(before, before.archive)
        [context] = client.cluster()["contexts"]
        os.kill(context["driver"]["pid"], signal.SIGKILL)
        assert wait_until(reported, READY, 0.5)

        rollout.push(today, today.version)
        assert client.run(count, seconds=READY).value["rows"] == [[12]]
        assert [each["name"] for each in client.schedules()] == ["count"]

    await asyncio.to_thread(scenario)


def deploy_application(rollout: Rollout, release: Release, java: Path) -> Program:  # noqa: F811 - a fixture
    """Compiles the jar as docs/scala.md describes, and stores the application's data."""
    compiler = [java, "-cp", rollout.run(release, "classpath").strip(), "scala.tools.nsc.Main", "-usejavacp"]
    subprocess.run([*compiler, "-d", rollout.folder / "stock.jar", APPLICATION / "Stock.scala"], check=True)
    shutil.copy(ROOT / "examples" / "sales.csv", rollout.folder)
    (rollout.folder / "incoming").mkdir()
    (rollout.folder / "incoming" / "clicks.json").write_text(
        "".join(f'{{"id": {n}}}\n' for n in range(CLICKS))
    )
    program = Program(rollout, release)
    assert program("create") == release.version
    program("store", "")
    return program


def upgrade(rollout: Rollout, release: Release) -> None:
    """The first new server upgrades the schema while the old servers are writing."""
    database = ("--config", rollout.settings[0])
    for file in rollout.settings:
        rollout.run(release, "config", "check", file)
    if rollout.json(release, "db", "current", *database)["revision"] != schema.newest_revision():
        assert "has the older schema" in rollout.attempt(release, "db", "check", *database).stderr
    rollout.push(release, release.archive)
    rollout.run(release, "db", "check", *database)


def replace_driver(rollout: Rollout, release: Release) -> None:
    """Servers adopt the driver of another release, so only a switchover makes their own release read the checkpoint."""
    began = time.monotonic()
    rollout.run(release, "switchover", CONTEXT)
    print(f"Switched to a driver of {release.version} in {time.monotonic() - began:.0f} s.")
    assert run(rollout, "release") == release.version


def use_new_features(rollout: Rollout, release: Release) -> None:
    """Appends, sets a retention period, and leaves a stream and a schedule running."""
    run(rollout, "grow")
    folder = str(rollout.folder / "incoming")
    rollout.client.submit(Work("shop:ingest", ["shop"], context=CONTEXT, config={"folder": folder}))
    rollout.run(release, "schedule", "set", "totals", "--every", "10s", "--query", "total")

    def started() -> bool:
        clicks = rollout.client.run(Work(sql="select count(*) from clicks", context=CONTEXT))
        last_run = rollout.client.read("/schedules/totals")["lastRun"] or {}
        return clicks.value["rows"] == [[CLICKS]] and last_run.get("status") == "FINISHED"

    assert wait_until(started, READY, 1.0)


def prepare_rollback(rollout: Rollout, release: Release) -> None:
    """Stops the stream, and stores each DataFrame that 0.2.0 could not read again."""

    def unreadable() -> dict[str, set[str]]:
        fields = {each["name"]: LIVE_FIELDS & each.keys() for each in rollout.client.objects(CONTEXT)}
        return {name: found for name, found in fields.items() if found}

    rollout.run(release, "streams", CONTEXT, "--stop", "ingest")
    found = unreadable()
    assert found.keys() == {"orders", "visits", "clicks"}
    for name, fields in found.items():
        run(rollout, "rewrite", name=name, streams="streams" in fields)
    assert unreadable() == {}


def run(rollout: Rollout, function: str, **config: Any) -> Any:
    job = rollout.client.run(
        Work(f"shop:{function}", ["shop"], context=CONTEXT, config=config), seconds=READY
    )
    assert job.status == "FINISHED", job
    return job.value
