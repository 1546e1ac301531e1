"""What tests of several layers share: a MariaDB, started once and only when a test asks for it.

It comes from a jar; where JOBSERVER_MARIADB_IMAGE names an image and a container engine answers, the tests that take
`databases` use a container of that image instead, and with JOBSERVER_MYSQL=1 a MySQL 8 from a jar. The last lines of a run say
which it was, and why.
"""

from __future__ import annotations

import gc
import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Generator, Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, settings

from jobserver.jars.locations import archive_cache
from jobserver.local.java import find_java, installed_javas
from jobserver.local.mariadb import MariaDbServer, unpacked
from jobserver.local.ports import free_ports
from tests import mysql
from tests.mariadb import Databases, engine_trouble, in_container, of_server, served
from tests.mysql import MySqlServer

IMAGE = "JOBSERVER_MARIADB_IMAGE"
MYSQL = "JOBSERVER_MYSQL"
POSTGRES = "JOBSERVER_POSTGRES"
GROUPS_FILE = "groups_file"
OTHER_SUITES = {"spark", "scala", "parity", "smoke"}
"""The markers of the tests that `make integration` runs only if they are marked `sample`."""
SUITE_MARKERS = {*OTHER_SUITES, "extended", "spark35", "spark35_all", "matrix"}
MARKED_FOLDERS = ("integration", "accelerator")
"""The folders in which the Makefile looks for `SUITE_MARKERS`."""

_used: list[str] = []

# As in a starting server. With the default of 700, garbage collection takes a third of the time of collecting the tests.
gc.set_threshold(100_000)

# That check times the first draws, which build Hypothesis's Unicode tables while other tests occupy the cores.
settings.register_profile("untimed", suppress_health_check=[HealthCheck.too_slow])
settings.load_profile("untimed")


def pytest_configure() -> None:
    """Tests and their servers must not reach the developer's own Hadoop cluster or Kerberos realm, or a cloud."""
    os.environ["AWS_EC2_METADATA_DISABLED"] = "true"
    for name in list(os.environ):
        if name in ("HADOOP_CONF_DIR", "YARN_CONF_DIR") or name.startswith("KRB5"):
            del os.environ[name]


@pytest.fixture(scope="session", autouse=True)
def two_cores() -> None:
    """Gives each test process and its servers two cores, so that default contexts have the same partitions on every machine."""
    cores = sorted(os.sched_getaffinity(0))
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    os.sched_setaffinity(0, {cores[(2 * worker + at) % len(cores)] for at in (0, 1)})


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Applies the `pytestmark` of a folder's `__init__.py`, which pytest ignores, and the marker `integration`.

    Rejects misplaced suite markers.
    """
    report = yield
    for item in (node for node in report.result if isinstance(node, pytest.Function)):
        marks = getattr(sys.modules.get(item.module.__package__), "pytestmark", [])
        for mark in marks if isinstance(marks, list) else [marks]:
            item.add_marker(mark)
        names = {mark.name for mark in item.iter_markers()}
        in_marked_folder = folder_of(item) in MARKED_FOLDERS
        if "sample" in names or ((in_marked_folder or "external" in names) and not names & OTHER_SUITES):
            item.add_marker("integration")
        if (suites := names & SUITE_MARKERS) and not in_marked_folder:
            report.outcome = "failed"
            report.longrepr = f"{item.name} is marked {min(suites)}, but that suite only collects the folders {MARKED_FOLDERS}."
    return report


def pytest_sessionstart() -> None:
    """Gives plain Spark and single drivers the servers' Java, because the default one may be too new for this Spark release."""
    chosen = find_java().command
    if chosen != next(installed_javas())[1]:
        home = chosen.resolve().parents[1]
        os.environ.update(JAVA_HOME=str(home), PATH=f"{home / 'bin'}:{os.environ['PATH']}")


def folder_of(item: pytest.Item) -> str:
    """The folder directly below `tests` that contains the test."""
    return item.path.relative_to(Path(__file__).parent).parts[0]


def position_of(item: pytest.Item) -> tuple[int, int]:
    """The `busy` group starts first because it takes longest. The fast layers follow, and then the other integration tests."""
    stage = 0 if item.get_closest_marker("busy") else 2 if folder_of(item) == "integration" else 1
    rank = item.get_closest_marker("rank")
    return stage, rank.args[0] if rank else 0


def group_of(item: pytest.Item) -> str:
    """Names the tests that run in the same process."""
    if item.get_closest_marker("busy"):
        return "busy"
    if group := item.get_closest_marker("xdist_group"):
        return group.args[0]
    return str(item.path)


def occupies_a_core(item: pytest.Item) -> bool:
    """Whether the test keeps Spark working. Most other integration tests wait for timeouts, and need little CPU time."""
    return any(mark.name in OTHER_SUITES or mark.name == "sample" for mark in item.iter_markers())


def next_group(queue: list[str], heavy: list[str], process: int, cores: int) -> str | None:
    """The group that a process of a parallel run takes next, if any. Processes are numbered from 0.

    One process for each core prefers the `heavy` groups, and the others prefer those that mostly wait. Only one of the others
    then helps with the heavy groups, because tests with timeouts would fail on an overloaded machine.
    """
    preferred = [group for group in queue if (group in heavy) == (process < cores)]
    return next(iter(preferred + queue if process <= cores else preferred), None)


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Orders the tests, and reports their groups to the scheduler of a parallel run."""
    items.sort(key=position_of)
    if hasattr(config, "workerinput"):
        groups = {item.nodeid: group_of(item) for item in items}
        heavy = sorted({groups[item.nodeid] for item in items if occupies_a_core(item)})
        Path(config.workerinput[GROUPS_FILE]).write_text(json.dumps([groups, heavy]))


def pytest_collection_finish() -> None:
    """Modules and thousands of tests stay to the end: the garbage collector need not look at them again and again."""
    gc.collect()
    gc.freeze()


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Gives each process a file for its groups, because the scheduler receives only test IDs, without markers."""
    folder = tempfile.TemporaryDirectory()
    node.config.add_cleanup(folder.cleanup)
    node.workerinput[GROUPS_FILE] = str(Path(folder.name) / "groups.json")


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> Any:
    """Assigns whole groups of tests to the processes of a parallel run."""
    from xdist.scheduler import LoadScopeScheduling

    class ByGroup(LoadScopeScheduling):  # type: ignore[misc]
        def add_node_collection(self, node: Any, collection: list[str], group_names: Any = None) -> None:
            self.groups, self.heavy = json.loads(Path(node.workerinput[GROUPS_FILE]).read_text())
            super().add_node_collection(node, collection, group_names)

        def _assign_work_unit(self, node: Any) -> None:
            process, cores = int(node.gateway.id.removeprefix("gw")), len(os.sched_getaffinity(0))
            if group := next_group(list(self.workqueue), self.heavy, process, cores):
                self.workqueue.move_to_end(group, last=False)
                super()._assign_work_unit(node)
            else:
                node.shutdown()

        def _split_scope(self, nodeid: str) -> str:
            return self.groups[nodeid]

    return ByGroup(config, log)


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
    if terminalreporter.config.getoption("markexpr").endswith("not extended"):
        terminalreporter.write_line("Tests marked `extended` were left out. `make spark` runs them.")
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
    """Databases made on demand: from the jar, of the container that JOBSERVER_MARIADB_IMAGE names, of a MySQL or a PostgreSQL."""
    if os.environ.get(POSTGRES) == "1":
        from tests.postgres import server

        _used.append(f"PostgreSQL in the place of MariaDB, as {POSTGRES} says")
        with server.served(request.getfixturevalue("tmp_path_factory").mktemp("postgres")) as running:
            yield server.PostgresDatabases(running)
        return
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
