"""API tokens belong to an entry of a real OpenLDAP, not to its user name."""

import ldap3
import pytest

from tests.contract.test_rest_access import basic
from tests.integration.login.calls import api_token, bearer, me
from tests.integration.login.test_ldap import PASSWORD, TTL


@pytest.mark.parametrize("successor", ["new", "renamed"])
async def test_a_later_holder_of_a_name_does_not_reactivate_its_tokens(company, directory, name, successor):
    rest, login = await company.server(ldap=directory.settings()), basic(name, PASSWORD)
    older = directory.add_user(f"{name}2", PASSWORD, "analysts", rdn=f"cn={name}2")
    dn = directory.add_user(name, PASSWORD, "analysts")
    former = bearer((await api_token(rest, login))["token"])
    assert await me(rest, former) == (f"ldap:{name}", ["jobs:read"])
    with directory.admin() as admin:
        admin.delete(dn)
        if successor == "new":
            directory.add_user(name, PASSWORD)  # the group still lists this DN
        else:
            admin.modify(older, {"uid": [(ldap3.MODIFY_REPLACE, [name])]})
    company.clock.seconds += TTL
    own = bearer((await api_token(rest, login))["token"])
    for server in (rest, await company.server(ldap=directory.settings())):
        assert [await me(server, former), await me(server, own)] == [401, (f"ldap:{name}", ["jobs:read"])]


async def test_a_token_survives_a_move_of_its_entry(company, directory, name):
    rest, dn = await company.server(ldap=directory.settings()), directory.add_user(name, PASSWORD, "analysts")
    token = bearer((await api_token(rest, basic(name, PASSWORD)))["token"])
    with directory.admin() as admin:
        admin.modify_dn(dn, f"cn={name}", delete_old_dn=False)
    directory.change_group("analysts", ldap3.MODIFY_ADD, dn.replace("uid=", "cn="))
    company.clock.seconds += TTL
    assert await me(rest, token) == (f"ldap:{name}", ["jobs:read"])


async def test_without_a_readable_id_a_user_logs_in_but_gets_no_token(company, directory, name, monkeypatch):
    monkeypatch.setattr("jobserver.api.auth.ldap_client.ENTRY_IDS", ("objectGUID",))  # OpenLDAP has none
    directory.add_user(name, PASSWORD, "analysts")
    rest, login = await company.server(ldap=directory.settings()), basic(name, PASSWORD)
    assert (await me(rest, login))[0] == f"ldap:{name}"
    reply = await rest("POST", "/tokens/nightly?permissions=jobs:read", headers=login)
    assert (reply.status, "let ldap.bind_dn read one of entryUUID" in reply.text) == (400, True)
