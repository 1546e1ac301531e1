"""Isolation domains through the REST API: `sales` and `risk` have one each, and everybody else is in `shared`."""

import asyncio
import json
import sqlite3
from contextlib import closing
from dataclasses import replace
from datetime import timedelta
from functools import partial
from pathlib import Path
from urllib.parse import quote

import pytest

from checkpoint import damage, layout
from checkpoint.domains import domain_secret
from checkpoint.encryption import ENCRYPTED, DataKeys
from checkpoint.errors import Damaged, Missing, StoreFailure, StoreUnavailable
from checkpoint.keys import keyring
from jobserver.cli import checkpoint as tool
from jobserver.cli.status import contexts_table
from jobserver.daemon.retention import Limits, Pace, Pruner
from jobserver.settings import settings_of
from jobserver.store.rows import context_values
from tests.contract.teams.test_every_call import JOIN, error_of
from tests.fakes.cluster import until

SQL = {"sql": "select 1"}
JOB = "/jobs?appName=sales-etl&classPath=contract_jobs.Nothing&context=sales-shop&sync=true"
KAFKA = "CREATE STREAMING TABLE t AS SELECT * FROM STREAM read_kafka(`kafka.sasl.jaas.config` => 'hunter2')"
BOUNDARY = "is in the domain sales"


@pytest.fixture
def domains():
    return {"sales": ["sales"], "risk": ["risk"]}


def files_of(world, domain):
    return world.first.service.domains.stores.of(domain).files


def write(world, statement, *values):

    with closing(sqlite3.connect(world.folder / "db")) as database, database:
        database.execute(statement, values)


async def record(world, name="sales-shop"):
    return await world.first.service.store.latest_context(name)


async def move(world, domain, ago=0.0):
    """Changes the record as `jobserver isolate` does, and leaves the driver alone."""
    at = world.first.service.store.now() - timedelta(seconds=ago)
    values = context_values((await record(world)).moved_to(domain, at))
    write(world, "UPDATE contexts SET domain = ?, former_domains = ?", domain, values["former_domains"])


def old_grant(world, kind, name, grants):
    write(
        world, "UPDATE ownership SET grants = ? WHERE kind = ? AND name = ?", json.dumps(grants), kind, name
    )


async def refreshed(world):
    for server in (world.first, world.second):
        await server.service.access.cache.refresh()


async def refused(world, *request):
    reply = await world.second(*request)
    assert (reply.status, BOUNDARY in reply.text) == (403, True), reply.text


def fail(monkeypatch, files, method, only="", trouble=StoreFailure.REFUSED):
    real = getattr(files, method)

    def failing(*arguments):
        if only in "".join(map(str, arguments[:1])):
            raise StoreUnavailable("permission denied", trouble)
        return real(*arguments)

    monkeypatch.setattr(files, method, failing)


async def warnings(world):
    for server in world.cluster.by_url.values():
        await server.core.domain_health.refresh()
    return (await world.first.ok("ann", "GET", "/healthz")).get("degraded", [])


# Contexts and their drivers


async def test_every_kind_of_new_context_gets_the_domain_of_its_team(world):
    await world.first.ok("zoe", "POST", "/contexts/zoes")
    await world.first.ok("bob", "POST", "/jobs?sync=true", SQL)
    await world.first.ok("bob", "POST", "/sessions", {"kind": "sql"})
    await world.first.service.contexts.create("predefined", {})
    assert sorted(world.rows("SELECT domain, team FROM contexts"), key=str) == [
        ("risk", "risk"), ("risk", "risk"), ("sales", "sales"), ("shared", "~zoe"), ("shared", None),
    ]  # fmt: skip
    assert (await world.second.ok("ann", "GET", "/contexts/sales-shop"))["domain"] == "sales"
    names, domains, *_ = contexts_table(await world.second.ok("root", "GET", "/cluster")).columns
    shown = dict(zip(map(str, names.cells), map(str, domains.cells), strict=True))
    assert (shown["zoes"], shown["sales-shop"]) == ("shared", "sales")


async def test_active_drivers_and_hot_standbys_receive_only_their_own_store_and_keys(world):
    await world.first.ok("bob", "POST", "/contexts/risky?standby=hot")
    for server in world.cluster.by_url.values():
        await server.standbys.tend()
    assert (await world.first.ok("root", "POST", "/cluster-secret"))["problems"] == []
    drivers, specs = world.cluster.launcher.living(), world.cluster.launcher.specs
    domains = [specs[driver.record.driver_id].domain for driver in drivers]
    assert domains == ["sales", "risk", "risk"]
    for driver, domain in zip(drivers, domains, strict=True):
        keys = keyring(domain_secret("secret", domain))
        assert (driver.stores, driver.keys) == ([(f"test/domain.{domain}", keys)], keys)
    context = await record(world)
    assert [bool(files_of(world, one).tree(context.id)) for one in (None, "risk", "sales")] == [
        False,
        False,
        True,
    ]


async def test_a_hot_standby_from_before_a_move_is_not_activated(world):
    await world.first.ok("ann", "DELETE", "/contexts/sales-shop")
    await world.first.ok("ann", "POST", "/contexts/sales-shop?standby=hot")
    for server in world.cluster.by_url.values():
        await server.standbys.tend()
    active, standby = world.cluster.launcher.living()
    await move(world, "risk")
    write(world, "UPDATE contexts SET last_commit = ''")
    active.kill()
    await until(lambda: any(one.context_id for one in world.cluster.launcher.living()), "a new driver", 30)
    assert [folder for folder, _ in standby.stores] == ["test/domain.sales"]
    assert [folder for folder, _ in world.cluster.driver().stores] == ["test/domain.risk"]


async def test_the_first_use_locks_out_earlier_releases_and_is_refused_while_one_runs(world):
    assert world.rows("SELECT version_num FROM alembic_version") == [("0011",)]
    write(world, "UPDATE alembic_version SET version_num = '0003'")
    first, old = world.cluster.by_url.values()
    await old.coordination.announce(replace(old.me, version="0.4.0"))
    await until(lambda: first.coordination.servers["s2"].version == "0.4.0", "the release is known")
    reply = await world.first("bob", "POST", "/contexts/early")
    assert (reply.status, "this release: s2 (0.4.0)" in reply.text) == (409, True)
    assert world.rows("SELECT version_num FROM alembic_version") == [("0003",)]


async def test_a_server_that_lacks_the_domain_leaves_the_context_to_others_and_says_so(world, caplog):
    cluster, context = world.cluster, await record(world)
    complete = cluster.settings
    cluster.isolate()
    lacking = await cluster.start("s3")
    for name in ("s1", "s2"):
        await cluster.kill(cluster.by_url[f"http://{name}"])
    await until(
        lambda: "cannot own context sales-shop: the domain sales is not" in caplog.text, "it says so", 30
    )
    assert context.id not in cluster.ensemble.owners
    await lacking.core.domain_health.refresh()
    assert "cannot own context sales-shop" in lacking.core.domain_health.warnings()[0]
    cluster.settings = complete
    await (await cluster.start("s4")).contexts.claim_unowned(0.0)
    await until(lambda: context.id in cluster.ensemble.owners, "a server with the domain owns it", 30)
    assert (cluster.owner(context.id).me.id, len(cluster.launcher.drivers)) == ("s4", 1)


async def test_a_binary_is_copied_once_and_retention_removes_the_copy(world, monkeypatch):
    await world.first.ok("ann", "POST", JOB)
    path = layout.binary_path((await world.first.service.binaries.find("sales-etl")).digest)
    original, copy = (Path(files_of(world, one).url(path).removeprefix("file://")) for one in (None, "sales"))
    assert copy.read_bytes() == original.read_bytes()
    assert not copy.samefile(original)
    assert files_of(world, "risk").names("binaries") == []
    with monkeypatch.context() as patch:
        fail(patch, files_of(world, "sales"), "size")
        await world.first.ok("ann", "POST", JOB)
    await world.first.ok("ann", "DELETE", "/binaries/sales-etl")
    await world.first.ok("ann", "DELETE", "/contexts/sales-shop?purge=true")
    await world.cluster.by_url["http://s1"].kept.remove_ended()
    for days in (1, 2):
        assert (await pruner(world, days, jobs_age=1, contexts_age=1, bytes_grace=1).prune()).unfinished == []
    assert (copy.exists(), original.exists(), world.rows("SELECT id FROM contexts")) == (False, False, [])


async def test_a_job_whose_binary_cannot_be_copied_fails_with_the_reason(world, monkeypatch):
    fail(monkeypatch, files_of(world, "sales"), "write_new", "binaries/")
    assert (
        "could not be copied to the context's domain: permission denied"
        in (await world.first("ann", "POST", JOB)).text
    )
    monkeypatch.undo()
    with monkeypatch.context() as patch:  # the driver may still have the code
        fail(patch, files_of(world, None), "size", trouble=StoreFailure.AWAY)
        await world.first.ok("ann", "POST", JOB)
    await world.first.ok("ann", "POST", JOB)
    assert len(files_of(world, "sales").names("binaries")) == 1


async def test_logs_are_read_only_from_the_stores_in_which_the_job_ran(world):
    async def logged():
        job = (await world.first.ok("root", "POST", JOB))["jobId"]
        for domain in (None, "sales", "risk"):
            files_of(world, domain).write_new(
                f"{layout.log_folder(job, 1)}/{0:015d}", f"in {domain}".encode()
            )
        return job

    before = await logged()
    write(world, "UPDATE jobs SET started_at = started_at - 600000000, ended_at = ended_at - 600000000")
    await move(world, "risk", ago=300)
    after = await logged()
    write(
        world, "UPDATE jobs SET submitted_at = submitted_at - 900000000"
    )  # both were queued before the move
    assert [(await world.second("root", "GET", f"/jobs/{job}/log")).text for job in (before, after)] == [
        "in sales",
        "in risk",
    ]


async def test_the_old_domain_cannot_replace_the_log_of_a_job_that_spans_a_move(world):
    job = (await world.first.ok("ann", "POST", JOB))["jobId"]
    await move(world, "risk")
    write(world, "UPDATE jobs SET ended_at = ended_at + 600000000")
    for domain in ("sales", "risk"):
        files_of(world, domain).write_new(f"{layout.log_folder(job, 1)}/{0:015d}", domain.encode())
    assert (await world.second("root", "GET", f"/jobs/{job}/log")).text == "risk"


async def test_an_assigned_predefined_context_is_created_again_in_its_domain(world):
    await world.first.ok("ann", "DELETE", "/contexts/sales-shop")
    predefined = world.first.service.contexts.predefined
    predefined._settings = {"sales-shop": {}, "open": {}}
    predefined.start()
    await until(lambda: not predefined._starting, "they have started", 30)
    found = [await record(world, name) for name in ("sales-shop", "open")]
    assert [(one.state.final, one.domain) for one in found] == [(False, "sales"), (False, "shared")]


async def test_a_load_is_stored_in_the_domain_of_its_context(world):
    await world.first.ok("root", "POST", "/contexts/sales-shop/loads?file=endless.csv&sync=false", b"a\n1\n")
    assert [len(files_of(world, one).names("data.loads")) for one in (None, "shared", "sales")] == [0, 0, 1]
    driver = world.cluster.driver()
    await until(lambda: driver.jobs, "the load runs", 30)
    (attempt,) = driver.jobs
    await world.first.ok("root", "DELETE", f"/jobs/{attempt.job_id}")
    await world.second.service.loads.remove_ended()
    assert files_of(world, "sales").names("data.loads") == []


async def test_a_load_that_waits_during_a_move_takes_its_file_along(world):
    driver = world.cluster.driver()
    path = "/contexts/sales-shop/loads?file=endless.csv&sync=false"
    await world.first.ok("max", "POST", path, b"a\n1\n", {"X-Team": "risk"})
    await until(lambda: driver.jobs, "the load runs", 30)
    await move(world, "risk")
    write(world, "UPDATE contexts SET last_commit = ''")
    driver.kill()
    await until(lambda: any(one.jobs for one in world.cluster.launcher.living()), "it runs again", 30)
    assert files_of(world, "risk").tree("data.loads") == files_of(world, "sales").tree("data.loads") != {}


@pytest.mark.parametrize(
    ("user", "method", "path", "body", "stored"),
    [
        ("root", "POST", "/jobs?context=sales-shop", {"sql": KAFKA}, "spec FROM jobs"),
        (
            "root",
            "PUT",
            "/queries/k",
            {"sql": KAFKA, "context": "sales-shop"},
            "text FROM queries WHERE name = 'k'",
        ),
        ("ann", "PUT", "/configs/k", {"sql": KAFKA}, "body FROM configs WHERE name = 'k'"),
        ("root", "PUT", "/schedules/k?every=1h&context=sales-shop", {"sql": KAFKA}, "* FROM schedules"),
    ],
)
async def test_only_the_domain_that_runs_a_statement_can_decrypt_its_credentials(
    world, user, method, path, body, stored
):
    await world.second.ok(user, method, path, body)
    text = ENCRYPTED.search(str(world.rows(f"SELECT {stored}")))[0]
    for own in world.first.service.domains.stores:
        if own.domain == "sales":
            assert DataKeys(own.files, own.secret).decrypt(text) == b"hunter2"
        else:
            with pytest.raises(Missing):
                DataKeys(own.files, own.secret).decrypt(text)


# Grants


@pytest.mark.parametrize("grantee", ["risk", "*", "~bob"])
async def test_run_and_manage_from_before_isolation_leave_only_queries(world, grantee):
    await world.first.upload("bob", "risk-etl")
    old_grant(world, "context", "sales-shop", {grantee: "manage"})
    await refreshed(world)
    await refused(world, "bob", "POST", JOB.replace("sales-etl", "risk-etl"))
    await refused(world, "bob", "POST", "/sessions", JOIN)
    await refused(world, "bob", "PUT", "/queries/bobs", {**SQL, "context": "sales-shop"})
    await refused(world, "bob", "POST", "/contexts/sales-shop/ui-ticket")
    await refused(world, "bob", "GET", "/contexts/sales-shop/log")
    await refused(world, "bob", "DELETE", "/contexts/sales-shop")
    await refused(world, "bob", "PUT", "/access/context/grants/sales-shop?team=risk&level=read")
    job = await world.second.ok("bob", "POST", "/jobs?context=sales-shop&sync=true", SQL)
    assert (await world.first.service.jobs.find(job["jobId"])).spec.sql.tables == ("*",)
    assert (await world.second.ok("bob", "GET", "/access/context/grants/sales-shop"))["access"] == "query"
    assert (await world.second.ok("bob", "GET", "/access/context"))[0]["access"] == "query"


async def test_spark_connect_is_refused_across_domains(world):
    old_grant(world, "context", "sales-shop", {"risk": "run"})
    await refreshed(world)
    client_of = await world.spark_connect()
    assert BOUNDARY in await error_of(client_of("bob").run("select 1"))
    assert await client_of("ann").run("select 1") == "ab"


async def test_run_and_manage_cannot_be_granted_to_a_team_of_another_domain(world):
    for kind, name, level in (("context", "sales-shop", "run"), ("query", "sales-top", "manage")):
        reply = await world.first("ann", "PUT", f"/access/{kind}/grants/{name}?team=risk&level={level}")
        assert (reply.status, BOUNDARY in reply.text) == (400, True)
    await world.first.grant("context", "sales-shop", "query")
    await world.second.ok("bob", "POST", "/jobs?context=sales-shop&sync=true", SQL)
    await world.second.ok("max", "POST", JOB, None, {"X-Team": "risk"})  # he is also in sales


async def test_another_domain_runs_a_saved_query_but_changes_nothing_that_sales_runs(world):
    await world.first.grant("query", "sales-top", "run")
    await world.second.ok("bob", "POST", "/jobs?query=sales-top&sync=true", {"args": {"n": 1}})
    for kind, name in (("query", "sales-top"), ("binary", "sales-etl"), ("config", "sales-db")):
        old_grant(world, kind, name, {"*": "manage"})
    await refused(world, "bob", "PUT", "/queries/sales-top", {**SQL, "context": "sales-shop"})
    await refused(world, "bob", "PUT", "/configs/sales-db", {"url": "mine"})
    assert (await world.second.upload("bob", "sales-etl")).status == 403


async def test_an_open_context_runs_code_only_for_its_own_domain(world):
    await world.first.service.contexts.create("open", {})
    await world.first.upload("zoe", "zoes")
    await world.second.ok(
        "zoe", "POST", "/jobs?appName=zoes&classPath=contract_jobs.Nothing&context=open&sync=true"
    )
    reply = await world.second("ann", "POST", JOB.replace("sales-shop", "open"))
    assert (reply.status, "is in the domain shared" in reply.text) == (403, True)


async def test_assigning_a_context_keeps_its_domain_until_it_is_moved(world):
    await world.first.upload("bob", "risk-etl")
    assigned = await world.first.ok("root", "PUT", "/access/context/owner/sales-shop?team=risk")
    assert (assigned["domain"], "jobserver isolate sales-shop" in assigned["warning"]) == ("sales", True)
    await refreshed(world)
    await refused(world, "bob", "POST", JOB.replace("sales-etl", "risk-etl"))
    assert await warnings(world) == [
        "the domain of context sales-shop is not that of the owning team; run `jobserver isolate`"
    ]
    await move(world, "risk")
    await refreshed(world)
    await world.second.ok("bob", "POST", JOB.replace("sales-etl", "risk-etl"))
    assert await warnings(world) == []


async def test_a_cached_grant_ends_when_the_context_enters_its_domain(world):
    await world.first.upload("bob", "risk-etl")
    await move(world, None)
    await world.first.grant("context", "sales-shop", "run")
    await refreshed(world)
    await world.second.ok("bob", "POST", JOB.replace("sales-etl", "risk-etl"))
    assert "no domain contains context sales-shop" in (await warnings(world))[0]
    await move(world, "sales")
    await refreshed(world)
    await refused(world, "bob", "POST", JOB.replace("sales-etl", "risk-etl"))


async def test_only_an_administrator_restores_a_checkpoint_of_another_domain(world):
    source = (await record(world)).id
    await world.first.ok("ann", "DELETE", "/contexts/sales-shop?keep-checkpoint=true")
    reply = await world.second(
        "max", "POST", f"/contexts/copy?restore-from={source}", None, {"X-Team": "risk"}
    )
    assert (reply.status, "only an administrator" in reply.text) == (403, True)
    await world.second.ok("ann", "POST", f"/contexts/copy?restore-from={source}")
    await world.second.ok("root", "POST", f"/contexts/across?restore-from={source}", None, {"X-Team": "risk"})
    assert (await record(world, "across")).domain == "risk"


# Data files


async def test_a_data_file_lives_in_its_domain_and_a_grant_copies_it(world):
    def holders():
        return [one for one in (None, "risk", "sales", "shared") if files_of(world, one).names("data")]

    path = (await world.first.ok("ann", "POST", "/data/prices", b"1,2"))["result"]["filename"]
    name = quote(Path(path).name)
    assert (holders(), await world.second.ok("bob", "GET", "/data")) == (["sales"], [])
    await world.first.grant("data", name, "read")
    (copy,) = await world.second.ok("bob", "GET", "/data")
    assert ("/domain.risk/" in copy, files_of(world, "risk").read(f"data/{Path(copy).name}")) == (
        True,
        b"1,2",
    )
    await world.first.grant("data", name, "read", "team=*")
    assert holders() == ["risk", "sales", "shared"]
    await world.first.ok("ann", "DELETE", f"/access/data/grants/{name}?team=*")
    assert holders() == ["risk", "sales"]
    assert await world.second.status("ann", "DELETE", f"/data/{quote(path, safe='')}") == 200
    assert holders() == []


async def test_assigning_a_data_file_from_before_isolation_copies_it_to_the_domain(world):
    files_of(world, None).write_new("data/old.dat", b"old")
    files_of(world, "shared").write_new("data/old.dat", b"bad")
    await world.first.ok("root", "PUT", "/access/data/owner/old.dat?team=sales")
    assert files_of(world, "sales").read("data/old.dat") == b"old"


async def uploaded(world):
    return Path((await world.first.ok("ann", "POST", "/data/prices", b"1,2"))["result"]["filename"]).name


def before_first_withdrawal(world, monkeypatch, action):
    data = world.first.service.data

    async def withdraw(*arguments):
        monkeypatch.undo()
        await action()
        await data.withdraw(*arguments)

    monkeypatch.setattr(data, "withdraw", withdraw)


async def test_a_grant_leaves_the_copy_of_a_concurrent_grant(world, monkeypatch):
    name = quote(await uploaded(world))
    before_first_withdrawal(world, monkeypatch, lambda: world.second.grant("data", name, "read"))
    await world.first.grant("data", name, "read", "user=zoe")
    assert [len(files_of(world, one).names("data")) for one in ("sales", "risk", "shared")] == [1, 1, 1]


async def test_a_revocation_during_an_assignment_cannot_lose_the_file(world, monkeypatch):
    name = await uploaded(world)
    await world.first.grant("data", quote(name), "read")
    assign = partial(world.second.ok, "root", "PUT", f"/access/data/owner/{quote(name)}?team=risk")
    before_first_withdrawal(world, monkeypatch, assign)
    await world.first.ok("ann", "DELETE", f"/access/data/grants/{quote(name)}?team=risk")
    await assign()
    assert (files_of(world, "risk").read(f"data/{name}"), files_of(world, "sales").names("data")) == (
        b"1,2",
        [],
    )


async def test_a_failed_revocation_can_be_repeated(world, monkeypatch):
    name = quote(await uploaded(world))
    await world.first.grant("data", name, "read")
    revocation = ("ann", "DELETE", f"/access/data/grants/{name}?team=risk")
    fail(monkeypatch, files_of(world, "risk"), "remove")
    assert await world.first.status(*revocation) == 503
    monkeypatch.undo()
    await world.first.ok(*revocation)
    assert files_of(world, "risk").names("data") == []


# One domain's broken files


def pruner(world, days, **limits):
    service = world.first.service
    return Pruner(
        service.store.old_rows,
        service.domains.stores.files,
        Limits(**limits),
        Pace(1, 0.0),
        now=lambda: service.store.now() + timedelta(days),
        domain_files=service.domains.stores.domains,
    )


@pytest.mark.parametrize("limit", ["jobs_age", "logs_age"])
async def test_retention_continues_after_files_that_resist_and_retries_them(world, monkeypatch, limit):
    await world.first.ok("bob", "POST", "/contexts/risky")
    for user, context, domain in 2 * [("ann", "sales-shop", "sales")] + 2 * [("bob", "risky", "risk")]:
        job = (await world.first.ok(user, "POST", f"/jobs?context={context}&sync=true", SQL))["jobId"]
        files_of(world, domain).write_new(f"{layout.log_folder(job, 1)}/0", b"x")
    fail(monkeypatch, files_of(world, "sales"), "remove")
    cleanup = pruner(world, 1, **{limit: 1})
    (problem,) = (await cleanup.prune()).unfinished
    assert "cannot be removed in domain sales: permission denied" in problem
    assert [len(files_of(world, one).names("logs")) for one in ("sales", "risk")] == [2, 0]
    monkeypatch.undo()
    assert ((await cleanup.prune()).unfinished, files_of(world, "sales").names("logs")) == ([], [])


async def test_retention_ignores_a_former_domain_that_was_retired(world):
    await world.first.ok("ann", "POST", JOB)
    await world.first.ok("ann", "DELETE", "/contexts/sales-shop?purge=true")
    await world.cluster.by_url["http://s1"].kept.remove_ended()
    await move(world, "retired")
    assert (await pruner(world, 1, jobs_age=1, contexts_age=1).prune()).unfinished
    await move(world, "sales")
    removed = await pruner(world, 1, jobs_age=1, contexts_age=1).prune()
    assert (removed.unfinished, removed.jobs, removed.contexts) == ([], 1, 1)


async def test_a_checkpoint_that_resists_does_not_keep_others(world, monkeypatch):
    owners = {"sales-shop": "ann", "second": "ann", "risky": "bob"}
    for name in ("second", "risky"):
        await world.first.ok(owners[name], "POST", f"/contexts/{name}")
    stuck, *others = [
        *sorted([(await record(world, one)).id for one in ("sales-shop", "second")]),
        (await record(world, "risky")).id,
    ]
    for name, user in owners.items():
        await world.first.ok(user, "DELETE", f"/contexts/{name}?purge=true")
    fail(monkeypatch, files_of(world, "sales"), "remove", stuck)
    assert sorted(await world.cluster.by_url["http://s1"].kept.remove_ended()) == sorted(others)
    assert await warnings(world) == [
        "the checkpoint of an ended context in domain sales cannot be removed; see the server's log"
    ]


async def test_a_drivers_failed_write_makes_its_server_test_the_domains_again(world):
    core = next(each.core for each in world.cluster.by_url.values() if list(each.core.registry.owned()))
    probes = core.domain_health.probes.values()
    for probe in probes:
        await probe.poll()
    assert {probe._is_due() for probe in probes} == {False}
    next(iter(core.registry.owned())).watch.store_trouble = {"full": 1}
    assert {probe._is_due() for probe in probes} == {True}


async def test_a_broken_store_degrades_the_server_and_spares_other_domains(world, monkeypatch):
    for method in ("write_new", "names", "top", "read", "remove"):
        fail(monkeypatch, files_of(world, "risk"), method)
    for probe in world.cluster.by_url["http://s1"].core.domain_health.probes.values():
        await probe.poll()
    assert await warnings(world) == [
        "the checkpoint store of domain risk is not writable; see the server's log"
    ]
    await world.first.ok("ann", "POST", "/contexts/another")
    await world.first.ok("ann", "POST", "/data/prices", b"1,2")
    assert len(await world.first.ok("root", "GET", "/data")) == 1
    await world.first.service.loads.remove_ended()
    status = await world.first.ok("root", "GET", "/cluster-secret")
    assert (status["problems"], status["warnings"][0].startswith("domain risk: ")) == ([], True)


async def test_a_damage_report_counts_only_in_the_store_of_its_context(world):
    monitor, context = world.first.service.health_monitor.damage, await record(world)
    for domain, expected in (("risk", 0), ("sales", 1)):
        damage.report(files_of(world, domain), context.id, Damaged("manifest", "m", "torn"))
        await monitor.refresh()
        assert len(monitor.damaged) == expected


async def test_the_checkpoint_commands_cover_every_domain(world, monkeypatch, capsys):
    isolation = world.cluster.settings.isolation
    settings = settings_of(
        {
            "cluster": {"name": "test"},
            "checkpoint": {"root": str(world.folder)},
            "database": {"url": f"sqlite:///{world.folder}/db"},
        }
    ).model_copy(update={"isolation": isolation})
    monkeypatch.setattr(
        tool, "place_of", lambda _: tool.CheckpointLocation(settings, files_of(world, None), "secret")
    )

    async def printed(command, *arguments, **options):
        await asyncio.to_thread(command, Path(), *arguments, as_json=True, **options)
        return json.loads(capsys.readouterr().out)

    context = (await record(world)).id
    assert [(one["name"], one["domain"], one["fault"]) for one in await printed(tool.ls)] == [
        ("sales-shop", "sales", None)
    ]
    assert (await printed(tool.show, context, None))["manifest"] is not None
    assert await printed(tool.verify, []) == {context: []}
    await world.first.ok("ann", "DELETE", "/contexts/sales-shop?keep-checkpoint=true")
    assert await printed(tool.prune, [context], yes=True) == {"removed": [context]}
    assert files_of(world, "sales").tree(context) == {}


async def test_a_running_job_of_the_old_domain_is_not_delivered_to_the_new_one(world):
    driver = world.cluster.driver()
    await world.first.ok("ann", "POST", "/contexts/sales-shop/loads?file=endless.csv&sync=false", b"a\n1\n")
    await until(lambda: driver.jobs, "the load runs", 30)
    await move(world, "risk")
    write(world, "UPDATE contexts SET last_commit = ''")
    driver.kill()
    await until(lambda: world.rows("SELECT state FROM jobs") == [("ERROR",)], "the job fails", 30)
    assert "has moved to the domain risk" in str(world.rows("SELECT error FROM jobs"))
    assert (world.cluster.driver().jobs, files_of(world, "risk").names("data.loads")) == ({}, [])
