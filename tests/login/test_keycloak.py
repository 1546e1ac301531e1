"""The tests share one cluster. The last one stops Keycloak."""

import os
import subprocess
import sys

import psutil
import requests

from jobserver.local.processes import end_children
from tests.integration.harness.tab import shows
from tests.login.keycloak import PASSWORD

SSO = "Log in with single sign-on"
MAX_IDLE_MEMORY = 120e6


def get(cluster, path, token=None, server="s1", **options):
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    return requests.get(cluster.url(server) + path, headers=headers, timeout=60, **options)


def jobserver(cluster, token, *arguments):
    environment = {**os.environ, "JOBSERVER_URL": cluster.url("s1"), "JOBSERVER_TOKEN": token}
    command = [sys.executable, "-m", "jobserver.cli.main", *arguments]
    return subprocess.check_output(command, env=environment, text=True, timeout=600).strip()


async def sign_on(tab, user):
    await tab.click(SSO)
    await tab.page.locator("#username").fill(user)
    await tab.page.locator("#password").fill(PASSWORD)
    await tab.page.keyboard.press("Enter")


def test_every_server_accepts_both_logins_and_stays_small(cluster, keycloak):
    token = keycloak.access_token("olga")
    for server, child in cluster.servers.items():
        assert get(cluster, "/me", token, server).json()["name"] == "oidc:olga"
        assert get(cluster, "/me", server=server, auth=("lena", PASSWORD)).json()["name"] == "ldap:lena"
        memory = psutil.Process(child.id.pid).memory_info().rss
        print(f"{server} uses {memory / 1e6:.0f} MB")
        assert memory <= MAX_IDLE_MEMORY


def test_tokens_for_another_service_or_without_a_mapped_group_are_refused(cluster, keycloak):
    foreign = get(cluster, "/me", keycloak.access_token("olga", client="other-service"))
    assert (foreign.status_code, "aud" in foreign.text) == (401, True)
    assert get(cluster, "/me", keycloak.access_token("gus")).status_code == 403


async def test_the_web_ui_explains_a_missing_group_and_accepts_an_ldap_password(cluster, new_tab):
    tab = await new_tab(cluster.url("s1"))
    await sign_on(tab, "gus")
    await shows(tab.main, "oidc:gus is not in any group that has access")
    await tab.log_in("lena", PASSWORD)
    await tab.button("ldap:lena").wait_for()


async def test_a_browser_login_survives_the_failure_of_its_server(cluster, keycloak, new_tab):
    jobserver(cluster, keycloak.access_token("olga"), "create", "shop")
    tab = await new_tab(f"{cluster.url('s3')}/#/ask?context=shop")
    await sign_on(tab, "olga")
    await tab.ask("select current_user()")
    await tab.cells("olga")

    end_children([cluster.servers["s3"]], grace=0)
    await shows(tab.banner, "stopped responding")
    await tab.ask("select 7")
    await tab.cells("7")

    await tab.click("Log out")
    await tab.click(SSO)  # continues on a server that is alive; Keycloak still knows the user
    await tab.button("oidc:olga").wait_for()
    assert tab.page.url.startswith((f"{cluster.url('s1')}/#/ask", f"{cluster.url('s2')}/#/ask"))


async def test_while_keycloak_is_down_nobody_new_gets_in_and_issued_tokens_work(cluster, keycloak, new_tab):
    access = keycloak.access_token("olga")
    assert get(cluster, "/me", access).ok
    api = jobserver(cluster, access, "token", "create", "cron", "--permission", "jobs:read")
    inside = await new_tab(cluster.url("s1"))
    await sign_on(inside, "olga")
    await inside.button("oidc:olga").wait_for()

    keycloak.stop()
    await inside.page.reload()
    await inside.button("oidc:olga").wait_for()
    assert [get(cluster, "/jobs", token).status_code for token in (access, api)] == [200, 200]
    cluster.start_ended()
    assert get(cluster, "/jobs", api, "s3").status_code == 200
    outside = await new_tab(cluster.url("s2"))
    await outside.click(SSO)
    await shows(outside.main, "the OpenID Connect provider is unavailable")
