"""The page for everybody: with few permissions, on a phone, by keyboard, behind a proxy."""

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from tests.integration.harness.tab import PASSWORD, shows, there_are

PHONE = {"viewport": {"width": 360, "height": 760}, "is_mobile": True, "has_touch": True}


async def test_a_user_is_offered_only_what_they_may_do_and_logs_out(visit, live, tmp_path):
    job = live.start("shop", "shop:forecast", "shop", {"until": str(tmp_path / "go")})
    tab = await visit("", user="reader")
    await shows(tab.row(job[:8]), "running")
    await there_are(0, tab.button("Kill"))
    (tmp_path / "go").touch()
    assert await tab.page.locator("nav a").all_inner_texts() == ["Jobs", "Schedules", "Sessions"]
    await tab.click("reader")
    await shows(tab.dialog, "jobs:read")
    await tab.confirm("Close")
    await tab.click("Log out")
    await tab.page.reload()
    await tab.log_in("watcher", "wrong")
    await shows(tab.main, "Invalid user name or password.")
    await tab.log_in("watcher")
    await shows(tab.row("shop"), "running")
    await there_are(0, tab.main.get_by_role("button").filter(has_not_text="Show more"))
    await tab.page.goto(tab.page.url + "ask?context=shop")
    await shows(tab.main, "The Query view requires the permission jobs:start")
    await tab.click("Log out")
    await tab.log_in("analyst")
    await tab.ask("select 7")
    await tab.cells("7")
    await there_are(0, tab.page.get_by_role("alert"))


async def test_a_user_who_may_only_query_gets_rows_and_is_offered_nothing_else(visit):
    tab = await visit("ask", user="viewer")
    await tab.ask("select count(*) from sales where id < 7")
    await tab.cells("7")
    assert (await tab.download("Download Parquet")).read_bytes().startswith(b"PAR1")
    for absent in (
        tab.button("Save"),
        tab.card("Load files"),
        tab.page.get_by_text("New context for this job"),
    ):
        await there_are(0, absent)
    await tab.ask("select reflect('java.lang.Math', 'abs', -1)")
    await shows(tab.card("Result"), "The access level query does not allow the function reflect")


async def test_a_token_logs_in_until_it_is_withdrawn(live, new_tab):
    made = live.ask("POST", "/tokens/wall?permissions=contexts:read").json
    tab = await new_tab(live.cluster.url("s1"))
    await tab.log_in("", made["token"])
    await shows(tab.row("shop"), "running")
    assert await tab.page.locator("nav a").all_inner_texts() == ["Cluster"]
    live.ask("DELETE", f"/tokens/{made['id']}", server="s1")
    await shows(tab.main, "Log in")


async def test_on_a_phone_nothing_is_off_the_screen(visit):
    tab = await visit("ask", color_scheme="dark", **PHONE)
    await tab.ask("select repeat('wide ', 50), * from sales limit 3")
    views = {"Open job": "finished", "Jobs": "shop:load", "Run": "Py", "Audit": "upload", "Cluster": "epoch"}
    await shows(tab.main, "3 rows")
    assert await tab.page.evaluate("document.documentElement.scrollWidth") == 360
    await tab.picture("phone-Ask")
    for link, text in views.items():
        await tab.follow(link)
        await shows(tab.main, text)
        await tab.picture("phone-" + link)
        assert await tab.page.evaluate("document.documentElement.scrollWidth") == 360, link


@pytest.fixture
async def proxy(live):
    """The address of a proxy that serves the first server below /spark."""

    async def forward(request):
        headers = {name: value for name, value in request.headers.items() if name != "Host"}
        url = live.cluster.url("s1") + request.raw_path.removeprefix("/spark")
        async with aiohttp.request(
            request.method, url, headers=headers, data=await request.read(), allow_redirects=False
        ) as answer:
            return web.Response(status=answer.status, headers=answer.headers, body=await answer.read())

    app = web.Application()
    app.router.add_route("*", "/spark/{path:.*}", forward)
    async with TestServer(app, host="127.0.0.1") as server:
        yield str(server.make_url("/spark/"))


async def test_below_a_prefix_a_query_is_asked_by_keyboard_alone_and_the_api_is_browsed(proxy, new_tab):
    tab = await new_tab(proxy)
    keys, focused = tab.page.keyboard, tab.page.locator(":focus")
    await there_are(1, tab.field("Name").and_(focused))
    await keys.type("admin")
    await keys.press("Tab")
    await keys.type(f"{PASSWORD}\n")
    await shows(tab.row("shop"), "running")
    for _ in range(10):  # back over the user's two buttons and seven views
        await keys.press("Shift+Tab")
    await keys.press("Enter")
    await there_are(1, tab.editor.and_(focused))
    await keys.type("select 6 * 7")
    await keys.press("Control+Enter")
    await tab.cells("42")
    await tab.follow("API")
    await shows(tab.page.locator("#swagger-ui"), "/timeline", proxy.rstrip("/"))
