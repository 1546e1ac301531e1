"""A token that expires during a JDBC or Spark Connect operation can finish it, but cannot start another."""

import asyncio

import aiohttp
import pytest
from grpclib.const import Status

from jobserver.api.auth.company import company_login
from jobserver.api.auth.principals import UsersFile
from jobserver.api.requests.limits import ApiLimits
from jobserver.local.ports import LOOPBACK
from jobserver.protocols.connect import listener, messages
from jobserver.protocols.connect.handlers import Calls
from jobserver.protocols.connect.wire import written
from jobserver.service.tokens import Tokens
from jobserver.settings import settings_of
from tests.contract.conftest import served
from tests.contract.test_rest_access import basic
from tests.fakes.hive_client import HiveClient, HiveError
from tests.fakes.spark_connect import Client, nested
from tests.integration.login.calls import bearer
from tests.integration.protocols.test_jdbc_on_fake_drivers import CANCELED, ROWS, cluster, final_status  # noqa: F401
from tests.integration.protocols.test_thrift_port import ports  # noqa: F401
from tests.unit.protocols.connect.test_handlers import OPERATION, begun, refused, shop  # noqa: F401

DAY = 86_400
EXPIRED = "connect again with a new token"


@pytest.fixture
def tokens(company):
    return Tokens(company.behind.files, b"secret", company.now, company.clock)


@pytest.fixture
def principals(company, issuer, tokens):
    """Returns the authentication of a new server, which has seen no token."""
    settings = settings_of({"access": {"users_file": str(company.file)}, "oidc": issuer.settings()})
    return lambda: UsersFile(
        company.file, company.clock, tokens, company_login(settings, b"secret", company.now, company.clock)
    )


@pytest.fixture(params=["access token", "API token"])
async def token(request, issuer, principals, tokens):
    """A token of oidc:olga that expires in an hour."""
    access = issuer.token(groups=["admins", *(f"{number:036}" for number in range(400))])
    if request.param == "access token":
        return access
    return (await tokens.create(await principals().admit(bearer(access), ""), "bi", ["*"], 3600))[1]


async def test_jdbc_on_the_binary_transport(ports, company, principals, token):  # noqa: F811
    port = await ports.listen(principals=principals())
    client = await ports.client(port, "olga", token)
    query, slow = await client.start("select"), await client.start("select slowly")
    company.clock.seconds += DAY
    for call in (
        client.start("select"),
        client.listing("GetTables"),
        client.call("GetInfo", {1: client.session, 2: 17}),
    ):
        with pytest.raises(HiveError, match=f"{EXPIRED}.*08004"):
            await call
    assert await client.rest(query) == ROWS
    await client.call("CancelOperation", {1: slow})
    assert (await final_status(client, slow))[2] == CANCELED
    await client.call("CloseSession", {1: client.session})
    with pytest.raises(HiveError, match="expired"):
        await ports.client(port, "olga", token)
    assert len(ports.states()) == 2


async def test_jdbc_over_http_finishes_on_another_server(cluster, company, principals, token):  # noqa: F811
    service = cluster.first.service
    async with served(service, None, principals()) as first, served(service, None, principals()) as second:
        client = await HiveClient(f"{first.base}/jdbc/ctx", basic("olga", token)).open()
        query = await client.start("select")
        company.clock.seconds += DAY
        client.url = f"{second.base}/jdbc/ctx"
        for call in (client.start("select"), HiveClient(client.url, client.headers).open()):
            with pytest.raises(aiohttp.ClientResponseError, match="401"):
                await call
        assert await client.rest(query) == ROWS
        assert (await second("GET", "/jobs", headers=client.headers)).status == 401


async def test_an_expired_token_is_still_checked(ports, company, principals, tokens, issuer):  # noqa: F811
    login = principals()
    olga = await login.admit(bearer(issuer.token(groups=["admins"])), "")
    record, text = await tokens.create(olga, "bi", ["*"], 3600)
    client = await ports.client(await ports.listen(principals=login), "olga", text)
    query = await client.start("select")
    company.clock.seconds += DAY
    company.edit(groups={"oidc:admins": {"permissions": ["jobs:read"]}})
    with pytest.raises(HiveError, match="lacks the permission jobs:start"):
        await client.fetch(query)
    company.edit()
    assert await client.fetch(query, 1) == ROWS[:1]

    async with served(ports.cluster.first.service, None, login) as rest:
        older = HiveClient(f"{rest.base}/jdbc/ctx", bearer(issuer.token(groups=["admins"], exp=1_000_000)))
        with pytest.raises(HiveError, match=EXPIRED):  # this token expired before the session was opened
            await older.fetch(query)

    await tokens.revoke(olga, record.id)
    with pytest.raises(HiveError, match="authentication is invalid"):
        await client.fetch(query)


async def test_spark_connect(shop, company, principals, token):  # noqa: F811
    def server():
        calls = Calls(shop.service, principals(), limits := ApiLimits(), {})
        return listener.listening(calls, limits, LOOPBACK, 0, 16, memory=shop.service.request_memory)

    async with server() as first, server() as second:
        client = shop.client = Client(first, authorization=f"Bearer {token}")
        call = await begun(shop, "select late", answers=2)
        call.cancel()  # the connection is lost, so the client must reattach
        await asyncio.wait([call])
        company.clock.seconds += DAY
        client.port = second
        for attempt in (
            client.run("select 1"),
            client.set("zone"),
            client.call(messages.ANALYZE, b""),
            Client(second, **client.headers).reattach(OPERATION),
        ):
            await refused(attempt, Status.UNAUTHENTICATED, EXPIRED)
        shop.driver.go.set()
        assert await client.reattach(OPERATION) == "b"
        await client.call(messages.CONFIG, nested(3, 2, 1, value="zone"))
        await client.call(messages.RELEASE, written({3: OPERATION, 5: b""}))
        await client.call(messages.INTERRUPT, b"")
        await client.call(messages.CLOSE, b"")
    assert shop.states() == ["FINISHED"]
