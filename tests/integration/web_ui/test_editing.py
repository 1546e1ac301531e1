"""The SQL editor's text handling, tabs, grid and charts, on a server whose drivers are fakes."""

import asyncio

import pytest

from tests.integration.harness.tab import shows, there_are
from tests.sql_scripts import SCRIPTS

SPLIT = """async (scripts) => {
    const { statementsIn } = await import("/html/statements.js");
    return scripts.map((script) => statementsIn(script).map(({ sql }) => sql));
}"""
COLORED = """all => all.filter((one) => /^ace_(keyword|function|string|numeric|comment|parameter)$/.test(one.className))
    .map((one) => [one.className.slice(4), one.textContent])"""
TYPE_AND_ENTER = """(input, text) => {
    for (const letter of text) document.execCommand("insertText", false, letter);
    input.dispatchEvent(new KeyboardEvent("keydown", { key: "Enter", keyCode: 13 }));
}"""


@pytest.fixture
def tab(query_view):
    return query_view


async def test_a_script_is_split_as_in_the_sql_shell_but_keeps_leading_comments(tab):
    scripts = SCRIPTS | {
        "/* a /* ; */ ; */ select '😀'; select 2": ["/* a /* ; */ ; */ select '😀'", "select 2"]
    }
    assert await tab.page.evaluate(SPLIT, list(scripts)) == list(scripts.values())


async def test_sql_is_colored_as_spark_reads_it(tab):
    await tab.ask(
        "SELECT sum(t.order), 'it\\'s <b>from</b>', `from`, x1, 2.5 -- from :a\nfrom t where y > :least"
    )
    await there_are(1, tab.card("Query").locator("input"))
    await tab.follow("Open job")
    await shows(tab.card("Statement"), "<b>from</b>")
    assert await tab.card("Statement").locator("pre span").evaluate_all(COLORED) == [
        ["keyword", "SELECT"],
        ["function", "sum"],
        ["string", "'it\\'s <b>from</b>'"],
        ["numeric", "2.5"],
        ["comment", "-- from :a"],
        ["keyword", "from"],
        ["keyword", "where"],
        ["parameter", ":least"],
    ]


async def test_completion_quotes_names_and_resolves_an_alias(tab):
    keys, popup = tab.page.keyboard, tab.page.locator(".ace_autocomplete")
    await shows(tab.card("Catalog"), "lake.eu", "<b>visits</b>", "visit daydate")
    await tab.write("from lake.eu")
    await keys.type(".")
    await shows(popup, "<b>visits</b>")
    await keys.press("Enter")
    await keys.type(" as v select v.")
    await shows(popup, "visit day", "visitors")
    await keys.press("Tab")
    assert await tab.sql() == "from lake.eu.`<b>visits</b>` as v select v.`visit day`"
    await keys.press("Tab")
    await there_are(1, tab.button("Run query").and_(tab.page.locator(":focus")))


@pytest.mark.parametrize(("typed", "expected"), [("visito", "visitors"), ("other", "other")])
async def test_completion_follows_keys_that_arrive_before_any_timer(tab, typed, expected):
    await shows(tab.card("Catalog"), "visit daydate")
    start = "from lake.eu.`<b>visits</b>` as v select v"
    await tab.write(start)
    await tab.page.keyboard.type(".")
    await shows(tab.page.locator(".ace_autocomplete"), "visit day", "visitors")
    await tab.editor.evaluate(TYPE_AND_ENTER, typed)
    assert await tab.sql() == f"{start}.{expected}"


async def test_tabs_keep_their_text_and_results_through_navigation_and_a_reload(tab, rest, answer):
    answer({"n": "int"}, [[1]])
    await tab.ask("select 1")
    await tab.cells("1")
    await tab.click("New tab")
    answer({"n": "int"}, [[2]])
    await tab.ask("select 2")
    await tab.cells("2")
    await tab.follow("Open job")
    await shows(tab.card("Statement"), "select 2")
    await tab.follow("Query")
    await shows(tab.card("Query"), "Query 1")
    await tab.cells("2")
    await tab.write("select 'not run yet'")
    await tab.page.reload()
    await tab.cells("2")
    assert await tab.sql() == "select 'not run yet'"
    await tab.click("Query 1")
    await tab.cells("1")
    await tab.click("Close Query 1")
    await tab.click("select 1", tab.card("History"))
    await tab.cells("1")
    assert (await tab.sql(), len((await rest("GET", "/jobs")).json)) == ("select 1", 2)


async def test_the_grid_formats_sorts_filters_and_summarizes(tab, answer):
    columns = {
        "year": "int",
        "revenue": "double",
        "exact": "decimal(38,2)",
        "at": "map<string,struct<a:int,f(b, c):array<int>>>",
    }
    large = "123456789012345678901234.50"
    answer(
        columns,
        [
            [2026, 8651322.700000005, large, {"k": [1, [2]]}],
            [2025, None, "-1.00", None],
            [2027, 9.25, "9.10", None],
        ],
    )
    await tab.ask("select 1")
    first = ["2026", "8,651,322.70", "123,456,789,012,345,678,901,234.50", '{"k":{"a":1,"f(b, c)":[2]}}']
    second, third = ["2025", "NULL", "-1.00", "NULL"], ["2027", "9.25", "9.10", "NULL"]
    for order in ([first, second, third], [third, first, second], [first, third, second]):
        await tab.cells(*(cell for row in order for cell in row))
        await tab.click("revenue")
    await tab.click("Summary")
    await tab.picture("summary")
    summary = await tab.row("revenue").get_by_role("cell").all_inner_texts()
    assert summary[1:6] == ["1", "2", "9.25", "8,651,322.70", "4,325,665.98"]
    await tab.click("Table")
    await tab.field("Filter rows").fill("9.1")
    await tab.cells(*third)


async def test_a_chart_has_a_time_axis_and_a_series_for_each_category(tab, answer):
    rows = [["b", "2026-03-01", 3], ["a", "2026-03-01", 1], ["a", "2026-01-01", 2], [None, "2026-01-01", 5]]
    answer({"region": "string", "month": "date", "revenue": "bigint"}, rows)
    await tab.ask("select 1")
    await tab.click("Lines")
    assert await tab.drawn() == ["time", {"a": [2, 1], "b": [3], "NULL": [5]}]
    await tab.field("Series").select_option("(none)")
    await shows(tab.card("Result"), "Rows with the same month are summed.")
    assert await tab.drawn() == ["time", {"revenue": [7, 4]}]
    await tab.field("by").select_option("region")
    assert await tab.drawn() == ["category", {"revenue": [3, 3, 5]}]


async def test_the_timeline_shows_a_failover_while_it_lasts(rest, behind, new_tab, monkeypatch):
    name = await rest.context()
    tab = await new_tab(rest.base)
    await shows(tab.row(name), "running")
    start, may_start = behind.cluster.launcher.start, asyncio.Event()

    async def start_later(*arguments, **options):
        await may_start.wait()
        return await start(*arguments, **options)

    monkeypatch.setattr(behind.cluster.launcher, "start", start_later)
    behind.driver.kill()
    await shows(tab.card("Timeline"), f"{name} is failing over")
    may_start.set()
    await shows(tab.row(name), "running")
    await there_are(0, tab.main.get_by_text("is failing over"))
