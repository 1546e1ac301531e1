"""What an operator does on the page."""

import re

from tests.integration.harness.signals import kill_server, other_than
from tests.integration.harness.tab import shows


async def test_a_context_is_moved_a_server_is_drained_and_the_audit_tells_by_whom(visit, live):
    source = live.running("shop")["owner"]
    target = other_than(live, source)
    tab = await visit("cluster")
    await shows(tab.server(target), "alive")
    await tab.click("Move", tab.row("shop"))
    await tab.field("To").select_option(target)
    await tab.page.get_by_label("Keep the driver").check()
    await tab.confirm("Move")
    await shows(
        tab.card("Timeline"), f"shop moved from {source} to {target} in", f"{source} handed over the context"
    )
    await shows(tab.row("shop"), f"{target} epoch", f"{source} cold")
    await tab.click("Drain", tab.server(target))
    await shows(tab.dialog, "move to other servers: shop")
    await tab.page.get_by_label("Keep the drivers").check()
    await tab.confirm("Drain")
    await shows(tab.server(target), "drained")
    await tab.click("Undrain")
    await shows(tab.server(target), "alive")
    await tab.follow("Audit")
    await shows(tab.row("switchover shop"), "admin", f"to={target}")
    await tab.picture("audit")


async def test_servers_that_are_gone_stay_in_sight_and_the_timeline_tells_the_failover(visit, live):
    owner = live.running("shop")["owner"]
    tab = await visit("cluster", server=other_than(live, owner))
    live.eventually(
        lambda: [(one["kind"], one["server"]) for one in live.get("/timeline")],
        lambda told: ("joined", owner) in told,
    )
    kill_server(live, owner)
    await shows(tab.server(owner), "lost", "Offline since")
    newest = tab.card("Timeline").get_by_role("listitem").filter(has_text="shop").first
    await shows(
        newest,
        re.compile(rf"failed over from {owner} to s\d in [\d.]+ m?s"),
        "Cause: ",
        "The driver kept running",
    )
    await shows(tab.card("Timeline"), f"{owner} was lost")
    await shows(tab.row("shop"), "0 running", "0 waiting", re.compile(r"Heap\s*\d+.MiB of [\d.]+.[MG]iB"))
    await shows(tab.server(live.running("shop")["owner"]), "CPU load", "Driver memory", "of 32\xa0GiB")
    await tab.picture("cluster")
    live.cluster.start_server(owner)
    await shows(tab.server(owner), "alive")
    live.cluster.servers[owner].handle.terminate()
    live.cluster.servers[owner].handle.wait()
    await shows(tab.server(owner), "stopped")
