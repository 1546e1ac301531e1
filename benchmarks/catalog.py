"""Measures `information_schema.columns` and the web UI's catalog page in a context with many tables."""

from __future__ import annotations

from playwright.sync_api import sync_playwright

from benchmarks.cluster import Refused, cluster
from benchmarks.dashboard_sides import CONTEXT, OverRest
from benchmarks.large_tables import LOAD_TIMEOUT, wait_until_quiet
from benchmarks.measure import Effort, Goal, Section, Series
from tests.integration.harness.tab import OFFLINE, find_chromium

COLUMNS = 10
GOAL = (Goal(1.0, 2.0),)
QUERY = "select * from information_schema.columns"


def _creation(number: int) -> str:
    """No two tables have the same columns."""
    columns = ", ".join(
        f"c{number}_{at} {'string' if at % 2 else 'bigint'} comment 'Column {at}'" for at in range(COLUMNS)
    )
    return f"create table t{number} ({columns}) comment 'Table {number}'"


def run(effort: Effort) -> Section:
    """The goals apply to the slowest round, which includes the first one."""
    tables, rounds = effort.times(5000, 200), effort.rounds_of(5)
    if (program := find_chromium()) is None:
        raise Refused("this benchmark needs chromium on the PATH")
    query = Series(f"all rows of information_schema.columns, {tables:,} tables", goals=GOAL)
    page = Series(f"the catalog page, {tables:,} tables", goals=GOAL)
    with cluster(1, "cold") as bench, sync_playwright() as playwright:
        bench.create_context(CONTEXT)
        client = OverRest(bench, "&limit=all", timeout=LOAD_TIMEOUT)
        client.run_concurrently([_creation(number) for number in range(tables)], 3)
        browser = playwright.chromium.launch(executable_path=program, args=OFFLINE)
        if not effort.quick:
            wait_until_quiet()
        for response in client.run([QUERY] * rounds):
            if len(response.rows) != tables * COLUMNS:
                raise Refused(f"the query returned {len(response.rows):,} rows")
            query.values.append(response.seconds)
        for _ in range(rounds):
            tab = browser.new_page()
            with page.timed():
                tab.goto(f"{bench.local.url('s1')}/#/catalog")
                tab.wait_for_function(f"() => document.body.innerText.includes('{tables:,} tables')")
            tab.close()
    about = f"Each table has {COLUMNS} columns with comments. The query runs over REST, and each page opens with an empty cache."
    return Section("The catalog", about, [query, page])
