"""Single Kafka and Cassandra nodes on the loopback address.

Ivy, which PySpark includes, downloads their jars from Maven Central into the project's cache on first use (100 MB).
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import socket
import subprocess
import tempfile
import uuid
from collections.abc import Iterable, Iterator, Sequence
from importlib.metadata import version
from pathlib import Path

import yaml
from kafka import KafkaAdminClient, KafkaProducer

from jobserver.jars.locations import archive_cache, spark_jars
from jobserver.local.java import find_java
from jobserver.local.ports import LOOPBACK, free_ports
from jobserver.local.processes import Child, end_children, send, start, wait_until
from scripts.matrix import java_home

KAFKA = ("org.apache.kafka", "kafka_2.13", "4.1.0")
CASSANDRA = ("org.apache.cassandra", "cassandra-all", "5.0.5")
SCALA = "2.12" if version("pyspark").startswith("3.") else "2.13"
KAFKA_CONNECTOR = f"org.apache.spark:spark-sql-kafka-0-10_{SCALA}:{version('pyspark')}"
PASSWORD = "hunter22"
LOGIN = (
    f'org.apache.kafka.common.security.plain.PlainLoginModule required username="app" password="{PASSWORD}";'
)
TIMEOUT = 600.0
"""Seconds that a download or the start of a server may take."""
_LOGBACK = """<configuration><appender name="out" class="ch.qos.logback.core.ConsoleAppender">
<target>System.err</target><encoder><pattern>%p %m%n</pattern></encoder></appender>
<root level="WARN"><appender-ref ref="out"/></root></configuration>"""
_OPENED_FOR_CASSANDRA = {
    "java.base": "java.io java.nio java.lang java.lang.reflect java.math java.net java.util java.util.concurrent "
    "java.util.concurrent.atomic sun.nio.ch jdk.internal.misc jdk.internal.ref",
    "java.rmi": "sun.rmi.registry sun.rmi.server",
    "java.management": "com.sun.jmx.remote.security",
}


def jars(group: str, artifact: str, release: str) -> Path:
    """The folder with an artifact's jar and those of its dependencies. Raises CalledProcessError if the download fails."""
    folder = archive_cache(os.environ) / f"{artifact}-{release}"
    if not folder.exists():
        folder.parent.mkdir(parents=True, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=folder.parent) as work:
            command = [
                *_java("-cp", f"{spark_jars()}/*", "org.apache.ivy.Main", "-warn"),
                *("-cache", f"{work}/cache", "-dependency", group, artifact, release),
                *("-confs", "default", "-types", "jar", "bundle"),
                *("-retrieve", f"{work}/jars/[organisation]-[artifact]-[revision](-[classifier]).[ext]"),
            ]
            subprocess.run(command, check=True, timeout=TIMEOUT)
            Path(work, "jars").rename(folder)
    return folder


def _java(*arguments: str | Path) -> list[str | Path]:
    return [find_java().command, "-Xmx768m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", *arguments]


@contextlib.contextmanager
def _running(name: str, command: Sequence[str | Path], folder: Path, port: int) -> Iterator[Child]:
    """Starts a server, waits until it listens on `port`, and kills it on exit."""
    child = start(name, command, log=folder / "server.log", cwd=folder, env=os.environ)
    try:
        wait_until(lambda: not child.running or _accepts(port), TIMEOUT, poll=0.25)
        assert _accepts(port), f"{name} did not start: {child.last_words()}"
        yield child
    finally:
        end_children([child], grace=0)


@contextlib.contextmanager
def frozen(server: Kafka | Cassandra) -> Iterator[None]:
    """Suspends a server, so that it responds to nothing."""
    send(server.process.id, signal.SIGSTOP)
    try:
        yield
    finally:
        send(server.process.id, signal.SIGCONT)


def _accepts(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex((LOOPBACK, port)) == 0


class Kafka:
    """A running broker. `address` is its host and port. At `login_address`, it requires LOGIN."""

    def __init__(self, address: str, login_address: str, process: Child, producer: KafkaProducer) -> None:
        self.login_address = login_address
        self.address = address
        self.process = process
        self._producer = producer

    def create_topic(self, topic: str) -> None:
        """Creates a topic with two partitions."""
        with contextlib.closing(KafkaAdminClient(bootstrap_servers=self.address)) as admin:
            admin.create_topics({topic: {"num_partitions": 2}}, wait_for_metadata=True)

    def send(self, topic: str, messages: Iterable[object]) -> None:
        """Sends each message as JSON, and returns when the broker has acknowledged all of them."""
        for sent in [self._producer.send(topic, json.dumps(message).encode()) for message in messages]:
            sent.get(timeout=60)


@contextlib.contextmanager
def kafka(folder: Path) -> Iterator[Kafka]:
    """Runs a broker that keeps its files in `folder`."""
    port, *others = free_ports(3)
    address, login, controller = (f"{LOOPBACK}:{one}" for one in (port, *others))
    settings = {
        "process.roles": "broker,controller",
        "node.id": 1,
        "listeners": f"PLAINTEXT://{address},SASL_PLAINTEXT://{login},CONTROLLER://{controller}",
        "controller.listener.names": "CONTROLLER",
        "controller.quorum.voters": f"1@{controller}",
        "log.dirs": folder / "data",
        "offsets.topic.replication.factor": 1,
        **{f"transaction.state.log.{key}": 1 for key in ("replication.factor", "min.isr", "num.partitions")},
        "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SASL_PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
        "sasl.enabled.mechanisms": "PLAIN",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": LOGIN.replace("password", "user_app"),
    }
    (folder / "kafka.properties").write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    java = _java("-cp", f"{jars(*KAFKA)}/*")
    storage = ["kafka.tools.StorageTool", "format", "--cluster-id", f"{uuid.uuid4().hex[:21]}A", "--config"]
    subprocess.run([*java, *storage, "kafka.properties"], cwd=folder, check=True, capture_output=True)
    with (
        _running("Kafka", [*java, "kafka.Kafka", "kafka.properties"], folder, port) as process,
        contextlib.closing(KafkaProducer(bootstrap_servers=address)) as producer,
    ):
        yield Kafka(address, login, process, producer)


class Cassandra:
    """A running node. `port` is its port for CQL clients."""

    def __init__(self, port: int, process: Child, folder: Path) -> None:
        self.port = port
        self.process = process
        self._folder = folder

    def execute(self, script: str) -> list[str]:
        """Runs CQL statements, separated by semicolons, without Spark. Returns the rows as text, such as `Row[7, 100]`."""
        janino = [*spark_jars().glob("janino-*.jar"), *spark_jars().glob("commons-compiler-*.jar")]
        class_path = os.pathsep.join(map(str, [f"{jars(*CASSANDRA)}/*", *janino]))
        program = ["org.codehaus.janino.SimpleCompiler", Path(__file__).with_name("Cql.java"), "Cql"]
        command = _java(
            "-cp", class_path, "-Dlogback.configurationFile=logback.xml", *program, str(self.port), script
        )
        done = subprocess.run(
            command, cwd=self._folder, capture_output=True, text=True, timeout=TIMEOUT, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout.splitlines()


@contextlib.contextmanager
def cassandra(folder: Path) -> Iterator[Cassandra]:
    """Runs a node that keeps its files in `folder`. Cassandra 5.0 needs Java 17."""
    port, storage_port = free_ports(2)
    seeds = [{"seeds": f"{LOOPBACK}:{storage_port}"}]
    settings = {
        "num_tokens": 1,
        "partitioner": "org.apache.cassandra.dht.Murmur3Partitioner",
        "endpoint_snitch": "SimpleSnitch",
        "commitlog_sync": "periodic",
        "commitlog_sync_period": "10s",
        "listen_address": LOOPBACK,
        "rpc_address": LOOPBACK,
        "native_transport_port": port,
        "storage_port": storage_port,
        "seed_provider": [
            {"class_name": "org.apache.cassandra.locator.SimpleSeedProvider", "parameters": seeds}
        ],
    }
    (folder / "cassandra.yaml").write_text(yaml.safe_dump(settings))
    (folder / "logback.xml").write_text(_LOGBACK)
    library = jars(*CASSANDRA)
    command = _java(
        *("-cp", f"{library}/*", f"-javaagent:{next(library.glob('*-jamm-*.jar'))}"),
        *(
            f"--add-opens={module}/{package}=ALL-UNNAMED"
            for module, packages in _OPENED_FOR_CASSANDRA.items()
            for package in packages.split()
        ),
        "-Dlogback.configurationFile=logback.xml",
        f"-Dcassandra.config={(folder / 'cassandra.yaml').as_uri()}",
        "-Dcassandra-foreground=yes",
        "-Dcassandra.storagedir=data",
        "-Dcassandra.triggers_dir=.",
        "-Dcassandra.skip_wait_for_gossip_to_settle=0",
        "org.apache.cassandra.service.CassandraDaemon",
    )
    command[0] = java_home(17) / "bin" / "java"
    with _running("Cassandra", command, folder, port) as process:
        yield Cassandra(port, process, folder)
