"""One browser, and one cluster with users and the context `shop`, for all tests of the page."""

import json
import os
from base64 import b64encode
from pathlib import Path

import pytest
from playwright.async_api import async_playwright

from jobserver.model.access.users import PasswordHash
from tests.contract.conftest import served
from tests.fakes import known_jobs
from tests.fakes.one_server import one_server
from tests.integration.harness.leftovers import no_process_left
from tests.integration.harness.live_cluster import Live
from tests.integration.harness.tab import OFFLINE, PASSWORD, PATIENCE, Tab, find_chromium

USERS = {"admin": ["*"], "reader": ["jobs:read"], "watcher": ["cluster:read"], "analyst": ["jobs:start"]}
USERS["viewer"] = ["jobs:query", "jobs:read", "contexts:read"]


class AsAdmin(Live):
    def ask(self, *request, headers=None, **more):
        login = {"Authorization": "Basic " + b64encode(f"admin:{PASSWORD}".encode()).decode()}
        return super().ask(*request, headers={**login, **(headers or {})}, **more)


@pytest.fixture(scope="package")
async def browser():
    program = find_chromium()
    if program is None:
        (pytest.fail if os.environ.get("CI") else pytest.skip)(
            "the tests of the page need chromium on the PATH"
        )
    async with async_playwright() as playwright:
        # as root Chromium does not start with its sandbox
        started = await playwright.chromium.launch(
            executable_path=program, args=OFFLINE, chromium_sandbox=os.geteuid() != 0
        )
        yield started
        await started.close()


@pytest.fixture(scope="package")
def shop(browser, start_cluster, tmp_path_factory):
    users = tmp_path_factory.mktemp("users") / "users.yaml"
    password = str(PasswordHash.of(PASSWORD, os.urandom(16)))
    users.write_text(
        json.dumps(
            {"users": {name: {"password": password, "permissions": may} for name, may in USERS.items()}}
        )
    )
    settings = {"ha": {"standby": "cold"}, "access": {"users_file": str(users)}}
    with no_process_left(start_cluster(tmp_path_factory.mktemp("page"), **settings)) as cluster:
        live = AsAdmin(cluster)
        live.upload(Path(__file__).with_name("shop.py").read_bytes(), name="shop")
        live.value("shop", "shop:load", live.context("shop", **{"spark.ui.enabled": "true"}), timeout=240)
        yield live


@pytest.fixture
def live(shop):
    """The cluster, with all of its servers again."""
    for server in set(shop.cluster.servers) - set(shop.ids):
        shop.cluster.start_server(server)
    shop.agreed("shop")
    return shop


@pytest.fixture
async def new_tab(browser):
    """`await new_tab(url)`: shares nothing with other tabs. An error in a script of its page fails the test."""
    pages, errors = [], []

    async def opened(url, **device):
        page = await browser.new_page(
            **{"viewport": {"width": 1240, "height": 860}, "reduced_motion": "reduce", **device}
        )
        pages.append(page)
        page.set_default_timeout(PATIENCE)
        page.on("pageerror", lambda error: errors.append(error.stack))
        await page.goto(url)
        return Tab(page)

    yield opened
    for page in pages:
        print(page.url, (await page.inner_text("body"))[:2000])  # shown if the test has failed
        await page.close()
    assert errors == []


@pytest.fixture
def visit(live, new_tab):
    """`await visit("jobs")`: a tab with that view of the cluster, in which a user has logged in."""

    async def visited(view, user="admin", server="s1", **device):
        # by another name than the one that the servers advertise, as people do
        tab = await new_tab(
            f"{live.cluster.url(server).replace('127.0.0.1', 'localhost')}/#/{view}", **device
        )
        await tab.log_in(user)
        await tab.button("Log out").wait_for()
        return tab

    return visited


@pytest.fixture
async def behind():
    """One server without users, whose drivers are fakes."""
    async with one_server() as server:
        yield server


@pytest.fixture
async def rest(behind):
    async with served(behind.service, livy=behind.server.core.livy) as client:
        yield client


@pytest.fixture
async def query_view(rest, new_tab):
    await rest.context()
    return await new_tab(f"{rest.base}/#/ask")


@pytest.fixture
def answer(monkeypatch):
    """`answer({name: type}, rows)` sets the result of the following queries."""

    def set_result(columns, rows, truncated=False):
        schema = [{"name": name, "type": kind} for name, kind in columns.items()]
        monkeypatch.setattr(
            known_jobs, "ROWS", json.dumps({"schema": schema, "rows": rows, "truncated": truncated})
        )

    return set_result
