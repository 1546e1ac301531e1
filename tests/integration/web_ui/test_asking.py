"""What an analyst does on the page."""

import csv
import json
from datetime import UTC, datetime

import pyarrow.parquet
import pytest

from tests.integration.harness.signals import kill_server
from tests.integration.harness.tab import shows, there_are

BY_MONTH = """select month,
       sum(amount) filter (where region = 'north') as north,
       sum(amount) filter (where region = 'south') as south
from sales where amount >= :least
group by month order by month"""


@pytest.mark.sample
async def test_named_data_is_explored_and_values_are_shown_as_they_are(visit):
    tab = await visit("ask")
    await tab.card("Catalog").get_by_text("sales", exact=True).click()
    await shows(tab.card("Catalog"), "sales 24,000 rows", "KB", "amountint", "version", "rates")
    await tab.click("Select from sales")
    await tab.click("Run query")
    await there_are(100, tab.card("Result").locator("tbody tr"))
    await tab.ask("select 9007199254740993, '<b>:x</b>', null, cast(struct(1) as struct<a:int>) -- :y")
    await tab.cells("9,007,199,254,740,993", "<b>:x</b>", "NULL", '{"a":1}')
    await there_are(0, tab.card("Query").locator("input"))
    await tab.ask("selec 1")
    await shows(tab.card("Result"), "PARSE_SYNTAX_ERROR")
    assert await tab.marked() == "selec"
    assert "SparkJobInvalid" not in await tab.main.inner_text()


async def test_the_statements_of_a_tab_share_a_session_and_stop_at_an_error(visit, live):
    tab = await visit("ask")
    catalog = tab.card("Catalog")
    await tab.write("""create schema crm; create view crm.key_accounts as select 1 as account_id;
create temp view early as select id, struct(region) as place from sales where id < 2;
select '😀', id / (id - id) from early; drop schema crm cascade""")
    await tab.click("Run query")
    await shows(tab.card("Result"), "Statement 4", "DIVIDE_BY_ZERO")
    assert await tab.marked() == "id"
    await catalog.get_by_text("key_accounts").click()
    await catalog.get_by_text("early").click()
    await shows(catalog, "Temporary views", "placestruct<region:string>", "crm", "account_idint")
    await tab.picture("script")
    await tab.write("select place from early where id = :id")
    await tab.field(":id").fill("1")
    await tab.click("Run query")
    await tab.cells('{"region":"north"}')
    assert pyarrow.parquet.read_table(await tab.download("Download Parquet")).to_pylist() == [
        {"place": {"region": "north"}}
    ]
    await there_are(1, tab.button("select place from early where id = :id", tab.card("History")))
    await tab.click("Drop key_accounts")
    await tab.confirm("Drop")
    await there_are(0, catalog.get_by_text("key_accounts"))
    [session] = live.get("/clients")
    assert live.ask("DELETE", f"/clients/{session['id']}").status == 200
    await tab.ask("drop schema crm")
    await shows(tab.card("Result"), "temporary views, variables and settings are gone")
    await tab.click("Run query")
    await shows(tab.card("Result"), "Done")


@pytest.mark.sample
async def test_a_write_shows_how_many_rows_it_has_changed(visit):
    tab = await visit("ask")
    await tab.ask("create table counted as select id from range(1200)")
    await shows(tab.card("Result"), "1,200 rows inserted")
    await tab.ask("delete from counted where id < 0")
    await shows(tab.card("Result"), "0 rows affected")
    await tab.ask("drop table counted purge")
    await there_are(0, tab.card("Catalog").get_by_text("counted", exact=True))


async def test_logs_become_a_summary_in_sql_alone(visit, live, tmp_path):
    now = datetime.now(UTC).isoformat()
    lines = [json.dumps({"at": now, "site": "blog", "ms": ms}) for ms in (100, 147)]
    (tmp_path / "plays.json").write_text("\n".join(lines) + "\n")
    query = "SELECT * FROM hourly WHERE hour > now() - INTERVAL 1 DAY;"
    tab = await visit("ask")
    await tab.ask(f"""CREATE STREAMING TABLE plays AS
  SELECT * FROM STREAM read_files('{tmp_path}', format => 'json', schema => 'at timestamp, site string, ms int');
CREATE MATERIALIZED VIEW hourly AS
  SELECT date_trunc('hour', at) AS hour, site, count(*) AS n, avg(ms) AS mean FROM plays GROUP BY ALL;
{query}""")
    await shows(tab.card("Result"), "mean")
    live.eventually(lambda: live.get("/contexts/shop/objects/plays")["rows"], bool, 120)
    await tab.ask(query)
    await shows(tab.card("Result"), "blog", "123.5")
    catalog = tab.card("Catalog")
    await catalog.get_by_text("hourly", exact=True).click()
    await shows(catalog, "materialized view", "Sources: plays", "Mode: incremental")
    await tab.ask("DROP MATERIALIZED VIEW hourly; DROP STREAMING TABLE plays;")
    await there_are(0, catalog.get_by_text("plays", exact=True))


async def test_a_query_is_saved_with_its_parameters_and_replaces_none_unasked(visit, live):
    tab = await visit("ask")
    await tab.write("select :n + 1, :code")
    await tab.field(":n").fill("1")
    await tab.field(":code").fill('"7"')
    await tab.click("Save")
    await tab.field("Name").fill("next")
    await tab.confirm("Save")
    assert live.get("/queries/next")["args"] == {"n": 1, "code": "7"}
    await tab.write("")
    await tab.click("next")
    assert await tab.field(":code").input_value() == '"7"'
    await tab.field(":n").fill("41")
    await tab.click("Run query")
    await tab.cells("42", "7")
    await tab.click("Save")
    await tab.click("Save", tab.dialog)
    await shows(tab.dialog, "A query named next already exists")
    await tab.confirm("Close")
    await tab.click("Delete next")
    await tab.confirm("Delete")
    assert live.ask("GET", "/queries/next").status == 404


async def test_a_chart_is_shared_by_an_address_that_runs_nothing_by_itself(visit, live):
    live.ask("PUT", "/queries/by-month", json.dumps({"sql": BY_MONTH, "args": {"least": 20}}))
    tab = await visit(
        "ask", permissions=["clipboard-read", "clipboard-write"], viewport={"width": 1240, "height": 980}
    )
    await tab.click("by-month")
    await tab.click("Run query")
    await tab.click("Bars")
    job = live.get("/jobs")[0]["jobId"]
    _, north, south = map(list, zip(*live.job(job)["result"]["rows"], strict=True))
    assert await tab.drawn() == ["time", {"north": north, "south": south}]
    await tab.click("Lines")
    await tab.field("Show").select_option("south")
    await tab.page.emulate_media(color_scheme="dark")
    await tab.click("Share")
    await shows(tab.page.locator("#notices"), "copied")
    other = await visit((await tab.page.evaluate("navigator.clipboard.readText()")).partition("#/")[2])
    await shows(other.main, "24,000 rows", "Run a query to see")
    assert live.get("/jobs")[0]["jobId"] == job
    await other.click("Run query")
    assert await other.drawn() == ["time", {"south": south}]


async def test_an_answer_that_was_reused_says_so(visit):
    tab = await visit("ask")
    await tab.ask("select max(id) from sales")
    await tab.cells("23,999")
    await there_are(0, tab.main.get_by_text("cached"))
    await tab.click("Run query")
    await shows(tab.card("Result"), "cached")
    await tab.follow("Open job")
    await shows(tab.page.get_by_role("heading", level=1), "cached")
    await shows(tab.card("Statement"), "select max(id) from sales")
    await tab.click("Profile on Spark")
    await shows(tab.main.get_by_role("group", name="Operators"), "HashAggregate1 row", "24,000 rows")
    await tab.picture("operators", tab.card("Profile"))


async def test_an_answer_that_is_cut_says_so_and_is_downloaded_whole(visit):
    tab = await visit("ask")
    await tab.ask("""select id, 'a,"ü"\\n' as text from sales order by id""")
    await shows(tab.card("Result"), "only the first 10,000 rows")
    await tab.click("Show more")
    await there_are(400, tab.card("Result").locator("tbody tr"))
    with (await tab.download("Download CSV")).open(newline="", encoding="utf-8-sig") as file:
        assert list(csv.reader(file)) == [["id", "text"], *([str(n), 'a,"ü"\n'] for n in range(24_000))]
    assert pyarrow.parquet.read_metadata(await tab.download("Download Parquet")).num_rows == 24_000
    await tab.ask("select 1")
    await tab.button("select 1", tab.card("History")).wait_for()
    await there_are(2, tab.card("History").get_by_role("button"))  # the downloads ran the query twice more


async def test_a_download_keeps_nan_and_infinity_also_in_a_session(visit):
    tab = await visit("ask")
    query = "select double('NaN') as x, double('inf') as y, double(null) as z"
    await tab.ask(f"create temp view odd as {query}; table odd")
    await tab.cells("NULL", "NULL", "NULL")
    assert (await tab.download("Unescaped CSV")).read_bytes() == b"x,y,z\r\nNaN,Infinity,\r\n"


@pytest.mark.sample
async def test_a_query_is_one_job_though_the_server_of_page_and_context_dies_under_it(visit, live):
    owner = live.running("shop")["owner"]
    tab = await visit("ask", server=owner)
    await tab.ask("select reflect('java.lang.Thread', 'sleep', 600000L) from range(1)")
    await tab.button("Stop").wait_for()
    job = live.get("/jobs")[0]["jobId"]
    kill_server(live, owner)
    await shows(tab.banner, "The web UI switched to")
    live.agreed("shop")
    await tab.click("Stop")
    await shows(tab.card("Result"), "The query was stopped.")
    await shows(tab.card("History"), "java.lang.Thread", "killed")
    assert live.get("/jobs")[0]["jobId"] == job
    await tab.ask("select count(*) from sales")
    await tab.cells("24,000")


async def test_a_query_that_was_sent_to_a_silent_server_is_answered_by_another(visit):
    tab = await visit("ask")
    await shows(tab.card("Catalog"), "sales")
    await tab.page.route("http://localhost:*/**", lambda never_answered: None)
    await tab.ask("select 5")
    await tab.cells("5")
    await shows(tab.banner, "The web UI switched to")
