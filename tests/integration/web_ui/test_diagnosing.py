"""Finding out why a job failed, using only a browser and a server that does not own the job's context."""

import os
import re
import signal

from tests.integration.harness.signals import other_than
from tests.integration.harness.tab import shows, there_are


async def check_cause_and_profile(tab):
    error, profile = tab.card("Error"), tab.card("Profile")
    await shows(error, "ZeroDivisionError")
    visible = await error.get_by_role("alert").inner_text()
    assert re.match(r"ZeroDivisionError\s+division by zero\s+shop.py, line \d+, in margins", visible), visible
    assert visible.count('return total / config["parts"]') == 1
    assert "worker.py" not in visible
    await shows(profile.get_by_role("list", name="Time"), "Queue", "Start", "Planning", "Execution", "Total")
    await shows(profile.get_by_role("row").filter(has_text="complete"), "4 of 4", "24,000 rows", "48 rows")
    await shows(profile.get_by_role("row").filter(has_text="failed"), "ZeroDivisionError: division by zero")
    operators = profile.get_by_role("group", name="Operators").first
    await shows(operators, re.compile(r"EvalPython.*Exchange.*Range24,000 rows", re.DOTALL))


async def open_spark_ui(tab):
    """Follows the link to Spark's UI, and returns the address of its list of jobs."""
    origin = tab.page.url.partition("/#")[0]
    await tab.follow("Spark UI")
    await tab.page.get_by_role("heading", name="Spark Jobs").wait_for()
    assert tab.page.url.startswith(f"{origin}/contexts/shop/ui/")
    return tab.page.url


async def test_a_failed_job_leads_to_its_cause_plan_and_spark_ui_before_and_after_a_driver_kill(visit, live):
    before = live.running("shop")
    job = live.submit("shop", "shop:margins", "shop", {"parts": 0}).json["jobId"]
    server = other_than(live, before["owner"])
    tab = await visit("jobs", server=server, viewport={"width": 1240, "height": 1240})
    await tab.field("Search").fill("zerodivision margins")
    await tab.click("Search")
    await shows(tab.main, "Searched")
    await shows(tab.row(job[:8]), "ZeroDivisionError: division by zero", "admin")
    await tab.picture("search")
    await tab.follow(job[:8])
    await check_cause_and_profile(tab)
    await tab.page.get_by_role("link", name="Spark UI").wait_for()
    await tab.picture("profile")
    job_page = tab.page.url
    spark_ui = await open_spark_ui(tab)
    await shows(tab.page.locator("#failedJob-table"), job)
    await tab.picture("spark-ui")

    os.kill(before["driver"]["pid"], signal.SIGKILL)
    live.eventually(lambda: live.running("shop"), lambda now: now["driver"]["pid"] != before["driver"]["pid"])
    assert live.agreed("shop")["owner"] != server
    await tab.page.goto(spark_ui)  # the same address now leads to the new driver
    await tab.page.get_by_role("heading", name="Spark Jobs").wait_for()
    await there_are(0, tab.page.locator("#failedJob-table"))
    await tab.page.goto(job_page)
    await check_cause_and_profile(tab)
    await tab.follow("Driver log")
    newest, previous = (tab.main.get_by_role("region", name="Driver of").nth(number) for number in (0, 1))
    await shows(newest, "running")
    await shows(previous, "ended", "ZeroDivisionError")
    await tab.picture("driver-log")
    await tab.page.go_back()
    assert await open_spark_ui(tab) == spark_ui


async def test_a_link_to_the_spark_ui_asks_for_a_login_and_then_opens_its_page(live, new_tab):
    server = other_than(live, live.running("shop")["owner"])
    tab = await new_tab(f"{live.cluster.url(server)}/contexts/shop/ui/executors/")
    await tab.log_in("admin")
    await shows(tab.page.locator("#active-executors-table"), "driver")  # Spark's scripts fill this table


async def test_a_failed_task_of_the_jvm_shows_its_exception_first(visit):
    tab = await visit("ask")
    await tab.ask("select reflect('java.lang.Integer', 'parseInt', concat('<b>', id)) from range(1)")
    await shows(tab.card("Result"), "NumberFormatException")
    visible = await tab.card("Result").get_by_role("alert").inner_text()
    assert re.match(r'java.lang.NumberFormatException\s+For input string: "<b>0"', visible), visible
