"""Two whole servers with drivers without Spark: what a JDBC connection survives, and whose it is."""

import asyncio
import contextlib
import copy
import json
import random

import aiohttp
import pytest

from jobserver.api.auth.principals import UsersFile
from jobserver.api.requests.limits import ApiLimits
from jobserver.model import AttemptRef, JobState, OutcomeKind
from jobserver.model.errors import BadRequest, StoreUnavailable
from jobserver.model.jdbc import LAST_LINE, first_line
from jobserver.model.jobs.operations import operation_of
from jobserver.model.messages.replies import EndpointResponse
from jobserver.protocols.jdbc import results, thrift
from jobserver.protocols.jdbc.connection import Connection
from tests.contract.conftest import served
from tests.contract.test_rest_access import basic, users
from tests.fakes.cluster import FakeCluster, until
from tests.fakes.driver import FakeDriver, FakeLauncher
from tests.fakes.hive_client import HiveClient, HiveError, rows_in

ROWS = [(n, None if n % 3 else "é\n" * n) for n in range(20)]
SCHEMA = [{"name": "n", "type": "int"}, {"name": "text", "type": "string"}]
CANCELED, FAILED, PENDING, TIMED_OUT = 3, 5, 7, 8


class Answering(FakeDriver):
    """Answers ROWS, but not to the first attempt of a text with `slowly`. A `set` is the connection's next state."""

    def _on_endpoint(self, request, writer):
        return EndpointResponse(self.record.driver_id)

    def _on_run(self, request, writer):
        answer, operation = super()._on_run(request, writer), operation_of(request.config)
        self.state, head = operation.details["state"], {"schema": SCHEMA}
        if operation.text.startswith("set"):
            head["state"] = {"version": self.state["version"] + 1, "by": operation.text}
        if operation.text == "failing":
            self._end(AttemptRef(request.ref.job_id, 1), OutcomeKind.FAILED)
        elif "slowly" not in operation.text or request.ref.attempt > 1:
            rows = ",".join(f"\n{json.dumps(row, ensure_ascii=False)}" for row in ROWS)
            self.finish(request.ref.job_id, first_line(head) + rows + LAST_LINE)
        return answer


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr("jobserver.protocols.jdbc.connection.WAIT", 0.05)
    made = FakeCluster(tmp_path, max_jobs=2, start_timeout=5.0, launcher=FakeLauncher(Answering))
    made.first = await made.start("s1")
    await made.first.contexts.create("ctx", {})
    other = await made.start("s2")
    async with served(made.first.service) as one, served(other.service) as two:
        made.urls = [f"{rest.base}/jdbc/ctx" for rest in (one, two)]
        yield made
    await made.close()


@pytest.fixture
async def client(cluster):
    return await HiveClient(cluster.urls[0]).open()


async def final_status(client, handle):
    while (status := await client.call("GetOperationStatus", {1: handle}))[2] in (1, PENDING):
        assert status[9]
    assert status[9], "hive-jdbc would ask for ever"
    return status


@pytest.mark.parametrize(("window", "page"), [(1, 1), (7, 50), (100, 10_000)])
async def test_each_row_comes_once_whichever_server_is_asked(cluster, client, monkeypatch, window, page):
    monkeypatch.setattr(results, "WINDOW", window)
    monkeypatch.setattr(results, "PAGE", page)
    handle, rows = await client.start("select"), []
    while fetched := await client.fetch(handle, 9):
        assert len(fetched) <= 9
        rows += fetched
        (client.url,) = set(cluster.urls) - {client.url}
    assert rows == ROWS
    assert await client.fetch(handle, 1, direction=4) + await client.rest(handle) == ROWS
    with pytest.raises(HiveError, match="Invalid OperationHandle"):
        await client.fetch(handle)


async def test_after_both_deaths_state_and_rows_are_there_a_query_runs_again_and_a_script_does_not(
    cluster, client
):
    await client.rows("set a=1")
    half = await client.start("select")
    begun = await client.fetch(half, 5)
    query, write = await client.start("select slowly"), await client.start("begin insert slowly")
    await until(lambda: len(cluster.driver().started) == 4, "both run", 60)
    driver = cluster.driver()
    await cluster.kill(cluster.first)
    driver.kill()
    client.url = cluster.urls[1]
    assert begun + await client.rest(half) == await client.rest(query) == ROWS
    assert "not retried automatically, so check what it has written" in (
        await final_status(client, write)
    ).text(5)
    assert len(cluster.driver().started) == 1
    assert cluster.driver().state["by"] == "set a=1"


async def test_running_and_queued_writes_are_passed_to_each_next_driver(cluster, client):
    writes = [await client.start(f"insert slowly {n}") for n in range(3)]
    await until(lambda: len(cluster.driver().started) == 2, "two run", 60)
    driver = cluster.driver()
    await cluster.kill(cluster.first)
    driver.kill()
    client.url = cluster.urls[1]
    assert await client.rest(writes[0]) == await client.rest(writes[1]) == ROWS
    await until(lambda: len(cluster.driver().started) == 3, "the third runs", 60)
    cluster.driver().kill()
    assert await client.rest(writes[2]) == ROWS


async def test_a_repeated_call_neither_writes_twice_nor_skips_rows(cluster, client):
    handle = await client.start("insert")
    client.url = cluster.urls[1]
    assert (await client.repeat())[2] == handle
    assert await client.fetch(handle, 5) == ROWS[:5]
    client.url = cluster.urls[0]
    assert rows_in(await client.repeat()) + await client.rest(handle) == ROWS
    await client.repeat()
    assert len(cluster.store.jobs) == 1


NEXT, FIRST, JAVA = 0, 4, "Java/THttpClient/HC"


@pytest.mark.parametrize(
    ("agent", "waits_in", "direction"),
    [
        (JAVA, "operation", NEXT),
        (JAVA, "fetch", NEXT),
        (JAVA, "operation", FIRST),
        (JAVA, "fetch", FIRST),
        ("other", "fetch", NEXT),
    ],
)
async def test_a_fetch_that_ends_long_after_its_retry_neither_skips_nor_repeats_rows(
    cluster, monkeypatch, agent, waits_in, direction
):
    client = await HiveClient(cluster.urls[0], {"User-Agent": agent}).open()
    handle = await client.start("select")
    before = await client.fetch(handle, 1) + await client.fetch(handle, 1)
    original, reached, resume = getattr(Connection, waits_in), asyncio.Event(), asyncio.Event()

    async def delayed_once(*arguments, **options):
        monkeypatch.setattr(Connection, waits_in, original)
        reached.set()
        await resume.wait()
        return await original(*arguments, **options)

    monkeypatch.setattr(Connection, waits_in, delayed_once)
    late = asyncio.create_task(copy.copy(client).fetch(handle, 1, direction))
    await reached.wait()
    client.url = cluster.urls[1]
    rows = await client.fetch(handle, 1, direction) + await client.fetch(handle, 1)
    resume.set()
    with pytest.raises(HiveError, match="at the same time"):
        await late
    assert before * (direction == NEXT) + rows + await client.rest(handle) == ROWS


async def test_a_closed_operation_is_not_replayed_but_an_open_one_with_its_number_is(cluster, client):
    handles = []
    for count in (1, 2, 3):
        client.sequence = 4
        handles.append(await client.start("insert"))
        (client.url,) = set(cluster.urls) - {client.url}
        assert (await client.repeat())[2] == handles[-1]
        assert await client.rest(handles[-1]) == ROWS
        assert len(cluster.store.jobs) == count
    assert len({handle[1][1] for handle in handles}) == 3


async def test_a_call_that_broke_off_after_its_job_was_accepted_does_not_write_twice(
    cluster, client, monkeypatch
):
    async def unavailable(*_args, **_more):
        raise StoreUnavailable("the database is unavailable")

    monkeypatch.setattr(cluster.first.service.sessions, "append", unavailable)
    with pytest.raises(HiveError, match="its status is unavailable"):
        await client.start("insert")
    client.url = cluster.urls[1]
    assert await client.rest((await client.repeat())[2]) == ROWS
    assert len(cluster.store.jobs) == 1


@pytest.mark.parametrize(("first", "step"), [(0, 0), (1, 0), (0, 1)])
async def test_the_same_statement_again_is_no_repetition_however_the_client_counts(cluster, first, step):
    client = HiveClient(cluster.urls[0], step=step)
    client.sequence = first
    await client.open()
    assert await client.rows("insert") == await client.rows("insert") == ROWS
    assert len(cluster.store.jobs) == 2


async def test_a_late_look_at_an_older_statement_does_not_bring_its_state_back(cluster, client):
    await final_status(client, older := await client.start("set a=1"))
    await client.rows("set a=2")
    await client.rest(older)
    await client.rows("select")
    assert cluster.driver().state["by"] == "set a=2"


async def test_statements_wait_for_slots_and_end_by_cancel_close_and_the_end_of_the_connection(
    cluster, client
):
    cancelled, closed, waiting = [await client.start("select slowly") for _ in range(3)]
    assert (await client.call("GetOperationStatus", {1: waiting}))[2] == PENDING
    await client.call("CancelOperation", {1: cancelled})
    assert (await final_status(client, cancelled))[2] == CANCELED
    await client.call("CloseOperation", {1: closed})
    await client.call("CloseSession", {1: client.session})
    assert [job.state for job in cluster.store.jobs.values()] == [JobState.KILLED] * 3
    with pytest.raises(HiveError, match=r"Connect again.*08003"):
        await client.start("select")


async def test_the_limits_of_jobs_hold_and_a_client_can_only_shorten_its_time(cluster):
    limits = ApiLimits(job_defaults={"jobserver": {"timeout-run": 1}}, max_sql=20)
    async with served(cluster.first.service, limits) as rest:
        client = await HiveClient(f"{rest.base}/jdbc/ctx").open()
        handles = [await client.start("select slowly", timeout) for timeout in (0, 10**9)]
        assert [(await final_status(client, handle))[2] for handle in handles] == [FAILED, TIMED_OUT]
        with pytest.raises(HiveError, match="20"):
            await client.start("select" * 4)


async def test_sparks_query_timeout_applies_from_the_servers_the_context_and_the_statement(cluster):
    key = "spark.sql.thriftServer.queryTimeout"
    await cluster.first.contexts.create("timed", {key: "2min"})
    async with served(cluster.first.service, ApiLimits(spark_conf={key: "1s"})) as rest:
        usual, timed = [await HiveClient(f"{rest.base}/jdbc/{name}").open() for name in ("ctx", "timed")]
        assert (await final_status(usual, await usual.start("select slowly")))[2] == TIMED_OUT
        await timed.rows("select")
        await timed.rows("select", settings={key: "1h"})
    assert [job.spec.time_limit for job in cluster.store.jobs.values()] == [1, 120, 3600]


@pytest.mark.parametrize(
    ("agent", "has_results"),
    [("Python/ImpylaHttpClient", False), ("Python/THttpClient", True), ("Java", True)],
)
async def test_only_impyla_is_told_that_an_insert_has_no_result_set(cluster, agent, has_results):
    client = await HiveClient(cluster.urls[0], {"User-Agent": agent}).open()
    for text, expected in (("insert", has_results), ("select", True)):
        handle = await client.start(text)
        await client.fetch(handle)
        for _ in range(2):
            assert (await client.call("GetOperationStatus", {1: handle}))[9] == expected


async def test_a_connection_needs_the_right_to_start_jobs_and_is_only_its_users(cluster, tmp_path):
    (file := tmp_path / "users.yaml").write_text(users(root=["*"], reader=["jobs"]))
    service = cluster.first.service
    async with served(service, principals=UsersFile(file, tokens=service.tokens)) as rest:
        good, weak = [
            (await rest("POST", f"/tokens/bi?permissions=jobs:{may}", headers=basic("reader"))).json["token"]
            for may in ("start", "read")
        ]
        client = await HiveClient(f"{rest.base}/jdbc/ctx", basic("reader", good)).open()
        handle = await client.start("select")
        await final_status(client, handle)
        for client.headers in (None, basic("reader", "wrong"), basic("root", good), basic("reader", weak)):
            with pytest.raises(aiohttp.ClientResponseError, match=r"^40[13]"):
                await client.fetch(handle)
        client.headers = basic("root")
        for name, given in (
            ("GetOperationStatus", handle),
            ("FetchResults", handle),
            ("CancelOperation", handle),
            ("CloseSession", client.session),
        ):
            with pytest.raises(HiveError, match="root has no such connection"):
                await client.call(name, {1: given})
        client.headers = {"Authorization": f"Bearer {good}"}
        assert await client.rest(handle) == ROWS
    assert [job.principal for job in cluster.store.jobs.values()] == ["reader"]


async def test_refusals_are_sentences(client):
    unnamed = HiveClient(client.url.replace("jdbc/ctx", "cliservice/"))
    refused = {
        "no context was specified": unnamed.open(),
        "context none not found": unnamed.open({"spark.jobserver.context": "none"}),
        "proxy.user is not supported": client.open({"hive.server2.proxy.user": "eve"}),
        "protocol is not supported": client.call("OpenSession", {1: 2}),
        "unsupported method GetDelegationToken": client.call("GetDelegationToken", {}),
        "requires a handle": client.call("FetchResults", {}),
        "is empty": client.start(" "),
        "UTF-8": client.start(b"\xff"),
        "wrong type": client.start(7),
    }
    for sentence, call in refused.items():
        with pytest.raises(HiveError, match=sentence):
            await call


async def test_a_damaged_body_is_a_call_or_a_bad_request(client):
    await client.start("select", settings={"a": "b"})
    body, chance = client._sent, random.Random(1)
    for broken in [body[:end] for end in range(len(body))] + [body[:28] + b"\x0c\x00\x01" * 5000]:
        with pytest.raises(BadRequest):
            thrift.read_call(broken)
    for _ in range(2000):
        changed = bytearray(body)
        changed[chance.randrange(len(body))] = chance.choice([*range(16), 127, 255])
        with contextlib.suppress(BadRequest):
            assert isinstance(thrift.read_call(bytes(changed)).fields, thrift.Fields)
