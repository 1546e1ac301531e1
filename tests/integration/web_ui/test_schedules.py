"""The Schedules view, on one server whose drivers are fakes."""

import json

from jobserver.api.auth.principals import NoAuthentication
from tests.fakes.schedules import run_now
from tests.integration.harness.tab import shows, there_are

SQL = "select '<img src=x><b>bold</b>'"


async def test_schedules_are_listed_with_their_runs_and_can_be_paused_and_deleted(rest, behind, new_tab):
    context = await rest.context()
    for name, timing in (("report", "cron=30+6+1+1+*&timeZone=Europe/Berlin"), ("rollup", "every=366d")):
        saved = await rest("PUT", f"/schedules/{name}?{timing}&context={context}", json.dumps({"sql": SQL}))
        assert saved.status == 201, saved.text
    job = (await run_now(behind.service, NoAuthentication(), "report")).last_run.job_id
    tab = await new_tab(rest.base)
    await tab.follow("Schedules")
    await shows(tab.row("report"), SQL, context, "30 6 1 1 * Europe/Berlin", "finished")
    await shows(tab.row("rollup"), "every 366d", "none yet")
    await there_are(1, tab.row("report").locator(f"a[href='#/jobs/{job}']"))
    await there_are(0, tab.main.locator("img, b"))
    await tab.click("Pause", tab.row("rollup"))
    await shows(tab.row("rollup"), "paused")
    await tab.picture("schedules")
    await tab.click("Resume", tab.row("rollup"))
    await there_are(2, tab.button("Pause"))
    await tab.click("Delete", tab.row("report"))
    await tab.confirm("Delete")
    await there_are(0, tab.row("report"))
    assert [each["name"] for each in (await rest("GET", "/schedules")).json] == ["rollup"]
