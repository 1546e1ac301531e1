"""What tests of several layers share: a MariaDB, started once and only when a test asks for it.

It comes from a jar; where JOBSERVER_MARIADB_IMAGE names an image and a container engine answers, the tests that take
`databases` use a container of that image instead, and with JOBSERVER_MYSQL=1 a MySQL 8 from a jar. The last lines of a run say
which it was, and why.
"""

from __future__ import annotations

import gc
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from jobserver.jars.locations import archive_cache
from jobserver.local.java import find_java
from jobserver.local.mariadb import MariaDbServer, unpacked
from jobserver.local.ports import free_ports
from tests import mysql
from tests.mariadb import Databases, engine_trouble, in_container, of_server, served
from tests.mysql import MySqlServer

IMAGE = "JOBSERVER_MARIADB_IMAGE"
MYSQL = "JOBSERVER_MYSQL"
BUSY = ("up_mysql", "failover", "faults", "drills", "surviving_jobs", "documents")
"""Files, and folders of files, that start driver after driver, or have clients at work all the time: two of them at once would
starve each other. Those that need idle cores come last."""
COMPUTING = (
    "job_kinds",
    "scala",
    "same_as_spark",
    "bad_jobs",
    "hdfs_cluster",
    "page",
    "driver",
    "main_job",
    "driver_rehearsals",
    "package",
    "up",
    "object_strategies",
    "cells_on_spark",
    "executors_elsewhere",
    "frozen_cluster",
    "spark_for_another_user",
)
"""The others with real Spark, the longest first."""

_used: list[str] = []


def pytest_configure() -> None:
    """Tests and their servers must not reach the developer's own Hadoop cluster or Kerberos realm."""
    for name in list(os.environ):
        if name in ("HADOOP_CONF_DIR", "YARN_CONF_DIR") or name.startswith("KRB5"):
            del os.environ[name]


def name_of(nodeid: str) -> str:
    """The test's file, or its folder if that is named like a test, because its files share fixtures."""
    file = Path(nodeid.partition("::")[0])
    unit = file.parent if file.parent.name.startswith("test_") else file
    return unit.stem.removeprefix("test_") if unit.parent.name == "integration" else str(unit)


def share_of(nodeid: str) -> str:
    """The name of the tests that go to one process with this one. Two files share an HDFS."""
    name = name_of(nodeid)
    return "busy" if name in BUSY else "hdfs" if name in ("hdfs_race", "hdfs_store") else name


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """`BUSY` starts first, as it takes longest. Other processes run the fast layers, then the tests that mostly wait."""
    places = {name: place for place, name in (*enumerate(BUSY, -len(BUSY)), *enumerate(COMPUTING, 2))}
    items.sort(key=lambda item: places.get(name_of(item.nodeid), int("tests/integration/" in item.nodeid)))


def pytest_collection_finish() -> None:
    """Modules and thousands of tests stay to the end: the garbage collector need not look at them again and again."""
    gc.collect()
    gc.freeze()


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    """Whole files to each process of a parallel run, and to one of them all in `BUSY`, one after the other."""
    from xdist.scheduler import LoadScopeScheduling

    class ByFile(LoadScopeScheduling):  # type: ignore[misc]
        def _split_scope(self, nodeid: str) -> str:
            return share_of(nodeid)

    return ByFile(config, log)


def pytest_sessionfinish(session: pytest.Session) -> None:
    """A process of a parallel run hands over what its databases came from."""
    if hasattr(session.config, "workeroutput"):
        session.config.workeroutput[IMAGE] = _used


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    """What such a process has handed over; nothing if it died."""
    _used.extend(getattr(node, "workeroutput", {}).get(IMAGE, ()))


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """What the databases of this run came from, if it had any. A parallel run would not mention deselected tests."""
    if terminalreporter.config.getoption("markexpr") == "not extended":
        terminalreporter.write_line("Tests marked `extended` were left out. `make extended` runs them.")
    for line in sorted(set(_used)):
        terminalreporter.write_line(line)


def origin() -> tuple[str | None, str]:
    """The image of the container that databases come from, None for the jar; and why, in one line."""
    image = os.environ.get(IMAGE)
    if image is None:
        return None, f"MariaDB: from its jar, as {IMAGE} names no image of a container"
    trouble = engine_trouble()
    if trouble is not None:
        return None, f"MariaDB: from its jar: {trouble}"
    return image, f"MariaDB: a container of {image}"


@pytest.fixture(scope="session")
def mariadb_base() -> Path:
    """The unpacked programs of MariaDB."""
    return unpacked(find_java().command, archive_cache(os.environ) / "mariadb")


@pytest.fixture(scope="session")
def mariadb(mariadb_base: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[MariaDbServer]:
    """One server for all tests that leave it as it is."""
    with served(MariaDbServer(tmp_path_factory.mktemp("mariadb"), free_ports(1)[0], mariadb_base)) as server:
        yield server


@pytest.fixture
def own_mariadb(mariadb_base: Path, tmp_path: Path) -> Iterator[MariaDbServer]:
    """A server that a test may stop, start again and set at will."""
    with served(MariaDbServer(tmp_path / "mariadb", free_ports(1)[0], mariadb_base)) as server:
        yield server


@pytest.fixture(scope="session")
def mysql8(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MySqlServer]:
    """A MySQL that its tests may start again."""
    try:
        base = mysql.unpacked(find_java().command, archive_cache(os.environ) / "mysql")
    except (OSError, subprocess.CalledProcessError) as error:
        pytest.skip(f"MySQL needs {mysql.LIBRARY}, which is neither installed nor to be had here: {error}")
    with mysql.served(MySqlServer(tmp_path_factory.mktemp("mysql"), free_ports(1)[0], base)) as server:
        yield server


@pytest.fixture(scope="session")
def databases(request: pytest.FixtureRequest) -> Iterator[Databases]:
    """Databases made on demand: from the jar, of the container that JOBSERVER_MARIADB_IMAGE names, or of a MySQL."""
    if os.environ.get(MYSQL) == "1":
        _used.append(f"MySQL 8 from its jar in the place of MariaDB, as {MYSQL} says")
        yield request.getfixturevalue("mysql8").databases
        return
    image, why = origin()
    _used.append(why)
    if image is None:
        yield of_server(request.getfixturevalue("mariadb"))
    else:
        with in_container(image) as container:
            yield container


@pytest.fixture(scope="session")
async def kept_database(databases: Databases) -> str:
    """The address of a database with its tables, emptied by those who use it."""
    from jobserver.store.metadata import Metadata

    url = databases.new()
    metadata = await Metadata.open(url, timeout=30)
    await metadata.upgrade()
    await metadata.close()
    return url


@pytest.fixture
async def mariadb_url(databases: Databases, kept_database: str) -> str:
    """The address of a database whose tables are all empty."""
    databases.empty(kept_database)
    return kept_database
