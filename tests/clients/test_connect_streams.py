"""Python code in the streaming queries of pyspark-client, with and without `pyspark[connect]` on the servers."""

import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from jobserver.model.secrets.redaction import MASK
from tests.clients.cluster import PATIENCE
from tests.clients.environments import program
from tests.clients.interpreter import ClientError

BEGIN = """
    import queue, sys
    from pyspark import cloudpickle
    from pyspark.sql import SparkSession
    from pyspark.sql.connect import proto
    from pyspark.sql.streaming import StreamingQueryListener

    spark = SparkSession.builder.remote(address).getOrCreate()
    spark.range(4).write.json(f"{folder}/in")
    writer = lambda: spark.readStream.schema("id long").json(f"{folder}/in").writeStream.trigger(availableNow=True)

    def note(name, value):
        with open(f"{folder}/{name}", "a") as file:
            print(value, file=file)

    class Listener(StreamingQueryListener):
        def onQueryStarted(self, event): pass
        def onQueryProgress(self, event): note("progress", event.progress.numInputRows)
        def onQueryTerminated(self, event): pass

    def add_on_server(listener):
        '''Sends the command with which PySpark 3.5 adds a listener.'''
        command = proto.StreamingQueryManagerCommand()
        command.add_listener.id = "listener"
        payload = command.add_listener.python_listener_payload
        payload.command, payload.python_ver = cloudpickle.dumps(listener), "%d.%d" % sys.version_info[:2]
        spark.streams._execute_streaming_query_manager_cmd(command)
"""
MISSING = r"(?is)pandas .* must be installed.* -m pip install 'pyspark\[connect\]=="


@pytest.fixture
def connect(live, client, tmp_path):
    """Returns a function that opens a session in a context."""

    def start(context):
        python, port = client("connect"), live.cluster.connect_ports[live.owner(context)]
        address = f"sc://localhost:{port}/;context={context};token={live.token('ann')}"
        python.run(BEGIN, address=address, folder=str(tmp_path))
        return python

    return start


@pytest.fixture
def equipped(live, tmp_path):
    """A context whose interpreter has our packages and, after them, the dependencies of the Spark Connect client."""
    folder = tmp_path / "environment"
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder], check=True)
    [packages], [of_client] = (
        one.glob("lib/*/site-packages") for one in (folder, program("connect").parents[1])
    )
    paths = Path(__file__).parents[2], sysconfig.get_path("purelib"), of_client
    (packages / "shared.pth").write_text("\n".join(map(str, paths)))
    yield live.context("equipped", **{"python.executable": folder / "bin/python"})
    live.ask("DELETE", "/contexts/equipped")


def numbers_in(file):
    return sorted(map(int, file.read_text().split())) if file.exists() else []


def test_a_missing_package_is_named_and_code_that_needs_none_runs(live, shop, connect, tmp_path):
    python = connect(shop)
    python.run("""
        from concurrent.futures import ThreadPoolExecutor
        adding = ThreadPoolExecutor().submit(add_on_server, Listener())
    """)
    with pytest.raises(ClientError, match=MISSING):
        python.run("writer().foreachBatch(lambda rows, number: None).start()")
    [job] = live.get("/jobs?class=connect+operation&limit=1")
    assert "pyspark[connect]" in live.job(job["jobId"])["result"]["message"]
    with pytest.raises(ClientError, match=MISSING):
        python.run("adding.result()")
    assert python.run("spark.streams.active") == []

    python.run("spark.streams.addListener(Listener())")
    python.run("writer().foreach(lambda row: note('rows', row.id)).start().awaitTermination()")
    assert numbers_in(tmp_path / "rows") == [0, 1, 2, 3]
    live.eventually(lambda: numbers_in(tmp_path / "progress"), lambda found: found == [4], PATIENCE)
    python.run("spark.stop()")


def test_foreach_batch_and_server_side_listeners_run_with_the_client_packages(
    live, equipped, connect, tmp_path
):
    python = connect(equipped)
    python.run("""
        spark.range(2, 10).createOrReplaceGlobalTempView("wanted")
        add_on_server(Listener())

        def add_up(rows, number):
            wanted = rows.join(rows.sparkSession.table("wanted"), "id")
            note("sums", wanted.groupBy().sum().first()[0])
            for _ in range(2):
                rows.write.saveAsTable("once", mode="append", txnAppId="copy", txnVersion=number)

        writer().foreachBatch(add_up).start().awaitTermination()
        spark.sql("select 9 id, 1 x").write.saveAsTable("once", mode="append", mergeSchema=True)
        assert spark.sql("select count(*), sum(x) from once").first() == (5, 1)
    """)
    assert numbers_in(tmp_path / "sums") == [2 + 3]
    live.eventually(lambda: numbers_in(tmp_path / "progress"), bool, PATIENCE)

    def worker_urls():
        logs = (file.read_text() for file in live.cluster.layout.root.glob("*/drivers/*/jvm.log"))
        return [line for log in logs for line in log.splitlines() if "is starting with url" in line]

    for line in live.eventually(worker_urls, bool):
        assert f";token={MASK}" in line
