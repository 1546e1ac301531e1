"""VACUUM erases a row of a streaming table with a view, whichever idle client has read it before."""

import json
import uuid
from contextlib import suppress
from importlib.metadata import version

import pytest

from tests.fakes.hive_client import HiveClient
from tests.fakes.spark_connect import Client
from tests.integration.job_kinds.asking import sql

QUERIES = (
    "select max(client) from visits",
    "select sum(hits) from visitors",
    "select count(*) from visits join visitors using (client) where id < (select max(id) from visits)",
)
DELETE = "delete from visits where id = 2"
JOB = """
def read(spark, env, config):
    return [len(env.named_objects.get("visits").rdd.collect()), spark.table("visitors").count()]
"""


class Visits:
    """The table `visits` and its view `visitors`. `secret` is the greatest value, which Parquet footers have uncompressed."""

    def __init__(self, live, context, folder):
        self.live, self.context, self.folder = live, context, folder
        self.secret = f"z{uuid.uuid4().hex}"

    def sql(self, text):
        reply = sql(self.live, self.context, text)
        assert "status" not in reply.json, str(reply)
        return reply.json["result"]["rows"]

    def ingest(self, number, client):
        (self.folder / f"{number}.json").write_text(json.dumps({"id": number, "client": client}) + "\n")
        self.live.eventually(lambda: self.sql("table visitors"), lambda rows: [client, 1] in rows)

    def copies(self):
        """The files of the store with the secret."""
        found = []
        for path in (self.live.cluster.layout.root / "checkpoints").rglob("*"):
            with suppress(FileNotFoundError):
                if path.is_file() and self.secret.encode() in path.read_bytes():
                    found.append(path)
        return found

    def check_erasure(self):
        assert self.copies()
        assert self.sql("vacuum visits") == [["visits", True, None]]
        assert self.copies() == []
        self.ingest(3, "b")
        assert self.sql("select client from visitors order by 1") == [["a"], ["b"]]


@pytest.fixture
def visits(live, context, tmp_path):
    visits = Visits(live, context, tmp_path)
    source = f"read_files('{tmp_path}', format => 'json', schema => 'id int, client string')"
    visits.sql(f"create streaming table visits as select * from stream {source}")
    visits.sql("create materialized view visitors as select client, count(*) hits from visits group by all")
    visits.ingest(1, "a")
    visits.ingest(2, visits.secret)
    yield visits
    visits.sql("drop materialized view visitors")
    visits.sql("drop streaming table visits")


@pytest.mark.sample
def test_vacuum_erases_a_row_that_queries_and_a_job_have_read(live, context, visits):
    for text in QUERIES * 3:
        visits.sql(text)
    code = live.upload(JOB)
    assert live.value(code, f"{code}:read", context) == [2, 2]
    visits.sql(DELETE)
    visits.check_erasure()


def test_vacuum_erases_a_row_that_failed_queries_have_read(live, context, visits):
    for column, status in (("missing", "VALIDATION FAILED"), ("raise_error(string(id))", "ERROR")):
        assert sql(live, context, f"select {column} from visits").json["status"] == status
    visits.sql(DELETE)
    visits.check_erasure()


@pytest.mark.parametrize("accelerate", ["true", "false"])
def test_an_idle_sql_session_keeps_no_erased_row(live, context, visits, accelerate):
    path = f"/contexts/{context}/sql-sessions"
    path += "/" + live.ask("POST", path).json["id"]
    for text in (*QUERIES, DELETE):
        reply = live.ask("POST", f"{path}?accelerate={accelerate}", json.dumps({"sql": text}))
        assert live.ended(reply.json["jobId"])["status"] == "FINISHED"
    visits.check_erasure()
    live.ask("DELETE", path)


async def test_an_idle_jdbc_connection_keeps_no_erased_row(live, context, visits):
    client = await HiveClient(f"{live.cluster.url(live.ids[0])}/jdbc/{context}").open()
    await client.listing("GetColumns", "default", "visits")
    for text in (*QUERIES * 3, DELETE):
        await client.rows(text)
    visits.check_erasure()


@pytest.mark.parametrize(("kind", "code"), [("sql", "{}"), ("pyspark", "spark.sql({!r}).count()")])
def test_an_idle_livy_session_keeps_no_erased_row(live, context, visits, kind, code):
    wanted = {"kind": kind, "conf": {"spark.jobserver.context": context}}
    session = live.ask("POST", "/sessions", json.dumps(wanted)).headers["Location"]
    for text in QUERIES:
        reply = live.ask("POST", f"{session}/statements", json.dumps({"code": code.format(text)}))
        output = live.eventually(lambda path=reply.headers["Location"]: live.get(path)["output"], bool)
        assert output["status"] == "ok"
    visits.sql(DELETE)
    visits.check_erasure()
    live.ask("DELETE", session)


@pytest.mark.skipif(version("pyspark").startswith("3."), reason="Spark Connect needs pyspark 4")
async def test_an_idle_connect_session_keeps_no_erased_row(live, context, visits):
    client = Client(min(live.cluster.connect_ports.values()), context=context)
    for text in QUERIES * 3:
        await client.run(text)
    visits.sql(DELETE)
    visits.check_erasure()


def test_a_restarted_stream_keeps_no_erased_row(live, context, visits):
    def running():
        return {one["jobId"] for one in live.get(f"/contexts/{context}/streams") if one["state"] == "RUNNING"}

    before = live.eventually(running, bool)
    visits.sql("refresh streaming table visits")
    live.eventually(running, lambda now: now - before)
    visits.sql(DELETE)
    visits.check_erasure()
