"""Files that are dropped on the web UI become a table, which an analyst then explores and exports."""

import csv
import re

from playwright.async_api import expect

from tests.integration.harness.tab import PATIENCE, shows, there_are

TRANSFER = """([name, text]) => {
    const transfer = new DataTransfer();
    transfer.items.add(new File([text], name));
    return transfer;
}"""
REVENUE = {
    "north": [41_200.1, 43_950.2, 48_700.7, 47_100.1, 52_300.2, 58_850.7],
    "south": [28_400.2, 27_150.1, 31_900.7, 36_250.2, 35_800.1, 40_100.7],
    "west": [15_900.7, 19_300.1, 18_750.2, 22_400.7, 27_650.1, 29_200.2],
}


def monthly_files(folder):
    folder.mkdir()
    (folder / "_SUCCESS").touch()
    for month in range(6):
        lines = [
            f"2026-0{month + 1}-15,{region},=1+1,{values[month]}\n" for region, values in REVENUE.items()
        ]
        (folder / f"Umsätze 2026-0{month + 1}.csv").write_text("day,region,note,revenue\n" + "".join(lines))
    return folder


async def test_a_folder_is_loaded_queried_charted_exported_and_dropped(visit, live, tmp_path):
    tab = await visit("ask", viewport={"width": 1366, "height": 768})
    keys, result = tab.page.keyboard, tab.card("Result")
    await tab.field("Folder to load").set_input_files(monthly_files(tmp_path / "orders"))
    await shows(tab.dialog, "18 rows in 4 columns", "double (detected)", "41200.1")
    assert live.ask("GET", "/contexts/shop/objects/orders").status == 404
    await tab.picture("load")
    await tab.confirm("Load")
    await shows(tab.card("Load files"), "Loaded 18 rows into orders")
    await shows(tab.card("Catalog"), "orders 18 rows")

    await tab.write(
        "select trunc(day, 'month') as month, regoin, sum() as revenue\nfrom orders\ngroup by all"
    )
    for key in ("Control+Home", "End", *["ArrowLeft"] * len(") as revenue")):
        await keys.press(key)
    await keys.type("reve")
    await shows(tab.page.locator(".ace_autocomplete"), "revenue double")
    await tab.picture("completion")
    await keys.press("Enter")
    await keys.press("Control+Enter")
    await shows(result.get_by_role("alert").locator("strong"), "UNRESOLVED_COLUMN")
    assert await tab.marked() == "regoin"
    await tab.picture("error")
    await tab.ask((await tab.sql()).replace("regoin", "region"))
    await shows(result, "18 rows", "41,200.1")
    await tab.click("Lines")
    assert await tab.drawn() == ["time", REVENUE]
    await tab.picture("ask")

    await tab.ask("select distinct note, region from orders order by region")
    await shows(result, "3 rows")
    for button, note, encoding in (
        ("Download CSV", "'=1+1", "utf-8-sig"),
        ("Unescaped CSV", "=1+1", "utf-8"),
    ):
        with (await tab.download(button)).open(newline="", encoding=encoding) as file:
            assert list(csv.reader(file)) == [["note", "region"], *([note, region] for region in REVENUE)]
    await tab.card("Catalog").get_by_text("orders", exact=True).click()
    await tab.click("Drop orders")
    await tab.confirm("Drop")
    assert live.ask("GET", "/contexts/shop/objects/orders").status == 404
    await tab.follow("Jobs")
    await shows(tab.row("File load").first, "orders.tar")


async def test_options_resolve_what_a_file_leaves_open_and_no_table_is_replaced_unasked(visit, live):
    tab = await visit("ask")
    card = tab.card("Load files")
    text = "day;zip;amount\n03/04/2026;10115;1.234,50\n04/04/2026;-999;2,50\n05/04/2026;unknown;1,00\n"
    dragged = {"dataTransfer": await tab.page.evaluate_handle(TRANSFER, ["Visits 2026.csv", text])}
    await card.dispatch_event("drop", dragged)
    await shows(tab.dialog, "Column 'day' is ambiguous")
    await tab.field("Null markers").fill("-999")
    await tab.field("Dates").select_option("dmy")
    await tab.field("Type of zip").select_option("int")
    await shows(tab.dialog.get_by_role("alert"), "unknown")
    await tab.field("Bad rows").select_option("skip")
    await tab.confirm("Load")
    await shows(card, "Loaded 2 rows into visits_2026")
    await tab.click("Run query")
    await tab.cells("2026-04-03", "10115", "1,234.5", "2026-04-04", "NULL", "2.5")
    more = {"name": "visits_2026.csv", "mimeType": "text/csv", "buffer": b"amount,day\n3.5,2026-05-01\n"}
    await tab.field("Files to load").set_input_files(more)
    await shows(tab.dialog, "Preview", "1 row")
    await tab.click("Load")
    await shows(tab.dialog.get_by_role("alert"), "visits_2026 already exists")
    await tab.field("If the table exists").select_option("append")
    await tab.confirm("Load")
    await shows(card, "Appended 1 row to visits_2026")
    await shows(tab.card("Catalog"), "visits_2026 3 rows")
    assert live.ask("DELETE", "/contexts/shop/objects/visits_2026").status == 200


async def test_a_slow_upload_shows_its_progress(rest, new_tab):
    await rest.context()
    tab = await new_tab(f"{rest.base}/#/ask")
    await shows(tab.card("Catalog"), "visits")
    network = await tab.page.context.new_cdp_session(tab.page)
    slow = {"offline": False, "latency": 0, "downloadThroughput": -1, "uploadThroughput": 20_000}
    await network.send("Network.enable")
    await network.send("Network.emulateNetworkConditions", slow)
    content = b"n,text\n" + (b"1," + b"x" * 997 + b"\n") * 2000
    await tab.field("Files to load").set_input_files(
        {"name": "slow.csv", "mimeType": "text/csv", "buffer": content}
    )
    bar = tab.dialog.get_by_role("progressbar", name="Uploading slow.csv")
    await expect(bar).to_have_attribute("aria-valuenow", re.compile(r"^[1-9]"), timeout=PATIENCE)
    assert (
        int(await bar.get_attribute("aria-valuenow"))
        < int(await bar.get_attribute("aria-valuemax"))
        == len(content)
    )
    await network.send("Network.emulateNetworkConditions", slow | {"uploadThroughput": -1})
    # The preview fills in the name, without which the form cannot be submitted.
    await expect(tab.dialog.locator("input[name=name]")).to_have_value("slow", timeout=PATIENCE)
    await tab.confirm("Load")
    await shows(tab.card("Load files"), "into slow")
    await there_are(0, tab.page.get_by_role("alert"))
