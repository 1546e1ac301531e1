"""A program that uses a cluster through the client of the previous release, whose interpreter runs it.

`program.py COMMAND ARGUMENT…` calls one of `COMMANDS` in the current directory, and prints its result as JSON. The program keeps
its tokens and the IDs of its jobs and its session in `state.json`.
"""

import hashlib
import itertools
import json
import os
import sys
import threading
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import jobserver
from jobserver.client import Credentials, JobClient, Refused, Token, Work
from jobserver.client.core import PARQUET, UNSENT

URLS = os.environ["JOBSERVER_URL"].split()
USER = Credentials(os.environ["JOBSERVER_USER"], os.environ["JOBSERVER_PASSWORD"])
STATE = Path("state.json")
CONTEXT = "shop"
TIMEOUT = 180
PAUSE = 1.0
"""Seconds between the operations of each client, which leave the processor time that new drivers need."""
OBJECTS = ("orders", "pairs", "rates", "terms", "weights", "files", "bins", "sales")
SAVE = """
import random
{0}number = random.random()
def {0}scaled(x, factor=random.random()): return x * factor
{0}frame = spark.createDataFrame([(n, random.random()) for n in range(5)], "n long, x double").where("n > 1")
{0}frame.createOrReplaceTempView("{0}view")
"""
SHOW = "print({0}number, {0}scaled(2), {0}frame.collect(), spark.table('{0}view').collect())"

exchanges = []
"""The outcome of every HTTP request, including those that the client retries without telling its caller."""


class Client(JobClient):
    """Sends each request to the next server, as a load balancer would, and records its outcome."""

    def __init__(self, credentials):
        super().__init__(URLS, credentials=credentials, patience=TIMEOUT)

    def _exchange(self, step):
        response = super()._exchange(step)
        if response is None:
            exchanges.append(f"{step.method} {step.url}{step.path}: no response")
        elif response.status >= 400:
            exchanges.append(f"{step.method} {step.url}{step.path}: {response.status} {response.body[:300]}")
        elif response.status == UNSENT.status:
            exchanges.append("refused")
        else:
            exchanges.append("ok")
            self._talk._at = (self._talk._at + 1) % len(URLS)
        return response

    def send(self, method, path, body):
        """Sends a request for which the client has no method."""
        headers = {"Content-Type": "application/json", "Idempotency-Key": uuid.uuid4().hex}
        request = self._talk.request(method, path, json.dumps(body).encode(), headers, wait=TIMEOUT)
        return self._carry_out(request).json()

    def finished(self, main, **config):
        binary = "shop" if ":" in main else "stock"
        job = self.run(Work(main, [binary], context=CONTEXT, config=config), seconds=TIMEOUT)
        assert job.status == "FINISHED", job
        return job

    def query(self, name, **args):
        path = f"/jobs?query={name}&sync=true&timeout={TIMEOUT}"
        response = self.send("POST", path, {"args": args})
        assert "status" not in response, response
        return response["result"]["rows"]

    def statement(self, session, code):
        """Runs code in a Livy session and returns its output."""
        path = f"/sessions/{session}/statements"
        statement, deadline = self.send("POST", path, {"code": code}), time.monotonic() + TIMEOUT
        while statement["state"] in ("waiting", "running") and time.monotonic() < deadline:
            time.sleep(0.3)  # Livy has no request that waits for a statement
            statement = self.read(f"{path}/{statement['id']}")
        assert (statement["output"] or {}).get("status") == "ok", statement
        return statement["output"]["data"]["text/plain"].strip()


def create():
    """Uploads the code, and creates the context and the session. Returns the client's version."""
    client = Client(USER)
    client.upload(Path(__file__).with_name("shop.py"))
    client.upload("stock.jar")
    client.create_context(CONTEXT, {"max-jobs": 10})
    session = client.send(
        "POST", "/sessions", {"kind": "pyspark", "conf": {"spark.jobserver.context": CONTEXT}}
    )
    client.statement(session["id"], "counter = 0")
    STATE.write_text(json.dumps({"session": session["id"], "stored": {}}))
    return jobserver.__version__


def store(prefix):
    """Stores one of everything, under names with this prefix."""
    client, state = Client(USER), json.loads(STATE.read_text())
    jobs = [
        client.finished("shop:store", prefix=prefix, folder=str(Path("incoming").absolute())),
        client.finished("StoreStock", prefix=prefix),
        client.load("sales.csv", CONTEXT, f"{prefix}sales"),
        client.run(Work(sql=f"select * from {prefix}sales", context=CONTEXT, accept=PARQUET)),
        client.run(Work("shop:read", ["shop"], context=CONTEXT, config={"names": ["absent"]})),
    ]
    assert [job.status for job in jobs] == [*["FINISHED"] * 4, "ERROR"], jobs
    client.statement(state["session"], SAVE.format(prefix))
    sql = f"select sum(amount) from {prefix}orders where id < :below"
    client.send("PUT", f"/queries/{prefix}total", {"sql": sql, "args": {"below": 1}, "context": CONTEXT})
    client.send("PUT", f"/configs/{prefix}item", {"id": 7})
    valid, revoked = (
        client.create_token(prefix + name, ["jobs", "contexts"]) for name in ("valid", "revoked")
    )
    client.revoke_token(revoked["id"])
    state["stored"][prefix] = {
        "jobs": [job.id for job in jobs],
        "parquet": jobs[3].id,
        "token": valid["token"],
        "revoked": revoked["token"],
    }
    STATE.write_text(json.dumps(state))


def read(prefix):
    """Returns everything that `store` has stored, read with the token that it created."""
    state = json.loads(STATE.read_text())
    stored = state["stored"][prefix]
    client = Client(Token(stored["token"]))
    configured = Work("CountArticle", ["stock"], context=CONTEXT, parameters={"config": f"{prefix}item"})
    return {
        "objects": objects(*(prefix + name for name in OBJECTS)),
        "JVM objects": client.finished("ReadStock", prefix=prefix).value,
        "session": client.statement(state["session"], SHOW.format(prefix)),
        "query": [client.read(f"/queries/{prefix}total"), client.query(f"{prefix}total", below=10**6)],
        "configuration": client.run(configured).value,
        "jobs": [history(client, job) for job in stored["jobs"]],
        "Parquet result": hashlib.sha256(client.result(stored["parquet"], PARQUET)).hexdigest(),
        "revoked token": status_with(stored["revoked"]),
    }


def objects(*names):
    return Client(USER).finished("shop:read", names=names).value


def history(client, job):
    found = {part: client.read(f"/jobs/{job}{part}") for part in ("", "/history", "/config")}
    return {**found, "log": client.log(job).decode()}


def status_with(token):
    try:
        Client(Token(token)).jobs()
    except Refused as error:
        return error.status
    return 200


def load():
    """Runs four clients until standard input is closed, and checks each result. Prints a line for each operation."""
    state, stop, lock = json.loads(STATE.read_text()), threading.Event(), threading.Lock()
    token, session = Token(state["stored"][""]["token"]), state["session"]
    operations = {
        "Python job": (lambda client, n: client.finished("shop:enter", n=n).value, lambda n: n),
        "Scala job": (
            lambda client, n: client.finished("CountArticle", id=n % 1000).value,
            lambda n: n % 1000 * 10,
        ),
        "query": (
            lambda client, n: client.query("total", below=n),
            lambda n: [[sum(i * 7 % 1000 for i in range(n))]],
        ),
        "statement": (lambda client, n: client.statement(session, "counter += 1; print(counter)"), str),
    }

    def repeat(kind):
        client, (operation, expected) = Client(token), operations[kind]
        for n in itertools.count(1):
            began = time.monotonic()
            try:
                result = operation(client, n)
                error = None if result == expected(n) else f"returned {result!r} instead of {expected(n)!r}"
            except Exception as failure:  # noqa: BLE001 - the test reports every failure
                error = repr(failure)
            with lock:
                print(
                    json.dumps({"kind": kind, "seconds": time.monotonic() - began, "error": error}),
                    flush=True,
                )
            if stop.wait(PAUSE):
                return

    with ThreadPoolExecutor(len(operations)) as pool:
        running = pool.map(repeat, operations)
        sys.stdin.read()
        stop.set()
        list(running)
    return Counter(exchanges)


COMMANDS = {command.__name__: command for command in (create, store, read, objects, load)}

if __name__ == "__main__":
    print(json.dumps(COMMANDS[sys.argv[1]](*sys.argv[2:])))
