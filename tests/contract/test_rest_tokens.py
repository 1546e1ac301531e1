"""Tokens, through two servers that share a database and a checkpoint store."""

import asyncio
import json
import os
import sys
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest

from checkpoint import catalog
from checkpoint.errors import StoreUnavailable
from checkpoint.layout import TOKENS
from checkpoint.sealing import seal
from jobserver.api.auth.principals import UsersFile
from jobserver.client import Credentials, JobClient, Refused, Token
from jobserver.client.aio import AsyncJobClient
from jobserver.model import BinaryType
from jobserver.model.access.tokens import TokenRecord, digest_of, token_bytes, token_of
from jobserver.model.access.users import Caller
from jobserver.service import tokens
from tests.contract.conftest import served
from tests.contract.situation import JOBS
from tests.contract.test_jobserver_submit import submit
from tests.contract.test_rest_access import Clock, basic, changed, users

BEGIN = datetime(2026, 1, 1, tzinfo=UTC)
STORED = (
    b"af5abab1d4e86a1938870dd7a2a2952e6586d7c50b3bcd0d27041c8f2f71dc5d\n"
    b'{"digest": "ab", "name": "ci", "user": "ann", "permissions": ["jobs"],'
    b' "created_at": "2026-01-01T00:00:00+00:00", "expires_at": "2026-01-02T00:00:00+00:00"}'
)


@pytest.fixture
def clock(monkeypatch):
    monkeypatch.setattr(tokens, "MAX_REFRESH_WAIT", 60.0)
    return Clock()


@pytest.fixture
def file(tmp_path):
    path = tmp_path / "users.yaml"
    path.write_text(users(root=["*"], reader=["jobs:read", "binaries:read"]))
    return path


def server(behind, file, clock):
    kept = tokens.Tokens(behind.files, b"secret", lambda: BEGIN + timedelta(seconds=clock()), clock)
    return served(replace(behind.service, tokens=kept), principals=UsersFile(file, clock, kept))


@pytest.fixture
async def one(behind, file, clock):
    async with server(behind, file, clock) as rest:
        yield rest


@pytest.fixture
async def two(behind, file, clock):
    async with server(behind, file, clock) as rest:
        yield rest


async def made(rest, user="reader", query="permissions=jobs:read"):
    reply = await rest("POST", f"/tokens/nightly?{query}", headers=basic(user))
    assert reply.status == 201, reply.text
    return reply.json


async def status(rest, token, path="/jobs", method="GET"):
    return (await rest(method, path, headers=Token(token["token"]).headers())).status


async def test_a_token_counts_on_all_servers_from_its_making_to_its_withdrawal(one, two, clock):
    assert await status(two, {"token": "jst_" + "0" * 64}) == 401
    token = await made(one)
    assert [await status(two, token, path) for path in ("/jobs", "/binaries")] == [200, 403]
    assert (await one("DELETE", f"/tokens/{token['id']}", headers=basic("reader"))).status == 200
    assert await status(one, token) == 401
    clock.seconds += tokens.CACHE_TTL
    assert await status(two, token) == 401
    audit = (await one("GET", "/audit", headers=basic("root"))).json
    assert [each["action"] for each in audit if each["principal"] == "reader"] == [
        "withdraw token",
        "create token",
    ]


async def test_a_token_says_when_it_has_ended(one, clock):
    token = await made(one, query="permissions=jobs:read&expires=1h")
    clock.seconds = 3599
    assert await status(one, token) == 200
    clock.seconds = 3600
    reply = await one("GET", "/jobs", headers=Token(token["token"]).headers())
    assert (reply.status, "expired at 2026-01-01 01:00" in reply.text) == (401, True)
    assert (await one("GET", "/tokens", headers=basic("reader"))).json[0]["expired"]


async def test_a_token_loses_what_its_user_loses(one, file, clock):
    token = await made(one)
    changed(file, clock, users(reader=["binaries"]))
    assert [await status(one, token, path) for path in ("/jobs", "/binaries")] == [403, 403]
    changed(file, clock, users(root=["*"]))
    assert await status(one, token) == 401


@pytest.mark.parametrize(
    ("word", "user", "may"), [("*", True, True), ("jobs", True, False), ("*", False, False)]
)
def test_a_token_acts_for_others_only_if_it_and_its_user_may_do_everything(word, user, may):
    assert (
        TokenRecord("", "", "ann", (word,), BEGIN, BEGIN).acting_as(Caller("ann", user)).unrestricted == may
    )


@pytest.mark.parametrize(
    ("query", "why"),
    [
        ("permissions=jobs", "reader lacks jobs:delete, jobs:query, jobs:start"),
        ("permissions=*", "reader lacks"),
        ("permissions=job", "'job' is not a permission"),
        ("permissions=", "'' is not a permission"),
        *((f"permissions=jobs:read&expires={end}", "expires must be") for end in ("0s", "never", "3651d")),
    ],
)
async def test_a_token_that_cannot_be_is_refused(one, query, why):
    reply = await one("POST", f"/tokens/x?{query}", headers=basic("reader"))
    assert (reply.status, why in reply.text) == (400, True)


async def test_each_user_has_a_limited_number(one, monkeypatch):
    monkeypatch.setattr(tokens, "MAX_TOKENS_PER_USER", 1)
    for user in ("reader", "root"):
        await made(one, user)
        assert (
            "revoke some" in (await one("POST", "/tokens/x?permissions=jobs:read", headers=basic(user))).text
        )


async def test_tokens_are_managed_by_their_users_and_by_root_with_a_password(one, rest):
    mine, roots = await made(one), await made(one, "root", "permissions=*")
    assert [each["id"] for each in (await one("GET", "/tokens", headers=basic("reader"))).json] == [
        mine["id"]
    ]
    assert (await one("DELETE", f"/tokens/{roots['id']}", headers=basic("reader"))).status == 404
    for method, path in [
        ("GET", "/tokens"),
        ("POST", "/tokens/x?permissions=jobs"),
        ("DELETE", f"/tokens/{mine['id']}"),
    ]:
        assert await status(one, roots, path, method) == 403
        assert "access.users_file" in (await rest(method, path)).text
    assert (await one("DELETE", f"/tokens/{mine['id']}", headers=basic("root"))).status == 200


async def test_the_store_has_only_a_hash_and_a_modified_file_is_rejected(one, two, behind):
    token = await made(one)
    path = f"{TOKENS}/{token['id']}"
    kept = behind.files.read(path)
    assert token["token"][4:] not in kept.decode() + (await one("GET", "/tokens", headers=basic("root"))).text
    assert catalog.contexts(behind.files) == []
    behind.files.damage(path, kept.replace(b"reader", b"root"))
    assert await status(two, token) == 401


async def test_a_token_is_valid_as_long_as_its_file_exists(one, two, behind, clock):
    token = {"token": "jst_" + "1" * 64}
    record = TokenRecord(
        digest_of(token["token"]), "ci", "reader", ("jobs:read",), BEGIN, BEGIN + timedelta(1)
    )
    seal(behind.files, f"{TOKENS}/{record.id}", token_bytes(record, b"secret"))
    assert await status(one, token) == 200
    behind.files.remove(f"{TOKENS}/{record.id}")
    assert await status(two, token) == 401
    clock.seconds += tokens.CACHE_TTL
    assert await status(one, token) == 401


def test_stored_tokens_stay_readable():
    assert token_of(STORED, b"secret") == TokenRecord(
        "ab", "ci", "ann", ("jobs",), BEGIN, BEGIN + timedelta(days=1)
    )


async def test_known_tokens_outlast_a_short_outage_of_the_store(one, two, behind, clock, monkeypatch):
    def away(folder):
        raise StoreUnavailable("away")

    token = await made(one)
    assert await status(one, token) == 200
    with monkeypatch.context() as outage:
        outage.setattr(behind.files, "names", away)
        clock.seconds = tokens.OUTAGE - 1
        assert [await status(each, token) for each in (one, two)] == [200, 503]
        clock.seconds = tokens.OUTAGE
        assert await status(one, token) == 503
    assert [await status(each, token) for each in (one, two)] == [200, 200]


async def test_a_known_token_does_not_wait_for_a_store_that_hangs(one, behind, clock, monkeypatch):
    token = await made(one)
    assert await status(one, token) == 200
    monkeypatch.setattr(tokens, "MAX_REFRESH_WAIT", 0.01)
    held = behind.files.hold("names", TOKENS)
    clock.seconds += tokens.CACHE_TTL
    assert await status(one, token) == 200
    held.release()
    assert await status(one, {"token": "jst_" + "0" * 64}) == 401


@pytest.mark.parametrize("revoke", ["revoke", "withdraw"])
async def test_commands_clients_and_the_script_for_schedulers_use_tokens(one, behind, revoke):
    async def command(*words, **variables):
        environment = {**os.environ, "JOBSERVER_URL": one.base, "JOBSERVER_PASSWORD": "root's", **variables}
        run = await asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            "jobserver.cli.main",
            *words,
            stdout=asyncio.subprocess.PIPE,
            env=environment,
        )
        out, _ = await run.communicate()
        assert run.returncode == 0
        return out.decode()

    await behind.service.binaries.upload("contract_jobs", BinaryType.PYTHON, JOBS)
    text = await command("--user", "root", "token", "create", "cron", "--permission", "jobs")
    assert (await submit(one.base, "Nothing", JOBSERVER_TOKEN=text))[0] == 0
    assert behind.submissions[-1].principal == "root"
    assert len(json.loads(await command("jobs", "--json", JOBSERVER_TOKEN=text))) == 1
    async with AsyncJobClient(one.base, credentials=Credentials("root", "root's")) as client:
        await client.withdraw_token((await client.create_token("ci", ["jobs"], expires="1h"))["id"])
    _, line = (await command("--user", "root", "token", "list")).splitlines()
    assert line.split()[1:4] == ["cron", "root", "jobs"]
    await command("--user", "root", "token", revoke, line.split()[0])
    with pytest.raises(Refused, match="authentication is invalid"):
        await asyncio.to_thread(JobClient(one.base, credentials=Token(text)).read, "/jobs")
