"""Grants, assignment, the reuse of names, and ownership across servers and during a database outage."""

import asyncio
import json
import os

import pytest
from typer.testing import CliRunner

from jobserver.cli import credentials
from jobserver.cli.main import app
from jobserver.model.access.grants import Kind as ResourceKind
from jobserver.model.access.users import Caller
from jobserver.model.errors import OutcomeUnknown, StoreUnavailable
from jobserver.model.history import NOBODY, Operation
from jobserver.model.timeline import OF_SERVERS, Kind
from jobserver.protocols.connect import messages
from jobserver.store.engine.database import Database
from tests.contract.teams.conftest import FRESH
from tests.contract.teams.test_every_call import JOIN, error_of
from tests.fakes.spark_connect import nested

CODE = "/jobs?sync=true&mainClass=contract_jobs.Nothing"
SQL = "/jobs?sync=true&context=sales-shop"
SLEEP = "/jobs?mainClass=contract_jobs.Sleeping&cp=bin&context="
DROP = "DROP VIEW IF EXISTS `global_temp`.rows"


async def test_each_level_allows_what_the_previous_ones_do_and_one_thing_more(world):
    ask = world.second

    async def statuses():
        return [
            await ask.status("bob", "GET", "/contexts/sales-shop/objects"),
            await ask.status("bob", "POST", SQL, {"sql": "select 1"}),
            await ask.status("bob", "POST", SQL, {"sql": "drop table t"}),
            await ask.status("bob", "PUT", "/access/context/grants/sales-shop?user=zoe&level=read"),
        ]

    assert await statuses() == [403] * 4
    for level, allowed in (("read", 1), ("run", 2), ("manage", 4)):
        await world.first.grant("context", "sales-shop", level)
        assert await statuses() == [200] * allowed + [403] * (4 - allowed)
    assert await ask.ok("zoe", "GET", "/contexts") == ["sales-shop"]
    assert await ask.ok("zoe", "GET", "/access/context/grants/sales-shop") == {
        **{"kind": "context", "name": "sales-shop", "team": "sales", "creator": "ann"},
        **{"grants": {"risk": "manage", "~zoe": "read"}, "access": "read"},
    }
    grants = [entry for entry in await ask.ok("root", "GET", "/audit") if entry["action"] == "grant"]
    assert (grants[0]["principal"], grants[0]["target"], grants[0]["detail"]) == (
        "bob",
        "context",
        {"item": "sales-shop", "user": "zoe", "level": "read"},
    )


async def test_a_job_needs_access_to_everything_that_it_uses(world):
    ask = world.second
    await ask.ok("bob", "POST", "/contexts/own")
    source = (await ask.ok("ann", "GET", "/contexts/sales-shop"))["id"]
    for path, body in [
        (f"{CODE}&context=own&cp=bin,sales-etl", None),
        ("/jobs?context=own&appName=bin&classPath=a.B", {"dependent-jar-uris": ["sales-etl"]}),
        (f"{CODE}&context=own&cp=bin&config=sales-db", None),
        ("/jobs?context=own&query=sales-top", None),
        ("/jobs", {"sql": "select 1", "context": "sales-shop"}),
        (f"{CODE}&cp=bin", {"spark": {"context-settings": {"cp": "sales-etl"}}}),
        (f"{CODE}&cp=bin", {"spark": {"context-settings": {"restore-from": source}}}),
        ("/contexts/other?cp=sales-etl", None),
        (f"/contexts/other?restore-from={source}", None),
        ("/sessions", {"conf": {"cp": "sales-etl"}}),
        ("/queries/own", {"sql": "select 1", "context": "sales-shop"}),
    ]:
        reply = await ask("bob", "POST", path, body)
        assert (reply.status, "belongs to team sales" in reply.text) == (403, True), (path, reply.text)
    assert world.rows("select id from jobs") == []
    await world.first.grant("binary", "sales-etl", "run", "team=*")
    await ask.ok("bob", "POST", f"{CODE}&context=own&cp=sales-etl")
    assert (await ask.upload("bob", "sales-etl")).status == 403


async def test_a_shared_query_runs_in_its_context_without_sharing_the_context(world):
    ask, path = world.second, "/jobs?sync=true&query=sales-top"
    await ask.grant("query", "sales-top", "run")
    job = (await ask.ok("bob", "POST", path, {"args": {"n": 1}}))["jobId"]
    assert (await ask.ok("bob", "GET", f"/jobs/{job}/submission"))["team"] == "risk"
    assert await ask.status("bob", "POST", f"{path}&priority=100") == 403
    await ask.grant("query", "sales-top", "manage")
    assert (
        await ask.status("bob", "PUT", "/queries/sales-top", {"sql": "table t", "context": "sales-shop"})
        == 403
    )


async def test_jobs_in_a_shared_context_stay_with_their_teams_but_its_owner_may_kill_them(world):
    ask = world.second
    await ask.grant("context", "sales-shop", "run")
    ann, bob, other = [
        (await ask.ok(user, "POST", f"{SLEEP}sales-shop"))["jobId"] for user in ("ann", "bob", "bob")
    ]
    assert [job["jobId"] for job in await ask.ok("amy", "GET", "/jobs")] == [ann]
    assert await ask.status("amy", "GET", f"/jobs/{bob}") == 403
    assert await ask.status("bob", "DELETE", f"/jobs/{ann}") == 403
    await ask.ok("amy", "DELETE", f"/jobs/{other}")
    assert (await ask.ok("bob", "DELETE", "/jobs?context=sales-shop"))["jobs"] == [bob]
    await ask.grant("job", ann, "read")
    assert (await ask.ok("bob", "GET", f"/jobs/{ann}"))["status"] == "RUNNING"
    assert await ask.status("bob", "DELETE", f"/jobs/{ann}") == 403


async def test_a_temporary_context_belongs_to_the_team_of_its_job(world):
    job = await world.first.ok("ann", "POST", "/jobs?mainClass=contract_jobs.Sleeping&cp=bin")
    for method in ("GET", "DELETE"):
        assert await world.second.status("bob", method, f"/contexts/{job['context']}") == 403
    assert await world.second.ok("bob", "GET", "/access/context") == []
    await world.second.ok("amy", "DELETE", f"/contexts/{job['context']}")


async def test_earlier_resources_stay_open_until_an_administrator_assigns_them(world):
    ask = world.second
    await world.plain.ok("ann", "POST", "/contexts/old")
    assert (await world.plain.upload("ann", "old")).status == 201
    job = (await world.plain.ok("ann", "POST", f"{CODE}&cp=old&context=old"))["jobId"]
    assert (await ask.upload("bob", "old")).status == 201
    mine = (await ask.ok("ann", "POST", f"{SLEEP}old"))["jobId"]
    assert (await ask.ok("bob", "DELETE", "/jobs?context=old"))["jobs"] == []
    assert await ask.status("bob", "DELETE", f"/jobs/{mine}") == 403
    assert [each["jobId"] for each in await ask.ok("bob", "GET", "/jobs")] == [job]
    for kind, name, path in (
        ("binary", "old", "binaries"),
        ("context", "old", "contexts"),
        ("job", job, "jobs"),
    ):
        await ask.ok("bob", "GET", f"/{path}/{name}")
        assert await ask.status("bob", "PUT", f"/access/{kind}/grants/{name}?team=risk&level=run") == 400
        assert await ask.status("bob", "PUT", f"/access/{kind}/owner/{name}?team=risk") == 403
        await ask.ok("root", "PUT", f"/access/{kind}/owner/{name}?team=sales")
        assert [await ask.status(user, "GET", f"/{path}/{name}") for user in ("bob", "amy")] == [403, 200]
    assert await ask.ok("bob", "GET", "/jobs") == []
    assert world.rows("select team from contexts where name = 'old'") == [("sales",)]


async def test_without_the_section_nothing_is_restricted_or_recorded(world):
    before = world.rows("select * from ownership")
    assert (await world.plain.upload("bob", "sales-etl")).status == 201
    await world.plain.ok("bob", "POST", SQL, {"sql": "drop table t"})
    await world.plain.ok("bob", "POST", "/data/rows", b"1")
    await world.plain.ok("bob", "DELETE", "/contexts/sales-shop")
    assert (world.rows("select * from ownership"), world.rows("select team from jobs")) == (before, [(None,)])
    assert list(await world.plain.ok("bob", "GET", "/me")) == ["name", "permissions"]
    assert "no teams section" in (await world.plain("bob", "GET", "/access/binary")).text


async def test_a_request_acts_for_the_first_team_the_selected_one_or_the_user_alone(world):
    ask = world.first
    for user, headers, team in (
        ("max", {}, "sales"),
        ("max", {"X-Team": "risk"}, "risk"),
        ("zoe", {}, "~zoe"),
    ):
        assert (await ask.upload(user, f"of-{team}", headers)).status == 201
        assert (await ask.ok(user, "GET", f"/access/binary/grants/of-{team}"))["team"] == team
    assert (await ask.upload("bob", "new", {"X-Team": "sales"})).status == 403
    assert list(await ask.ok("bob", "GET", "/binaries")) == ["bin", "of-risk"]


async def test_listings_have_full_pages_between_the_entries_of_other_teams(world):
    ask, jobs = world.first, []
    await ask.grant("context", "sales-shop", "run")
    for number, user in enumerate(["bob", "ann", "ann"] * 3):
        await ask.ok(user, "PUT", f"/configs/c{number}", {})
        jobs.append((await ask.ok(user, "POST", SQL, {"sql": "select 1"}))["jobId"])
    for path, key, expected in (
        ("/configs", "name", ["c0", "c3", "c6"]),
        ("/jobs", "jobId", jobs[::3][::-1]),
    ):
        page = await ask("bob", "GET", f"{path}?limit=2")
        rest = await ask("bob", "GET", page.headers["Link"].partition(">")[0][1:])
        assert [[each[key] for each in one.json] for one in (page, rest)] == [expected[:2], expected[2:]]
        assert "Link" not in rest.headers
    assert [job["jobId"] for job in await ask.ok("bob", "GET", "/jobs?limit=1&offset=2")] == jobs[:1]


async def test_two_teams_that_create_one_name_at_once_never_both_succeed(world):
    async def race(path, body):
        asked = world.first("ann", "POST", path, body), world.second("bob", "POST", path, body)
        replies = await asyncio.gather(*asked)
        assert sorted(reply.status == 403 for reply in replies) == [False, True]
        assert min(reply.status for reply in replies) < 300
        return "sales" if replies[1].status == 403 else "risk"

    winners = await asyncio.gather(*(race(f"/configs/c{number}", {}) for number in range(10)))
    owners = world.rows("select team, writers from ownership where name like 'c_' order by name")
    assert owners == [(team, 0) for team in winners]
    await race("/contexts/both", None)


async def test_a_deleted_name_is_free_and_no_cache_lets_the_previous_owner_run_the_new_code(world):
    path = f"{CODE}&context=sales-shop&cp=sales-etl"
    await world.second.ok("ann", "POST", path)
    await world.first.ok("ann", "DELETE", "/binaries/sales-etl")
    assert await world.first.status("bob", "GET", "/binaries/sales-etl") == 404
    assert (await world.first.upload("bob", "sales-etl")).status == 201
    assert await world.second.status("ann", "POST", path) == 403


async def test_the_name_of_a_deleted_binary_is_not_free_while_a_context_loads_it(world):
    await world.first.ok("ann", "POST", "/contexts/with-code?cp=sales-etl")
    await world.first.ok("ann", "DELETE", "/binaries/sales-etl")
    assert "a context of team sales loads" in (await world.second.upload("bob", "sales-etl")).text
    assert (await world.second.upload("amy", "sales-etl")).status == 201


async def test_a_failed_creation_leaves_the_name_and_the_past_of_a_context_with_their_team(world):
    ask = world.second
    await ask.grant("context", "sales-shop", "read", "user=zoe")
    await ask.grant("query", "sales-top", "manage")
    await ask.ok("ann", "DELETE", "/contexts/sales-shop")
    assert await ask.status("bob", "POST", "/contexts/sales-shop", "{") == 400
    assert [await ask.status(user, "GET", "/contexts/sales-shop") for user in ("bob", "zoe")] == [404, 200]
    assert (
        await ask.status("bob", "PUT", "/queries/sales-top", {"sql": "table t", "context": "sales-shop"})
        == 404
    )


async def test_the_timeline_hides_the_ended_temporary_contexts_of_other_teams(world):
    ask, store = world.first, world.first.service.store
    name = (await ask.ok("ann", "POST", "/jobs?mainClass=contract_jobs.Sleeping&cp=bin"))["context"]
    await ask.service.contexts.delete(name, force=True)
    await store.audit.add(Operation(store.now(), NOBODY, next(iter(set(Kind) - set(OF_SERVERS))), name, {}))
    assert [name in (await ask(user, "GET", "/timeline")).text for user in ("bob", "amy")] == [False, True]


async def test_an_assignment_ends_a_reservation_and_a_new_configuration_has_no_grants(world):
    await world.first.grant("config", "sales-db", "read")
    await world.first.ok("ann", "DELETE", "/configs/sales-db")
    await world.first.ok("amy", "PUT", "/configs/sales-db", {})
    assert await world.second.status("bob", "GET", "/configs/sales-db") == 403
    access, ann = world.first.service.access, Caller("ann", teams=("sales",), team="sales")
    with pytest.raises(OutcomeUnknown):
        async with access.writing(ann, ResourceKind.CONFIG, "lost", creates=True):
            raise OutcomeUnknown("the response was lost")
    assert await world.second.status("bob", "PUT", "/configs/lost", {}) == 403
    await world.first.ok("root", "PUT", "/access/config/owner/lost?team=sales")
    await world.second.ok("bob", "PUT", "/configs/lost", {})


async def test_a_team_that_creates_a_context_again_keeps_its_grants(world):
    await world.first.grant("context", "sales-shop", "read")
    await world.first.ok("ann", "DELETE", "/contexts/sales-shop")
    await world.first.ok("amy", "POST", "/contexts/sales-shop")
    assert await world.second.ok("bob", "GET", "/contexts") == ["sales-shop"]


async def test_a_revocation_reaches_other_servers_and_an_outage_never_extends_a_grant(world, monkeypatch):
    await world.first.grant("context", "sales-shop", "run")
    await world.second.ok("bob", "POST", SQL, {"sql": "select 1"})
    await world.first.ok("ann", "POST", "/data/sales-rows", b"1")
    await world.first.ok("ann", "DELETE", "/access/context/grants/sales-shop?team=risk")

    async def unavailable(*_):
        raise StoreUnavailable("the database is down")

    with monkeypatch.context() as outage:
        for method in ("read", "write"):
            outage.setattr(Database, method, unavailable)
        await asyncio.sleep(FRESH)  # the documented delay
        for request in (("POST", SQL, {"sql": "select 1"}), ("GET", "/data"), ("POST", "/data/rows", b"1")):
            reply = await world.second("bob", *request)
            assert (reply.status, "the database is down" in reply.text) == (503, True)
        assert (await world.second.ok("bob", "GET", "/me"))["team"] == "risk"
        assert len(await world.second.ok("root", "GET", "/data")) == 1
    assert await world.second.status("bob", "POST", SQL, {"sql": "select 1"}) == 403


async def test_a_repeated_request_reads_no_ownership_from_the_database(world, monkeypatch):
    service, path = world.second.service, f"{CODE}&context=sales-shop&cp=sales-etl&config=sales-db"
    await service.access.cache.close()
    service.access.cache.fresh = 600
    await world.second.ok("ann", "POST", path)
    monkeypatch.setattr(service.store.ownership, "find", None)
    job = (await world.second.ok("ann", "POST", path))["jobId"]
    await world.second.ok("amy", "GET", f"/jobs/{job}")


async def test_dropping_named_data_by_sql_needs_what_the_rest_request_needs_and_is_audited(world):
    ask, client_of = world.second, await world.spark_connect()
    await ask.grant("context", "sales-shop", "run")

    async def errors(user, sql):
        by_catalog = [nested(3, 1, 200, 16, 1, value="rows")] * (sql == DROP)
        by_catalog += [nested(3, 1, 200, 27, 1, value="rows")] * (sql == "drop table ROWS")
        return [
            await error_of((await ask.hive(user)).start(sql)),
            await error_of(client_of(user).run(sql)),
            *[await error_of(client_of(user).call(messages.EXECUTE, plan)) for plan in by_catalog],
        ]

    for sql in (DROP, "create or replace global temp view rows as select 1"):
        assert all("lacks the manage grant" in error for error in await errors("bob", sql))
    assert all("contexts:delete" in error for error in await errors("analyst", DROP))
    world.cluster.driver().objects["rows"] = {"name": "rows", "kind": "dataframe", "version": "1"}
    for sql in ("drop table ROWS", "drop table if exists spark_catalog.default.`rows`"):
        assert all("contexts:delete" in error for error in await errors("analyst", sql))
        assert await ask.status("analyst", "POST", SQL, {"sql": sql}) == 403
    session = (await ask.ok("bob", "POST", "/sessions", JOIN))["id"]
    assert (
        await ask.status("bob", "POST", f"/sessions/{session}/statements", {"code": DROP, "kind": "sql"})
        == 403
    )
    assert world.rows("select id from jobs") == []
    assert await errors("amy", DROP) == [""] * 3
    drops = [
        each for each in await ask.ok("root", "GET", "/audit") if each["action"] == "request object drop"
    ]
    assert [(each["principal"], each["target"], each["detail"]["item"]) for each in drops] == [
        ("amy", "sales-shop", "rows")
    ] * 3
    assert await errors("analyst", "drop table rows.other") == [""] * 2
    assert await errors("amy", "drop table Rows") == [""] * 2
    await ask.ok("amy", "POST", SQL, {"sql": "drop table rows"})
    session = (await ask.ok("amy", "POST", "/sessions", JOIN))["id"]
    await ask.ok("amy", "POST", f"/sessions/{session}/statements", {"code": "drop table rows", "kind": "sql"})
    drops = [each for each in await ask.ok("root", "GET", "/audit") if each["action"] == "request table drop"]
    assert sorted((each["principal"], each["target"], each["detail"]["item"]) for each in drops) == [
        *[("amy", "sales-shop", "rows")] * 4,
        *[("analyst", "sales-shop", "rows.other")] * 2,
    ]


async def test_a_livy_session_runs_no_statement_after_its_grant_was_revoked(world):
    ask, statement = world.second, {"code": "1", "kind": "pyspark"}
    await ask.grant("context", "sales-shop", "run")
    path = f"/sessions/{(await ask.ok('bob', 'POST', '/sessions', JOIN))['id']}"
    await ask.ok("bob", "POST", f"{path}/statements", statement)
    await ask.ok("ann", "DELETE", "/access/context/grants/sales-shop?team=risk")
    assert await ask.status("bob", "POST", f"{path}/statements", statement) == 403
    await ask.ok("bob", "DELETE", path)
    assert set(world.rows("select team from jobs")) == {("risk",)}


async def test_invalid_grants_are_refused_with_the_reason(world):
    for user, path, status, words in [
        ("ann", "table/grants/x?team=risk&level=run", 400, "unknown kind"),
        ("ann", "binary/grants/sales-etl?team=rsik&level=run", 400, "the teams are: sales, risk"),
        ("ann", "binary/grants/sales-etl?team=risk&user=bob&level=run", 400, "either a team or a user"),
        ("ann", "binary/grants/sales-etl?team=risk&level=all", 400, "level"),
        ("ann", "binary/grants/missing?team=risk&level=run", 404, "binary missing not found"),
        ("analyst", "binary/grants/sales-etl?team=risk&level=run", 403, "binaries:upload"),
        ("root", "binary/owner/sales-etl?team=*", 400, "unknown team"),
    ]:
        reply = await world.first(user, "PUT", f"/access/{path}")
        assert (reply.status, words in reply.text) == (status, True), reply.text


@pytest.fixture
def command(world, monkeypatch):
    monkeypatch.setattr(os, "environ", {**os.environ, "JOBSERVER_PASSWORD": "pw"})

    async def run(user, *words):
        credentials.chosen.cache_clear()
        arguments = ["--user", user, *words, "--url", world.first.rest.base]
        done = await asyncio.to_thread(CliRunner().invoke, app, arguments, catch_exceptions=False)
        assert done.exit_code == 0, done.output
        return done.stdout

    yield run
    credentials.chosen.cache_clear()


async def test_the_command_line_shows_grants_revokes_assigns_and_selects_a_team(world, command):
    assert "No resources." in await command("bob", "access", "show", "query")
    assert "~bob: run" in await command(
        "ann", "access", "grant", "query", "sales-top", "run", "--user", "bob"
    )
    assert "sales-top" in await command("bob", "access", "show", "query")
    assert "bob" not in await command("ann", "access", "revoke", "query", "sales-top", "--user", "bob")
    await command("root", "access", "assign", "query", "sales-top", "--team", "risk")
    assert (
        json.loads(await command("bob", "access", "show", "query", "sales-top", "--json"))["team"] == "risk"
    )
    await command("max", "--as-team", "risk", "create", "second")
    assert await world.first.ok("bob", "GET", "/contexts") == ["second"]
