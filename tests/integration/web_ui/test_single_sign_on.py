"""Single sign-on in the browser, against the fake provider. `make login` uses Keycloak and kills servers."""

import pytest

from jobserver.api.auth.company import company_login
from jobserver.api.auth.principals import UsersFile
from jobserver.client import Token
from jobserver.settings import settings_of
from tests.contract.conftest import served
from tests.fakes import issuer as fake_issuer
from tests.fakes.one_server import one_server
from tests.integration.harness.tab import shows, there_are

SSO = "Log in with single sign-on"


@pytest.fixture
async def issuer():
    async with fake_issuer.running() as running:
        yield running


@pytest.fixture
async def rest(issuer, tmp_path):
    (file := tmp_path / "users").write_text(
        "groups: {'oidc:analysts': {permissions: ['jobs:read', 'contexts:read']}}"
    )
    settings = settings_of({"access": {"users_file": str(file)}, "oidc": issuer.settings()})
    async with one_server() as behind:
        service = behind.service
        company = company_login(settings, b"secret", service.store.now)
        async with served(
            service, principals=UsersFile(file, tokens=service.tokens, company=company)
        ) as client:
            yield client


async def test_a_user_signs_on_returns_to_the_view_and_creates_a_token(rest, issuer, new_tab):
    tab = await new_tab(f"{rest.base}/?code=planted&state=planted")
    await shows(tab.main, "This login was not started in this tab.")
    await tab.page.goto(f"{rest.base}/#/jobs")
    issuer.down = True
    await tab.click(SSO)
    await shows(tab.main, "the OpenID Connect provider is unavailable")
    issuer.down, issuer.user["groups"] = False, []
    await tab.click(SSO)
    await shows(tab.main, "oidc:olga is not in any group that has access")
    issuer.user["groups"] = ["analysts"]
    await tab.click(SSO)
    await tab.click("oidc:olga")
    assert tab.page.url == f"{rest.base}/#/jobs"

    await tab.click("Create API token")
    await tab.field("Token name").fill("my laptop")
    await tab.click("Create")
    token = Token(await tab.page.get_by_role("dialog", name="New API token").locator("pre").inner_text())
    assert (await rest("GET", "/me", headers=token.headers())).json["name"] == "oidc:olga"
    await tab.page.reload()
    await tab.click("Log out")
    await there_are(1, tab.button(SSO))
    await tab.page.goto("about:blank")  # the server is about to close
