"""Schedules of LDAP and OpenID Connect users."""

from datetime import datetime, timedelta

import pytest

from jobserver.api.auth.company import company_login
from jobserver.api.auth.principals import UsersFile
from jobserver.local.ports import free_ports
from jobserver.settings import settings_of
from tests.contract.test_rest_access import basic
from tests.fakes.schedules import run_now
from tests.integration.login.calls import bearer
from tests.integration.login.test_ldap import PASSWORD

PUT = "PUT", "/schedules/s?cron=0+0+1+1+*&sql=select+1"


async def run(company, **sections):
    """Runs the schedule on a new leader."""
    settings = settings_of({"access": {"users_file": str(company.file)}, **sections})
    principals = UsersFile(company.file, company=company_login(settings, b"secret", company.now))
    return await run_now(company.behind.service, principals, "s")


@pytest.mark.parametrize("name_is_reused", [False, True])
async def test_a_schedule_stops_when_its_ldap_user_is_removed(company, directory, name, name_is_reused):
    ldap, dn = directory.settings(), directory.add_user(name, PASSWORD, "operators")
    rest = await company.server(ldap=ldap)
    assert (await rest(*PUT, headers=basic(name, PASSWORD))).status == 201
    job = await company.behind.service.jobs.find((await run(company, ldap=ldap)).last_run.job_id)
    assert (job.principal, job.team) == (f"ldap:{name}", "ops")
    with directory.admin() as admin:
        admin.delete(dn)
    if name_is_reused:
        directory.add_user(name, PASSWORD)  # the group still lists this DN
    unreachable = {**ldap, "urls": [f"ldaps://127.0.0.1:{free_ports(1)[0]}"]}
    assert "LDAP directory is unavailable" in (await run(company, ldap=unreachable)).pending.error
    assert "no longer exists" in (await run(company, ldap=ldap)).last_run.error


async def test_a_schedule_of_an_openid_user_expires_and_follows_the_users_file(company, issuer):
    oidc = issuer.settings()
    rest = await company.server(oidc=oidc)
    saved = (await rest(*PUT, headers=bearer(issuer.token()))).json
    created, expires = (datetime.fromisoformat(saved[key]) for key in ("createdAt", "expiresAt"))
    assert timedelta(days=29) < expires - created <= timedelta(days=30)
    assert (await run(company, oidc=oidc)).last_run.error is None
    company.edit(groups={"oidc:admins": {"permissions": ["*"]}})
    assert "not in any group" in (await run(company, oidc=oidc)).last_run.error
