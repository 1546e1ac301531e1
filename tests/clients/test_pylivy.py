"""The Python package `livy`. It gives up at the first error, so every answer during a failover must be a good one."""

import os
import signal

import pytest

from tests.clients.balancer import Fault
from tests.clients.cluster import PASSWORD, PATIENCE
from tests.clients.interpreter import ClientError


@pytest.fixture
def python(client, balancer, shop):
    started = client("notebooks")
    imports = "import pandas; from livy import LivyBatch, LivySession, SessionKind; auth = ('ann', password)"
    started.run(imports, url=balancer.url, password=PASSWORD, in_shop={"spark.jobserver.context": shop})
    return started


def test_a_session_loses_its_driver_while_it_starts_and_driver_and_server_between_two_statements(
    live, balancer, python, tmp_path
):
    (module := tmp_path / "fees.py").write_text("def fee(amount): return amount // 10")
    others = set(live.drivers())
    python.run("session = LivySession.create(url, auth, py_files=[module])", module=str(module))
    (first,) = live.eventually(lambda: set(live.drivers()) - others, bool, PATIENCE)
    os.killpg(first.pid, signal.SIGKILL)
    python.run("session.wait(); session.upload('sent', pandas.DataFrame({'n': [1, 2, 3]}))")

    context = live.get("/jobs?limit=1")[0]["context"]
    balancer.current = live.owner(context)
    live.kill_driver(context)
    live.kill_server(balancer.current)
    assert python.run("session.state.value") == "idle"
    assert python.run("sorted(session.download('sent')['n'])") == [1, 2, 3]
    assert python.run("session.run('import fees; sc.range(20).map(fees.fee).sum()').text") == "10"
    python.run("session.close()")
    assert live.seen(context) == {}


def test_an_sql_session_gives_all_rows_and_goes_on_after_each_fault(balancer, python):
    python.run(
        "session = LivySession.create(url, auth, kind=SessionKind.SQL, spark_conf=in_shop); session.wait()"
    )
    python.run("session.run('create temporary view thrice as select amount from sales, range(3)')")
    for fault, request in [(Fault.REFUSED, "GET"), (Fault.FAILED, "POST"), (Fault.CLOSED, "POST")]:
        balancer.inject(fault, f"{request} .*/statements")
        with pytest.raises(ClientError, match=r"requests\.exceptions"):
            python.run("session.run('select 1')")
    with pytest.raises(ClientError, match="TABLE_OR_VIEW_NOT_FOUND"):
        python.run("session.run('select * from nothing')")
    balancer.inject(Fault.HELD, "GET .*/statements/", seconds=2)
    assert python.run("len(session.download_sql('select * from thrice'))") == 3000
    assert python.run("len(session.client.list_statements(session.session_id))") == 6
    python.run("session.close()")


def test_batches_end_as_their_scripts_do_and_name_what_spark_cannot_read(python, tmp_path):
    (script := tmp_path / "my script.py").write_text("import sys; print('hello'); sys.exit(int(sys.argv[1]))")
    run = "batch = LivyBatch.create(url, file, auth, args=[code], spark_conf=in_shop); batch.wait().value, batch.log()[-1]"
    assert python.run(run, file=f"local:{script}", code=0) == ["success", "hello"]
    assert python.run(run, code=3) == ["dead", "The batch failed: the script ended with exit code 3"]
    state, reason = python.run(run, file="nofs:///a.py")
    assert state == "dead"
    assert "nofs:///a.py cannot be read" in reason
