"""What a developer does on the page."""

import os
import signal

from tests.integration.harness.signals import kill_server
from tests.integration.harness.tab import shows, there_are


async def test_code_is_uploaded_and_run_with_a_configuration(visit, tmp_path):
    file = tmp_path / "hello.py"
    file.write_text(
        "def greet(spark, env, config):\n    return spark.sql('select ? as who', [config['who']])\n"
    )
    tab = await visit("run")
    await tab.click("Upload code")
    await tab.field("File").set_input_files(file)
    await tab.confirm("Upload")
    await tab.field("Function or class").fill("hello:greet")
    await tab.field("Configuration").fill("who = world")
    await tab.picture("run")
    await tab.click("Start job")
    await tab.cells("world")
    await shows(tab.card("Configuration"), '"who": "world"')


async def test_a_failed_job_is_found_read_and_run_again(visit, live):
    live.submit("shop", "shop:share", "shop", {"parts": 0}, onFailover="fail")
    tab = await visit("jobs")
    await tab.row("shop:load").wait_for()
    await tab.picture("jobs")
    await tab.click("error")
    await there_are(0, tab.row("shop:load"))
    await tab.follow("shop:share")
    await shows(tab.card("Error"), "ZeroDivisionError")
    assert 'in share\n    return 100 / config["parts"]' in await tab.card("Error").inner_text()
    assert "job_process" not in await tab.card("Error").inner_text()
    await tab.picture("error")
    await tab.follow("Edit and run again")
    assert await tab.field("On driver failure").input_value() == "fail"
    assert '"parts": 0' in await tab.field("Configuration").input_value()
    await tab.field("Configuration").fill("parts = 8")
    await tab.click("Start job")
    await shows(tab.card("Result"), "12.5")


async def test_a_job_is_killed_after_a_question(visit, live, tmp_path):
    job = live.start("shop", "shop:forecast", "shop", {"until": str(tmp_path / "never")})
    tab = await visit(f"jobs/{job}")
    await shows(tab.card("Progress"), "5 of 8")
    await tab.click("Kill")
    await tab.confirm("Cancel")
    assert live.job(job)["status"] == "RUNNING"
    await tab.click("Kill")
    await tab.confirm("Kill")
    await shows(tab.card("Attempts"), "killed")


async def test_what_is_too_large_to_show_is_downloaded_whole(visit, live):
    tab = await visit(f"jobs/{live.start('shop', 'shop:flood', 'shop')}")
    await shows(tab.main, "too large to show", "only the end", "output last")
    assert (await tab.download("Download result")).stat().st_size == 5_000_002
    assert (await tab.download("Download output")).read_text().startswith("first\n")


async def test_a_job_is_followed_while_its_driver_and_the_server_of_the_page_die(visit, live, tmp_path):
    before = live.running("shop")
    job = live.start("shop", "shop:forecast", "shop", {"until": str(tmp_path / "go")})
    tab = await visit(
        f"jobs/{job}", server=before["owner"], color_scheme="dark", viewport={"width": 1240, "height": 1000}
    )
    await shows(tab.card("Progress"), "Fitting the model", "60%", "5 of 8")
    await shows(tab.card("Output"), "attempt 1: reading sales")
    kill_server(live, before["owner"])
    os.kill(before["driver"]["pid"], signal.SIGKILL)
    await shows(tab.card("Output"), "attempt 2: reading sales")
    owner = live.agreed("shop")["owner"]
    await shows(tab.card("Attempts"), f"attempt 1 on {before['owner']}", f"attempt 2 on {owner}")
    await there_are(1, tab.page.locator("[role=progressbar][aria-label=Tasks][aria-valuenow='5']"))
    # the manual's picture should not show a folder of the machine that took it
    shown = tab.card("Configuration").locator("pre")
    await shown.evaluate(
        "(pre, folder) => pre.textContent = pre.textContent.replace(folder, '…')", str(tmp_path)
    )
    await tab.picture("job")
    await tab.click("Attempt 1")
    await shows(tab.card("Profile").get_by_role("button", pressed=True), "Attempt 1")
    (tmp_path / "go").touch()
    await shows(tab.main, '"total": 28', "all months are fitted")
