"""The web UI shows which engine ran a query, and why an accelerator is disabled. The drivers are fakes."""

from jobserver.model.contexts.accelerator import EngineUse
from tests.contract.conftest import served
from tests.fakes.accelerated_driver import SUMMARY, accelerated_cluster
from tests.fakes.cluster import until
from tests.integration.harness.tab import shows


async def test_engines_and_a_disabled_accelerator_are_shown(new_tab, tmp_path):
    async with accelerated_cluster(tmp_path) as cluster:
        server = await cluster.start("s1")
        await server.contexts.create("ctx", {})
        cluster.driver().engine = EngineUse(2, 1, ("<b>sales</b> is not loaded yet",))
        summary = cluster.driver().accelerator = {**SUMMARY, "state": "disabled", "reason": "it crashed"}
        [controller] = server.registry.owned()
        await until(lambda: controller.watch.data == {"accelerator": summary}, "the driver is pinged")
        async with served(server.service, livy=server.core.livy) as rest:
            tab = await new_tab(rest.base)
            await shows(tab.card("Contexts"), "Accelerator disabled: it crashed")
            await tab.page.goto(f"{rest.base}/#/ask")
            await tab.ask("select 1")
            reason = "Not accelerated: <b>sales</b> is not loaded yet"
            await shows(tab.card("Result"), "mixed", reason)
            await tab.follow("Open job")
            await shows(tab.page.get_by_role("heading", level=1), "mixed")
            await shows(tab.main, reason)
            await tab.page.goto(f"{rest.base}/#/jobs")
            await shows(tab.card("Jobs"), "mixed")


async def test_replicas_and_the_replica_of_a_query_are_shown(new_tab, tmp_path):
    async def add_standby(route):
        shown = await (await route.fetch()).json()
        replica = {"lag": 1.5, "queries": 30, "share": 0.375}
        shown["contexts"][0]["standbys"] = [
            {"server": "B2", "mode": "hot", "rehearsed": True, "replica": replica}
        ]
        await route.fulfill(json=shown)

    async def add_replica(route):
        await route.fulfill(json={**await (await route.fetch()).json(), "replica": "B2"})

    async with accelerated_cluster(tmp_path) as cluster:
        server = await cluster.start("s1")
        await server.contexts.create("ctx", {})
        async with served(server.service, livy=server.core.livy) as rest:
            tab = await new_tab(rest.base)
            await tab.page.route("**/cluster?load=true", add_standby)
            await shows(tab.card("Contexts"), "B2 replica", "lag 1.5 s, 38% of queries")
            await tab.page.route("**/jobs?context=ctx", add_replica)
            await tab.page.goto(f"{rest.base}/#/ask")
            await tab.ask("select 1")
            await shows(tab.card("Result"), "replica B2")
            await tab.page.unroute_all(behavior="ignoreErrors")
