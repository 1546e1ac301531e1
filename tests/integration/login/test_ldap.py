"""Login with a password from a real OpenLDAP."""

import asyncio
import contextlib
import socket

import ldap3
import pytest

from jobserver.api import ApiLimits
from jobserver.local.ports import free_ports
from jobserver.model.contexts.proxy_users import ProxyUsers
from tests.contract.test_rest_access import PASSWORDS, basic
from tests.integration.login.calls import api_token, bearer, me, team_of_new_context
from tests.openldap import BASE, GROUPS, SERVICES, SIZE_LIMIT

PASSWORD = "pässword: \N{SOFT HYPHEN}\N{GRINNING FACE}*"
"""With characters that SASLprep would drop or reject."""
READER = ["contexts:read", "jobs:read"]
TTL = 60


@pytest.fixture
async def rest(company, directory):
    return await company.server(ldap=directory.settings())


@contextlib.contextmanager
def stopped(directory):
    directory.stop()
    try:
        yield
    finally:
        directory.start()


async def test_groups_grant_their_roles_and_teams(company, rest, directory, name):
    directory.add_user(name, PASSWORD, "analysts", "operators")
    login = basic(name, PASSWORD)
    user, permissions = await me(rest, login)
    assert (user, {each.partition(":")[0] for each in permissions}) == (f"ldap:{name}", {"jobs", "contexts"})
    assert (await rest("GET", "/binaries", headers=login)).status == 403
    assert await team_of_new_context(company, rest, "first", login) == "sales"
    assert await team_of_new_context(company, rest, "second", login | {"X-Team": "ops"}) == "ops"
    company.edit(groups={"ldap:analysts": {"permissions": ["data:read"]}})
    assert await me(rest, login) == (user, ["data:read"])
    assert await me(rest, login | {"X-Team": "ops"}) == 403


async def test_a_user_without_a_mapped_group_is_told_so(rest, directory, name):
    directory.add_user(name, PASSWORD, "admins")  # only oidc:admins is mapped
    reply = await rest("GET", "/me", headers=basic(name, PASSWORD))
    assert (reply.status, "is not in any group that has access" in reply.text) == (403, True)


async def test_wrong_and_empty_passwords_are_refused(rest, directory, name):
    directory.add_user(name, PASSWORD, "analysts")
    assert await me(rest, basic(name, PASSWORD)) == (f"ldap:{name}", READER)
    for password in ("", " ", "\0", "\N{SOFT HYPHEN}", "*", PASSWORD + "x"):
        assert await me(rest, basic(name, password)) == 401, password


async def test_filter_metacharacters_in_a_name_match_only_themselves(rest, directory, name):
    directory.add_user(name, PASSWORD, "analysts")
    patterns = (
        "*",
        f"{name[:-1]}*",
        f"{name})(uid=*",
        f"*)(|(uid={name}",
        f"\\75{name[1:]}",
        f"{name}\0",
        f" {name}",
        "",
    )
    for pattern in patterns:
        assert await me(rest, basic(pattern, PASSWORD)) == 401, pattern
    odd = f"{name} (é*) {{dn}}"
    directory.add_user(odd, PASSWORD, "analysts", rdn=f"cn=Doe\\, J. (*{name})")
    assert await me(rest, basic(odd, PASSWORD)) == (f"ldap:{odd}", READER)


async def test_a_person_has_one_identity_and_an_ambiguous_name_has_none(rest, directory, name, company):
    directory.add_user(name, PASSWORD, "analysts")
    assert await me(rest, basic(name.upper(), PASSWORD)) == (f"ldap:{name}", READER)
    directory.add_user(name, PASSWORD, "analysts", rdn=f"cn={name}")
    assert await me(rest, basic(name, PASSWORD)) == 401


async def test_a_directory_user_is_never_the_file_user_of_the_same_name(company, rest, directory, name):
    directory.add_user(name, PASSWORD, "analysts")
    of_directory = bearer((await api_token(rest, basic(name, PASSWORD)))["token"])
    company.edit(users={name: {"password": PASSWORDS["root"], "permissions": ["*"]}})
    logins = (basic(name, PASSWORD), basic(name.upper(), PASSWORD), of_directory)
    assert [await me(rest, login) for login in logins] == [401, 403, 403]
    of_file = bearer((await api_token(rest, basic(name, "root's")))["token"])

    company.edit(teams={"sales": {}, "ops": {"members": [name]}})
    assert await me(rest, of_file) == 401
    assert await me(rest, of_directory) == (f"ldap:{name}", ["jobs:read"])
    assert await me(rest, basic(name, PASSWORD) | {"X-Team": "ops"}) == 403
    assert [each["user"] for each in (await rest("GET", "/tokens", headers=basic(name, PASSWORD))).json] == [
        f"ldap:{name}"
    ]


async def test_a_token_follows_the_directory_and_ends_when_its_user_leaves(company, rest, directory, name):
    dn = directory.add_user(name, PASSWORD, "analysts", "operators")
    token = bearer((await api_token(rest, basic(name, PASSWORD), "jobs:read,jobs:start"))["token"])
    assert await me(rest, token) == (f"ldap:{name}", ["jobs:read", "jobs:start"])
    assert (await rest("POST", "/tokens/more?permissions=jobs:read", headers=token)).status == 403
    directory.change_group("operators", ldap3.MODIFY_DELETE, dn)
    company.clock.seconds += TTL
    assert await me(rest, token) == (f"ldap:{name}", ["jobs:read"])
    with directory.admin() as admin:
        admin.delete(dn)
    company.clock.seconds += TTL
    assert [await me(rest, token), await me(rest, basic(name, PASSWORD))] == [401, 401]
    with stopped(directory):
        company.clock.seconds += TTL
        assert await me(rest, token) == 401


async def test_in_an_outage_nobody_new_gets_in_and_tokens_keep_working(
    company, rest, directory, name, caplog
):
    for each in (name, f"{name}2"):
        directory.add_user(each, PASSWORD, "analysts")
    text = (await api_token(rest, basic(name, PASSWORD)))["token"]
    with stopped(directory):
        reply = await rest("GET", "/me", headers=basic(f"{name}2", PASSWORD))
        assert (reply.status, reply.headers["Retry-After"], "127.0.0.1" in reply.text) == (503, "1", False)
        assert f"the LDAP directory is unavailable: {directory.url}" in caplog.text
        assert await me(rest, basic(name, PASSWORD)) == (f"ldap:{name}", READER)
        company.clock.seconds += TTL
        assert await me(rest, basic(name, PASSWORD)) == 503
        assert await me(rest, basic("reader")) == ("reader", READER)
        assert await me(rest, basic(name, "jst_" + "0" * 64)) == 401  # 503 if it were sent to the directory
        for server in (rest, await company.server(ldap=directory.settings())):
            for login in (bearer(text), basic(name, text)):
                assert await me(server, login | {"X-Team": "sales"}) == (f"ldap:{name}", ["jobs:read"])
    assert await me(rest, basic(f"{name}2", PASSWORD)) == (f"ldap:{name}2", READER)


async def test_a_token_stops_working_if_its_provider_is_removed(company, rest, directory, name):
    directory.add_user(name, PASSWORD, "analysts")
    token = bearer((await api_token(rest, basic(name, PASSWORD)))["token"])
    assert await me(await company.server(), token) == 401


async def test_replicas_that_refuse_or_hang_are_skipped(company, directory, name):
    directory.add_user(name, PASSWORD, "analysts")
    with socket.create_server(("127.0.0.1", 0)) as silent:
        urls = [f"ldap://127.0.0.1:{port}" for port in (free_ports(1)[0], silent.getsockname()[1])]
        rest = await company.server(ldap=directory.settings(urls=[*urls, directory.url], timeout="2s"))
        logins = await asyncio.gather(*(me(rest, basic(name, PASSWORD)) for _ in range(8)))
        assert logins == [(f"ldap:{name}", READER)] * 8
        assert await me(rest, basic(name, "wrong")) == 401
        silent.setblocking(False)
        silent.accept()[0].close()
        with pytest.raises(
            BlockingIOError
        ):  # equal requests shared one connection, and the next avoided this replica
            silent.accept()


@pytest.mark.parametrize("url", ["url", "tls_url"])
async def test_tls_verifies_the_certificate_and_the_host_name(company, directory, name, url, caplog):
    directory.add_user(name, PASSWORD, "analysts")
    url = getattr(directory, url)
    for changed, expected in (
        ({"urls": [url]}, (f"ldap:{name}", READER)),
        ({"urls": [url], "tls_ca": None}, 503),
        ({"urls": [url.replace("127.0.0.1", "localhost")]}, 503),
    ):
        assert (
            await me(await company.server(ldap=directory.settings(**changed)), basic(name, PASSWORD))
            == expected
        )
    assert "certificate verify failed" in caplog.text


async def test_start_tls_can_be_turned_off(company, directory, name):
    directory.add_user(name, PASSWORD, "analysts")
    rest = await company.server(ldap=directory.settings(start_tls=False, tls_ca=None))
    assert await me(rest, basic(name, PASSWORD)) == (f"ldap:{name}", READER)


@pytest.mark.parametrize(
    ("changed", "logged"),
    [
        ({"bind_dn": f"cn=absent,{BASE}"}, "rejected ldap.bind_dn"),
        ({"group_base": f"ou=absent,{BASE}"}, "failed with noSuchObject"),
        ({"bind_dn": None, "bind_password_file": None}, "failed with insufficientAccessRights"),
    ],
)
async def test_wrong_settings_are_not_reported_as_a_wrong_password(
    company, directory, name, changed, logged, caplog
):
    directory.add_user(name, PASSWORD, "analysts")
    assert await me(await company.server(ldap=directory.settings(**changed)), basic(name, PASSWORD)) == 503
    assert logged in caplog.text


async def test_a_user_may_have_more_groups_than_one_search_returns(company, rest, directory, name):
    dn = directory.add_user(name, PASSWORD)
    groups = [f"{name}-{number}" for number in range(3 * SIZE_LIMIT + 1)]
    with directory.admin() as admin:
        for group in groups:
            admin.add(f"cn={group},{GROUPS}", "groupOfNames", {"member": dn})
    company.edit(
        teams={group: {} for group in groups},
        groups={f"ldap:{group}": {"teams": [group]} for group in groups},
    )
    for group in groups:
        assert await me(rest, basic(name, PASSWORD) | {"X-Team": group}) == (f"ldap:{name}", [])


async def test_group_names_match_in_any_case_unless_one_matches_exactly(company, rest, directory, name):
    directory.add_user(name, PASSWORD, "analysts")
    other_case = {"ldap:ANALYSTS": {"permissions": ["data:read"]}}
    company.edit(groups=other_case)
    assert await me(rest, basic(name, PASSWORD)) == (f"ldap:{name}", ["data:read"])
    company.edit(groups=other_case | {"ldap:analysts": {"roles": ["reader"]}})
    assert await me(rest, basic(name, PASSWORD)) == (f"ldap:{name}", READER)


async def test_a_rotated_bind_password_is_used_without_a_restart(company, directory, name, tmp_path):
    directory.add_user(name, PASSWORD, "analysts")
    file = tmp_path / "password"
    with directory.admin() as admin:
        admin.add(service := f"cn={name},{SERVICES}", "person", {"sn": name})
        file.write_text("first")
        rest = await company.server(ldap=directory.settings(bind_dn=service, bind_password_file=str(file)))
        for password in ("first", "second one", "third"):
            admin.modify(service, {"userPassword": [(ldap3.MODIFY_REPLACE, [password])]})
            file.write_text(password)
            company.clock.seconds += TTL
            assert await me(rest, basic(name, PASSWORD)) == (f"ldap:{name}", READER)


async def test_the_user_filter_excludes_accounts(company, directory, name):
    directory.add_user(name, PASSWORD, "analysts")
    rest = await company.server(ldap=directory.settings(user_filter=f"(!(sn={name}))"))
    assert await me(rest, basic(name, PASSWORD)) == 401


async def test_spark_impersonates_the_name_without_its_prefix(company, directory, name):
    directory.add_user(name, PASSWORD, "operators")
    rest = await company.server(ApiLimits(proxy_users=ProxyUsers.CALLER), ldap=directory.settings())
    assert (await rest("POST", "/contexts/own", headers=basic(name, PASSWORD))).status == 200
    assert (await rest("GET", "/contexts", headers=basic(name, PASSWORD))).json == ["own"]
    context = await company.context(f"ldap:{name}~own")
    assert context.settings["spark.proxy.user"] == name
    assert (await rest("POST", "/sessions", "{}", basic(name, PASSWORD))).status == 201
    stored = await company.behind.service.store.active_contexts()
    assert sorted(each.name.partition("-")[0] for each in stored) == [f"ldap:{name}~livy", f"ldap:{name}~own"]
