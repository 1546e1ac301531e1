"""The archives of two releases, and a cluster under load. `make deployment` runs these tests, which take minutes."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from scripts.release_check import without_make_variables
from tests.deployment.agents import APP, HOSTS, Agents
from tests.deployment.releases import Release
from tests.deployment.rollout import CONTEXT, Rollout
from tests.integration.conftest import java, zookeeper  # noqa: F401 - fixtures
from tests.integration.harness.live_cluster import Live
from tests.integration.harness.load import Load
from tests.integration.installation.test_push import Machines, machines  # noqa: F401 - fixtures

ROOT = Path(__file__).parents[2]
PREVIOUS = ROOT / "build" / os.environ.get("FROM", "")
"""The sources and the archive of the release from which the tests upgrade. `make deployment` builds it."""
BINARY = "work"
PATIENCE = 60.0
"""Seconds for which a client waits for an answer; its server says by then that the job goes on."""
PAUSE = 1.0
"""Seconds between two submissions of a client: more than the context can run while drivers start would only wait in its queue."""
CODE = """
import time

def rows(spark, env, config):
    frame = spark.range(20_000).selectExpr("id", "id % 7 as part", "cast(rand() * 1000 as int) as amount")
    made = env.named_objects.get_or_create("rows", lambda: frame)
    return [list(row) for row in made.groupBy("part").sum("amount").orderBy("part").collect()]

def work(spark, env, config):
    "Writes a value and reads another that was written before."
    time.sleep(config["seconds"])
    n = config["n"]
    env.named_objects.update(f"value{n % 50}", lambda: n % 50)
    total = env.named_objects.get("rows").groupBy().sum("amount").first()[0]
    return [n, env.named_objects.get(f"value{n % 50}"), total]

def slow(spark, env, config):
    time.sleep(config["seconds"])
    return config["n"]
"""

UPGRADE_TESTS = {
    "test_rolling_upgrade.py": "0.5.0",
    "test_isolated_upgrade.py": "0.5.0",
    "test_mesos.py": "0.5.0",
    "test_stopped_upgrade.py": "0.[234].0",
    "test_rolling_back_unprepared.py": "0.[2345].0",
}
"""The versions from which each file upgrades, as a glob. Only the previous release can share a cluster with this one."""
collect_ignore = [
    file for file, versions in UPGRADE_TESTS.items() if not any(PREVIOUS.glob(f"dist/jobserver-{versions}-*"))
]


@pytest.fixture(scope="session")
def cache(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A cache directory that all clusters share, so that each JVM class archive is created once."""
    return tmp_path_factory.mktemp("cache")


@pytest.fixture(scope="session")
def today(tmp_path_factory: pytest.TempPathFactory) -> Release:
    """What `make package` makes of this work tree."""
    return _packaged(Path(sys.executable), tmp_path_factory.mktemp("today"))


@pytest.fixture(scope="session")
def same_python(tmp_path_factory: pytest.TempPathFactory, before: Release) -> Release:
    """Like `today`, but for the Python version of the earlier release, which alone can run the functions that it stored."""
    venv = ROOT / f".venv-{Path(before.python).name}"
    variables = {**without_make_variables(os.environ), "PYTHON": before.python}
    subprocess.run(["make", "setup", f"VENV={venv.name}"], cwd=ROOT, env=variables, check=True)
    return _packaged(venv / "bin" / "python", tmp_path_factory.mktemp("same_python"))


def _packaged(python: Path, folder: Path) -> Release:
    subprocess.run(
        [python, "-W", "ignore", "-m", "scripts.package", "--to", folder / "dist"], cwd=ROOT, check=True
    )
    [archive] = (folder / "dist").iterdir()
    return Release(archive, folder)


@pytest.fixture(scope="session")
def before(tmp_path_factory: pytest.TempPathFactory) -> Release:
    """The release of the commit in FROM."""
    [archive] = (PREVIOUS / "dist").iterdir()
    return Release(archive, tmp_path_factory.mktemp("before"))


@pytest.fixture
async def rollout(machines: Machines, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Rollout]:  # noqa: F811 - a fixture
    monkeypatch.setenv("HOME", str(machines.folder))  # push.sh reads ~/.netrc
    running = Rollout(machines, asyncio.get_running_loop())
    yield running
    running.end()


@pytest.fixture(scope="module")
def agents(tmp_path_factory: pytest.TempPathFactory, before: Release, cache: Path) -> Iterator[Agents]:
    """Three tasks of the previous release."""
    with Agents(tmp_path_factory.mktemp("agents"), cache) as running:
        running.upgrade_schema(before)
        for host in HOSTS[: APP["instances"]]:
            running.start(host, before)
        running.ready(*HOSTS[: APP["instances"]])
        yield running
        assert running.killed == []  # by health checks


@pytest.fixture(scope="module")
def live(agents: Agents) -> Live:
    return Live(agents)


@pytest.fixture(scope="module")
def truth(live: Live) -> Any:
    return create_context(live)


def create_context(live: Live) -> Any:
    """Creates the context with a named DataFrame of random rows. Returns their sums, which must never change."""
    live.upload(CODE, name=BINARY)
    live.context(CONTEXT, **{"max-jobs": 6})
    return live.value(BINARY, "work:rows", CONTEXT)


@pytest.fixture
def load(live: Live, truth: Any) -> Iterator[Load]:
    with under_load(live, truth) as running:
        yield running


@contextmanager
def under_load(live: Live, truth: Any) -> Iterator[Load]:
    """Runs clients that write and read named data. Then checks that each acknowledged job exists once, with the right result."""
    total = sum(amount for _, amount in truth)
    with Load(
        live,
        BINARY,
        "work:work",
        CONTEXT,
        lambda n, sync: {"n": n, "seconds": 0.0 if sync else 0.3},
        lambda n: [n, n % 50, total],
        attempt=PATIENCE,
    ) as load:
        load.workload.pause = PAUSE
        load.goes_on()
        yield load
        load.goes_on()
    assert live.value(BINARY, "work:rows", CONTEXT) == truth
    load.judge()
