"""A context with a replica on real Spark: which queries it answers, and that they continue while the owner does not respond."""

from __future__ import annotations

import itertools
import json
import os
import signal
import uuid
from collections.abc import Iterator
from functools import partial

import pytest

from jobserver.client import JobClient, Work
from tests.fakes.hive_client import HiveClient
from tests.integration.harness.leftovers import no_process_left
from tests.integration.harness.live_cluster import Live
from tests.integration.harness.signals import freeze_between_writes, kill_server, other_than
from tests.table_sequences.comparison import PARTITIONED, Comparison, sample

pytestmark = [pytest.mark.spark, pytest.mark.spark35, pytest.mark.rank(5)]

CONTEXT = "shop"
TIMEOUT = 180
CODE = """
def load(spark, env, config):
    frame = spark.range(config["rows"]).selectExpr("id", "id % 10 as amount")
    env.named_objects.update(config["name"], lambda: frame, durability=config.get("durability", "sync"))

def wait(spark, env, config):
    import threading
    threading.Event().wait()

def views(spark, env, config):
    # Writes to `plays`, and stores the result of each view's definition on Spark.
    spark.conf.set("spark.sql.session.timeZone", "+05:30")
    spark.conf.set("spark.sql.ansi.enabled", "false")
    spark.conf.set("spark.jobserver.accelerator", "false")
    objects, first, queries = env.named_objects, config["first"], config["queries"]
    rows = spark.range(first, first + 9).selectExpr(
        "id passcode", "nullif(int(id % 4), 3) k", "cast(id / 3 as decimal(9, 2)) price", "timestamp_seconds(id * 5000) at")
    objects.append("plays", rows) if config["step"] == "append" else objects.update("plays", lambda: rows)
    for name, query in queries.items():
        if config["step"] == "create":
            spark.sql(f"create materialized view {name} as {query.format(**{each: each for each in queries})}")
        else:
            inlined = query.format(**{each: f"({text})" for each, text in queries.items()})
            objects.update(f"expected_{name}", lambda: spark.sql(inlined), force_computation=False)
"""
VIEWS = {
    "daily": "select date_trunc('day', at) day, k, count(*) n, avg(price), max(hour(at)) from plays group by all",
    "frequent": "select k, sum(price) total from plays group by k having count(*) > 2 order by 2 limit 3",
    "visible": "select k, array(price) prices, string(at) local, int(string(at)) invalid "
    "from plays where passcode % 987654 % 2 = 0",
    "chained": "select k, count(*) n, max(local) latest from {visible} group by k",
    "joined": "select a.k, count(distinct b.day) days from {daily} a join {daily} b on a.n <= b.n group by 1",
}
ENDLESS = "select max(hash(s.id, r.id)) from sales s cross join range(100000000000) r"
_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def live(start_cluster, tmp_path_factory) -> Iterator[Live]:
    # The long timeouts keep a frozen owner in place, so that no failover can answer the queries.
    settings = {
        "ha": {"standby": "cold"},
        "zookeeper": {"session_timeout": "10s"},
        "driver": {"driver_timeout": "30s"},
    }
    with no_process_left(
        start_cluster(tmp_path_factory.mktemp("replicas"), servers=2, **settings)
    ) as cluster:
        live = Live(cluster)
        live.context(CONTEXT, replicas=1, **{"idle-timeout": "off"})
        live.upload(CODE, name="tables")
        load(live, "sales", 1000)
        # A replica that is warming up gets queries only while the owner is slow, and the tests' load would delay the warm-up.
        live.warmed_up_standby(CONTEXT, TIMEOUT)
        live.eventually(
            lambda: sql(live, "select count(*) from sales"), lambda reply: "replica" in reply, TIMEOUT
        )
        yield live


@pytest.fixture(scope="module")
def owner(live):
    return live.agreed(CONTEXT)["owner"]


@pytest.fixture(scope="module")
def other(live, owner):
    return other_than(live, owner)


@pytest.fixture(scope="module")
def views(live):
    """Creates `VIEWS`. Returns a function that changes their source, and returns the results of their definitions."""

    def write(step):
        config = {"step": step, "first": 9 * next(_numbers), "queries": VIEWS}
        live.value("tables", "tables:views", CONTEXT, config, timeout=TIMEOUT)

    def change(step):
        write(step)
        return {name: unordered(sql(live, f"select * from expected_{name}")) for name in VIEWS}

    write("create")
    return change


@pytest.fixture
def busy_owner(live):
    """The replica is the least loaded driver."""
    job_id = live.start("tables", "tables:wait", CONTEXT)
    yield
    live.ask("DELETE", f"/jobs/{job_id}")
    live.ended(job_id)


def load(live, name, rows, **options):
    live.value("tables", "tables:load", CONTEXT, {"name": name, "rows": rows, **options}, timeout=TIMEOUT)


def submit(live, text, server=None, key=None, **query):
    query = {"context": CONTEXT, "sync": "true", "timeout": TIMEOUT, **query}
    path = "/jobs?" + "&".join(f"{name}={value}" for name, value in query.items())
    headers = {"Content-Type": "application/json", **({"Idempotency-Key": key} if key else {})}
    return live.ask("POST", path, json.dumps({"sql": text}), server=server, headers=headers, timeout=TIMEOUT)


def sql(live, text, server=None, **query):
    reply = submit(live, text, server, **query)
    assert reply.status == 200, str(reply)
    return reply.json


def rows(reply):
    assert "status" not in reply, reply
    return reply["result"]["rows"]


def unordered(reply):
    """The rows, and the names and types of the columns. All columns of a view are nullable, unlike those of its definition."""
    columns = [(column["name"], column["type"]) for column in reply["result"]["schema"]]
    return sorted(map(json.dumps, rows(reply))), columns


def until_on_replica(live, text, expected, server=None):
    """Repeats a query until the replica answers it. Every answer must be right."""

    def ask():
        reply = sql(live, text, server)
        assert rows(reply) == expected, reply
        return reply

    return live.eventually(ask, lambda reply: "replica" in reply)


def start_on_replica(live, server, **query):
    for _ in range(40):
        reply = submit(live, f"{ENDLESS} where s.id > -{next(_numbers)}", server, sync="false", **query)
        assert reply.status == 202, str(reply)
        if "replica" in live.job(job_id := reply.json["jobId"]):
            return job_id
        live.ask("DELETE", f"/jobs/{job_id}")
    raise AssertionError("no query went to the replica")


@pytest.mark.sample
def test_both_drivers_answer_through_either_server(live, other):
    for server in live.ids:
        replies = [
            sql(live, f"select count(*) from sales where id >= {first}", server) for first in range(40)
        ]
        assert [rows(reply) for reply in replies] == [[[1000 - first]] for first in range(40)]
        assert {reply.get("replica") for reply in replies} == {None, other}


def test_changes_of_a_partitioned_table_give_the_rows_of_iceberg(live, busy_owner):
    Comparison(live, CONTEXT, replica=True, layout=PARTITIONED).run(sample())


@pytest.mark.sample
def test_a_replica_sees_each_acknowledged_write(live):
    load(live, "events", 10)
    for count in range(11, 15):
        sql(live, "insert into events values (0, 0)")
        until_on_replica(live, "select count(*) from events", [[count]])
    load(live, "events", 3)
    until_on_replica(live, "select count(*) from events", [[3]])
    sql(live, "drop table events")
    for _ in range(10):
        reply = submit(live, "select count(*) from events")
        assert (reply.status, "TABLE_OR_VIEW_NOT_FOUND" in reply.body.decode()) == (400, True), str(reply)


def test_a_replica_computes_stale_views_and_reveals_nothing_of_their_definitions(live, views, busy_owner):
    def append_and_ask(answered):
        expected = views("append")
        for name in VIEWS:
            reply = sql(live, f"select * from {name}")
            assert unordered(reply) == expected[name], name
            if "replica" in reply:
                answered[name] = reply["jobId"]
        return answered

    for _ in range(2):
        answered = live.eventually(
            partial(append_and_ask, {}), lambda found: len(found) == len(VIEWS), TIMEOUT
        )
    for job_id in answered.values():
        profile = live.eventually(
            partial(live.get, f"/jobs/{job_id}/profile"), lambda found: found["complete"]
        )
        assert profile["queries"], profile
        assert not any(hidden in json.dumps(profile) for hidden in ("plays", "passcode", "987654"))


def test_a_replica_computes_a_large_view_and_passes_on_one_that_fails(live, busy_owner):
    load(live, "sizes", 1)
    sql(live, "create materialized view large as select explode(sequence(0, id)) n from sizes")

    def ask(size, check):
        sql(live, f"insert into sizes values ({size}, 0)")
        check(reply := submit(live, "select count(*) = (select sum(id + 1) from sizes) from large").json)
        return live.get("/jobs?limit=1")[0]["jobId"], reply

    def is_right(reply):
        assert rows(reply) == [[True]]

    def has_failed(reply):
        assert "could not be brought up to date" in json.dumps(reply)

    live.eventually(partial(ask, 100_000, is_right), lambda asked: "replica" in asked[1])
    _, reply = live.eventually(
        partial(ask, 2**40, has_failed), lambda asked: "returnedAttempts" in live.job(asked[0])
    )
    assert "replica" not in reply


def test_a_replica_computes_a_sorted_view_with_few_but_wide_rows(live, busy_owner):
    load(live, "widths", 1)
    rows_of_2_kb = (
        "select id, n, repeat('x', 2000) text from widths lateral view explode(sequence(1, 40000)) as n"
    )
    sql(live, f"create materialized view wide as {rows_of_2_kb} where id = 7 order by n")
    ids = iter(range(7, 1000))

    def ask():
        sql(live, f"insert into widths values ({next(ids)}, 0)")
        reply = submit(live, "select count(*) from wide").json
        assert rows(reply) == [[40_000]]
        return reply

    live.eventually(ask, lambda reply: "replica" in reply)


def test_the_owner_refreshes_a_view_that_is_far_behind(live, busy_owner):
    load(live, "clicks", 1)
    sql(live, "create materialized view total as select count(*) n from clicks")
    sql(live, "insert into clicks select id, 0 from range(100001)")
    reply = sql(live, "select n from total")
    assert (rows(reply), reply.get("replica")) == ([[100_002]], None)
    until_on_replica(live, "select n from total", [[100_002]])


def test_only_the_owner_reads_the_information_schema(live, busy_owner):
    until_on_replica(live, "select count(*) from sales", [[1000]])
    text = "select count(*) from sales, information_schema.tables where table_name = 'sales'"
    replies = [sql(live, text) for _ in range(3)]
    assert [(rows(reply), reply.get("replica")) for reply in replies] == [([[1000]], None)] * 3


def test_only_the_owner_reads_a_dataframe_after_an_async_update(live):
    load(live, "prices", 5)
    until_on_replica(live, "select count(*) from prices", [[5]])
    for count in (6, 7):
        load(live, "prices", count, durability="async")
        replies = [sql(live, "select count(*) from prices") for _ in range(10)]
        assert [(rows(reply), reply.get("replica")) for reply in replies] == [([[count]], None)] * 10


@pytest.mark.sample
def test_a_replica_passes_on_a_query_that_needs_the_catalog(live):
    sql(live, "create table regions using parquet as select 3L as amount")
    text = "select count(*) from sales join regions using (amount)"

    def ask():
        reply = sql(live, text)
        assert (rows(reply), reply.get("replica")) == ([[100]], None)
        moves = live.get(f"/jobs/{reply['jobId']}/history")
        failed = [move["attempt"] for move in moves if "could not run the query" in (move["reason"] or "")]
        return reply["jobId"], failed, moves[-1]["attempt"]

    # Earlier attempts are possible: a query also leaves a driver that is silent for 0.1 s, and a replica that is behind.
    job_id, failed, last = live.eventually(ask, lambda asked: asked[1])
    assert failed == [last - 1]
    assert live.job(job_id)["returnedAttempts"] == list(range(1, last))


def test_no_replica_cache_or_accelerator_takes_an_old_version_for_the_current_one(live, busy_owner):
    sql(live, "create table rates as select id from range(4)")
    total = "select sum(id) from {} where id > -{}".format
    until_on_replica(live, total("rates", 1), [[6]])
    sql(live, "delete from rates where id = 3")
    current, old = (f"rates version as of {row[0]}" for row in rows(sql(live, "describe history rates")))
    sql(live, f"create view old_rates as select * from {old}")
    for bound in (1, 1, 2, 3, 4, 1):  # repetitions fill the result cache, and new values make planned shapes
        for table, expected in (("rates", 3), (old, 6), (current, 3), ("old_rates", 6)):
            reply = submit(live, total(table, bound))
            assert rows(reply.json) == [[expected]]
            assert table == "rates" or not ("replica" in reply.json or "X-Reused" in reply.headers)
    assert rows(sql(live, f"select sum(id) from {old} anti join rates using (id)")) == [[3]]
    live.eventually(lambda: rows(sql(live, "vacuum rates")), lambda found: found[0][1])
    assert "has no version" in str(submit(live, total(old, 1)).json)


def test_a_table_with_the_name_of_a_dataframe_keeps_its_rows(live):
    sql(live, "create table twin using parquet as select 1L as id")
    load(live, "twin", 5)

    def ask():
        reply = sql(live, "select count(*), (select count(*) from twin) from default.twin")
        assert rows(reply) == [[1, 5]]
        return live.job(reply["jobId"])

    live.eventually(ask, lambda job: "returnedAttempts" in job)
    until_on_replica(live, "select count(*) from default.sales", [[1000]])


def test_a_query_on_a_replica_is_recorded_idempotent_and_profiled(live, other):
    def ask():
        key, text = uuid.uuid4().hex, f"select max(id) from sales where id > -{next(_numbers)}"
        return sql(live, text, key=key), text, key

    reply, text, key = live.eventually(ask, lambda asked: "replica" in asked[0])
    assert [sql(live, text, server, key=key) for server in live.ids] == [reply] * 2
    assert submit(live, "select 1 from sales", key=key).status == 422
    job = live.job(reply["jobId"])
    assert (job["status"], job["replica"], job["result"]["rows"]) == ("FINISHED", other, [[999]])
    profile = live.eventually(
        lambda: live.get(f"/jobs/{reply['jobId']}/profile"), lambda found: found["complete"]
    )
    assert profile["queries"] or profile["engine"], profile


def test_any_server_kills_a_query_on_a_replica(live, owner, other):
    job_id = start_on_replica(live, other)
    assert live.ask("DELETE", f"/jobs/{job_id}", server=owner).json == {"status": "KILLED"}
    assert live.job(job_id)["status"] == "KILLED"
    until_on_replica(live, "select count(*) from sales", [[1000]])  # a busy replica would get no query


def test_a_query_on_a_replica_ends_at_its_time_limit(live, other):
    job = live.ended(start_on_replica(live, other, timeoutRun=4))
    assert (job["status"], job["result"]["errorClass"]) == ("KILLED", "jobserver.TimeLimitExceeded")


def test_responses_name_the_replica_and_every_server_reports_its_lag_and_share(live, owner, other):
    text, job = "select count(*) from sales", f"/jobs?context={CONTEXT}"
    live.ask("PUT", "/queries/count", json.dumps({"sql": text, "context": CONTEXT}))
    session = live.ask("POST", f"/contexts/{CONTEXT}/sql-sessions").json["id"]

    def on_replica(path, body, accept="application/json"):
        headers = {
            "Content-Type": "application/json",
            "Accept": accept,
            "Prefer": "wait=20",
        }  # as the web UI does
        ask = partial(live.ask, "POST", path, json.dumps(body), headers=headers)
        return live.eventually(ask, lambda reply: reply.headers["X-Replica"] == other)

    for path, body in [
        (job, {"sql": text}),
        (job, {"sql": "select repeat('x', 2000), id from sales", "limit": "all"}),
        ("/jobs?query=count", {}),
        (f"/contexts/{CONTEXT}/sql-sessions/{session}", {"sql": text}),
    ]:
        assert on_replica(path, body).json["replica"] == other
    for accept in ("text/csv", "application/vnd.apache.arrow.stream", "application/vnd.apache.parquet"):
        assert on_replica(job, {"sql": text}, accept).headers["Content-Type"].startswith(accept)
    assert live.get("/jobs?limit=1")[0]["replica"] == other
    client = JobClient(live.cluster.url(owner))
    live.eventually(lambda: client.run(Work(sql=text, context=CONTEXT)), lambda ended: ended.replica == other)

    def status(server):
        return live.ask("GET", "/cluster", server=server).json["contexts"][0]["standbys"][0]["replica"]

    replicas = [sql(live, text).get("replica") for _ in range(30)]
    for server in live.ids:
        live.eventually(
            partial(status, server),
            lambda shown: (
                shown["queries"] >= replicas.count(other) and 0 < shown["share"] < 1 and shown["lag"] == 0
            ),
        )
    share = 'jobserver_replica_query_share{context="_other"} '
    metrics = [live.ask("GET", "/metrics", server=server).body.decode() for server in (owner, other)]
    assert [float(text.split(share)[1].split()[0]) > 0 for text in metrics] == [False, True]


async def test_a_replica_answers_a_jdbc_connection_unless_it_has_definitions(live, other):
    client = await HiveClient(f"{live.cluster.url(other)}/cliservice").open(
        {"spark.jobserver.context": CONTEXT}
    )

    async def replicas_of(text, expected):
        for _ in range(30):
            assert [list(row) for row in await client.rows(text)] == expected
        return {live.job(job["jobId"]).get("replica") for job in live.get("/jobs?limit=30")}

    await client.rows("set time zone 'Asia/Tokyo'")
    assert await replicas_of("select max(hour(timestamp_seconds(id))) from sales", [[9]]) == {None, other}
    hits = [job for job in live.get("/jobs?limit=30") if job.get("reused")]
    assert {live.job(job["jobId"]).get("replica") for job in hits} == {None, other}
    load(live, "visits", 1)
    sql(live, "create materialized view visited as select count(*) n from visits")
    for count in range(2, 40):
        sql(live, "insert into visits values (0, 0)")
        assert [list(row) for row in await client.rows("select n from visited")] == [[count]]
        if is_on_replica := "replica" in live.get("/jobs?limit=1")[0]:
            break
    assert is_on_replica
    await client.rows("create temporary view mine as select * from sales where id < 7")
    assert await replicas_of("select count(*) from mine join sales using (id)", [[7]]) == {None}


@pytest.mark.parametrize("frozen", ["server", "driver", "both"])
@pytest.mark.sample
def test_a_replica_answers_with_the_newest_write_while_the_owner_is_frozen(live, owner, other, frozen):
    before, count = live.agreed(CONTEXT), 100 + next(_numbers)
    load(live, "latest", count)
    server, driver = live.cluster.servers[owner].id.pid, before["driver"]["pid"]
    try:
        if frozen != "driver":
            freeze_between_writes(live, server)
        if frozen != "server":
            os.killpg(driver, signal.SIGSTOP)
        replies = [sql(live, "select count(*) from latest", other) for _ in range(4)]
    finally:
        os.killpg(driver, signal.SIGCONT)
        os.kill(server, signal.SIGCONT)
    assert [(rows(reply), reply.get("replica")) for reply in replies] == [([[count]], other)] * 4
    assert live.agreed(CONTEXT)["epoch"] == before["epoch"]


@pytest.mark.parametrize("step", ["update", "append"])
def test_a_replica_answers_from_views_while_the_driver_is_frozen_after_a_write(live, other, views, step):
    before, expected = live.agreed(CONTEXT), views(step)
    try:
        os.killpg(before["driver"]["pid"], signal.SIGSTOP)
        replies = {name: sql(live, f"select * from {name}", other) for name in VIEWS}
    finally:
        os.killpg(before["driver"]["pid"], signal.SIGCONT)
    assert {name: unordered(reply) for name, reply in replies.items()} == expected
    assert {reply.get("replica") for reply in replies.values()} == {other}
    assert live.agreed(CONTEXT)["epoch"] == before["epoch"]
    if step == "update":
        for name in VIEWS:  # only the owner runs such a query, and it refreshes the view
            assert unordered(sql(live, f"select * from {name}", maxAttempts=1)) == expected[name]


@pytest.mark.sample
def test_the_replica_takes_over_and_the_query_of_a_dead_server_runs_again(live, owner, other, views):
    job_id, driver = start_on_replica(live, owner), live.agreed(CONTEXT)["driver"]["pid"]
    freeze_between_writes(live, live.cluster.servers[owner].id.pid)
    os.killpg(driver, signal.SIGKILL)
    kill_server(live, owner)
    assert rows(sql(live, "select count(*) from sales")) == [[1000]]
    job = live.eventually(
        lambda: live.job(job_id), lambda job: job["status"] == "RUNNING" and "replica" not in job
    )
    running = live.get(f"/jobs/{job_id}/history")[-1]["attempt"]
    assert job["returnedAttempts"] == list(range(1, running))
    live.ask("DELETE", f"/jobs/{job_id}")
    assert live.agreed(CONTEXT)["last_failover"]["kind"] == "restored-hot"
    sql(live, "insert into sales values (0, 0)")
    assert rows(sql(live, "select count(*) from sales join regions using (amount)")) == [[100]]
    assert rows(sql(live, "select count(*) from sales")) == [[1001]]
    expected = views("append")
    assert {name: unordered(sql(live, f"select * from {name}")) for name in VIEWS} == expected
    for table in ("sales", "plays"):  # what the driver read as a replica must not keep old files
        sql(live, f"truncate table {table}")
        assert rows(sql(live, f"vacuum {table}")) == [[table, True, None]]
