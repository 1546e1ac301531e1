"""What clients see while drivers, servers and the database fail. Work that was accepted runs once."""

import asyncio
import itertools

import pytest

from jobserver.model import ContextState
from jobserver.model.errors import OutcomeUnknown, StoreUnavailable
from jobserver.model.rewinds import receipt_of
from jobserver.model.sessions import Dialect
from jobserver.protocols.livy.submission import POSTED
from tests.contract.livy.conftest import IN_SHOP, PATIENCE, SCRIPT
from tests.fakes.cluster import until

POSTS = {
    "/sessions": {"conf": IN_SHOP},
    "/batches": {"conf": IN_SHOP, "file": SCRIPT},
    "/sessions/1/statements": {"code": "n += 1"},
}


class Cut:
    """SQL goes away at a step, for so many steps. Each call has two: before it is carried out, and after."""

    def __init__(self, step, length):
        self._steps = itertools.count()
        self._away = range(step, step + length)
        self.met = False

    def __call__(self, operation, done):
        if next(self._steps) in self._away:
            self.met = True
            lost = done and operation in ("write_sessions", "insert_job")
            raise (OutcomeUnknown if lost else StoreUnavailable)("SQL is away")


@pytest.fixture
async def joined(cluster, livy, shop):
    """A session in a context of the first server, so that the second asks SQL only for its clients."""
    if cluster.owner(shop.id) is not cluster.first:
        await cluster.first.switchover.by_name("shop", "s1", grace=0.0, keep_driver=True)
    return await livy.session(conf=IN_SHOP)


async def made(cluster, path):
    if path == "/sessions":
        return len(await cluster.first.store.sessions.not_cleaned())
    await cluster.round()
    return len(cluster.store.jobs)


@pytest.mark.parametrize("path", POSTS)
@pytest.mark.parametrize("for_good", [False, True])
async def test_wherever_a_post_loses_sql_its_answer_is_true_and_the_leader_finishes_it(
    cluster, joined, path, for_good
):
    livy, statuses = await cluster.client(hold=0.0 if for_good else PATIENCE), set()
    count = await made(cluster, path)
    for step in itertools.count():
        cluster.sql["s2"].fault = cut = Cut(step, 10**9 if for_good else 1)
        status = (await livy.ask("POST", path, POSTS[path])).status
        before, count = count, await made(cluster, path)
        assert count - before == {201: 1, 409: 1, 503: 0}[status], f"{status} at step {step}"
        statuses.add(status)
        if not cut.met:
            break
    assert statuses == ({201, 409, 503} if for_good else {201})


async def half_made(cluster, code):
    """What a server leaves that dies between the two writes of a statement."""
    session = await cluster.first.store.sessions.find(Dialect.LIVY, 1)
    await cluster.first.service.sessions.append(
        session, {"kind": "pyspark", "code": code}, kind=POSTED, job_id=code
    )


async def test_a_statement_whose_server_died_between_its_writes_runs_before_the_next(cluster, livy, joined):
    await half_made(cluster, "first")
    await livy.run(joined, "second")
    await half_made(cluster, "third")
    await livy.until(f"{joined}/statements/2", "available")
    assert [cell.code for cell in cluster.driver().cells] == ["first", "second", "third"]


async def test_such_a_statement_ends_if_its_context_has_ended(cluster, livy, joined):
    await half_made(cluster, "late")
    await cluster.first.contexts.delete("shop", force=True)
    found = await livy.get(f"{joined}/statements/0")
    assert (found["state"], found["code"], found["output"]["ename"]) == ("available", "late", "NotRun")


@pytest.mark.parametrize("path", POSTS)
async def test_a_post_that_is_repeated_with_its_key_is_accepted_once(cluster, livy, joined, path):
    before, key = await made(cluster, path), {"Idempotency-Key": "once"}
    replies = [
        await one.ask("POST", path, POSTS[path], key) for one in (livy, await cluster.client(cluster.first))
    ]
    assert replies[0].headers["Location"] == replies[1].headers["Location"]
    assert (await livy.ask("POST", f"{path}?other", POSTS[path], key)).status == 422
    assert await made(cluster, path) == before + 1


async def test_each_statement_has_a_receipt_key_so_that_a_lost_one_is_not_repeated(cluster, livy, joined):
    for headers in ({"Idempotency-Key": "a"}, {"Idempotency-Key": "b"}, {}):
        await livy.ask("POST", f"{joined}/statements", {"code": "n += 1"}, headers)
    await cluster.round()
    assert len({receipt_of(job).key for job in cluster.store.jobs.values()} - {""}) == 3


@pytest.mark.parametrize("sections", [{"contexts": {"max_jobs": 1, "queue_limit": 0}}])
async def test_a_full_queue_refuses_before_anything_is_accepted(cluster, livy, joined):
    await livy.post(f"{joined}/statements", code="hold")
    for path in ("/batches", f"{joined}/statements"):
        assert (await livy.ask("POST", path, POSTS[path])).status == 503
        assert await made(cluster, path) == 1


async def test_reads_wait_for_sql(cluster, livy, joined):
    await livy.run(joined, "1")
    batch = await livy.batch(conf=IN_SHOP)
    for path in ("/sessions", joined, f"{joined}/statements/0", f"{batch}/state", f"{batch}/log"):
        usual = await livy.get(path)
        cluster.sql["s2"].fault = cut = Cut(1, 2)
        assert await livy.get(path) == usual
        assert cut.met


async def begin_failover(cluster):
    cluster.launcher.gate.clear()
    cluster.driver().kill()
    await until(lambda: cluster.context.state is ContextState.RESTARTING, "the failover begins", PATIENCE)


async def test_the_state_of_a_session_is_held_through_a_failover_and_busy_if_that_takes_too_long(
    cluster, livy, joined
):
    await begin_failover(cluster)
    assert (await (await cluster.client(hold=0.01)).get(f"{joined}/state"))["state"] == "busy"
    calls = []
    cluster.sql["s2"].fault = lambda *call: calls.append(call)
    held = asyncio.create_task(livy.get(joined))
    await until(lambda: calls.count(("context", True)) > 2, "the server looks again and again", PATIENCE)
    cluster.launcher.gate.set()
    assert (await held)["state"] == "idle"


async def test_with_its_driver_the_running_statement_ends_and_the_waiting_one_runs(cluster, livy, joined):
    running, waiting = [await livy.post(f"{joined}/statements", code=code) for code in ("hold", "next")]
    await cluster.running()
    cluster.driver().kill()
    assert (await livy.until(running, "available"))["output"]["ename"] == "DriverLost"
    assert (await livy.until(waiting, "available"))["output"]["status"] == "ok"
    assert [cell.code for cell in cluster.driver().cells] == ["next"]


async def test_a_statement_runs_on_when_its_server_dies(cluster, livy, joined):
    statement = await (await cluster.client(cluster.first)).post(f"{joined}/statements", code="hold")
    await cluster.running()
    await cluster.kill(cluster.first)
    await cluster.finish('{"text/plain": "2"}')
    assert (await livy.get(statement))["output"]["data"] == {"text/plain": "2"}


async def test_a_batch_stays_running_while_it_gets_another_driver(cluster, livy):
    batch = await livy.batch()
    await cluster.running()
    await begin_failover(cluster)
    assert (await livy.get(f"{batch}/state"))["state"] == "running"
    cluster.launcher.gate.set()
    await cluster.finish(attempt=2)
    assert (await livy.get(batch))["state"] == "success"


async def test_a_batch_with_one_attempt_is_dead_with_its_driver(cluster, livy):
    batch = await livy.batch(conf={"spark.yarn.maxAppAttempts": 1})
    await cluster.running()
    cluster.driver().kill()
    assert "died" in (await livy.until(batch, "dead"))["log"][-1]
    assert cluster.job.attempt == 1
