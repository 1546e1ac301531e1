"""Bearer tokens and the browser's login flow, against the fake provider."""

import json
import ssl
import time
from datetime import datetime, timedelta

import aiohttp
import pytest
import trustme
from jwt.utils import base64url_encode
from yarl import URL

from checkpoint.keys import Keyring
from jobserver.api.auth.issuer import KEYS_TTL
from jobserver.daemon.authentication import principals_of
from jobserver.settings import settings_of
from tests.contract.test_rest_access import basic
from tests.fakes import issuer as fake
from tests.fakes.issuer import AUDIENCE, CLIENT, OTHER_KEY
from tests.integration.login.calls import api_token, bearer, me, team_of_new_context

OLGA = ("oidc:olga", ["contexts:read", "jobs:read", "jobs:start"])
HOME = "https://jobs.example.org/"


@pytest.fixture
async def rest(company, issuer):
    return await company.server(oidc=issuer.settings())


def with_header(header, token):
    return f"{base64url_encode(header.encode()).decode()}.{token.partition('.')[2]}"


async def authorized(rest):
    """Acts as the browser until the provider redirects it back. Returns the body for the last step."""
    started = (await rest("POST", "/login", json.dumps({"redirectUri": HOME}))).json
    assert started["verifier"] not in started["url"]
    async with (
        aiohttp.ClientSession() as browser,
        browser.get(started["url"], allow_redirects=False) as response,
    ):
        back = URL(response.headers["Location"])
    assert back.query["state"] == started["state"]
    return {"code": back.query["code"], "verifier": started["verifier"], "redirectUri": HOME}


async def finish(rest, body):
    return await rest("POST", "/login-session", json.dumps(body))


async def session(rest):
    reply = await finish(rest, await authorized(rest))
    assert reply.status == 200, reply.text
    return reply.json["token"]


async def test_a_bearer_token_has_the_roles_and_teams_of_its_groups(company, rest, issuer):
    assert await me(rest, bearer(issuer.token(aud=["account", AUDIENCE]))) == OLGA
    assert await me(rest, bearer(issuer.token(kid=None, groups="analysts"))) == OLGA
    assert await me(rest, basic("olga", issuer.token())) == OLGA
    assert (
        await me(rest, basic("root", issuer.token())) == await me(rest, basic("other", issuer.token())) == 401
    )
    assert (
        await team_of_new_context(
            company, rest, "shared", bearer(issuer.token(groups=["admins", "analysts"]))
        )
        == "sales"
    )
    assert (
        await team_of_new_context(company, rest, "private", bearer(issuer.token(groups=["admins"])))
        == "~oidc:olga"
    )
    for groups in (None, ["operators"], ["ldap:operators"]):
        assert await me(rest, bearer(issuer.token(groups=groups))) == 403
    assert await me(rest, bearer(issuer.token(preferred_username="root"))) == 403


async def test_invalid_tokens_are_refused_with_the_reason(rest, issuer):
    header, _, signature = issuer.token().split(".")
    altered = f"{header}.{issuer.token(groups=['admins']).split('.')[1]}.{signature}"
    for token, reason in (
        (issuer.token(aud="other"), "its audience must include jobserver"),
        (issuer.token(aud=CLIENT), "its audience must include jobserver"),
        (issuer.token(typ="ID"), "it is an ID token"),
        (issuer.token(aud=None), '"aud"'),
        (issuer.token(iss=issuer.url + "/other"), "its issuer"),
        (issuer.token(iss=None), "its issuer"),
        (issuer.token(algorithm="RS512"), "its algorithm must be RS256"),
        (issuer.token(key="k" * 32, algorithm="HS256"), "its algorithm must be RS256"),
        (issuer.token(key=None, algorithm="none"), "its algorithm must be RS256"),
        (issuer.token(key=OTHER_KEY), "Signature verification failed"),
        (altered, "Signature verification failed"),
        (issuer.token(kid="unknown"), "signing key"),
        (issuer.token(exp=int(time.time()) - 120), "it has expired"),
        (issuer.token(exp=None), '"exp"'),
        (issuer.token(exp="soon"), "The token is invalid"),
        (issuer.token(nbf=int(time.time()) + 600), "not yet valid"),
        (issuer.token(preferred_username=None), "preferred_username must be a user name"),
        (issuer.token(preferred_username="ldap:ann"), "preferred_username must be a user name"),
        (issuer.token(groups=[1]), "groups must be a list of strings"),
        ("jss_" + issuer.token(), "not a session of this cluster"),
        ("eyAAAAAAAAAAAA.a.a", "The token is invalid"),
        (with_header('{"alg": "RS256", "kid": []}', issuer.token()), "The token is invalid"),
        (with_header('{"alg": ["RS256"]}', issuer.token()), "its algorithm"),
        (with_header('{"alg": ' + "[" * 4000, issuer.token()), "The token is invalid"),
    ):
        reply = await rest("GET", "/me", headers=bearer(token))
        assert (reply.status, reason in reply.text) == (401, True), (reason, reply.text)


async def test_claims_and_algorithms_can_be_chosen(company, issuer):
    chosen = {
        "username_claim": "email",
        "groups_claim": "realm_access.roles",
        "algorithms": ["ES256", "PS256"],
    }
    rest = await company.server(oidc=issuer.settings(**chosen))
    claims = {
        "algorithm": "PS256",
        "email": "olga@example.org",
        "realm_access": {"roles": ["analysts"]},
        "groups": ["admins"],
    }
    assert await me(rest, bearer(issuer.token(**claims, email_verified=True))) == (
        "oidc:olga@example.org",
        OLGA[1],
    )
    assert await me(rest, bearer(issuer.token(**claims, email_verified=False))) == 401
    assert await me(rest, bearer(issuer.token(**claims))) == 401


async def test_a_new_key_is_accepted_at_once_and_a_removed_key_expires(company, rest, issuer):
    old = bearer(issuer.token())
    assert await me(rest, old) == OLGA
    issuer.keys["second"] = OTHER_KEY
    assert await me(rest, bearer(issuer.token(OTHER_KEY, "second"))) == OLGA
    del issuer.keys["first"]
    requests = issuer.requests
    assert (await me(rest, old), issuer.requests) == (OLGA, requests)
    company.clock.seconds += 2 * KEYS_TTL
    assert await me(rest, old) == 401


async def test_in_an_outage_nobody_new_gets_in_and_issued_tokens_keep_working(company, rest, issuer):
    access, web_ui, pending = bearer(issuer.token()), bearer(await session(rest)), await authorized(rest)
    api = bearer((await api_token(rest, web_ui))["token"])
    issuer.down = True
    company.clock.seconds += KEYS_TTL
    assert [await me(rest, login) for login in (access, web_ui, api)] == [
        OLGA,
        OLGA,
        (OLGA[0], ["jobs:read"]),
    ]
    assert await me(rest, bearer(issuer.token(OTHER_KEY, "second"))) == 503
    assert (await rest("POST", "/login", json.dumps({"redirectUri": HOME}))).status == 503
    assert (await finish(rest, pending)).status == 503
    restarted = await company.server(oidc=issuer.settings())
    assert [await me(restarted, login) for login in (access, web_ui, api)] == [
        503,
        OLGA,
        (OLGA[0], ["jobs:read"]),
    ]
    issuer.down = False
    assert await me(restarted, access) == OLGA


async def test_a_server_fetches_the_keys_when_it_starts(company, issuer):
    sections = {
        "access": {"users_file": str(company.file)},
        "cluster": {"secret": "s" * 32},
        "oidc": issuer.settings(),
    }
    principals = principals_of(settings_of(sections), company.behind.service)
    await principals.company.oidc.issuer._refreshing
    issuer.down = True
    assert (await principals.admit(bearer(issuer.token()), "jobs:read")).name == "oidc:olga"


async def test_each_step_of_a_login_works_on_any_server(company, rest, issuer):
    second, third = [await company.server(oidc=issuer.settings()) for _ in range(2)]
    issuer.user["groups"] = ["analysts", *(f"unmapped {number}" for number in range(2000))]
    token = bearer((await finish(second, await authorized(rest))).json["token"])
    assert await me(third, token) == OLGA
    assert await me(await company.server(secret=b"other cluster", oidc=issuer.settings()), token) == 401
    rotating = await company.server(secret=Keyring(b"new", (b"secret",)), oidc=issuer.settings())
    assert await me(rotating, token) == OLGA
    [entry] = (await rest("GET", "/audit", headers=basic("root"))).json
    assert (entry["principal"], entry["action"]) == ("oidc:olga", "log in")
    company.clock.seconds += 8 * 3600 - 1
    assert await me(third, token) == OLGA
    company.clock.seconds += 1
    assert await me(third, token) == 401


async def test_a_code_is_valid_once_and_only_with_its_verifier(rest):
    body, other = await authorized(rest), await authorized(rest)
    assert [
        (await finish(rest, each)).status for each in (body, body, other | {"verifier": body["verifier"]})
    ] == [200, 401, 401]


@pytest.mark.parametrize(
    ("claims", "status"),
    [({"nonce": "other"}, 401), ({"aud": AUDIENCE}, 401), ({"azp": "other"}, 401), ({"groups": []}, 403)],
)
async def test_an_unsuitable_id_token_gives_no_session(rest, issuer, claims, status):
    issuer.user |= claims
    assert (await finish(rest, await authorized(rest))).status == status


async def test_a_confidential_client_sends_its_secret(company, rest, issuer, tmp_path, caplog):
    issuer.client_secret = "a secret: 100% + more"
    (tmp_path / "secret").write_text(issuer.client_secret + "\n")
    confidential = await company.server(oidc=issuer.settings(client_secret_file=str(tmp_path / "secret")))
    assert await me(rest, bearer(await session(confidential))) == OLGA
    assert (await finish(rest, await authorized(rest))).status == 503
    assert "check oidc.client_id and oidc.client_secret_file" in caplog.text


async def test_a_rotated_client_secret_is_used_without_a_restart(company, issuer, tmp_path, caplog):
    (file := tmp_path / "secret").write_text("first")
    rest = await company.server(oidc=issuer.settings(client_secret_file=str(file)))
    for secret in ("first", "second one", "third"):
        issuer.client_secret = secret
        file.write_text(secret)
        assert await me(rest, bearer(await session(rest))) == OLGA
    file.write_text("")
    assert await me(rest, bearer(await session(rest))) == OLGA
    assert "oidc.client_secret_file" in caplog.text


async def test_clocks_may_differ_by_the_configured_skew(company, rest, issuer):
    tolerant = await company.server(oidc=issuer.settings(clock_skew="5m"))
    now = int(company.now().timestamp())
    for claims, usual in (
        ({"iat": now + 45, "nbf": now + 45}, OLGA),
        ({"iat": now + 3600}, OLGA),
        ({"nbf": now + 300}, 401),
        ({"exp": now - 59}, OLGA),
        ({"exp": now - 299}, 401),
    ):
        token = bearer(issuer.token(**claims))
        assert [await me(rest, token), await me(tolerant, token)] == [usual, OLGA], claims
    assert await me(tolerant, bearer(issuer.token(exp=now - 300))) == 401


async def test_user_info_supplies_only_the_claims_that_the_id_token_lacks(rest, issuer):
    issuer.user_info = {"sub": "1", "preferred_username": "olga", "groups": ["admins"]}
    assert (await me(rest, bearer(await session(rest))), issuer.user_info_requests) == (OLGA, 0)
    issuer.user = {"groups": ["analysts"]}
    assert await me(rest, bearer(await session(rest))) == OLGA
    issuer.user, issuer.user_info["groups"] = {}, ["analysts"]
    assert await me(rest, bearer(await session(rest))) == OLGA
    issuer.user_info["sub"] = "2"
    reply = await finish(rest, await authorized(rest))
    assert (reply.status, "describes another user" in reply.text) == (401, True)
    issuer.discovery["userinfo_endpoint"] = f"{issuer.url}/absent"
    assert (await finish(rest, await authorized(rest))).status == 503


async def test_user_info_verifies_only_its_own_email_address(company, issuer):
    rest = await company.server(oidc=issuer.settings(username_claim="email"))
    issuer.user["email"] = "olga@example.org"
    for email, status in (("olga@example.org", 200), ("other@example.org", 401)):
        issuer.user_info = {"sub": "1", "email": email, "email_verified": True}
        assert (await finish(rest, await authorized(rest))).status == status


async def test_an_api_token_has_a_limited_lifetime_and_the_recorded_groups(company, rest, issuer):
    login = bearer(issuer.token())
    made = await api_token(rest, login, "jobs:read,jobs:start")
    created, expires = (datetime.fromisoformat(made[key]) for key in ("createdAt", "expiresAt"))
    assert (created, expires - created) == (company.now(), timedelta(days=30))
    reply = await rest("POST", "/tokens/long?permissions=jobs:read&expires=31d", headers=login)
    assert (reply.status, "at most 30d" in reply.text) == (400, True)
    company.edit(groups={"oidc:analysts": {"roles": ["reader"]}, "oidc:admins": {"permissions": ["*"]}})
    assert await me(rest, bearer(made["token"])) == ("oidc:olga", ["jobs:read"])
    assert (await rest("DELETE", f"/tokens/{made['id']}", headers=basic("root"))).status == 200
    assert await me(rest, bearer(made["token"])) == 401


async def test_bearer_tokens_and_the_web_ui_are_enabled_separately(company, issuer):
    api, web_ui = [
        await company.server(oidc=issuer.settings(**{key: None})) for key in ("client_id", "audience")
    ]
    assert [(await each("GET", "/login")).json["sso"] for each in (api, web_ui, await company.server())] == [
        False,
        True,
        False,
    ]
    assert (await api("POST", "/login", json.dumps({"redirectUri": HOME}))).status == 404
    assert [await me(each, bearer(issuer.token())) for each in (api, web_ui)] == [OLGA, 401]


async def test_a_malformed_login_request_is_a_bad_request(rest):
    for body in (
        "",
        "{",
        "[]",
        "[" * 9000,
        '{"redirectUri": 1}',
        '{"redirectUri": "\\ud800"}',
        " " * 20_000 + "{}",
    ):
        assert (await rest("POST", "/login", body)).status == 400, body[:30]


@pytest.mark.parametrize(
    ("field", "value", "logged"),
    [
        ("issuer", "https://other.invalid", "check oidc.issuer"),
        ("jwks_uri", "ftp://127.0.0.1/keys", "not an https URL"),
    ],
)
async def test_a_wrong_discovery_document_is_not_used(rest, issuer, field, value, logged, caplog):
    issuer.discovery[field] = value
    assert await me(rest, bearer(issuer.token())) == 503
    assert logged in caplog.text


async def test_the_providers_certificate_is_verified(company, tmp_path, monkeypatch):
    monkeypatch.setenv("no_proxy", "127.0.0.1")
    authority, context = trustme.CA(), ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    authority.issue_cert("127.0.0.1").configure_cert(context)
    authority.cert_pem.write_to_path(tmp_path / "ca.pem")
    async with fake.running(context) as issuer:
        for ca, expected in ((str(tmp_path / "ca.pem"), OLGA), (None, 503)):
            assert (
                await me(await company.server(oidc=issuer.settings(tls_ca=ca)), bearer(issuer.token()))
                == expected
            )
