"""Two whole servers whose database is down, frozen or read-only. The first owns the context `ctx` of the team `sales`."""

import asyncio
import contextlib
import json
from types import SimpleNamespace

import pytest

from ha.clock import now
from jobserver.api.auth.principals import UsersFile
from jobserver.client import Work
from jobserver.client.aio import AsyncJobClient
from jobserver.client.core import Conversations
from jobserver.client.messages import Send
from jobserver.daemon.background_tasks import outage_tasks
from jobserver.daemon.http_api import http_app
from jobserver.daemon.thrift_port import thrift_port
from jobserver.driver.jobs.result_store import keep_result
from jobserver.local.ports import free_ports
from jobserver.model import ErrorInfo, JobState, OutcomeKind
from jobserver.model.access.team_limits import Limit
from jobserver.model.errors import QueueFull, TimedOut, Unavailable
from jobserver.model.jdbc import LAST_LINE, first_line
from jobserver.model.jobs.operations import operation_of
from jobserver.model.jobs.unrecorded import UNRECORDED
from jobserver.model.replicas import BEHIND
from jobserver.service.outages import database_monitor, unrecorded
from jobserver.settings import settings_of
from tests.contract.conftest import served
from tests.contract.teams.conftest import TEAMS, Server, write_users
from tests.contract.test_client import command
from tests.fakes.cluster import FakeCluster, until
from tests.fakes.driver import FakeDriver, FakeLauncher
from tests.fakes.hive_binary_client import BinaryClient
from tests.fakes.hive_client import HiveClient, HiveError
from tests.fakes.metadata import FakeMetadata
from tests.fakes.outages import FailingLink, FakeOutageRows
from tests.integration.protocols.test_thrift_port import CTX, PLAIN, log_of

FAULTS = ["down", "frozen", "read-only"]
QUERY = "/jobs?context=ctx&sync=true&timeout=30"
RESULT = {"schema": [], "rows": [[1]]}
ROWS = [(n,) for n in range(10)]
PATIENCE = 30.0


class Answering(FakeDriver):
    """Answers at once, unless the text has the word `slowly`. `requests` has those that it has started."""

    def __init__(self, pid):
        super().__init__(pid)
        self.requests, self.is_superseded = [], False

    def _on_run(self, request, writer):
        self.requests.append(request)
        reply, text = super()._on_run(request, writer), (request.sql or operation_of(request.config)).text
        if self.is_superseded:
            self._end(request.ref, OutcomeKind.FAILED, error=ErrorInfo("superseded", BEHIND))
        elif "slowly" not in text:
            self.answer(request)
        return reply

    def answer(self, request):
        if request.sql:
            return self.finish(request.ref.job_id, json.dumps(RESULT))
        operation, head = operation_of(request.config), {"schema": [{"name": "n", "type": "int"}]}
        if operation.text.startswith("set"):
            head["state"] = {"version": operation.details["state"]["version"] + 1}
        return self.finish(
            request.ref.job_id, first_line(head) + ",".join(f"\n[{n}]" for (n,) in ROWS) + LAST_LINE
        )


@pytest.fixture
async def world(tmp_path, request):
    links = {"s1": FailingLink(), "s2": FailingLink()}
    cluster = FakeCluster(
        tmp_path,
        max_jobs=2,
        start_timeout=PATIENCE,
        launcher=FakeLauncher(Answering),
        store_of=lambda name: FakeMetadata(cluster.store, links[name], name),
    )
    driver = cluster.settings.driver.model_copy(
        update={"driver_timeout": PATIENCE, "adopt_timeout": PATIENCE}
    )
    cluster.settings = cluster.settings.model_copy(update={"driver": driver})
    if domains := getattr(request, "param", None):
        cluster.isolate(**domains)
    users = write_users(tmp_path / "users.yaml", TEAMS)

    def fail(fault, *names):
        for name in names or links:
            links[name].fault = fault

    async def start(name):
        server = await cluster.start(name)
        for task in map(asyncio.create_task, outage_tasks(server.core).values()):
            stack.callback(task.cancel)
        api = Server(
            await stack.enter_async_context(served(server.service, None, UsersFile(users))), server.service
        )
        api.plain = await stack.enter_async_context(served(server.service))
        return api

    async def binary(api):
        [port] = free_ports(1)
        settings = settings_of({"server": {"thrift_port": port}})
        await stack.enter_async_context(thrift_port(settings, http_app(api.service, None), PLAIN, 1.0))
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        stack.callback(writer.transport.abort)
        return await (await BinaryClient(reader, writer).log_in()).open(CTX)

    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(cluster.close)
        first = await start("s1")
        await first.ok("ann", "POST", "/contexts/ctx")
        second = await start("s2")
        await until(
            lambda: all(one.service.outage_queries._contexts for one in (first, second)), "ready", PATIENCE
        )
        yield SimpleNamespace(
            cluster=cluster, first=first, second=second, fail=fail, binary=binary, driver=cluster.driver()
        )
        fail(None)


def ask(server, user="ann", sql="select 1", path=QUERY, headers=None):
    return asyncio.ensure_future(server(user, "POST", path, {"sql": sql} if sql else {}, headers))


@pytest.mark.parametrize("fault", FAULTS)
async def test_queries_are_answered_by_any_server_and_recorded_afterwards(world, fault):
    await world.first.ok("ann", "PUT", "/queries/sales-total", {"sql": "select 2", "context": "ctx"})
    saved, key = "/jobs?query=sales-total&sync=true", {"Idempotency-Key": "k"}
    for server in (world.first, world.second):
        await server.ok("board", "POST", saved)
    world.fail(fault)
    replies = await asyncio.gather(
        *(ask(server) for server in (world.first, world.second)),
        *(ask(server, "board", None, saved) for server in (world.first, world.second)),
        ask(world.second, path="/jobs?context=ctx", headers={"Prefer": "wait=1", **key}),
    )
    for reply in replies:
        assert (reply.status, reply.headers.get("X-Recorded")) == (200, "false"), reply.text
        assert (reply.json["result"], reply.json["warnings"]) == (RESULT, [UNRECORDED])
    assert await world.first.status("ann", "GET", "/readyz") == 200
    ids, jobs = [reply.json["jobId"] for reply in replies], world.cluster.store.jobs
    assert await world.second.ok("ann", "GET", f"/jobs/{ids[-1]}/result") == RESULT
    world.fail(None)
    await until(lambda: set(ids) <= jobs.keys(), "they are recorded", PATIENCE)
    assert {(jobs[one].state, jobs[one].warnings, jobs[one].idempotency_key) for one in ids} == {
        (JobState.FINISHED, (), None)
    }
    assert [jobs[one].principal for one in ids] == ["ann", "ann", "board", "board", "ann"]


async def test_other_jobs_need_the_database_and_a_superseded_driver_answers_nothing(world):
    world.fail("down")
    refused = [
        await ask(world.first, sql="insert into t values (1)"),
        await ask(world.first, sql="insert into t values (1)", path=f"{QUERY}&onFailover=rerun"),
        await ask(world.first, path=f"{QUERY}&onFailover=fail"),
        await ask(world.first, path=f"{QUERY}&callbackUrl=http://127.0.0.1:1/"),
        await ask(world.first, path="/jobs?context=ctx"),
    ]
    assert world.driver.requests == []
    world.driver.is_superseded = True
    refused.append(await ask(world.first))
    assert [reply.status for reply in refused] == [503] * 6


async def test_a_query_that_is_running_when_the_database_freezes_does_not_run_twice(world):
    reply = ask(world.second, sql="select slowly")
    await until(lambda: world.driver.requests, "it runs", PATIENCE)
    world.fail("frozen")
    world.driver.answer(world.driver.requests[0])
    assert ((await reply).json["result"], len(world.driver.requests)) == (RESULT, 1)
    assert (await reply).json["jobId"] != world.driver.requests[0].ref.job_id


async def test_a_query_that_is_running_when_the_database_freezes_keeps_its_time_limit(world):
    reply = ask(world.second, sql="select slowly", path=f"{QUERY}&timeoutRun=2")
    await until(lambda: world.driver.requests, "it runs", PATIENCE)
    world.fail("frozen")
    assert "exceeded its time limit of 2 s" in (await reply).json["result"]["message"]
    await until(lambda: None not in world.driver.jobs.values(), "it was killed", PATIENCE)
    world.fail(None)
    jobs = world.cluster.store.jobs
    await until(lambda: [job.state for job in jobs.values()] == [JobState.KILLED] * 2, "recorded", PATIENCE)


async def test_a_running_query_runs_again_if_its_result_is_stored_under_the_recorded_id(world):
    reply = ask(world.second, sql="select slowly")
    await until(lambda: world.driver.requests, "it runs", PATIENCE)
    world.fail("frozen")
    world.driver.finish(world.driver.requests[0].ref.job_id, f"@stored 9 {'0' * 64}")
    await until(lambda: len(world.driver.requests) == 2, "it runs again", PATIENCE)
    world.driver.answer(again := world.driver.requests[1])
    assert ((await reply).json["jobId"], (await reply).json["result"]) == (again.ref.job_id, RESULT)


@pytest.mark.parametrize("world", [{"sales": ["sales"]}], indirect=True)
async def test_a_large_result_is_found_in_its_domain_without_the_database(world):
    await ask(world.second)
    world.fail("down")
    reply = ask(world.second, sql="select slowly")
    await until(lambda: len(world.driver.requests) == 2, "it runs", PATIENCE)
    ref, text = world.driver.requests[1].ref, json.dumps("x" * 2**21)
    world.driver.finish(ref.job_id, keep_result(world.cluster.domain_files["sales"], ref, text, 2**22))
    assert (await reply).json["result"] == json.loads(text)


async def test_limits_apply(world):
    world.first.service.store.limits.source = world.second.service.store.limits.source = lambda team: {
        Limit.RUNNING_JOBS: 1,
        Limit.QUEUED_JOBS: 1,
    }
    assert (await world.first.plain("POST", "/jobs?context=ctx", '{"sql": "select slowly"}')).status == 202
    world.fail("down")
    running = ask(world.first, sql="select slowly")
    await until(lambda: len(world.driver.requests) == 2, "the driver is full", PATIENCE)
    too_many = [ask(world.first), ask(world.first)]
    (refused,), (waiting,) = await asyncio.wait(too_many, return_when=asyncio.FIRST_COMPLETED)
    assert refused.result().status == 429
    late = await world.first.plain("POST", "/jobs?context=ctx&sync=true&timeout=1", '{"sql": "select 1"}')
    assert (late.json["status"], len(world.driver.requests)) == ("KILLED", 2)
    world.driver.answer(world.driver.requests[1])
    assert (await running).json["result"] == (await waiting).json["result"] == RESULT
    over = await ask(world.first, sql="select slowly", path=f"{QUERY}&timeoutRun=1")
    assert "exceeded its time limit of 1 s" in over.json["result"]["message"]
    await until(lambda: len(world.driver.jobs) == 1, "it was killed", PATIENCE)


async def test_a_full_buffer_drops_the_oldest_jobs_and_reports_that(world, monkeypatch):
    monkeypatch.setattr(unrecorded, "BUFFER_SIZE", 3 * unrecorded.JOB_OVERHEAD)
    world.fail("down")
    ids = [(await ask(world.first)).json["jobId"] for _ in range(5)]
    world.fail(None)
    await until(lambda: list(world.cluster.store.jobs) == ids[3:], "the newest are recorded", PATIENCE)
    assert "3 queries that ran during an outage" in (await world.first.plain("GET", "/healthz")).text


async def test_cached_grants_decide_until_they_expire(world):
    await world.first.ok("ann", "PUT", "/access/context/grants/ctx?team=risk&level=query&tables=t")
    assert (await ask(world.second, "bob")).status == 200
    world.fail("down")
    world.second.service.access.cache.fresh = 0.001
    assert [(await ask(world.second, user)).status for user in ("bob", "zoe")] == [200, 403]
    assert world.driver.requests[-1].sql.tables == ("spark_catalog.default.t",)
    world.second.service.access.cache._max_age = 0.001
    assert [(await ask(world.second, user)).status for user in ("bob", "zoe", "root")] == [503, 503, 200]


async def test_a_change_just_before_the_outage_is_not_undone_by_another_servers_cache(world):
    await world.first.grant("context", "ctx", "run")
    await world.first.ok("root", "PUT", "/queries/q", {"sql": "select 2", "context": "ctx"})
    requests = [("bob", "select 1", QUERY), ("root", None, "/jobs?query=q&sync=true")]
    assert [(await ask(world.second, *request)).status for request in requests] == [200, 200]
    world.fail("down", "s2")
    await world.first.ok("ann", "DELETE", "/access/context/grants/ctx?team=risk")
    await world.first.ok("root", "DELETE", "/queries/q")
    world.fail("down")
    await until(lambda: world.second.service.database.is_lost_everywhere, "they agree", PATIENCE)
    world.second.service.access.cache.fresh = 0.001
    assert [(await ask(world.second, *request)).status for request in requests] == [503, 503]


async def test_cached_grants_are_not_used_while_another_server_is_silent(world):
    assert (await ask(world.first)).status == 200
    world.cluster.by_url["http://s2"].alive = False
    world.fail("down")
    world.first.service.access.cache.fresh = 0.001
    assert [(await ask(world.first, user)).status for user in ("ann", "root")] == [503, 200]
    world.cluster.by_url["http://s2"].alive = True


async def test_a_server_that_alone_has_lost_the_database_hands_over_and_is_not_ready(world, monkeypatch):
    monkeypatch.setattr(database_monitor, "ISOLATED_AFTER", 0.1)
    [context_id] = world.cluster.ensemble.owners
    assert world.cluster.ensemble.candidates == ["s1", "s2"]
    world.fail("down", "s1")
    world.first.service.access.cache.fresh = 0.001
    await until(lambda: world.cluster.ensemble.candidates == ["s2", "s1"], "the other leads", PATIENCE)
    await until(lambda: world.cluster.by_url["http://s2"].registry.owned(), "it has moved", PATIENCE)
    assert (world.cluster.driver(), world.cluster.owner(context_id).me.id) == (world.driver, "s2")
    assert [(await one.plain("GET", "/readyz")).status for one in (world.first, world.second)] == [503, 200]
    assert [(await ask(world.first, user)).status for user in ("ann", "root")] == [503, 200]
    assert (await ask(world.second, sql="insert into t values (1)")).status == 200
    world.fail(None)
    await until(lambda: world.cluster.by_url["http://s1"].registry.takes_contexts, "it is back", PATIENCE)
    assert (await world.first.plain("GET", "/readyz")).status == 200


@pytest.mark.parametrize("fault", FAULTS)
async def test_open_jdbc_connections_continue(world, fault):
    binary, http = (
        await world.binary(world.second),
        await HiveClient(f"{world.second.plain.base}/jdbc/ctx").open(),
    )
    await binary.rows("set a=1")
    half, unread, running = [await binary.start(text) for text in ("select", "select", "select slowly")]
    begun, slow = await binary.fetch(half, 3), world.driver.requests[-1]
    await until(
        lambda: len(world.cluster.store.unfinished(*world.cluster.ensemble.owners)) == 1, "one runs", PATIENCE
    )
    world.fail(fault)
    world.driver.answer(slow)
    assert begun + await binary.fetch(half, 3) == ROWS[:6]
    assert await binary.rest(unread) == await binary.rest(running) == ROWS
    handle = await binary.start("select")
    assert operation_of(world.driver.requests[-1].config).details["state"] == {"version": 1}
    assert f"Warning: {UNRECORDED}" in await log_of(binary, handle)
    assert await binary.rest(handle) == await http.rows("select") == await http.listing("GetTables") == ROWS
    world.fail(None)
    await until(lambda: not world.second.service.database.is_lost, "it is back", PATIENCE)
    assert await binary.rest(half) == ROWS[6:]


async def test_a_cancelled_query_does_not_run_again_without_the_database(world):
    binary = await world.binary(world.second)
    handle = await binary.start("select slowly")
    await until(lambda: world.driver.requests, "it runs", PATIENCE)
    await binary.call("CancelOperation", {1: handle})
    world.fail("down")
    with pytest.raises(HiveError, match="the database is down"):
        await asyncio.wait_for(binary.call("GetOperationStatus", {1: handle}), PATIENCE)
    assert len(world.driver.requests) == 1


async def test_a_finished_write_is_closed_without_the_database(world):
    binary = await world.binary(world.second)
    handle = await binary.start("insert into t values (1)")
    assert await binary.fetch(handle) == ROWS
    await binary.call("GetOperationStatus", {1: handle})
    running = await binary.start("insert slowly")
    world.fail("down")
    await binary.call("CloseOperation", {1: handle})
    with pytest.raises(HiveError, match="the database is down"):
        await binary.call("CloseOperation", {1: running})


async def test_a_jdbc_connection_does_not_continue_with_a_state_that_another_server_has_replaced(world):
    client = await HiveClient(url := f"{world.second.plain.base}/jdbc/ctx").open()
    world.fail("down", "s2")
    client.url = f"{world.first.plain.base}/jdbc/ctx"
    await client.rows("set a=1")
    world.fail("down")
    await until(lambda: world.second.service.database.is_lost_everywhere, "they agree", PATIENCE)
    client.url = url
    with pytest.raises(HiveError, match="the database is down"):
        await client.rows("select")


async def test_the_python_client_and_sql_sessions_get_results(world):
    rest = world.second.plain
    session = (await rest("POST", "/contexts/ctx/sql-sessions")).json["id"]
    world.fail("down")
    async with AsyncJobClient([rest.base], patience=PATIENCE) as client:
        job = await client.run(Work(sql="select 1", context="ctx"))
    assert (job.status, job.value, job.warnings) == ("FINISHED", RESULT, (UNRECORDED,))
    reply = await rest("POST", f"/contexts/ctx/sql-sessions/{session}", '{"sql": "select 1"}')
    assert (reply.status, reply.headers["X-Recorded"]) == (200, "false")


@pytest.mark.parametrize("fault", FAULTS)
async def test_the_sql_command_prints_the_result_and_a_warning(world, fault):
    world.fail(fault)
    code, output, errors = await command(
        world.second.plain.base, "sql", "select 1", "--context", "ctx", "--json"
    )
    assert (code, json.loads(output)["result"]) == (0, RESULT), errors
    assert UNRECORDED in output + errors


async def test_a_server_whose_session_expires_during_the_outage_may_still_revoke_grants(world):
    await world.first.grant("context", "ctx", "run")
    assert (await ask(world.first, "bob")).status == 200
    other = world.cluster.by_url["http://s2"]
    await until(lambda: "s2" in world.first.service.database._known, "it is known", PATIENCE)
    world.fail("down", "s1")
    other.alive = False
    other.coordination.cut()
    world.cluster.ensemble.expire("s2")
    await world.second.ok("root", "DELETE", "/access/context/grants/ctx?team=risk")
    world.first.service.access.cache.fresh = 0.001
    assert [(await ask(world.first, user)).status for user in ("bob", "root")] == [503, 200]
    other.alive = True


async def test_a_server_that_stopped_before_the_outage_does_not_count_but_its_last_change_does(world):
    await world.first.grant("context", "ctx", "run")
    assert (await ask(world.first, "bob")).status == 200
    other, database = world.cluster.by_url["http://s2"], world.first.service.database
    await until(lambda: "s2" in database._known, "it is known", PATIENCE)
    await world.second.ok("root", "DELETE", "/access/context/grants/ctx?team=risk")
    await other.coordination.stop()
    other.alive = False
    await until(lambda: "s2" not in database._known, "it is forgotten", PATIENCE)
    world.fail("down")
    world.first.service.access.cache.fresh = 0.001
    assert [(await ask(world.first, user)).status for user in ("ann", "bob")] == [200, 403]
    other.alive = True


async def test_a_server_is_ready_again_when_no_other_is_known_to_write(world, monkeypatch):
    monkeypatch.setattr(database_monitor, "ISOLATED_AFTER", 0.1)
    registry = world.cluster.by_url["http://s2"].registry
    world.fail("down", "s2")
    await until(lambda: registry.isolated, "it is alone", PATIENCE)
    world.cluster.by_url["http://s1"].alive = False
    await until(lambda: not registry.isolated, "it is not alone", PATIENCE)
    assert (await world.second.plain("GET", "/readyz")).status == 200
    world.cluster.by_url["http://s1"].alive = True


async def test_a_long_query_causes_few_test_writes(world):
    database = world.first.service.database
    reply = ask(world.first, sql="select slowly")
    before, began = database._tests_passed, now()
    await until(lambda: database._tests_passed >= before + 5, "five tests have passed", PATIENCE)
    assert now() - began >= 3 * database_monitor.SLOW_INTERVAL
    world.driver.answer(world.driver.requests[0])
    assert "X-Recorded" not in (await reply).headers


async def test_a_repeated_request_shares_the_running_query(world):
    assert (await ask(world.second)).status == 200  # caches the grants
    world.driver.requests.clear()
    world.fail("down")
    key = {"Idempotency-Key": "k"}
    first = ask(world.first, sql="select slowly", headers=key)
    await until(lambda: world.driver.requests, "it runs", PATIENCE)
    again = ask(world.second, "ann", "select slowly", headers=key)
    assert (await ask(world.second)).status == 200
    world.driver.answer(world.driver.requests[0])
    job_id = world.driver.requests[0].ref.job_id
    assert [(await reply).json["jobId"] for reply in (first, again)] == [job_id] * 2
    assert len(world.driver.requests) == 2
    world.fail(None)
    await until(lambda: job_id in world.cluster.store.jobs, "it is recorded", PATIENCE)
    assert world.cluster.store.jobs[job_id].idempotency_key is None


async def test_a_full_queue_without_the_database_does_not_fail_an_accepted_job(world):
    database, accepted, tries = world.first.service.database, asyncio.Future(), []

    async def full():
        tries.append(None)
        raise QueueFull("full")

    call = asyncio.ensure_future(database.either(lambda: accepted, full))
    world.fail("frozen")
    await until(lambda: len(tries) == 2, "it has declined twice", PATIENCE)
    accepted.set_result("done")
    assert await call == "done"


@pytest.mark.parametrize(
    ("seconds", "waited", "error"), [(1, 15, TimedOut), (200, 200, TimedOut), (None, 80, Unavailable)]
)
def test_the_python_client_waits_for_its_own_timeout_while_the_server_holds_a_query(seconds, waited, error):
    clock = SimpleNamespace(at=1000.0)
    client = Conversations(["http://s1", "http://s2"], lambda: clock.at)

    def never_respond():
        for step in client.run(Work(sql="select 1", context="ctx"), "k", seconds, None):
            clock.at += step.timeout if isinstance(step, Send) else step.seconds

    with pytest.raises(error):
        never_respond()
    assert clock.at - 1000.0 == pytest.approx(waited, abs=1)


async def test_after_the_outage_running_queries_keep_their_slots_and_waiting_ones_are_recorded(world):
    world.fail("down")
    running = [ask(world.first, sql="select slowly") for _ in range(2)]
    await until(lambda: len(world.driver.requests) == 2, "the driver is full", PATIENCE)
    await until(lambda: world.second.service.database.is_lost, "it has noticed", PATIENCE)
    waiting = ask(world.second, "root")
    [controller] = world.cluster.by_url["http://s1"].registry.holding()
    await until(lambda: len(controller.jobs.unrecorded._jobs) == 3, "it waits", PATIENCE)
    world.fail(None)
    await until(lambda: controller.jobs.counts == (0, 1), "it is in the usual queue", PATIENCE)
    assert len(world.driver.requests) == 2
    for request in world.driver.requests[:2]:
        world.driver.answer(request)
    replies = await asyncio.gather(*running, waiting)
    assert [reply.headers.get("X-Recorded") for reply in replies] == ["false", "false", None]
    assert replies[-1].json["result"] == RESULT


async def test_a_slow_write_to_sqlite_is_not_an_outage(world, monkeypatch):
    monkeypatch.setattr(FakeOutageRows, "is_local", True)
    world.fail("frozen")
    reply = ask(world.second, "root")
    await asyncio.wait([reply], timeout=3 * database_monitor.PATIENCE)
    world.fail(None)
    assert ((await reply).status, (await reply).headers.get("X-Recorded")) == (200, None)


async def test_a_request_that_failed_and_then_waited_without_the_database_is_tried_again(world):
    store = world.first.service.store

    async def decline_after_the_outage():
        await asyncio.sleep(2 * database_monitor.SLOW)
        world.fail(None)

    world.fail("down")
    [context] = await world.first.service.database.either(store.active_contexts, decline_after_the_outage)
    assert context.name == "ctx"
