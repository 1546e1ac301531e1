"""sparkmagic, through the controller that its kernels and magics call."""

import pytest

from tests.clients.balancer import Fault
from tests.clients.cluster import PASSWORD
from tests.clients.gate import Gate
from tests.clients.interpreter import ClientError

KERNEL = """
import types
from unittest.mock import MagicMock
import pandas
import sparkmagic.utils.configuration as conf
from sparkmagic.auth.basic import Basic
from sparkmagic.livyclientlib.command import Command
from sparkmagic.livyclientlib.endpoint import Endpoint
from sparkmagic.livyclientlib.sendpandasdftosparkcommand import SendPandasDfToSparkCommand
from sparkmagic.livyclientlib.sparkcontroller import SparkController
from sparkmagic.livyclientlib.sparkstorecommand import SparkStoreCommand
from sparkmagic.livyclientlib.sqlquery import SQLQuery

conf.override("livy_server_heartbeat_timeout_seconds", 120)
conf.override("heartbeat_refresh_seconds", 3)  # the end of a session waits for this pause
endpoint = Endpoint(url, Basic(types.SimpleNamespace(url=url, user="ann", password=password)))
controller = SparkController(MagicMock())
controller.add_session("notebook", endpoint, False, {"kind": "pyspark", "conf": {"spark.jobserver.context": shop}})

def cell(code):
    return controller.run_command(Command(code))[:2]

def sql(text):
    return controller.run_sqlquery(SQLQuery(text)).to_dict("records")
"""


@pytest.fixture
def notebook(client, balancer, shop, tmp_path):
    kernel = client("notebooks", SPARKMAGIC_CONF_DIR=str(tmp_path / "sparkmagic"))
    kernel.run(KERNEL, url=balancer.url, password=PASSWORD, shop=shop)
    yield kernel
    kernel.run("controller.cleanup()")


def cell(notebook, code):
    return tuple(notebook.run("cell(code)", code=code))


def test_cells_sql_frames_errors_and_an_interrupt(live, notebook, tmp_path):
    assert notebook.run("sql('select sum(amount) as total from sales')") == [{"total": 4500}]
    notebook.run(
        "controller.run_command(SendPandasDfToSparkCommand('a', pandas.DataFrame({'n': [1, 2]}), 'sent', 10))"
    )
    assert notebook.run("controller.run_command(SparkStoreCommand('sent'))['n'].tolist()") == [1, 2]
    good, text = cell(notebook, "import sys; print('careful', file=sys.stderr); x = 1; raise KeyError")
    assert not good
    assert "KeyError" in text
    assert "careful" in notebook.run("controller.get_logs()")
    number = notebook.run("controller.get_session_id_for_client('notebook')")
    assert number in notebook.run("[each.id for each in controller.get_all_sessions_endpoint(endpoint)]")

    gate = Gate(live, tmp_path)
    notebook.start("cell(code)", code=gate.code)
    gate.reached()
    last = live.get(f"/sessions/{number}/statements?size=0")["total_statements"] - 1
    assert live.ask("POST", f"/sessions/{number}/statements/{last}/cancel").status == 200
    assert "cancelled" in notebook.result()[1]
    assert cell(notebook, "x + 1") == (True, "2")


def test_a_notebook_goes_on_with_its_names_after_its_server_and_its_driver(
    live, shop, balancer, notebook, tmp_path
):
    cell(
        notebook,
        "import threading; lock = threading.Lock(); n = 41; north = spark.table('sales').where('id < 7')",
    )
    balancer.current = live.owner(shop)
    live.kill_server(balancer.current)
    assert cell(notebook, "lock.locked()") == (True, "False")

    gate = Gate(live, tmp_path)
    notebook.start("cell(code)", code=gate.code)
    gate.reached()
    live.kill_driver(shop)
    good, text = notebook.result()
    assert not good
    assert "was not repeated" in text
    assert cell(notebook, "n += 1; n, north.count()") == (True, "(42, 7)")
    good, text = cell(notebook, "lock.locked()")
    assert not good
    assert "Could not restore `lock`" in text
    assert gate.arrivals == 1


def test_faults_between_a_notebook_and_its_server(balancer, notebook):
    cell(notebook, "n = 0")
    orders = [
        balancer.inject(Fault.HELD, r"GET /sessions/\d+$"),
        balancer.inject(Fault.REFUSED, "POST .*/statements"),
        balancer.inject(Fault.REFUSED, "GET .*/statements/"),
    ]
    assert cell(notebook, "n += 1; n") == (True, "1")
    assert all(order.met.is_set() for order in orders)
    balancer.inject(Fault.CLOSED, "POST .*/statements")
    with pytest.raises(ClientError, match="HttpClientException"):
        cell(notebook, "n += 1")
    assert cell(notebook, "n") == (True, "2")
    # sparkmagic sends the cell again, without a key: this is why a server never answers so
    balancer.inject(Fault.FAILED, "POST .*/statements")
    assert cell(notebook, "n += 1; n") == (True, "4")


def test_the_scala_kernel_runs_cells_and_sql(notebook, shop):
    settings = {"kind": "spark", "conf": {"spark.jobserver.context": shop}}
    notebook.run(
        "controller.cleanup(); controller.add_session('scala', endpoint, False, settings)", settings=settings
    )
    assert notebook.run("sql('select sum(amount) as total from sales')") == [{"total": 4500}]
    good, text = cell(
        notebook,
        "case class Sale(id: Long)\nval few = spark.table('sales').where('id < 2').as[Sale]".replace(
            "'", '"'
        ),
    )
    assert good, text
    assert cell(notebook, "print(few.map(sale => Sale(sale.id + 1)).collect().toList)") == (
        True,
        "List(Sale(1), Sale(2))",
    )
    assert notebook.run("controller.run_command(SparkStoreCommand('few'))['id'].tolist()") == [0, 1]
    good, text = cell(notebook, "missing")
    assert (good, "not found: value missing" in text) == (False, True)
