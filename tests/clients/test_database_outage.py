"""hive-jdbc, `jobserver sql` and the web UI on a cluster of their own, whose MariaDB is frozen or killed."""

import contextlib
import os
import subprocess
import sys

import pytest

from jobserver.cli.db import upgrade_url
from jobserver.faults.local_processes import LocalProcesses
from jobserver.local.ports import free_row
from jobserver.local.up import LocalCluster, Plan
from jobserver.model.jobs.unrecorded import UNRECORDED
from tests.clients.cluster import DRIVER, PASSWORD, PATIENCE, Shared, users_file
from tests.clients.test_jdbc import hive_jdbc
from tests.integration.harness.leftovers import no_process_left
from tests.integration.harness.tab import shows
from tests.integration.web_ui.conftest import browser, new_tab  # noqa: F401 - fixtures

TOTAL = "select sum(amount) from sales"
MANY = "select id, repeat('x', 100) as text from range(30000)"
"""The result is too large for the database, so it goes to the checkpoint store."""


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    folder, port = tmp_path_factory.mktemp("outage"), free_row(4)
    settings = {
        "server": {"thrift_port": port + 2},
        "access": {"users_file": str(users_file(folder))},
        "driver": DRIVER,
        "ha": {"standby": "cold"},
    }
    plan = Plan(folder, 2, port, settings, mysql=True)
    with no_process_left(LocalCluster(plan, prepare_database=upgrade_url)) as cluster:
        yield Shared(cluster)


@pytest.fixture(scope="module")
def shop(shared):
    sql = "create table sales as select id, id % 10 as amount from range(1000)"
    path = f"/jobs?context={shared.context('shop')}&sync=true&timeout={PATIENCE:g}"
    assert "status" not in shared.ask("POST", path, f'sql = "{sql}"'.encode()).json
    return "shop"


@pytest.fixture
def server(live, shop):
    """The server that does not own the context."""
    return next(one for one in live.ids if one != live.owner(shop))


@pytest.fixture(params=["frozen", "killed"])
def outage(request, live):
    with contextlib.ExitStack() as stack:
        yield lambda: stack.enter_context(getattr(LocalProcesses(live.cluster), request.param)("database"))
    for one in live.ids:
        live.eventually(
            lambda one=one: live.ask("GET", "/healthz", server=one).status, lambda status: status == 200
        )


@pytest.mark.parametrize("transport", ["http", "binary"])
def test_an_open_jdbc_connection_reads_rows_and_metadata(live, server, outage, transport, tmp_path):
    address = {
        "http": f"{live.cluster.url(server).replace('http:', 'jdbc:hive2:')}/default;transportMode=http;httpPath=jdbc/shop",
        "binary": f"jdbc:hive2://127.0.0.1:{live.cluster.thrift_ports[server]}/default?spark.jobserver.context=shop",
    }[transport]
    with hive_jdbc(address, tmp_path) as jdbc:
        assert jdbc(TOTAL) == "[[4500]]"
        outage()
        assert jdbc(TOTAL) == "[[4500]]"
        assert jdbc("product") == "Spark SQL true"
        assert jdbc("tables sale_") == "[[sales]]"
        assert jdbc("columns sales") == "[[id, BIGINT], [amount, BIGINT]]"
        assert "TABLE_OR_VIEW_NOT_FOUND" in jdbc("select * from nowhere")
        assert jdbc("open select id, repeat('x', 10000) from range(300)") == "true"
        assert jdbc("sum 400") == str(sum(range(300)))


def test_the_command_prints_and_saves_rows(live, outage, tmp_path):
    urls = " ".join(map(live.cluster.url, live.ids))

    def sql(*words):
        command = [sys.executable, "-m", "jobserver.cli.main", "sql", "--context", "shop", *words]
        environment = {
            **os.environ,
            "JOBSERVER_URL": urls,
            "JOBSERVER_USER": "ann",
            "JOBSERVER_PASSWORD": PASSWORD,
        }
        return subprocess.run(
            command, env=environment, capture_output=True, text=True, timeout=PATIENCE, check=False
        )

    outage()
    done = sql(TOTAL)
    assert (done.returncode, "4500" in done.stdout, UNRECORDED in done.stderr) == (0, True, True), done
    done = sql("select * from nowhere")
    assert (done.returncode, "TABLE_OR_VIEW_NOT_FOUND" in done.stdout + done.stderr) == (1, True), done
    done = sql(MANY, "--out", str(tmp_path / "rows.csv"))
    assert done.returncode == 0, done
    assert len((tmp_path / "rows.csv").read_text().splitlines()) == 30001


async def test_an_open_editor_shows_and_downloads_rows(live, server, outage, new_tab):  # noqa: F811 - a fixture
    tab = await new_tab(f"{live.cluster.url(server)}/#/ask?context=shop")
    await tab.log_in("ann", PASSWORD)
    await shows(tab.card("Catalog"), "sales")
    outage()
    await tab.ask(TOTAL)
    await tab.cells("4500")
    await shows(tab.card("Result"), UNRECORDED)
    assert (await tab.download("Download CSV")).read_text().splitlines()[1:] == ["4500"]
    await tab.ask("select * from nowhere")
    await shows(tab.card("Result"), "TABLE_OR_VIEW_NOT_FOUND")
    await tab.ask(MANY)
    await shows(tab.card("Result"), "Showing only the first")
    assert len((await tab.download("Download CSV")).read_text().splitlines()) == 30001
