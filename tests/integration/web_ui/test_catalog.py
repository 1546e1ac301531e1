"""The Catalog view."""

import asyncio
import os
import subprocess
import sys

import pytest

from tests.integration.harness.tab import shows, there_are

pytestmark = pytest.mark.sample

ODD = "<img src=x onerror=boom()> `a'b\""
ORDERS = """create table store.orders (
    id bigint not null comment 'Order number', customer string comment 'Who has placed the order',
    amount decimal(9, 2) comment 'Net, in euros', status string default 'open', day date
) partitioned by (day) comment 'One row for each order of the web shop'"""
SETUP = [
    "create schema store",
    ORDERS,
    "insert into store.orders select id, concat('c', id % 7), id, 'open', date'2026-01-01' + int(id % 2) from range(500)",
    "alter table store.orders add constraint positive check (amount >= 0)",
    "create view store.open_orders as select * from store.orders where status = 'open'",
    "create materialized view revenue as select day, sum(amount) total from store.orders group by day",
    "create table store.notes (`<i>a``b</i>` string comment '<script>boom()</script>') comment '<b>bold</b> `tick`'",
]
NAMED = """
def create(spark, env, config):
    env.named_objects.update(config["name"], lambda: spark.range(41, 43))

def destroy(spark, env, config):
    env.named_objects.destroy(config["name"])
"""


@pytest.fixture(scope="module", autouse=True)
def store(shop):
    code = shop.upload(NAMED, name="odd")
    shop.value(code, "odd:create", "shop", {"name": ODD})
    for text in SETUP:
        shop.sql_rows("shop", text)
    yield
    shop.value(code, "odd:destroy", "shop", {"name": ODD})
    shop.sql_rows("shop", "drop materialized view revenue")
    shop.sql_rows("shop", "drop schema store cascade")


async def test_tables_are_found_by_their_columns_and_comments_and_sorted(visit):
    tab = await visit("cluster", viewport={"width": 1366, "height": 768})
    await tab.follow("Catalog")
    search, links = tab.field("Search tables, columns and comments"), tab.card("Tables").get_by_role("link")
    await search.fill("EUROS orders")
    await shows(tab.card("Tables"), "amount: Net, in euros", "stored table", "500")
    await search.fill("store.")
    await there_are(3, links)
    for order, first in (("Largest", "store.orders"), ("Newest", "store.notes"), ("Oldest", "store.orders")):
        await tab.field("Sort by").select_option(order)
        assert await links.first.inner_text() == first
    await tab.follow("store.orders")
    await shows(tab.card("Table"), "Order number", "not null", "'open'", "amount >= 0")
    await shows(tab.card("Details"), "PARTITIONED BY (`day`)", "500")
    await shows(tab.page.get_by_role("list", name="Dependents"), "default.revenue", "store.open_orders")
    await tab.picture("catalog")
    await tab.click("Definition")
    await shows(tab.card("Table"), "CREATE TABLE")
    await tab.follow("store.open_orders")
    await shows(tab.page.get_by_role("list", name="Sources"), "store.orders")
    await tab.click("Definition")
    await shows(tab.card("Table"), "where status = 'open'")


async def test_names_and_comments_are_shown_as_text(visit):
    tab = await visit("catalog?context=shop&search=<")
    await shows(tab.card("Tables"), ODD, "<b>bold</b> `tick`", "<i>a`b</i>: <script>boom()</script>")
    await there_are(0, tab.main.locator("img, b, i, script"))
    await tab.follow("store.notes")
    await shows(tab.card("Table"), "<i>a`b</i>", "<script>boom()</script>")
    await there_are(0, tab.main.locator("img, b, i, script"))
    await tab.page.go_back()
    await tab.follow(ODD)
    await tab.click("Sample rows")
    await tab.cells("41", "42")
    await tab.click("History")
    await shows(tab.card("Table"), "current")
    await there_are(0, tab.main.locator("img"))


async def test_a_version_and_a_dropped_table_are_restored(visit, live):
    live.sql_rows("shop", "create table mistakes as select 7 id")
    live.sql_rows("shop", "update mistakes set id = 8")
    tab = await visit("ask")
    await tab.card("Catalog").get_by_text("mistakes", exact=True).click()
    await tab.follow("Details of mistakes")
    await tab.click("History")
    await tab.click("Preview", tab.row("UPDATE"))
    await tab.cells("7")
    await tab.click("Close")
    await tab.click("Restore", tab.row("UPDATE"))
    await tab.confirm("Restore")
    await shows(tab.card("Table"), "RESTORE")
    await tab.follow("Query")
    await tab.card("Catalog").get_by_text("mistakes", exact=True).click()
    await tab.click("Drop mistakes")
    await shows(tab.dialog, "UNDROP TABLE")
    await tab.confirm("Drop")
    await tab.follow("Catalog")
    await tab.click("Dropped")
    await tab.click("Restore", tab.row("default.mistakes"))
    await tab.confirm("Restore")
    await there_are(0, tab.row("default.mistakes"))
    assert live.sql_rows("shop", "table mistakes") == [[7]]
    live.sql_rows("shop", "drop table mistakes purge")


async def test_a_user_who_may_only_query_reads_the_table_with_the_python_recipe(visit):
    tab = await visit("catalog?context=shop&schema=store&table=orders", "viewer")
    await tab.click("Read elsewhere")
    await there_are(0, tab.button("History"))
    recipe = await tab.page.get_by_role("group", name="Python").locator("pre").inner_text()
    await tab.click("Create API token")
    await tab.field("Token name").fill("recipe")
    await tab.click("Create", tab.dialog)
    token = await tab.dialog.locator("pre").inner_text()
    script = recipe.replace("TOKEN", token) + "\nprint(rows.num_rows)"
    offline = {**os.environ, "AWS_EC2_METADATA_DISABLED": "true"}
    assert (
        await asyncio.to_thread(subprocess.check_output, [sys.executable, "-c", script], env=offline)
        == b"500\n"
    )
