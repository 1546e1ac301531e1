"""Executors in their own processes, as on a cluster: the code and files of jobs must get there, and they must find the driver.

Their Python is not that of the driver's environment.
"""

from __future__ import annotations

import json
import queue
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pyspark
import pytest

from jobserver.local.java import find_java, modules_of
from tests.integration.harness import file_table_jobs, table_context
from tests.integration.harness.driver_client import LIMIT, DriverProcess, Running, eventually

pytestmark = [pytest.mark.spark, pytest.mark.spark35_all, pytest.mark.rank(14)]

PYTHON = str(Path(sys.executable).resolve())
SETTINGS = {
    "spark.master": "local-cluster[1,2,512]",
    "spark.pyspark.python": PYTHON,
    "spark.executor.memory": "512m",
    "spark.sql.shuffle.partitions": "2",
    "spark.driver.extraJavaOptions": "-DHADOOP_USER_NAME=analytics",  # the executors would inherit a variable
}
WORKER = {
    "SPARK_HOME": str(Path(pyspark.__file__).parent),
    "SPARK_SCALA_VERSION": "2.13" if pyspark.__version__ >= "4" else "2.12",
    "SPARK_LOCAL_IP": "127.0.0.1",
}
"""What a Spark Worker finds in its environment."""


@pytest.fixture(scope="module")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Running]:
    folder = tmp_path_factory.mktemp("driver")
    hadoop = folder / "hadoop"
    hadoop.mkdir()
    (hadoop / "core-site.xml").write_text(
        "<configuration><property><name>cluster.of</name><value>tests</value></property></configuration>"
    )
    with pytest.MonkeyPatch.context() as patch:
        for name, value in {**WORKER, "HADOOP_CONF_DIR": str(hadoop)}.items():
            patch.setenv(name, value)
        process = DriverProcess(folder, spark_conf=SETTINGS)
    try:
        assert "error" not in process.facts, process.facts
        yield Running(process, folder)
    finally:
        process.stop()


JOB = """
import os
from pyspark.sql.functions import udf
from pkg.core import add

def run(spark, env, config):
    def added(value):
        from pkg import core
        return add(value) + core.add(value)
    rows = [row[0] for row in spark.range(2).select(udf(added, "long")("id")).collect()]
    numbers = spark.sparkContext.parallelize([0, 1], 2)
    return [rows, numbers.map(added).collect(), numbers.map(lambda _: os.getppid()).first() != os.getpid()]
"""


def test_functions_of_dataframes_and_of_rdds_find_their_own_version_of_a_module(running: Running) -> None:
    def version(number: int) -> dict[str, str]:
        core = f"def add(x):\n    return x + {number}\n"
        return running.uploads.wheel({"pkg/__init__.py": "", "pkg/core.py": core, "job.py": JOB})

    for _ in range(2):
        assert running.value(version(1)) == [[2, 4], [2, 4], True]
        assert running.value(version(10)) == [[20, 22], [20, 22], True]


def test_tasks_access_hadoop_as_the_user_of_the_driver(running: Running) -> None:
    job = """
def run(spark, env, config):
    user = "java_method('org.apache.hadoop.security.UserGroupInformation', 'getCurrentUser')"
    return spark.range(1).selectExpr(user).first()[0].split()[0]
"""
    assert running.value(running.uploads.wheel({"job.py": job})) == "analytics"


def test_the_accelerator_loads_from_executors_that_lack_its_classes(running: Running) -> None:
    job = """
def make(spark, env, config):
    env.named_objects.update("numbers", lambda: spark.range(0, 100, 1, 3))

def run(spark, env, config):
    return spark.sql("select sum(id) from numbers where id > (select avg(id) from numbers)").first()[0]
"""
    running.value(job, "job:make")
    assert eventually(lambda: running.run(job).get("engine", {}).get("accelerated") == 1, 120)
    assert running.value(job) == sum(range(50, 100))


def test_a_dataframe_that_is_only_cached_is_converted_on_the_executors(running: Running) -> None:
    job = """
def make(spark, env, config):
    env.named_objects.update("cached", lambda: spark.range(0, 100, 1, 3), strategy="none")

def run(spark, env, config):
    return spark.sql("select sum(id) from cached").first()[0]
"""
    running.value(job, "job:make")
    outcome = running.run(job)
    assert (outcome["result"], outcome["engine"]["reasons"]) == ("4950", [])


def test_executors_encode_jdbc_rows_and_a_lost_partition_is_computed_again(running: Running) -> None:
    job = """
import json
from jobserver.driver.jvm import java_classes

def fetch(spark, lose):
    context = spark.sparkContext
    frame = spark.range(0, 3000, 1, 3).selectExpr("id", "date'2026-01-02'")._jdf
    rows = java_classes.new(context, "JdbcRows", frame, 2**20)
    first = rows.piece()
    (stored,) = (key for key, rdd in context._jsc.getPersistentRDDs().items() if rdd.name() == "JDBC result")
    if lose:
        context._jsc.sc().unpersistRDD(stored, True)
    text = first + "".join(iter(rows.piece, ""))
    rows.close()
    return [json.loads(f"[{text[1:]}]"), stored in context._jsc.getPersistentRDDs()]

def run(spark, env, config):
    return [fetch(spark, lose) for lose in (False, True)]
"""
    assert running.value(job) == [[[[n, "2026-01-02"] for n in range(3000)], False]] * 2


def test_a_lost_partition_of_jdbc_rows_is_an_error_if_it_could_get_other_rows(running: Running) -> None:
    job = """
from py4j.protocol import Py4JJavaError
from jobserver.driver.jvm import java_classes

def fetch(spark, key):
    context = spark.sparkContext
    frame = spark.range(0, 3000, 1, 2).selectExpr("id", f"{key} as k").repartition(2, "k")
    rows = java_classes.new(context, "JdbcRows", frame._jdf, 2**20)
    first = rows.piece()
    (stored,) = (key for key, rdd in context._jsc.getPersistentRDDs().items() if rdd.name() == "JDBC result")
    context._jsc.sc().unpersistRDD(stored, True)
    try:
        return (first + "".join(iter(rows.piece, ""))).count("[")
    except Py4JJavaError as error:
        return error.java_exception.getMessage()
    finally:
        rows.close()

def run(spark, env, config):
    return [fetch(spark, key) for key in ("id", "rand()")]
"""
    count, error = running.value(job)
    assert count == 3000
    assert "could duplicate or omit rows" in error


ORDER = """
import json
import pyarrow
from jobserver.driver.jvm import java_classes
from jobserver.results.frames import rows_of
from jobserver.model import ResultFormat

def as_json(frame):
    return [row[0] for row in json.loads("".join(rows_of(frame, ResultFormat.JSON, 2**20)))["rows"]]

def as_arrow(frame):
    return pyarrow.ipc.open_stream(b"".join(rows_of(frame, ResultFormat.ARROW, 2**20).pieces)).read_all()[0].to_pylist()

def as_rdd(frame):
    return [row[0] for row in frame.rdd.collect()]

def run(spark, env, config):
    context = spark.sparkContext

    def as_jdbc(frame):
        rows = java_classes.new(context, "JdbcRows", frame._jdf, 2**20)
        text = "".join(iter(rows.piece, ""))
        rows.close()
        return [row[0] for row in json.loads(f"[{text[1:]}]")]

    def rows_and_shuffles(read, query):
        before = context._jsc.sc().newShuffleId()
        return read(spark.sql(query)), context._jsc.sc().newShuffleId() - before

    def differing(query, *readers):
        expected = rows_and_shuffles(lambda frame: [row[0] for row in frame.collect()], query)
        return len(expected[0]), [read.__name__ for read in readers if rows_and_shuffles(read, query) != expected]

    spark.conf.set("spark.sql.adaptive.coalescePartitions.enabled", "false")
    # JSON results convert the timestamp in a projection above the OFFSET
    ordered = "with t as (select id from range(4000)) select id, now() from t order by -id offset 1500"
    return [
        differing(ordered, as_json, as_arrow, as_jdbc),
        differing("select id from range(0, 4000, 1, 2) limit 2000 offset 1500", as_json, as_arrow),
        differing("select id from range(0, 1200, 1, 2) limit 500 offset 400", as_json, as_jdbc, as_rdd),
        differing("select id from range(0, 4000, 1, 1) limit 10 offset 2000", as_json, as_jdbc),
    ]
"""


def test_a_final_offset_or_limit_gives_the_rows_of_collect_without_another_shuffle(running: Running) -> None:
    """With several executors, a shuffle would change the order. Spark's own RDD shows that the test detects one."""
    assert running.value(ORDER) == [[2500, []], [2000, []], [500, ["as_rdd"]], [10, []]]


def test_tasks_run_in_the_python_that_the_settings_name(running: Running) -> None:
    job = """
import sys

def run(spark, env, config):
    return [sys.executable, spark.sparkContext.range(1).map(lambda _: sys.executable).first()]
"""
    assert running.value(job) == [sys.executable, PYTHON]
    assert sys.executable != PYTHON


def test_hadoops_settings_are_found_as_by_spark_submit(running: Running) -> None:
    job = """
def run(spark, env, config):
    return spark._jsc.hadoopConfiguration().get("cluster.of")
"""
    assert running.value(job) == "tests"


class Kubernetes:
    """An API server that takes every pod and starts none."""

    def __init__(self) -> None:
        self.pods: queue.SimpleQueue[dict[str, Any]] = queue.SimpleQueue()
        pods = self.pods

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def do_GET(self) -> None:
                self._answer(200, {"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": []})

            def do_POST(self) -> None:
                made = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                if made["kind"] == "Pod":
                    pods.put(made)
                self._answer(201, made)

            def do_DELETE(self) -> None:
                self._answer(200, {"kind": "Status", "apiVersion": "v1", "status": "Success"})

            def _answer(self, status: int, body: dict[str, Any]) -> None:
                data = json.dumps(body).encode()
                self.send_response(status)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(data)))
                self.end_headers()
                self.wfile.write(data)

            def log_message(self, format: str, *args: Any) -> None:
                pass

        self.server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)


@pytest.fixture
def kubernetes() -> Iterator[Kubernetes]:
    made = Kubernetes()
    serving = threading.Thread(target=made.server.serve_forever)
    serving.start()
    yield made
    made.server.shutdown()
    serving.join()
    made.server.server_close()


def test_executors_in_kubernetes_are_told_where_the_driver_is_reached_not_where_it_listens(
    kubernetes: Kubernetes, tmp_path: Path
) -> None:
    settings = {
        "spark.master": f"k8s://http://127.0.0.1:{kubernetes.server.server_port}",
        "spark.kubernetes.container.image": "spark",
        "spark.scheduler.minRegisteredResourcesRatio": "0",
    }
    process = DriverProcess(tmp_path, spark_conf=settings, bind_host="127.0.0.1", host="localhost")
    try:
        [container] = kubernetes.pods.get(timeout=LIMIT)["spec"]["containers"]
        [url] = [one["value"] for one in container["env"] if one["name"] == "SPARK_DRIVER_URL"]
        assert "@localhost:" in url
    finally:
        process.stop()


@pytest.mark.extended("test_file_tables.py, test_concurrent_and_failed_writes_leave_whole_tables")
def test_concurrent_and_failed_writes_leave_whole_tables(running: Running) -> None:
    outcome = running.outcome(running.start(Path(file_table_jobs.__file__).read_text()), 400)
    assert outcome["kind"] == "finished", outcome["error"]


@pytest.mark.extended("test_the_next_driver_has_the_old_or_the_new_rows_of_each_interrupted_overwrite")
def test_a_killed_driver_leaves_whole_tables(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in WORKER.items():
        monkeypatch.setenv(name, value)
    code = Path(file_table_jobs.__file__).read_text()
    context = table_context.Context(tmp_path, spark_conf=SETTINGS)
    try:
        context.driver.value(code, "job:fill")
        job = context.driver.start(code, "job:overwrite", folder=str(tmp_path))
        assert eventually(lambda: file_table_jobs.are_blocked(tmp_path), 120)
        context.fail_over()
        outcome = context.driver.outcome(context.driver.start(code, "job:overwrite", job, 2), 400)
        assert outcome["kind"] == "finished", outcome["error"]
    finally:
        context.process.stop()


def test_executors_keep_the_vector_module_if_the_drivers_java_has_it(running: Running) -> None:
    job = "def run(spark, env, config):\n    return spark.conf.get('spark.executor.extraJavaOptions')\n"
    expected = pyspark.__version__ >= "4" and "jdk.incubator.vector" in modules_of(find_java().command)
    assert ("--add-modules=jdk.incubator.vector" in running.value(job)) == expected
