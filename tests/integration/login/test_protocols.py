"""Livy, JDBC and Spark Connect accept the same company logins as the REST API."""

import json

import pytest
from grpclib.const import Status

from tests.contract.test_rest_access import basic
from tests.fakes.hive_client import HiveClient
from tests.fakes.spark_connect import Client
from tests.integration.login.calls import bearer
from tests.unit.protocols.connect.test_handlers import refused, shop  # noqa: F401


@pytest.fixture
def sections(directory, issuer):
    return {"ldap": directory.settings(), "oidc": issuer.settings(), "cluster": {"secret": "s" * 32}}


@pytest.fixture
def logins(directory, issuer, name):
    directory.add_user(name, "password", "operators")
    return {
        f"ldap:{name}": basic(name, "password"),
        "oidc:olga": bearer(issuer.token(groups=["admins"])),
        "oidc:otto": basic("otto", issuer.token(preferred_username="otto", groups=["admins"])),
    }


async def test_livy_and_jdbc_sessions_belong_to_the_company_user(company, sections, logins):
    rest = await company.server(**sections)
    for number, (user, login) in enumerate(logins.items()):
        assert (await rest("POST", f"/contexts/c{number}", headers=login)).status == 200
        body = json.dumps({"conf": {"spark.jobserver.context": f"c{number}"}})
        assert (await rest("POST", "/sessions", body, login)).json["owner"] == user
        await HiveClient(f"{rest.base}/jdbc/c{number}", login).open()
    clients = (await rest("GET", "/clients", headers=basic("root"))).json
    assert sorted(each["user"] for each in clients) == sorted([*logins] * 2)


async def test_spark_connect_jobs_belong_to_the_company_user(shop, company, sections, logins, issuer):  # noqa: F811
    port = await shop.listen(access={"users_file": str(company.file)}, **sections)
    for login in logins.values():
        await Client(port, authorization=login["Authorization"]).run("select 1")
    assert [job.principal for job in shop.jobs()] == list(logins)
    foreign = Client(port, authorization=f"Bearer {issuer.token(aud='other')}")
    await refused(foreign.run("select 1"), Status.UNAUTHENTICATED, "audience")
    issuer.down = True
    unknown = Client(port, authorization=f"Bearer {issuer.token(kid='new')}")
    await refused(unknown.run("select 1"), Status.UNAVAILABLE, "provider is unavailable")
