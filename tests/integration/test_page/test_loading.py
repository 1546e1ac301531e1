"""A file that is dropped on the web UI becomes a table."""

from test_page.tab import shows

TRANSFER = """([name, text]) => {
    const transfer = new DataTransfer();
    transfer.items.add(new File([text], name));
    return transfer;
}"""


async def test_a_dropped_file_becomes_a_table_once_its_ambiguity_is_resolved(visit, live):
    tab = await visit("ask")
    card = tab.card("Load a file")
    text = "Visits in spring\nday;zip;amount\n03/04/2026;01067;1.234,50\n"
    dragged = {"dataTransfer": await tab.page.evaluate_handle(TRANSFER, ["Visits 2026.csv", text])}
    await card.dispatch_event("dragover", dragged)
    await tab.picture("load-target")
    await card.dispatch_event("drop", dragged)
    await shows(card, "Column 'day' is ambiguous")
    await tab.picture("load-ambiguous")
    await tab.field("Dates").select_option("dmy")
    await tab.click("Load")
    await shows(card, "Loaded 1 row into visits_2026", "daydate", "zipstring", "Skipped line 1")
    await shows(tab.card("Named objects"), "visits_2026")
    await tab.click("Run query")
    await tab.cells("2026-04-03", "01067", "1234.5")
    await tab.picture("load-result")
    await tab.field("File to load").set_input_files(
        {"name": "sales.csv", "mimeType": "text/csv", "buffer": b"a\n1\n"}
    )
    await shows(card, "sales already exists")
    assert live.get("/contexts/shop/objects/sales")["rows"] == 24_000
    assert live.ask("DELETE", "/contexts/shop/objects/visits_2026").status == 200
