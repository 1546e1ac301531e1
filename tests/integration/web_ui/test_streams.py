"""The Streams view and the ages of named objects, on one server whose drivers are fakes."""

from dataclasses import replace
from datetime import UTC, datetime, timedelta

from tests.fakes.streams import LOSS, failed, running, table
from tests.integration.harness.tab import shows, there_are

MARKUP = "<img src=x><b>bold</b>"


async def test_a_failed_stream_leads_from_the_cluster_to_its_error_and_can_be_cleared(rest, behind, new_tab):
    await behind.service.contexts.create("shop", {})
    error = "[STREAM_FAILED] Query clicks terminated with exception: Malformed records are detected in record parsing."
    streams = running("orders", "job-0001"), replace(failed("clicks"), error=error)
    behind.driver.streams.update({stream.id: stream for stream in streams})
    tab = await new_tab(rest.base)
    await shows(tab.main, "context shop has 1 failed stream")
    await tab.picture("stream-warning")
    await tab.follow("1 failed stream")
    await shows(tab.row("orders"), "running", "#7 · 100 rows in 500 ms", "200", "1,234")
    await shows(tab.card("Error of clicks"), error)
    await tab.picture("streams")
    await tab.click("Clear", tab.row("clicks"))
    await tab.confirm("Clear")
    await there_are(0, tab.card("Error of clicks"))
    await tab.click("Stop", tab.row("orders"))
    await tab.confirm("Stop")
    await shows(tab.row("orders"), "stopped")
    assert "degraded" not in (await rest("GET", "/healthz")).json


async def test_the_names_and_errors_of_streams_stay_text(rest, behind, new_tab):
    name = await rest.context()
    behind.driver.streams[f"id-{MARKUP}"] = failed(MARKUP)
    tab = await new_tab(f"{rest.base}/#/streams?context={name}")
    await shows(tab.main, f"Kafka[{MARKUP}]", f"bad row in {MARKUP}")
    await tab.click("Clear")
    await shows(tab.dialog, MARKUP)
    await there_are(0, tab.page.locator(":is(main, dialog) :is(img, b)"))
    await tab.confirm("Clear")


async def test_a_streaming_table_shows_its_problems(rest, behind, new_tab):
    name = await rest.context()
    behind.driver.streams["id-logs"] = replace(running("logs"), table_id="logs")
    behind.driver.stream_tables = (table("logs", LOSS),)
    tab = await new_tab(f"{rest.base}/#/streams?context={name}")
    await shows(tab.row("logs"), "1 lost", "3 malformed", "512")
    await shows(tab.card("Problems of logs"), *LOSS.messages(), "CLEAR PROBLEMS")
    await tab.picture("stream-problems")


async def test_a_named_object_shows_its_age(rest, behind, new_tab):
    name, at = await rest.context(), datetime.now(UTC) - timedelta(days=2, hours=3)
    behind.driver.objects["rows"] = {
        "name": "rows",
        "kind": "value",
        "version": "1-1",
        "changed_at": at.isoformat(),
    }
    tab = await new_tab(f"{rest.base}/#/ask?context={name}")
    await tab.card("Catalog").get_by_text("rows", exact=True).click()
    await shows(tab.card("Catalog"), "changed 2 d 3 h ago")
    await tab.picture("ages")


async def test_the_catalog_shows_how_views_and_streaming_tables_get_their_rows(rest, behind, new_tab):
    name, at = await rest.context(), datetime.now(UTC) - timedelta(hours=3, minutes=5)
    stream = {"kind": "streaming table", "mode": "streaming", "sources": ["hdfs:///logs/plays"]}
    stream["definition"] = "SELECT * FROM STREAM read_files('hdfs:///logs/plays', format => 'json')"
    view = {
        "kind": "materialized view",
        "mode": "snapshot",
        "reason": "it has a schedule",
        "schedule": "EVERY 1h",
    }
    view |= {"definition": f"SELECT '{MARKUP}', sum(ms) FROM plays", "sources": ["plays"]}
    view["error"] = f"[ARITHMETIC_OVERFLOW] long overflow in {MARKUP}"
    for key, derived in (("plays", stream), ("hourly", view)):
        shown = {"kind": "dataframe", "version": "1-1", "rows": 24, "changed_at": at.isoformat()}
        behind.driver.objects[key] = {"name": key, **shown, "derived": derived}
    tab = await new_tab(f"{rest.base}/#/ask?context={name}")
    plays, hourly = (
        tab.card("Catalog").locator("details details").filter(has=tab.page.get_by_title(table, exact=True))
        for table in ("plays", "hourly")
    )
    for entry in (plays, hourly):
        await entry.locator("summary").click()
    await shows(plays, "streaming table · 24 rows", stream["definition"], "Sources: hdfs:///logs/plays")
    await shows(hourly.locator("summary"), "error")
    await shows(hourly, view["definition"], view["error"], "materialized view", "Sources: plays")
    await shows(hourly, "Mode: snapshot", "it has a schedule", "EVERY 1h", "changed 3 h 5 min ago")
    await there_are(0, tab.main.locator("img, b"))
    await tab.picture("derived")
    await plays.get_by_role("link", name="Streams").click()
    await shows(tab.main, f"Streams of {name}")
