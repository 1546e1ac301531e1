"""One cluster for the whole run; for each test a load balancer before it, and clients."""

import contextlib

import pytest

from jobserver.cli.db import upgrade_url
from jobserver.local.ports import free_row
from jobserver.local.up import LocalCluster, Plan
from tests.clients.balancer import Balancer
from tests.clients.cluster import DRIVER, PATIENCE, SALES, Shared, users_file
from tests.clients.environments import program
from tests.clients.interpreter import Interpreter
from tests.integration.harness.leftovers import no_process_left

SERVERS = 2


@pytest.fixture(scope="session")
def shared(tmp_path_factory):
    """The cluster, for fixtures that outlive a test. Its standbys are cold, so clients meet the longest failovers."""
    folder = tmp_path_factory.mktemp("clients")
    port = free_row(3 * SERVERS)
    settings = {
        "server": {"connect_port": port + SERVERS, "thrift_port": port + 2 * SERVERS},
        "access": {"users_file": str(users_file(folder))},
        "driver": DRIVER,
        "ha": {"standby": "cold"},
    }
    plan = Plan(folder, SERVERS, port, settings)
    with no_process_left(LocalCluster(plan, prepare_database=upgrade_url)) as cluster:
        yield Shared(cluster)


@pytest.fixture
def live(shared):
    """The cluster; the servers that the test kills are started again after it."""
    yield shared
    shared.revive()


@pytest.fixture(scope="session")
def shop(shared):
    """The name of a context with the named DataFrame `sales`."""
    shared.upload(SALES, name="sales")
    assert shared.value("sales", "sales:load", shared.context("shop"), timeout=int(PATIENCE)) == 1000
    return "shop"


@pytest.fixture
def balancer(live):
    with Balancer({server: live.cluster.url(server) for server in live.cluster.servers}) as running:
        yield running


@pytest.fixture
def thrift_port(live, shop):
    """The binary JDBC port of the server that does not own `shop`, and so survives the owner's death."""
    ports, owner = live.cluster.thrift_ports, live.owner(shop)
    return next(port for server, port in ports.items() if server != owner)


@pytest.fixture
def client(tmp_path):
    """`client("airflow", AIRFLOW_HOME=…)`: an `Interpreter` of that environment, with these variables."""
    with contextlib.ExitStack() as started:

        def start(environment, **variables):
            interpreter = Interpreter(program(environment), tmp_path, variables)
            started.callback(interpreter.kill)
            return interpreter

        yield start
