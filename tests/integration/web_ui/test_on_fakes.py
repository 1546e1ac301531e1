"""What needs no Spark: the page of one server without users, whose drivers are fakes."""

import json
from dataclasses import asdict

from aiohttp import web
from aiohttp.test_utils import TestServer

from ha.coordination import Starved, Unreachable
from jobserver.api import ApiLimits
from jobserver.api.auth.principals import UsersFile
from jobserver.model.access.users import PasswordHash
from jobserver.model.contexts.proxy_users import ProxyUsers
from jobserver.model.drills import Check, Score, Scorecard, Verdict
from jobserver.model.messages.replies import ReasonsToStay
from tests.contract.conftest import served
from tests.fakes.cluster import until
from tests.fakes.driver import FakeDriver
from tests.fakes.known_jobs import KnownJobs
from tests.integration.harness.tab import PASSWORD, shows, there_are

ATTEMPTS = """async (server) => {
    const post = (path, options) => fetch(server + path, { method: "POST", ...options }).then((answer) => answer.status);
    const headers = { "X-Page-Pass": "9999999999.00" };
    return Promise.all(["/pass", "/contexts/c"].flatMap((path) => [post(path), post(path, { headers })]));
}"""


async def test_deleting_a_context_says_what_goes_with_it_and_offers_to_keep_the_data(rest, behind, new_tab):
    tab = await new_tab(rest.base)
    await tab.click("New context")
    await tab.field("Name").fill("trial")
    await tab.field("Settings").fill("max-jobs = 3")
    await tab.confirm("Create")
    assert behind.created_with["trial"]["max-jobs"] == 3
    behind.driver.objects["rows"] = {
        "name": "<i>rows</i>",
        "kind": "dataframe",
        "version": "1-1",
        "bytes": 2500,
    }
    await rest("POST", f"/jobs?cp={await rest.upload()}&mainClass=contract_jobs.Sleeping&context=trial")
    await tab.click("Delete")
    await shows(tab.dialog, "jobs will be stopped: 1 job", "will be deleted: <i>rows</i> (2.5 KB)")
    await tab.picture("delete")
    await tab.page.get_by_label("Keep the named objects").check()
    await tab.click("Delete", tab.dialog)
    await shows(tab.dialog, f'restore-from = "{next(iter(behind.store.contexts))}"')
    await tab.confirm("Close")
    await shows(tab.main, "No contexts are running.")
    assert (await rest("GET", "/audit")).json[0]["detail"] == {"keep-checkpoint": "true"}


async def test_a_page_without_any_server_says_so_and_recovers(rest, new_tab):
    tab = await new_tab(rest.base)
    await shows(tab.server("server-1"), "alive")
    await tab.page.context.set_offline(True)
    await shows(tab.banner, "No server is responding")
    name = await rest.context()
    await tab.page.context.set_offline(False)
    await shows(tab.card("Contexts"), name)
    await there_are(0, tab.banner.locator("p"))


async def test_a_foreign_page_in_the_browser_gets_no_pass_and_changes_nothing(rest, behind, new_tab):
    async with TestServer(web.Application(), host="127.0.0.1") as foreign:
        tab = await new_tab(str(foreign.make_url("/")))
        assert await tab.page.evaluate(ATTEMPTS, rest.base) == [403] * 4
    assert not behind.created_with


async def test_looking_at_a_sleeping_context_does_not_wake_it(rest, behind, new_tab):
    name = await rest.context("?start-asleep=true&idle-timeout=1h")
    tab = await new_tab(rest.base)
    await shows(tab.row(name), "asleep")
    await tab.follow("Query")
    await shows(tab.card("Catalog"), "is asleep")
    assert not behind.cluster.launcher.living()
    await tab.click("Wake")
    await shows(tab.card("Catalog"), "visits")
    assert behind.cluster.launcher.living()


async def test_the_last_scorecard_shows_the_evidence_of_what_failed(rest, behind, new_tab):
    tab = await new_tab(f"{rest.base}/#/drills")
    await shows(tab.main, "No drills have run")
    bad = Verdict.FAILED
    checks = (Check("updates", bad, "update 7 is missing"),)
    drill = Score("kill-driver", 1, "Data stays.", "driver killed", 9.1, 80, 2, 0, 0.32, bad, bad, checks)
    card = Scorecard("20260101T000000Z-1a2b", "2026-01-01T00:00:00Z", 9.1, 7, "1", bad, {}, (drill,))
    await behind.service.scorecards.keep(json.dumps(asdict(card)).encode())
    await tab.page.reload()
    await shows(tab.row("kill-driver"), "320 ms", "2 of 80", "failed")
    await tab.page.get_by_text("update 7 is missing").wait_for()
    await tab.picture("drills")


async def test_what_a_server_cannot_reach_and_a_context_without_executors_stand_out(rest, behind, new_tab):
    context = await behind.service.contexts.create("far", {})
    tab = await new_tab(rest.base)
    await shows(tab.row("far"), "running")
    unreachable = Unreachable("driver", "near", "h2:7000", "no answer in time")
    behind.server.core.announcer.troubles(
        (unreachable,), (Starved(context.id, "context far has no executors"),)
    )
    await shows(tab.server("server-1"), "cannot reach driver near")
    await shows(tab.row("far"), "degraded")
    await shows(tab.main, "h2:7000: no answer in time", "context far has no executors")


async def test_the_query_box_aims_at_the_context_that_was_meant(behind, new_tab, tmp_path):
    ann = {"password": str(PasswordHash.of(PASSWORD, bytes(16))), "permissions": ["*"]}
    (tmp_path / "users").write_text(json.dumps({"users": {"ann": ann}}))
    for name in ("ann~first", "ann~second"):
        await behind.service.contexts.create(name, {})
    limits = ApiLimits(proxy_users=ProxyUsers.CALLER)
    async with served(behind.service, limits, UsersFile(tmp_path / "users")) as rest:
        tab = await new_tab(rest.base)
        await tab.log_in("ann")
        await tab.row("ann~second").get_by_role("link", name="Query").click()
        assert await tab.field("Context").input_value() == "second"
        await tab.field("Context").select_option(label="New context for this job")
        await tab.page.reload()
        assert await tab.field("Context").input_value() == ""
        await tab.page.goto("about:blank")  # the server is about to close


async def test_a_session_leads_to_its_statement_and_is_ended_with_it(rest, behind, new_tab, monkeypatch):
    monkeypatch.setattr(KnownJobs, "_on_run", FakeDriver._on_run)  # which knows statements
    context = await rest.context()
    await rest(
        "POST",
        "/sessions",
        json.dumps({"name": "<b>notes</b>", "conf": {"spark.jobserver.context": context}}),
    )
    for kind, code in (("sql", "select 1"), ("pyspark", "hold")):
        await rest("POST", "/sessions/1/statements", json.dumps({"kind": kind, "code": code}))
    job, query = (await rest("GET", "/clients/livy-1")).json["jobs"]
    tab = await new_tab(f"{rest.base}/#/sessions")
    await shows(tab.row("livy-1"), "<b>notes</b>", "Livy", "anonymous", context, "1 job")
    await tab.picture("sessions")
    await tab.follow("livy-1")
    await tab.follow(query)
    await shows(tab.card("Statement"), "select 1")
    await shows(tab.main, "Livy statement")
    await tab.cells("select 1")
    await tab.picture("statement")
    await there_are(0, tab.page.get_by_role("link", name="Edit and run again"))
    await tab.follow("livy-1")
    await tab.click("End")
    await shows(tab.dialog, f"The context {context} keeps running.")
    await tab.confirm("End")
    assert behind.store.jobs[job].state == "KILLED"
    await tab.follow("Sessions")
    await shows(tab.main, "No Livy, JDBC or Spark Connect sessions")
    await tab.click("include ended")
    await shows(tab.row("livy-1"), "was ended by anonymous")


async def test_a_context_that_cannot_sleep_says_what_keeps_it_awake(rest, behind, new_tab, monkeypatch):
    held = ReasonsToStay((), ("added files: a.py",))
    monkeypatch.setattr(FakeDriver, "_on_rest", lambda *_: held)
    name = await rest.context("?idle-timeout=1s")
    [controller] = behind.server.registry.owned()
    await until(lambda: controller.idleness.kept_awake_by, "kept awake", 60.0)
    tab = await new_tab(rest.base)
    await shows(tab.row(name), "Kept awake by added files: a.py")
