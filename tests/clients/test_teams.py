"""Two teams on real Spark, over Livy, JDBC, Spark Connect and a dashboard token. The shared cluster has teams only meanwhile."""

import json

import pyarrow as pa
import pytest
from grpclib.exceptions import GRPCError

from jobserver.protocols.connect import messages
from tests.clients.cluster import PATIENCE, login
from tests.clients.test_jdbc import hive_jdbc
from tests.fakes.hive_client import HiveClient, HiveError
from tests.fakes.spark_connect import ROWS, Client

TOTAL = "select sum(amount) as total from sales"
WRITE = "drop view global_temp.sales"
REFLECT = "select reflect('java.lang.Math', 'abs', -1)"


def on_all_servers(live, path, status, user="admin"):
    live.eventually(
        lambda: {live.ask("GET", path, server=server, headers=login(user)).status for server in live.ids},
        lambda found: found == {status},
    )


@pytest.fixture
def teams(live, shop):
    """The context `shop` belongs to ann's team. Bob is in another."""
    file = live.cluster.layout.root / "users.yaml"
    before = file.read_text()

    def write(text, status):
        (draft := file.with_suffix(".new")).write_text(text)
        draft.replace(file)
        on_all_servers(live, "/access/context", status)

    section = {"sales": {"members": ["ann"]}, "risk": {"members": ["bob"]}}
    write(json.dumps(json.loads(before) | {"teams": section}), 200)
    try:
        assert live.ask("PUT", f"/access/context/owner/{shop}?team=sales").status == 200
        on_all_servers(live, f"/contexts/{shop}", 403, "bob")
        yield
    finally:
        write(before, 400)


class User:
    """Each method returns the first value of a statement's result, or the text of the refusal."""

    def __init__(self, live, name):
        self.live, self.login = live, login(name)
        self.connect = Client(
            min(live.cluster.connect_ports.values()), authorization=self.login["Authorization"]
        )
        self.hive = self.session = None

    def ask(self, method, path, body=None):
        return self.live.ask(method, path, json.dumps(body) if body else "", headers=self.login)

    async def everywhere(self, sql):
        return [self.over_livy(sql), await self.over_jdbc(sql), await self.over_connect(sql)]

    def over_livy(self, sql):
        if self.session is None:
            reply = self.ask(
                "POST", "/sessions", {"kind": "sql", "conf": {"spark.jobserver.context": "shop"}}
            )
            if reply.status != 201:
                return str(reply)
            self.session = f"/sessions/{reply.json['id']}"
        reply = self.ask("POST", f"{self.session}/statements", {"code": sql})
        if reply.status != 201:
            return str(reply)
        path = reply.headers["Location"]
        done = self.live.eventually(lambda: self.ask("GET", path).json, lambda one: one["output"], PATIENCE)
        return done["output"]["data"]["application/json"]["data"][0][0]

    async def over_jdbc(self, sql):
        url = f"{self.live.cluster.url(self.live.ids[-1])}/jdbc/shop"
        try:
            self.hive = self.hive or await HiveClient(url, self.login).open()
            return (await self.hive.rows(sql))[0][0]
        except HiveError as error:
            return str(error)

    async def over_connect(self, sql):
        try:
            await self.connect.run(sql)
        except GRPCError as error:
            return error.message
        batch = [answer[ROWS] for answer in self.connect.answers if ROWS in answer][-1]
        return pa.ipc.open_stream(batch.data(2)).read_all()[0][0].as_py()

    async def close(self):
        assert self.ask("DELETE", self.session).status == 200
        await self.hive.call("CloseSession", {1: self.hive.session})
        await self.connect.call(messages.CLOSE, b"")


def lack(level, refusals):
    return all(f"belongs to team sales, and bob lacks the {level} grant" in str(text) for text in refusals)


async def test_another_team_gets_only_what_it_is_granted(live, teams):
    ann, bob = User(live, "ann"), User(live, "bob")
    grant = "/access/context/grants/shop?team=risk"
    assert await ann.everywhere(TOTAL) == [4500] * 3
    assert lack("run", found := await bob.everywhere(TOTAL)), found

    assert ann.ask("PUT", f"{grant}&level=run").status == 200
    on_all_servers(live, "/contexts/shop", 200, "bob")
    assert await bob.everywhere(TOTAL) == [4500] * 3
    assert lack("manage", found := await bob.everywhere(WRITE)), found

    assert ann.ask("DELETE", grant).status == 200
    on_all_servers(live, "/contexts/shop", 403, "bob")
    assert lack("run", found := await bob.everywhere(TOTAL)), found
    assert await ann.everywhere(TOTAL) == [4500] * 3
    await ann.close()
    await bob.close()

    query = {"sql": f"{TOTAL} where region = :region", "context": "shop"}
    assert ann.ask("PUT", "/queries/sales-total", query).status == 201
    token = bob.ask("POST", "/tokens/dashboard?permissions=queries:run:sales-*").json["token"]
    bob.login = {"Authorization": f"Bearer {token}"}
    run = ("POST", "/jobs?query=sales-total&sync=true&timeout=60", {"args": {"region": "north"}})
    assert bob.ask(*run).status == 403
    assert ann.ask("PUT", "/access/query/grants/sales-total?team=risk&level=run").status == 200
    job = bob.ask(*run).json
    assert job["result"]["rows"] == bob.ask("GET", f"/jobs/{job['jobId']}/result").json["rows"] == [[1000]]
    other = bob.ask("POST", "/jobs?context=shop", {"sql": TOTAL})
    assert (other.status, "jobs:start" in str(other)) == (403, True)
    assert ann.ask("DELETE", "/queries/sales-total").status == 200


async def test_a_query_grant_allows_only_queries_over_rest_and_jdbc(live, teams, thrift_port, tmp_path):
    ann, bob = User(live, "ann"), User(live, "bob")
    grant = "/access/context/grants/shop?team=risk"
    assert ann.ask("PUT", f"{grant}&level=query&tables=sales").status == 200
    on_all_servers(live, "/contexts/shop", 200, "bob")
    assert lack("run", found := [bob.over_livy(TOTAL), await bob.over_connect(TOTAL)]), found
    for server in live.ids:  # one of them forwards the job to the owner
        allowed, refused = (
            live.ask(
                "POST",
                "/jobs?context=shop&sync=true&timeout=60",
                json.dumps({"sql": sql}),
                server=server,
                headers=bob.login,
            )
            for sql in (TOTAL, REFLECT)
        )
        assert allowed.json["result"]["rows"] == [[4500]]
        assert (refused.status, "does not allow the function reflect" in str(refused)) == (400, True), refused
    address = f"jdbc:hive2://127.0.0.1:{thrift_port}/default?spark.jobserver.context=shop"
    with hive_jdbc(address, tmp_path, user="bob") as jdbc:
        assert jdbc("tables %") == "[[sales]]"
        assert jdbc(TOTAL) == "[[4500]]"
        assert "does not allow the function reflect" in jdbc(REFLECT)
    assert ann.ask("DELETE", grant).status == 200
