"""The Kafka recipe works as it is written, stores each message exactly once, and names what is wrong with its source."""

import contextlib
import itertools
import json
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from jobserver.local.ports import LOOPBACK, free_ports
from tests.integration.job_kinds.test_streaming_tables import EXAMPLES
from tests.lake.recipes import PATIENCE, recipe
from tests.sources import servers

CONTEXT = "shop"
KILLS = 4
"""More than the three attempts that a job without a stream gets."""
READ_AFTER_WARM_UP = """
from jobserver.driver.standby.stream_warm_up import load_kafka

def run(spark, env, config):
    load_kafka(spark.sparkContext)
    options = {"kafka.bootstrap.servers": config["brokers"], "subscribe": "warm"}
    return spark.read.format("kafka").options(**options).load().count()
"""


@pytest.fixture(scope="module")
def kafka(tmp_path_factory):
    with servers.kafka(tmp_path_factory.mktemp("kafka")) as broker:
        yield broker


def blocks(folder, kafka):
    """The recipe's settings, job, start commands and query."""
    connector = "org.apache.spark:spark-sql-kafka-0-10_2.13:4.3.0"
    return recipe("Kafka", folder, {"kafka1:9092": kafka.address, connector: servers.KAFKA_CONNECTOR})


def stored(lake):
    """The number of rows, the number of different IDs and the highest ID. None until the table exists."""
    body = json.dumps({"sql": "select count(*), count(distinct id), coalesce(max(id), 0) from orders"})
    reply = lake.ask("POST", f"/jobs?context={CONTEXT}&sync=true&timeout={PATIENCE}", body, timeout=PATIENCE)
    if "TABLE_OR_VIEW_NOT_FOUND" in reply.body.decode():
        return None
    assert "status" not in reply.json, str(reply)
    [counts] = reply.json["result"]["rows"]
    assert counts[0] == counts[1], "a message was stored twice"
    return counts


@contextlib.contextmanager
def arriving(kafka, ids, topic="orders"):
    """Sends an order with the next of `ids` every 20 ms."""
    stop = threading.Event()

    def send():
        while not stop.wait(0.02):
            kafka.send(topic, [{"id": next(ids), "amount": 1}])

    with ThreadPoolExecutor(1) as background:
        sending = background.submit(send)
        try:
            yield
        finally:
            stop.set()
        sending.result()


def test_the_connector_works_after_the_warm_up_of_a_standby_has_loaded_it(lake, kafka, tmp_path):
    kafka.create_topic("warm")
    kafka.send("warm", [1, 2])
    reply = lake.ask("POST", "/contexts/warm", blocks(tmp_path, kafka)[0].text, timeout=PATIENCE)
    assert reply.status == 200, str(reply)
    job = lake.start(lake.upload(READ_AFTER_WARM_UP), "job:run", "warm", {"brokers": kafka.address})
    assert lake.ended(job, PATIENCE)["result"] == 2


def test_each_message_is_stored_once_through_driver_kills_and_a_resubmission(lake, kafka, tmp_path):
    settings, code, start, query = blocks(tmp_path, kafka)
    kafka.create_topic("orders")
    kafka.send("orders", [{"id": 1, "amount": 20}, {"id": 2, "amount": 22}])
    reader = lake.reader(tmp_path)
    for step in settings, code, start:
        reader.follow(step)
    [job] = (one["jobId"] for one in lake.get(f"/jobs?context={CONTEXT}"))
    lake.eventually(lambda: stored(lake), lambda counts: counts == [2, 2, 2], PATIENCE)
    reader.follow(query)

    def grows():
        before = stored(lake)
        lake.eventually(lambda: stored(lake), lambda counts: counts > before, PATIENCE)

    def stop(job):
        assert lake.ask("DELETE", f"/jobs/{job}").status == 200
        assert lake.ended(job)["status"] == "KILLED"

    def resubmit():
        return lake.start("orders", "orders:ingest", CONTEXT, {"brokers": kafka.address, "topic": "orders"})

    ids = itertools.count(3)
    with arriving(kafka, ids):
        for _ in range(KILLS):
            lake.fail_over(CONTEXT)
            grows()
        assert lake.job(job)["status"] == "RUNNING"
        stop(job)
        job = resubmit()
        grows()
    last = next(ids) - 1
    lake.eventually(lambda: stored(lake), lambda counts: counts == [last] * 3, PATIENCE)

    with servers.frozen(kafka):
        [stream] = lake.eventually(
            lambda: lake.get(f"/contexts/{CONTEXT}/streams"), lambda found: found[0]["error"], PATIENCE
        )
        assert "kafka.common.errors.TimeoutException" in stream["error"]
        assert stored(lake) == [last] * 3
    kafka.send("orders", [{"id": (last := last + 1), "amount": 1}])
    lake.eventually(lambda: stored(lake), lambda counts: counts == [last] * 3, PATIENCE)

    # A kill rarely falls between storing a batch and Spark's record of it. Removing that record has the same effect.
    stop(job)
    [commits] = lake.cluster.layout.root.glob("**/streaming/*/commits")
    newest = max(int(file.name) for file in commits.iterdir() if file.name.isdigit())
    for name in f"{newest}", f".{newest}.crc":
        (commits / name).unlink(missing_ok=True)
    resubmit()
    kafka.send("orders", [{"id": last + 1, "amount": 1}])
    lake.eventually(lambda: stored(lake), lambda counts: counts == [last + 1] * 3, PATIENCE)
    assert (commits / str(newest)).exists(), "Spark has repeated the batch"


def test_a_wrong_source_is_named_and_stores_nothing(lake, kafka, tmp_path):
    lake.upload(blocks(tmp_path, kafka)[1].text, name="orders")
    reply = lake.ask("POST", f"/contexts/{CONTEXT}", blocks(tmp_path, kafka)[0].text, timeout=PATIENCE)
    assert reply.status == 200, str(reply)

    def error_of(brokers, topic):
        job = lake.ended(
            lake.start("orders", "orders:ingest", CONTEXT, {"brokers": brokers, "topic": topic}), PATIENCE
        )
        assert job["status"] == "ERROR"
        return job["result"]["message"]

    missing = error_of(kafka.address, "absent")
    assert missing.startswith(f"cannot read the topic absent from {kafka.address}")
    assert "UnknownTopicOrPartition" in missing

    nobody = f"{LOOPBACK}:{free_ports(1)[0]}"
    unreachable = error_of(nobody, "orders")
    assert unreachable.startswith(f"cannot read the topic orders from {nobody}")
    assert "Timed out waiting for a node" in unreachable
    assert stored(lake) is None

    kafka.create_topic("malformed")
    kafka.send("malformed", [{"id": 1, "amount": 1}, {"id": 2, "amount": "many"}])
    assert "MALFORMED_RECORD_IN_PARSING" in error_of(kafka.address, "malformed")
    assert stored(lake) == [0, 0, 0]


def test_a_streaming_table_stores_each_message_once_and_shows_no_password(lake, kafka, tmp_path):
    reply = lake.ask("POST", f"/contexts/{CONTEXT}", blocks(tmp_path, kafka)[0].text, timeout=PATIENCE)
    assert reply.status == 200, str(reply)

    def sql(text):
        path = f"/jobs?context={CONTEXT}&sync=true&timeout={PATIENCE}"
        return lake.ask("POST", path, json.dumps({"sql": text}), timeout=PATIENCE).body.decode()

    def create(topic, login, verb="CREATE"):
        options = f"'{kafka.address}', subscribe => '{topic}', {login}"
        return sql(
            EXAMPLES[-1].replace("'kafka1:9092', subscribe => 'orders'", options).replace("CREATE", verb)
        )

    kafka.create_topic("sales")
    kafka.send("sales", [{"id": 1, "amount": 20}])
    unused = """`kafka.sasl.jaas.config` => 'Module required username="app" password="hunter22";'"""
    assert f"Cannot read absent from Kafka at {kafka.address}" in create("absent", unused)
    # Kafka's error quotes the word that it cannot parse.
    broken = "`kafka.security.protocol` => 'SASL_PLAINTEXT', `kafka.sasl.jaas.config` => 'Module required password=a hunter22;'"
    refusal = create("sales", broken)
    assert "Cannot read sales" in refusal
    assert "hunter22" not in refusal

    assert "streaming" in create("sales", unused)
    ids = itertools.count(2)
    with arriving(kafka, ids, "sales"):
        lake.eventually(lambda: stored(lake), lambda counts: counts[0] > 1, PATIENCE)
        lake.fail_over(CONTEXT)
        before = stored(lake)
        lake.eventually(lambda: stored(lake), lambda counts: counts > before, PATIENCE)
        assert "streaming" in create("sales", unused.replace("app", "other"), "CREATE OR REFRESH")
    last = next(ids) - 1
    lake.eventually(lambda: stored(lake), lambda counts: counts == [last] * 3, PATIENCE)

    [stream] = lake.get(f"/contexts/{CONTEXT}/streams")
    paths = [
        f"/jobs?context={CONTEXT}",
        f"/jobs/{stream['jobId']}/config",
        f"/contexts/{CONTEXT}/objects/orders",
    ]
    described = sql("DESCRIBE STREAMING TABLE orders")
    assert "kafka.sasl.jaas.config" in described
    assert "hunter22" not in json.dumps([described, stream, *map(lake.get, paths)])
    assert b"hunter22" not in lake.ask("GET", f"/jobs/{stream['jobId']}/log").body
    logs = list(lake.cluster.layout.root.rglob("*.log"))
    assert any("driver" in str(file.relative_to(lake.cluster.layout.root)) for file in logs)
    assert [file for file in logs if b"hunter22" in file.read_bytes()] == []
