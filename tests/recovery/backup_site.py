"""A cluster of one server, the commands that an operator runs on it, and the workload of the backup tests."""

import base64
import itertools
import json
import os
import shutil
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from jobserver.cli.db import upgrade_url
from jobserver.local import layout
from jobserver.local.java import find_java
from jobserver.local.ports import LOOPBACK, free_ports, free_row
from jobserver.local.up import LocalCluster, Plan, child_environment
from tests.integration.harness.live_cluster import Live

TIMEOUT = 240
USER, PASSWORD = "admin", "a made-up password"
SPARK = {"spark.sql.shuffle.partitions": "1", "spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1"}
CODE = """
import os, time

def evaluate(spark, env, config):
    return eval(config["code"], {"spark": spark, "env": env})

def create(spark, env, config):
    env.named_objects.get_or_create(config["name"], lambda: spark.sql(config["query"]))

def follow(spark, env, config):
    rows = spark.readStream.csv(config["folder"], schema="id long").dropDuplicates()
    rows.writeStream.trigger(processingTime="1 second").toTable("streamed").awaitTermination()

def append_and_wait(spark, env, config):
    env.named_objects.append("events", spark.sql("select 1L as id"))
    wait(spark, env, config)

def wait(spark, env, config):
    open(config["gate"] + ".reached", "w").close()
    while not os.path.exists(config["gate"]):
        time.sleep(0.2)
"""


class Site(Live):
    """`sections` are the server's settings. The cluster runs inside a `with` block; commands also work outside it."""

    def __init__(self, folder, *, mysql=False, **sections):
        conf, limit = SPARK | sections.get("driver", {}).get("spark_conf", {}), f"{TIMEOUT}s"
        base = sections | {
            "contexts": {"creation_timeout": limit},
            "driver": {"spark_conf": conf, "start_timeout": limit},
            "ha": {"standby": "cold", "takeover_timeout": limit},
            "memory": {"budget": "32GiB"},
        }
        plan = Plan(folder, 1, free_row(1), base, mysql=mysql)
        super().__init__(LocalCluster(plan, prepare_database=upgrade_url))
        self.folder, self.environment = folder, child_environment(os.environ)
        files, stopped = self.cluster.layout, f"{LOOPBACK}:{free_ports(1)[0]}"
        values = layout.server_values(base, files, "s1", plan.port, stopped, find_java().command)
        folder.mkdir()
        layout.ensure_secret(files)
        layout.write_settings(files, "s1", values)

    def __enter__(self):
        self.cluster.start()
        return self

    def __exit__(self, *_):
        self.cluster.stop()

    def destroy(self):
        """Deletes the stopped cluster. Returns the file to which it has moved the secret, which an operator keeps separately."""
        secret = self.cluster.layout.secret.rename(self.folder.with_suffix(".secret"))
        shutil.rmtree(self.folder)
        return secret

    def command(self, *words, exit_code=0):
        config = self.cluster.layout.settings_file("s1")
        command = [sys.executable, "-m", "jobserver.cli.main", *words, "--config", config]
        done = subprocess.run(
            command, env=self.environment, cwd=self.folder, capture_output=True, text=True, check=False
        )
        print("jobserver", *words, "\n", done.stderr, done.stdout)
        assert done.returncode == exit_code, done.stdout + done.stderr
        return done

    def backup(self, *words):
        return json.loads(self.command("backup", *words, "--json").stdout)

    def ask(self, method, path, body=b"", *, headers=None, timeout=TIMEOUT + 10, **options):
        login = {"Authorization": "Basic " + base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()}
        return super().ask(method, path, body, headers=login | (headers or {}), timeout=timeout, **options)

    def send(self, method, path, body=None):
        text = "" if body is None else json.dumps(body)
        response = self.ask(method, path, text, headers={"Content-Type": "application/json"})
        assert response.status in (200, 201, 202), str(response)
        return response.json

    def until(self, condition):
        return self.eventually(condition, bool, TIMEOUT)

    def sql(self, text, context="shop"):
        response = self.send("POST", f"/jobs?context={context}&sync=true&timeout={TIMEOUT}", {"sql": text})
        assert "status" not in response, response
        return response

    def rows(self, text, context="shop"):
        return self.sql(text, context)["result"]["rows"]

    def column(self, table, context="shop"):
        return sorted(row[0] for row in self.rows(f"select id from {table}", context))

    def evaluate(self, code):
        return self.value("code", "code:evaluate", "shop", {"code": code}, timeout=TIMEOUT)

    def create_frame(self, name, query="select 0L as id", context="shop"):
        self.value("code", "code:create", context, {"name": name, "query": query}, timeout=TIMEOUT)

    def start_waiting(self, function, context, gate):
        """Returns the ID of a job that has done its work, and ends when the file `gate` exists."""
        job = self.start("code", f"code:{function}", context, {"gate": str(gate)}, timeout=TIMEOUT)
        self.until(gate.with_suffix(".reached").exists)
        return job

    def delete(self, context):
        self.send("DELETE", f"/contexts/{context}")
        self.until(lambda: self.get(f"/contexts/{context}")["state"] == "FINISHED")


class Feed:
    """The input of a stream that removes duplicates. Each file has one new ID, and repeats ID 0 to test the state."""

    def __init__(self, folder):
        self.folder, self.last = folder, 0
        folder.mkdir()

    def start(self, site, context="shop"):
        site.create_frame("streamed", "select 0L as id limit 0", context)
        return site.start("code", "code:follow", context, {"folder": str(self.folder)}, timeout=TIMEOUT)

    def add(self):
        self.last += 1
        (self.folder / "_next").write_text(f"0\n{self.last}\n")
        (self.folder / "_next").rename(self.folder / f"{self.last}.csv")

    def check(self, site, job, context="shop"):
        """Adds a file, and asserts that the stream has then stored every ID exactly once."""

        def has_caught_up():
            assert (state := site.job(job))["status"] != "ERROR", state
            return site.get(f"/contexts/{context}/objects/streamed")["rows"] > self.last

        self.add()
        site.running(context, TIMEOUT)
        site.until(has_caught_up)
        assert site.column("streamed", context) == list(range(self.last + 1))


@contextmanager
def repeating(*steps):
    """Calls each step with 1, 2, 3 and so on, in its own thread and without a pause. Yields a list of results for each."""
    stopped, results = threading.Event(), [[] for _ in steps]

    def repeat(step, found):
        for number in itertools.count(1):
            if stopped.is_set():
                return
            found.append(step(number))

    with ThreadPoolExecutor(len(steps)) as pool:
        running = [pool.submit(repeat, *pair) for pair in zip(steps, results, strict=True)]
        try:
            yield results
        finally:
            stopped.set()
            for one in running:
                one.result()
