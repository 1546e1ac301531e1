"""The Query view's layout, default charts, history and downloads, on a server whose drivers are fakes."""

import json

from playwright.async_api import expect

from tests.integration.harness.tab import PATIENCE, shows, there_are

LAPTOP = {"width": 1366, "height": 768}
HITS = {"hour": "timestamp", "status": "int", "hits": "bigint"}
HOURS = [f"2026-03-01T{hour:02}:00:00" for hour in (8, 8, 9, 9)]
DAYS = ["2026-03-01", "2026-03-01", "2026-03-02", "2026-03-02"]
STATUSES, COUNTS = [200, 404, 200, 404], [90, 2, 70, 5]
BY_STATUS = ["time", {"200": [90, 70], "404": [2, 5]}]
CHARTS = [
    ({"hour timestamp": HOURS, "status int": STATUSES, "hits bigint": COUNTS}, BY_STATUS),
    ({"hits bigint": COUNTS, "hour timestamp": HOURS, "statusCode int": STATUSES}, BY_STATUS),
    ({"hour timestamp": HOURS, "response int": STATUSES, "hits bigint": COUNTS}, BY_STATUS),
    (
        {"order_id bigint": [1, 2, 3, 4], "day date": DAYS, "items int": [1, 1, 2, 1], "paid int": COUNTS},
        ["time", {"items": [2, 3], "paid": [92, 75]}],
    ),
    (
        {"day date": DAYS[1:3], "count(user_id) bigint": [3, 4], "distinct_user_id bigint": [1, 2]},
        ["time", {"count(user_id)": [3, 4], "distinct_user_id": [1, 2]}],
    ),
    ({"hits bigint": [160, 7], "status int": [200, 404]}, ["category", {"hits": [160, 7]}]),
    ({"userID bigint": [7, 8, 9], "city string": ["a", "b", "a"]}, ["category", {"number of rows": [2, 1]}]),
]
TABLES = {
    "select extract(year from day), 'from a' from /* from b */ lake.eu.`Umsätze 2026` x": "Umsätze 2026",
    "with t as (select a is distinct from b FROM\nsales) select * from t": "sales",
    "select * from (select * from orders)": "orders",
    "table visits": "visits",
    "select 1": None,
}
FIRST_TABLES = "async (all) => all.map((await import('/html/statements.js')).firstTable)"


async def is_whole(element):
    """Asserts that neither the window nor a scrolling pane cuts the element off."""
    await expect(element).to_be_in_viewport(ratio=0.99, timeout=PATIENCE)


async def test_twelve_rows_or_a_whole_chart_fit_a_laptop(query_view, answer):
    tab = query_view
    await tab.page.set_viewport_size(LAPTOP)
    answer({f"column_{n}": "bigint" for n in range(30)}, [[n] * 30 for n in range(300)], truncated=True)
    await tab.write("select *\n" * 40 + "where n > :least")
    await tab.field(":least").fill("0")
    await tab.click("Run query")
    await shows(tab.card("Result"), "only the first 300 rows")
    await is_whole(tab.page.locator(".rows tbody tr").nth(11).locator("td").first)
    await is_whole(tab.button("Download Parquet"))
    await tab.click("Bars")
    await is_whole(tab.page.locator("canvas"))
    assert (await tab.page.locator("canvas").bounding_box())["height"] > 250
    size = "({ width: document.documentElement.scrollWidth, height: document.documentElement.scrollHeight })"
    assert await tab.page.evaluate(size) == LAPTOP


async def test_a_long_catalog_leaves_the_other_panes_on_the_screen(rest, behind, new_tab):
    await rest.context()
    for name in (f"table_{n}" for n in range(60)):
        behind.driver.objects[name] = {"name": name, "kind": "dataframe", "version": "1-1", "rows": 5}
    tab = await new_tab(f"{rest.base}/#/ask", viewport=LAPTOP)
    await shows(tab.card("Catalog"), "table_59 5 rows")
    await tab.picture("catalog")
    for title in ("Catalog", "Load files", "Saved queries", "History"):
        await is_whole(tab.card(title))
    assert (await tab.field("Filter by name").bounding_box())["height"] > 24


async def test_the_editor_is_resized_with_mouse_and_keyboard_and_keeps_its_height(query_view):
    tab, mouse = query_view, query_view.page.mouse
    handle = tab.page.get_by_role("separator", name="Editor height")

    async def height():
        return await tab.page.locator(".editor").evaluate("element => element.offsetHeight")

    async def drag(distance):
        box = await handle.bounding_box()
        await mouse.move(box["x"] + 50, box["y"] + 5)
        await mouse.down()
        await mouse.move(box["x"] + 50, box["y"] + 5 + distance)
        await mouse.up()

    await tab.write("\n".join(f"-- line {n}" for n in range(1, 13)))
    before = await height()
    await drag(200)
    assert await height() == before + 200
    await is_whole(tab.page.locator(".editor .ace_gutter-cell").get_by_text("1", exact=True))
    await handle.press("ArrowUp")
    await tab.page.reload()
    assert await height() == before + 160
    await drag(440)
    await is_whole(tab.card("Result").get_by_text("Run a query"))


async def test_the_default_chart_adds_up_neither_codes_nor_identifiers(query_view, answer):
    tab = query_view
    for number, (columns, expected) in enumerate(CHARTS):
        answer(dict(column.split() for column in columns), list(zip(*columns.values(), strict=True)))
        await tab.ask(f"select {number}")
        await tab.page.locator(".rows").wait_for()
        await tab.click("Bars")
        assert await tab.drawn() == expected, list(columns)
    await tab.field("Show").select_option("userID")
    assert await tab.drawn() == ["category", {"userID": [16, 8]}]


async def test_a_chart_lasts_only_as_long_as_its_statement(query_view, answer):
    tab = query_view
    answer(HITS, list(zip(HOURS, STATUSES, COUNTS, strict=True)))
    await tab.ask("select 1; select :n")
    await shows(tab.card("Result"), "Statement 2", "4 rows")
    await tab.click("Lines")
    await tab.click("Statement 1")
    await there_are(4, tab.page.locator(".rows tbody tr"))
    await tab.field(":n").fill("2")
    await tab.click("Run query")
    await there_are(4, tab.card("History").get_by_role("button"))
    assert await tab.drawn() == BY_STATUS
    await tab.page.reload()
    assert await tab.drawn() == BY_STATUS
    await tab.ask("select 3")
    await there_are(4, tab.page.locator(".rows tbody tr"))
    assert "view=" not in tab.page.url


async def test_the_history_lists_only_what_was_run_in_the_editor(query_view, rest, answer):
    tab = query_view
    answer({"n": "int"}, [[1]])
    await tab.ask("select 'secret'")
    await tab.cells("1")
    context = await tab.field("Context").input_value()
    await rest("POST", f"/jobs?context={context}&sync=true", json.dumps({"sql": "select 'program'"}))
    answer({"n": "int"}, [[2]])
    await tab.ask("select 2")
    await tab.cells("2")
    assert len((await rest("GET", "/jobs")).json) == 3
    await tab.page.evaluate("sessionStorage.clear()")  # as in a new browser tab
    await tab.page.reload()
    listed = tab.card("History").get_by_role("button")
    await expect(listed).to_have_text(["select 2", "select 'secret'"], timeout=PATIENCE)
    assert "secret" not in await tab.page.evaluate("JSON.stringify(localStorage)")
    expired = (await rest("GET", "/jobs")).json[0]["jobId"]
    await tab.page.route(f"**/jobs/{expired}/submission", lambda route: route.fulfill(status=404))
    await tab.page.reload()
    await expect(listed).to_have_text(["select 'secret'"], timeout=PATIENCE)


async def test_a_download_is_named_after_its_saved_query_or_table(query_view, rest):
    tab = query_view

    async def name_of(button):
        async with tab.page.expect_download() as coming:
            await tab.click(button)
        return (await coming.value).suggested_filename

    assert await tab.page.evaluate(FIRST_TABLES, list(TABLES)) == list(TABLES.values())
    await tab.ask("select * from shop.sales")
    assert await name_of("Download CSV") == "sales.csv"
    await rest("PUT", "/queries/best-sellers", json.dumps({"sql": "select * from sales"}))
    await tab.page.reload()
    await tab.click("best-sellers")
    await tab.click("Run query")
    assert await name_of("Download CSV") == "best-sellers.csv"
