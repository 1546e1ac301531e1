"""The trial installation runs Python, Scala and JDBC work on executor pods, and is upgraded without interrupting it."""

from __future__ import annotations

import asyncio
import itertools
import json
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from jobserver.client import Work
from jobserver.local import certificates
from jobserver.local.java import find_java
from tests import sbom
from tests.fakes.hive_binary_client import BinaryClient
from tests.integration.harness.scala_jars import EXAMPLES, compiled
from tests.kubernetes.installation import RELEASE, USER, eventually, send_without_retries

CONTEXT = "work"
JOBS = """
import socket

def hosts(spark, env, config):
    return spark.sparkContext.range(4).map(lambda _: socket.gethostname()).distinct().collect()

def additions(spark, env, config):
    import added

    on_executor = spark.sparkContext.range(1).map(lambda _: __import__("added").TEXT).first()
    resource = spark._jvm.java.lang.ClassLoader.getSystemResourceAsStream("added.txt")
    return [added.TEXT, on_executor, bytes(resource.readAllBytes()).decode()]

def load(spark, env, config):
    return env.named_objects.update("sales", lambda: spark.range(1000)).count()

def stream(spark, env, config):
    env.named_objects.get_or_create("ticks", lambda: spark.createDataFrame([], "value long"))
    rows = spark.readStream.format("rate").load().select("value")
    rows.writeStream.trigger(processingTime="3 seconds").toTable("ticks").awaitTermination()
"""


def names(pods):
    return sorted(pod["metadata"]["name"] for pod in pods)


def identities(pods):
    return {pod["metadata"]["uid"] for pod in pods}


def value(client, **work):
    job = client.run(Work(context=CONTEXT, accelerate=False, **work), seconds=180)
    assert job.status == "FINISHED", job.error
    return job.value


class TestOneContext:
    @pytest.fixture(scope="class")
    @classmethod
    def client(cls, installation, tmp_path_factory):
        client, file = installation.client(), tmp_path_factory.mktemp("jobs") / "jobs.py"
        file.write_text(JOBS)
        client.upload(file)
        client.create_context(CONTEXT)
        try:
            assert value(client, main="jobs:load", binaries=["jobs"]) == 1000
            yield client
        finally:
            client.delete_context(CONTEXT)

    def test_python_tasks_run_in_an_executor_pod(self, installation, client):
        hosts = value(client, main="jobs:hosts", binaries=["jobs"])
        assert hosts == names(installation.pods("jobserver-executor"))

    def test_jobs_use_the_jars_and_packages_that_were_added_to_the_image(self, client):
        found = value(client, main="jobs:additions", binaries=["jobs"])
        assert found == ["from the wheel", "from the wheel", "from the jar"]

    def test_scala_jobs_share_a_named_rdd(self, client, tmp_path):
        jar = tmp_path / "orders.jar"
        jar.write_bytes(compiled(find_java().command, [(EXAMPLES / "Orders.scala").read_text()]))
        client.upload(jar)
        assert value(client, main="LoadOrders", binaries=["orders"], config={"rows": 1000}) == 1000
        total = value(client, main="CustomerTotal", binaries=["orders"], config={"customer": 7})
        assert total == {"orders": 10, "total": 10 * sum(range(7, 1000, 100))}

    async def test_a_jdbc_query_runs_in_an_executor_pod(self, installation, client):
        reader, writer = await asyncio.open_connection(installation.address, 10000)
        try:
            jdbc = await BinaryClient(reader, writer).log_in(USER, installation.password)
            await jdbc.open({"spark.jobserver.context": CONTEXT})
            host = "reflect('java.lang.System', 'getenv', 'SPARK_EXECUTOR_POD_NAME')"
            rows = await jdbc.rows(
                f"select pod, sum(id) from (select {host} pod, id from sales) group by pod"
            )
        finally:
            writer.transport.abort()
        assert rows == [(*names(installation.pods("jobserver-executor")), sum(range(1000)))]

    def test_an_upgrade_fails_no_request_and_restarts_no_job_or_driver(self, installation, client):
        url, password, done = installation.url, installation.password, threading.Event()

        def repeat(send):
            return [send(n) for n in itertools.takewhile(lambda _: not done.wait(0.02), itertools.count())]

        def query(number):
            body = {"sql": f"select count(*) from sales where id >= {number % 1000}"}
            job = send_without_retries(f"{url}/jobs?context={CONTEXT}&sync=true&timeout=60", password, body)
            assert job["result"]["rows"] == [[1000 - number % 1000]]
            return job["jobId"]

        def list_contexts(_):
            assert CONTEXT in send_without_retries(f"{url}/contexts", password)

        def batch():
            return sum(one["lastBatch"]["id"] for one in client.streams(CONTEXT) if one["lastBatch"])

        stream = client.submit(Work("jobs:stream", ["jobs"], context=CONTEXT))
        eventually(batch)
        servers, drivers = installation.pods("jobserver"), installation.pods("jobserver-driver")
        with ThreadPoolExecutor() as pool:
            queries, listings = pool.submit(repeat, query), pool.submit(repeat, list_contexts)
            try:
                installation.upgrade({"servers": {"annotations": {"upgraded-for": stream}}})
            finally:
                done.set()
        jobs = [stream, *queries.result()]
        print(f"{len(jobs) - 1} queries and {len(listings.result())} other requests ran during the upgrade.")
        last = batch()
        eventually(batch, lambda number: number > last)

        assert not identities(installation.pods("jobserver")) & identities(servers)
        assert identities(installation.pods("jobserver-driver")) == identities(drivers) != set()
        assert len(jobs) > 1
        assert max(move["attempt"] for job in jobs for move in client.read(f"/jobs/{job}/history")) == 1
        [[count, distinct, highest]] = value(
            client, sql="select count(*), count(distinct value), max(value) from ticks"
        )["rows"]
        assert count == distinct == highest + 1


def test_the_image_has_a_bill_of_materials_with_its_spark_and_java(installation):
    def read(name):
        return installation.kubectl("exec", "jobserver-0", "--", "cat", f"/opt/jobserver/{name}")

    bill = json.loads(read("sbom.cdx.json"))
    release = dict(line.split() for line in read("VERSION").splitlines())
    assert bill["metadata"]["component"]["version"] == release["jobserver"]
    assert sbom.versions(bill, "pypi")["pyspark"] == release["spark"]
    assert release["java"].startswith(sbom.versions(bill, "generic")["openjdk"])


def test_helm_test_passes_with_tls(installation, tmp_path):
    domain = f"{installation.namespace}.svc"
    files = certificates.make(tmp_path, [f"jobserver.{domain}", f"*.jobserver-peers.{domain}"])
    keys = {"tls.crt": files.cert, "tls.key": files.key, "ca.crt": files.ca}
    options = [f"--from-file={key}={file}" for key, file in keys.items()]
    installation.kubectl("create", "secret", "generic", "certificate", *options)
    try:
        # Servers with and without TLS cannot talk to each other, so all are replaced at once.
        installation.upgrade({"servers": {"replicas": 0}})
        installation.upgrade({"servers": {"replicas": 2}, "tls": {"secretName": "certificate"}})
        assert "499500" in installation.helm("test", RELEASE, "--logs")
    finally:
        installation.upgrade({"servers": {"replicas": 0}})
        installation.upgrade({"servers": {"replicas": 2}, "tls": {"secretName": ""}})
        installation.kubectl("delete", "secret", "certificate")
