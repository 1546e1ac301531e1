"""Starts and stops the two sides of the comparison: plain Spark, and a local cluster. Everything listens on loopback."""

from __future__ import annotations

import contextlib
import os
import shlex
import signal
import socket
import sys
import threading
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pyspark

from jobserver.cli.db import upgrade_url
from jobserver.local.java import find_java
from jobserver.local.ports import LOOPBACK, free_ports, free_row
from jobserver.local.up import LocalCluster, Plan
from tests.clients.environments import program
from tests.clients.interpreter import Interpreter
from tests.integration.harness.jars_by_hand import jar
from tests.integration.harness.live_cluster import Live

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
PATIENCE = 230
"""Seconds for one job or failover."""
HAS_CONNECT = not pyspark.__version__.startswith("3.")
SPARK = {
    "spark.sql.shuffle.partitions": "2",
    "spark.sql.ui.explainMode": "simple",
    "spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1 -XX:ReservedCodeCacheSize=240m -Xss8m",
}
"""Settings of both sides, which shorten the run. The larger stack is for the ALS example, which ends a plain JVM without it."""
MASTER = "local[2]"


class Process:
    """Another Python process that has imported one module of this package. Its output goes to `output.log` in its folder."""

    def __init__(self, python: Path | str, module: str, folder: Path, variables: Mapping[str, str]) -> None:
        folder.mkdir()
        self._lock = threading.Lock()
        self._python = Interpreter(python, folder, variables)
        self._python.run("import os; log = open('output.log', 'a'); os.dup2(log.fileno(), 1); os.dup2(1, 2)")
        self._python.run(f"from tests.differential import {module} as module")

    def call(self, function: str, *arguments: Any) -> Any:
        """Calls a function of the module. Arguments and results are JSON. Calls from several threads take turns."""
        with self._lock:
            return self._python.run(f"module.{function}(*arguments)", arguments=arguments)

    def close(self) -> None:
        self._python.kill()


@dataclass(frozen=True)
class Sides:
    """`plain` runs plain_process.py, and `connect` runs connect_process.py; it is None on Spark 3.5."""

    folder: Path
    live: Live
    plain: Process
    connect: Process | None
    thrift_port: int
    connect_port: int

    @contextlib.contextmanager
    def applications(self, master: str = MASTER, **settings: str) -> Iterator[str]:
        """A new Spark application on each side. Yields the name of the context, which also has `settings`."""
        self.plain.call("use_master", master)
        context = self.live.context(**{"launcher.spark.master": master}, **settings)
        yield context
        reply = self.live.ask("DELETE", f"/contexts/{context}")
        assert reply.status in (200, 202), str(reply)

    def start_thrift_server(self) -> str:
        """Starts Spark's own Thrift Server in the plain application, and returns its JDBC URL once it listens."""

        def connection_error() -> int:
            with socket.socket() as probe:
                return probe.connect_ex((LOOPBACK, self.thrift_port))

        self.plain.call("start_thrift_server")
        self.live.eventually(connection_error, lambda error: error == 0, PATIENCE)
        return f"jdbc:hive2://{LOOPBACK}:{self.thrift_port}/default"

    def start_connect_server(self) -> str:
        """Starts Spark's own Connect server in the plain application, and returns its address."""
        self.plain.call("start_connect_server")
        return f"sc://{LOOPBACK}:{self.connect_port}"

    def jdbc_url(self, context: str) -> str:
        address = self.live.cluster.url(self.live.ids[0]).removeprefix("http://")
        return f"jdbc:hive2://{address}/default;transportMode=http;httpPath=jdbc/{context}"

    def connect_address(self, context: str) -> str:
        return f"sc://{LOOPBACK}:{self.live.cluster.connect_ports[self.live.ids[0]]}/;context={context}"

    def driver(self, context: str) -> int:
        """The process ID of the context's driver."""
        return int(self.live.running(context, PATIENCE)["driver"]["pid"])

    def kill_driver(self, context: str) -> None:
        """Returns when another driver has taken over."""
        killed = self.driver(context)
        os.killpg(killed, signal.SIGKILL)
        self.live.eventually(lambda: self.driver(context), lambda driver: driver != killed, PATIENCE)


@contextlib.contextmanager
def started(folder: Path) -> Iterator[Sides]:
    """Both sides, with the uploads `statements` (Python) and `jvm`. They get numpy and pandas through PYTHONPATH."""
    java = find_java().command
    numeric = next(program("numeric").parents[1].glob("lib/*/site-packages"))
    os.environ.update(PYTHONPATH=f"{ROOT}{os.pathsep}{numeric}", AWS_EC2_METADATA_DISABLED="true")
    # Some examples call deprecated functions. The warnings contain file paths, which differ between the sides.
    os.environ["PYTHONWARNINGS"] = "ignore::FutureWarning"
    (jar_file := folder / "statements.jar").write_bytes(jar(java, (HERE / "Statements.java").read_text()))
    thrift_port, connect_port = free_ports(2)
    with contextlib.ExitStack() as stack:
        variables = _plain_variables(java, jar_file, folder, thrift_port, connect_port)
        plain = Process(sys.executable, "plain_process", folder / "plain", variables)
        stack.callback(plain.close)
        connect = None
        if HAS_CONNECT:
            connect = Process(
                program("connect"), "connect_process", folder / "connect", {"PYTHONPATH": str(ROOT)}
            )
            stack.callback(connect.close)
        live = Live(stack.enter_context(LocalCluster(plan(folder / "cluster"), prepare_database=upgrade_url)))
        live.upload((HERE / "statements.py").read_text(), name="statements")
        live.upload(jar_file.read_bytes(), "application/java-archive", "jvm")
        yield Sides(folder, live, plain, connect, thrift_port, connect_port)


@contextlib.contextmanager
def beside(live: Live, folder: Path) -> Iterator[Sides]:
    """Starts only plain Spark, beside a running cluster. These sides support SQL jobs and Python jobs."""
    variables = _plain_variables(find_java().command, folder, folder, 0, 0) | {"PYTHONPATH": str(ROOT)}
    with contextlib.closing(Process(sys.executable, "plain_process", folder / "plain", variables)) as plain:
        live.upload((HERE / "statements.py").read_text(), name="statements")
        yield Sides(folder, live, plain, None, 0, 0)


def plan(folder: Path) -> Plan:
    """The cluster that is compared with plain Spark."""
    port = free_row(2)
    settings = {
        "server": {"connect_port": port + 1},
        "driver": {"master": MASTER, "spark_conf": SPARK, "rehearsal_rounds": 2},
        "ha": {"standby": "cold"},
    }
    return Plan(folder, 1, port, settings)


def _plain_variables(
    java: Path, jar_file: Path, folder: Path, thrift_port: int, connect_port: int
) -> dict[str, str]:
    settings = {
        **SPARK,
        "spark.master": MASTER,
        "spark.driver.extraClassPath": jar_file,
        "spark.ui.enabled": "false",
        "spark.ui.showConsoleProgress": "false",
        "spark.local.dir": folder / "plain",
        "spark.connect.grpc.binding.address": LOOPBACK,
        "spark.connect.grpc.binding.port": connect_port,
    }
    options = [word for key, value in settings.items() for word in ("--conf", f"{key}={value}")]
    return {
        "JAVA_HOME": str(java.resolve().parents[1]),
        "PYSPARK_SUBMIT_ARGS": shlex.join([*options, "pyspark-shell"]),
        "PYSPARK_PYTHON": sys.executable,
        **{name: os.environ[name] for name in ("PYTHONPATH", "PYTHONWARNINGS") if name in os.environ},
        "PYTHONHASHSEED": "0",  # as spark-submit sets it
        "SPARK_LOCAL_IP": LOOPBACK,
        "HIVE_SERVER2_THRIFT_BIND_HOST": LOOPBACK,
        "HIVE_SERVER2_THRIFT_PORT": str(thrift_port),
    }
