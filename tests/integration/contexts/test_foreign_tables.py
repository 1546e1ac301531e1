"""One context reads the tables of another: Ann's context `shop` has them, and Bob's context `bank` is the reader.

A context with a proxy user reads through the servers, as one in another domain does. tests/isolation has real domains.
"""

import asyncio
import json
import os
from base64 import urlsafe_b64encode
from contextlib import contextmanager
from importlib.metadata import version

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from grpclib.exceptions import GRPCError

from jobserver.model.access.users import PasswordHash
from jobserver.protocols.connect import messages
from scripts.matrix import java_home
from tests.fakes.hive_client import HiveClient
from tests.fakes.spark_connect import ROWS, Client, nested
from tests.isolation.cluster import PASSWORD, As

pytestmark = [pytest.mark.spark, pytest.mark.sample, pytest.mark.spark35]

IS_SPARK_4 = not version("pyspark").startswith("3.")
DAYS = 300
"""So many files need an index with two pages."""
ONE_DAY = "select count(*), sum(id) from shop.sales.events where day = 280"
COLUMNS = "c char(4), d decimal(9, 2), t timestamp, s struct<a: array<int>, m: map<string, date>>"
VALUES = "'ab', 1.5, timestamp'9999-01-02 03:04:05', struct(array(1, null), map('k', date'0001-01-01'))"
if IS_SPARK_4:
    COLUMNS, VALUES = (
        f"{COLUMNS}, u string collate utf8_lcase, v variant",
        f"{VALUES}, 'Ab', parse_json('[1]')",
    )
TYPED = "select c, d, string(t), string(s), late from {} where c = 'ab'" + (
    " and u = 'AB' and to_json(v) = '[1]'" if IS_SPARK_4 else ""
)
JOBS = """
def outcome(work):
    try:
        return work()
    except Exception as error:
        return str(error)

def queries(spark, env, config):
    return [outcome(lambda: [list(map(str, row)) for row in spark.sql(text).collect()]) for text in config["texts"]]

def files(spark, env, config):
    scan = spark.sql(config["text"])._jdf.queryExecution().sparkPlan().collectLeaves().head()
    tasks = scan.batch().planInputPartitions()
    return sorted({file.toPath().toString() for task in tasks for file in task.files()})

def served(spark, env, config):
    plans = spark.sql(config["text"])._jdf.queryExecution()
    rows = plans.sparkPlan().collectLeaves().head().scan()
    return [queries(spark, env, config), files(spark, env, config), plans.toString() + rows.description()]

def keep(spark, env, config):
    spark.table("shop.default.orders").createOrReplaceGlobalTempView("kept")

def name(spark, env, config):
    build = lambda: spark.table("shop.default.orders")
    return outcome(lambda: env.named_objects.update(config["name"], build, **config["options"]).count())

def collected(spark, env, config):
    rows = spark.table("shop.default.orders").collect()
    return outcome(lambda: env.named_objects.update("new", lambda: spark.range(len(rows)), strategy="recipe").count())

def defaults(spark, env, config):
    spark.conf.set("spark.sql.parser.escapedStringLiterals", "true")
    spark.conf.set("spark.sql.session.timeZone", "Asia/Tokyo")
    return list(spark.sql("select path, unix_seconds(since), unix_seconds(made) from shop.default.typed").first())

def uncached(spark, env, config):
    held = lambda: set(spark.sparkContext._jsc.getPersistentRDDs().keys())
    spark.sql("create table cycled as select 1 as id")
    before = held()
    spark.sql("cache table bank.default.cycled")
    own = held() - before
    spark.sql("insert into cycled values (2)")
    spark.sql("uncache table bank.default.cycled")
    return len(own), len(own & held())

def fetched(spark, env, config):
    hadoop = spark._jvm.org.apache.hadoop
    conf, path = hadoop.conf.Configuration(False), hadoop.fs.Path("jobserver-table:/ctx/objects/t/1-1/file/1")
    conf.set("fs.jobserver-table.impl", "jobserver.ServedFile$Files")
    conf.set("fs.jobserver-table.impl.disable.cache", "true")
    conf.set("jobserver.table.token", config["endpoint"])
    return outcome(lambda: path.getFileSystem(conf).open(path).read())

def versions(spark, env, config):
    spark.sql("create table changing as select 1 as id, 2 as gone")
    old = spark.table("bank.default.changing")
    spark.sql("insert into changing values (3, 4)")
    counts = old.union(spark.table("bank.default.changing")).groupBy("id").count().orderBy("id").collect()
    spark.sql("alter table changing drop column gone")
    return [list(row) for row in counts], outcome(old.collect)

def exists(spark, env, config):
    return [spark.catalog.tableExists(f"shop.default.{name}") for name in ("orders", "absent")]

def stream(spark, env, config):
    return outcome(lambda: spark.readStream.table("shop.default.orders").columns)

def cached(spark, env, config):
    frame = spark.table("shop.default.orders").cache()
    return frame.count(), "InMemoryTableScan" in frame.where("id > 0")._jdf.queryExecution().toString()
"""


def users_file():
    password = str(PasswordHash.of(PASSWORD, os.urandom(16)))
    member = {"password": password, "permissions": ["jobs", "contexts", "binaries", "cluster:read"]}
    return {
        "users": {"admin": {"password": password, "permissions": ["*"]}}
        | dict.fromkeys(("ann", "bob", "cy"), member),
        "teams": {
            "sales": {"members": ["ann"]},
            "risk": {"members": ["bob", "admin"]},
            "guests": {"members": ["cy"]},
        },
    }


@pytest.fixture(scope="module")
def cluster(start_cluster, row_of_ports, tmp_path_factory):
    folder = tmp_path_factory.mktemp("foreign")
    (folder / "users.yaml").write_text(json.dumps(users_file()))
    access = {"users_file": str(folder / "users.yaml"), "proxy_users": "named"}
    server = {"connect_port": row_of_ports(12) + 10}
    with start_cluster(
        folder / "cluster",
        1,
        access=access,
        server=server,
        ha={"standby": "cold"},
        driver={"warm_drivers": 0, "java": str(java_home(17) / "bin" / "java")},  # for the proxy user
    ) as running:
        yield running


@pytest.fixture(scope="module")
def ann(cluster):
    user = As(cluster, "ann")
    user.context("shop")
    for text in (
        "create schema sales",
        f"create table sales.events partitioned by (day) as select id, int(id % {DAYS}) as day from range(0, {2 * DAYS}, 1, 1)",
        "create table orders as select id, concat('secret-', id % 2) as name from range(4)",
        "create table private as select 1 as id",
        "create materialized view sizes as select count(*) as n from orders group by name",
        f"create table typed ({COLUMNS}, made timestamp default timestamp'2020-01-01 00:00:00Z')",
        f"insert into typed values ({VALUES}, timestamp_seconds(5))",
        r"alter table typed add columns (late int default 7, path string default 'a\\b\'', "
        "since timestamp default timestamp'1970-01-01 00:01:00Z')",
    ):
        user.sql_rows("shop", text)
    grant(user, "shop", "risk", "sales.*,orders,sizes,typed,absent")
    return user


@pytest.fixture(scope="module")
def bob(cluster, ann):
    user = As(cluster, "bob")
    user.context("bank")
    user.sql_rows("bank", "create table orders as select id from range(100, 102)")
    return user


@pytest.fixture(scope="module")
def jobs(bob):
    return bob.upload(JOBS)


def grant(owner, context, team, tables=None, level="query"):
    path = f"/access/context/grants/{context}?team={team}&level={level}" + (
        f"&tables={tables}" if tables else ""
    )
    assert owner.ask("PUT", path).status == 200


def failure(user, text, context="bank", **more):
    reply = user.ask(
        "POST", f"/jobs?context={context}&sync=true&timeout=80", json.dumps({"sql": text}), **more
    )
    assert reply.json.get("status") not in (None, "FINISHED"), str(reply)
    return reply.body.decode()


def add_order(ann):
    """Returns the new number of orders."""
    ann.sql_rows("shop", "insert into orders select max(id) + 1, 'secret-0' from orders")
    return ann.sql_rows("shop", "select count(*) from orders")


def event_files(ann):
    store = ann.cluster.layout.root / "checkpoints"
    return sorted(store.glob(f"**/{ann.seen('shop')['id']}/objects/*events/*/*.parquet"))


@contextmanager
def without(files):
    for file in files:
        file.rename(file.with_suffix(".away"))
    try:
        yield
    finally:
        for file in files:
            file.with_suffix(".away").rename(file)


def test_the_rows_are_those_of_the_owning_context(ann, bob):
    for text, table in (("select * from {} order by 1", "sizes"), (TYPED, "typed")):
        own = ann.sql_rows("shop", text.format(table))
        assert own
        assert bob.sql_rows("bank", text.format(f"shop.default.{table}")) == own
    bob.sql_rows("bank", "refresh table shop.default.orders")
    described = bob.sql_rows("bank", "describe `shop`.Default.ORDERS")
    assert [row[:2] for row in described] == [["id", "bigint"], ["name", "string"]]


def test_a_default_does_not_depend_on_the_readers_settings(bob, jobs):
    assert bob.value(jobs, "job:defaults", "bank") == ["a\\b'", 60, 5]


def test_one_day_reads_only_its_file(ann, bob, jobs):
    files = event_files(ann)
    (planned,) = bob.value(jobs, "job:files", "bank", {"text": ONE_DAY})
    (needed,) = (file for file in files if planned.endswith(file.name))
    assert (len(files), set(pq.read_table(needed)["day"].to_pylist())) == (DAYS, {280})
    with without([file for file in files if file != needed]):
        assert bob.sql_rows("bank", ONE_DAY) == [[2, 860]]


def test_a_repeated_query_sees_every_acknowledged_write(ann, bob):
    bob.sql_rows(
        "bank", "create view both as select id from orders union all select id from shop.default.orders"
    )
    joined = "select count(*) from shop.default.orders join shop.default.orders b using (id), orders o where o.id = 100"
    for _ in range(3):
        count = add_order(ann)
        assert bob.sql_rows("bank", joined) == count
        assert bob.sql_rows("bank", "select count(*) - 2 from both") == count
    assert bob.sql_rows("bank", "select sum(n) from shop.default.sizes") == count


def test_statements_copy_its_rows(ann, bob):
    bob.sql_rows("bank", "create table copied as select * from shop.default.orders where id = 0")
    bob.sql_rows("bank", "insert into copied select * from shop.default.orders where id = 1")
    bob.sql_rows(
        "bank",
        "merge into copied c using shop.default.orders o on c.id = o.id "
        "when matched then update set * when not matched then insert *",
    )
    assert bob.sql_rows("bank", "select * from copied order by id") == ann.sql_rows(
        "shop", "select * from orders order by id"
    )


def test_a_materialized_view_is_a_snapshot(ann, bob):
    created = bob.sql_rows(
        "bank", "create materialized view total as select count(*) n from shop.default.orders"
    )
    assert "snapshot" in str(created)
    assert "shop.default.orders of another context" in str(
        bob.sql_rows("bank", "describe materialized view total")
    )
    before, after = bob.sql_rows("bank", "select * from total"), add_order(ann)
    assert bob.sql_rows("bank", "select * from total") == before != after
    bob.sql_rows("bank", "refresh materialized view total")
    assert bob.sql_rows("bank", "select * from total") == after


def test_a_scheduled_refresh_has_the_grants_of_the_contexts_team(ann, bob):
    bob.sql_rows(
        "bank",
        "create materialized view due schedule every 1 second as select count(*) n from shop.default.orders",
    )
    count = add_order(ann)
    bob.eventually(lambda: bob.sql_rows("bank", "select * from due"), lambda rows: rows == count, 30)
    bob.sql_rows("bank", "drop materialized view due")


@pytest.mark.parametrize(
    "text",
    [
        "insert into {} values (1, 'a')",
        "delete from {}",
        "update {} o set id = 1",
        "merge into {} t using orders s on t.id = s.id when matched then delete",
        "truncate table {}",
        "alter table {} add columns (x int)",
        "drop table if exists {}",
        "create table {}_2 (id int)",
        "create or replace view {} as select 1",
    ],
)
def test_a_change_is_refused(bob, text):
    assert "Run this statement in the context shop" in failure(bob, text.format("shop.default.orders"))


def test_a_name_below_a_local_table_is_left_to_spark(cluster, bob):
    bob.sql_rows("bank", "create schema shop")
    bob.sql_rows("bank", "create table shop.local (id int)")
    assert "Run this statement" not in failure(bob, "insert into shop.local.branch_audit values (1)")
    grant(bob, "bank", "guests", "spark_catalog.db.t.snapshots")
    assert "REQUIRES_SINGLE_PART_NAMESPACE" in failure(As(cluster, "cy"), "select * from db.t.snapshots")
    bob.sql_rows("bank", "drop schema shop cascade")


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ("select * from nowhere.default.orders", ["REQUIRES_SINGLE_PART_NAMESPACE", "no context nowhere"]),
        ("drop table nowhere.default.orders", ["REQUIRES_SINGLE_PART_NAMESPACE"]),
        ("select * from shop.default.absent", ["TABLE_OR_VIEW_NOT_FOUND", "absent"]),
        ("select * from shop.orders", ["TABLE_OR_VIEW_NOT_FOUND"]),
        ("select * from shop.default.private", ["grant of bob does not cover default.private"]),
        ("select * from shop.default.orders version as of 1", ["only its current version"]),
    ],
)
def test_an_error_names_its_cause(bob, text, parts):
    error = failure(bob, text)
    assert all(part in error for part in parts), error


def test_python_jobs(ann, bob, jobs):
    [[count]] = ann.sql_rows("shop", "select count(*) from orders")
    assert bob.value(jobs, "job:exists", "bank") == [True, False]
    assert bob.value(jobs, "job:cached", "bank") == [count, True]
    assert "supports only batch reads" in bob.value(jobs, "job:stream", "bank")
    assert bob.value(jobs, "job:name", "bank", {"name": "named", "options": {}}) == count
    for options in ({"strategy": "none"}, {"strategy": "recipe"}, {"durability": "async"}):
        assert "use strategy 'materialize'" in bob.value(
            jobs, "job:name", "bank", {"name": "new", "options": options}
        )
    assert "a rebuild from the recipe cannot" in bob.value(jobs, "job:collected", "bank")
    add_order(ann)
    assert bob.sql_rows("bank", "select count(*) from named") == [[count]]


def test_the_cache_of_an_earlier_version_is_freed(bob, jobs):
    assert bob.value(jobs, "job:uncached", "bank") == [1, 0]


async def test_an_executor_skips_an_old_server_and_waits_for_a_busy_one(bob, jobs):
    responses = [(404, "{}"), (503, ""), (404, "{}"), (206, "A"), (403, "<Error><Message>revoked</Message>")]
    asked = []

    async def respond(request):
        asked.append(request.url.port)
        status, text = responses.pop(0)
        return web.Response(status=status, text=text)

    async def fetch(*servers):
        endpoint = {"urls": [str(each.make_url("/t")) for each in servers], "token": "t", "certificates": ""}
        config = {"endpoint": json.dumps(endpoint)}
        return await asyncio.to_thread(bob.value, jobs, "job:fetched", "bank", config)

    async with RawTestServer(respond) as old, RawTestServer(respond) as busy:
        assert await fetch(old, busy) == ord("A")
        assert "refused a file of another context: revoked" in await fetch(old, old, busy)
        assert asked == [old.port, busy.port, old.port, busy.port, busy.port]


def test_a_query_reads_one_version_through_dataframes_of_different_ages(bob, jobs):
    counts, error = bob.value(jobs, "job:versions", "bank")
    assert counts == [[1, 2], [3, 2]]
    assert "bank.default.changing got other columns" in error


def test_a_kept_dataframe_reads_the_current_rows_with_its_readers_grants(cluster, ann, bob, jobs):
    bob.value(jobs, "job:keep", "bank")
    count, text = add_order(ann), "select count(*) from global_temp.kept"
    assert bob.sql_rows("bank", text) == count
    bob.sql_rows("bank", "cache table shop.default.orders")
    grant(bob, "bank", "guests", level="run")
    for query in (text, "select * from shop.default.orders", "select * from both"):
        assert "cy lacks" in failure(As(cluster, "cy"), query)


def test_the_level_query_needs_a_grant_in_both_contexts(cluster, ann, bob):
    cy, text = As(cluster, "cy"), "select count(*) from shop.default.typed"
    grant(bob, "bank", "guests", "shop.default.typed")
    assert "cy lacks" in failure(cy, text)
    grant(ann, "shop", "guests", "typed,orders")
    assert cy.sql_rows("bank", text) == [[1]]
    assert "shop.default.orders, which is not granted" in failure(cy, "select * from shop.default.orders")
    assert ann.ask("DELETE", "/access/context/grants/shop?team=guests").status == 200
    assert "cy lacks" in failure(cy, text)


def test_an_administrators_restricted_token_gains_no_rights(cluster, bob):
    admin, text = As(cluster), "select * from shop.default.private"
    assert admin.sql_rows("bank", text) == [[1]]
    made = admin.ask("POST", "/tokens/jobs?permissions=jobs")
    assert made.status < 300, str(made)
    assert "grant of admin does not cover" in failure(
        admin, text, headers={"Authorization": f"Bearer {made.json['token']}"}
    )


async def test_jdbc_and_livy_sessions(cluster, ann, bob):
    session = await HiveClient(f"{cluster.url('s1')}/jdbc/bank", bob.login).open()
    await session.rows("create temporary view few as select id from shop.default.orders")
    for _ in range(2):
        count = add_order(ann)
        assert [list(row) for row in await session.rows("select count(*) from few")] == count
    await session.rows("insert into copied select * from shop.default.orders")
    await session.call("CloseSession", {1: session.session})

    as_json = {"Content-Type": "application/json"}
    opening = {"kind": "pyspark", "conf": {"spark.jobserver.context": "bank"}}
    path = "/sessions/{id}".format(**bob.ask("POST", "/sessions", json.dumps(opening), headers=as_json).json)

    def cell(code):
        number = bob.ask("POST", f"{path}/statements", json.dumps({"code": code}), headers=as_json).json["id"]
        output = bob.eventually(lambda: bob.get(f"{path}/statements/{number}")["output"], bool)
        assert output["status"] == "ok", output
        return output["data"]["text/plain"]

    cell("orders = spark.table('shop.default.orders')")
    assert add_order(ann) == [[int(cell("orders.count()"))]]
    assert bob.ask("DELETE", path).status == 200


@pytest.mark.skipif(not IS_SPARK_4, reason="Spark Connect needs pyspark 4")
async def test_spark_connect(cluster, ann, bob):
    client = Client(cluster.connect_ports["s1"], context="bank", authorization=bob.login["Authorization"])
    table = nested(4, 1, 1, 2, 1, 1, value="shop.default.orders")  # the request for `spark.table(…).schema`
    assert b"name" in bytes((await client.call(messages.ANALYZE, table))[0])
    with pytest.raises(GRPCError, match="Only a running job can read"):  # `DataFrame.cache`
        await client.call(messages.ANALYZE, nested(14, 1, 2, 1, 1, value="shop.default.orders"))
    await client.run("cache table shop.default.orders")
    await client.run("create temp view few as select id from shop.default.orders")
    count = add_order(ann)
    await client.run("select count(*) as n from few")
    batch = [answer[ROWS] for answer in client.answers if ROWS in answer][-1]
    assert [pa.ipc.open_stream(batch.data(2)).read_all()["n"].to_pylist()] == count
    await client.call(messages.CLOSE, b"")


def test_an_ad_hoc_context_reads_through_the_servers_while_the_owning_one_sleeps(ann, bob, jobs):
    texts = [
        "select * from {}sizes order by 1",
        TYPED.format("{}typed"),
        "select count(*), sum(id) from {}orders",
    ]
    own = ann.value(ann.upload(JOBS), "job:queries", "shop", {"texts": [text.format("") for text in texts]})
    assert ann.ask("PATCH", "/contexts/shop?idle-timeout=1s").status == 200
    ann.eventually(lambda: ann.get("/contexts/shop").get("asleep"), bool)

    config = {"text": ONE_DAY, "texts": [ONE_DAY, *(text.format("shop.default.") for text in texts)]}
    rows, files, plans = bob.value(
        jobs, "job:served", None, config, timeout=200, **{"spark.proxy.user": "bob"}
    )
    assert rows == [[["2", "860"]], *own]
    assert [file.partition(":")[0] for file in files] == ["jobserver-table"]
    token = urlsafe_b64encode(b'["shop","')  # how each token for this context begins
    assert token not in plans.encode()
    logs = [
        file
        for file in ann.cluster.layout.root.rglob("*")
        if file.name in ("stderr", "jvm.log", "server.log")
    ]
    assert logs
    assert not [file for file in logs if token in file.read_bytes()]
    assert bob.sql_rows("bank", ONE_DAY) == [[2, 860]]
    assert ann.get("/contexts/shop")["asleep"]


def test_damage_fails_the_query_and_is_reported_for_the_owning_context(ann, bob):
    with without(event_files(ann)):
        assert "the file is missing" in failure(bob, ONE_DAY)
        root = ann.cluster.layout.root
        (file,) = ann.eventually(lambda: list(root.glob("checkpoints/*/damage.reports/[!.]*")), bool, 20)
        report = json.loads(file.read_text())
        assert (report["context_id"], report["name"]) == (ann.seen("shop")["id"], "sales.events")
    assert bob.sql_rows("bank", ONE_DAY) == [[2, 860]]
