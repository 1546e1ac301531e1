"""Airflow's Livy provider: plain and deferrable tasks, their next attempts, scripts and jars."""

import json
import zipfile

import pytest

from jobserver.local.java import find_java
from jobserver.local.processes import identify
from tests.clients.balancer import Fault
from tests.clients.cluster import PASSWORD, PATIENCE
from tests.clients.gate import Gate
from tests.clients.interpreter import ClientError
from tests.integration.harness.jars_by_hand import jar

WORKER = """
import asyncio, types
import tenacity
from airflow.providers.apache.livy.operators.livy import LivyOperator
from airflow.providers.common.compat.sdk import TaskDeferred

pushed, stored = {}, {}
context = {
    "ti": types.SimpleNamespace(xcom_push=lambda key, value: pushed.update({key: value}), stats_tags={}),
    "task_state_store": types.SimpleNamespace(get=stored.get, set=stored.__setitem__),
}

def attempt(polling_interval=1, **more):
    global task
    task = LivyOperator(task_id="spark", polling_interval=polling_interval, **batch, **more)
    return task.execute(context)

async def event_of(trigger):
    return (await anext(trigger.run())).payload
"""

MAIN = """
package shop;

public class Main {
    public static void main(String[] args) throws Exception {
        System.out.println("process " + new java.io.File("/proc/self").getCanonicalFile().getName());
        if (args[0].equals("wait")) Thread.sleep(600000L);
        if (args[0].equals("fail")) throw new IllegalStateException("no sales today");
        org.apache.spark.api.java.JavaSparkContext spark =
            new org.apache.spark.api.java.JavaSparkContext(new org.apache.spark.SparkConf());
        System.out.println(spark.getConf().get("spark.word") + " " + spark.parallelize(java.util.Arrays.asList(args)).count());
        spark.stop();
        System.exit(0);
    }
}
"""


@pytest.fixture
def airflow(client, balancer, tmp_path):
    where = {"schema": "http", "host": balancer.host, "port": balancer.port}
    connection = json.dumps({"conn_type": "livy", **where, "login": "ann", "password": PASSWORD})
    worker = client("airflow", AIRFLOW_HOME=str(tmp_path / "airflow"), AIRFLOW_CONN_LIVY_DEFAULT=connection)
    worker.run(WORKER)
    return worker


def script(folder, code):
    (file := folder / "daily-sums.py").write_text(
        f"from pyspark.sql import SparkSession\nspark = SparkSession.builder.getOrCreate()\n{code}\nspark.stop()\n"
    )
    return str(file)


def log_of(live, batch):
    return live.get(f"/batches/{batch}/log?from=0")["log"]


def test_a_script_with_its_modules_outlives_its_server_and_runs_again_after_its_driver(
    live, balancer, airflow, tmp_path
):
    with zipfile.ZipFile(modules := tmp_path / "modules.zip", "w") as archive:
        archive.writestr("fees.py", "def fee(amount): return amount // 10")
    gate = Gate(live, tmp_path)
    code = "import sys, fees\nprint('fees', spark.sparkContext.range(int(sys.argv[1])).map(fees.fee).sum())"
    batch = {
        "file": script(tmp_path, gate.code + code),
        "args": [20],
        "py_files": [str(modules)],
        "driver_memory": "600M",
    }
    airflow.start("attempt(retry_args={'stop': tenacity.stop_after_attempt(5)})", batch=batch)
    gate.reached()
    context = live.get("/jobs?limit=1")[0]["context"]
    balancer.current = live.owner(context)
    live.kill_server(balancer.current)
    live.kill_driver(context)
    gate.reached(2)
    closed = balancer.inject(Fault.CLOSED, "GET .*/state")
    assert closed.met.wait(PATIENCE)
    gate.open()
    assert log_of(live, airflow.result())[-1] == "fees 10"
    assert airflow.run("pushed['app_id']").startswith("local-")
    assert (gate.arrivals, live.seen(context)) == (2, {})


def test_the_next_attempt_of_a_task_finds_its_batch_and_a_deferred_one_tells_its_failure(
    live, shop, balancer, airflow, tmp_path
):
    batch = {
        "file": script(tmp_path, "print(spark.table('sales').count())"),
        "conf": {"spark.jobserver.context": shop},
    }
    balancer.inject(Fault.REFUSED, "GET .*/state")
    with pytest.raises(ClientError, match="Unable to fetch batch"):
        airflow.run("attempt()", batch=batch)
    balancer.inject(Fault.HELD, "GET .*/state", seconds=2)
    number = airflow.run("attempt(); stored['livy_batch_id']")
    assert airflow.run("attempt()") == number
    assert (balancer.requests.count("POST /batches"), log_of(live, number)[-1]) == (1, "1000")

    gate = Gate(live, tmp_path)
    script(tmp_path, gate.code + "print('line\\n' * 200)\nraise ValueError('no sales today')")
    airflow.run(
        "stored.clear()\ntry: attempt(deferrable=True)\nexcept TaskDeferred as deferred: trigger = deferred.trigger"
    )
    refused = balancer.inject(Fault.REFUSED, "GET .*/state")
    gate.open()
    event = airflow.run("asyncio.run(event_of(trigger))")
    assert (event["status"], refused.met.is_set()) == ("error", True)
    assert "no sales today" in event["log_lines"][0]


def test_the_main_class_of_a_jar_may_stop_spark_and_exit_and_ends_with_its_task(live, airflow, tmp_path):
    (file := tmp_path / "shop.jar").write_bytes(jar(find_java().command, MAIN))
    batch = {"file": f"local:{file}", "class_name": "shop.Main", "conf": {"spark.word": "arguments"}}
    waiting = airflow.run("attempt(0, args=['wait'])", batch=batch)
    airflow.run("waiting = task")
    failing = airflow.run("stored.clear(); attempt(0, args=['fail'])")
    assert "arguments 2" in log_of(live, airflow.run("stored.clear(); attempt(args=['--class', 'b c'])"))
    failed = live.eventually(
        lambda: live.get(f"/batches/{failing}"), lambda found: found["state"] == "dead", PATIENCE
    )
    assert "IllegalStateException: no sales today" in log_of(live, failed["id"])[-1]

    def processes(count):
        def started():
            return [int(line.split()[1]) for line in log_of(live, waiting) if line.startswith("process ")]

        return live.eventually(started, lambda found: len(found) == count, PATIENCE)

    processes(1)
    live.kill_driver(live.get("/jobs?status=RUNNING&limit=1")[0]["context"])
    both = processes(2)
    airflow.run("waiting.on_kill()")
    assert live.get(f"/batches/{waiting}/state")["state"] == "killed"
    assert [identify(pid) for pid in both] == [None, None]
