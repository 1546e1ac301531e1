"""The web UI with teams, on a server whose drivers are fakes."""

import json

from jobserver.api.auth.principals import UsersFile
from jobserver.model.access.users import PasswordHash
from tests.contract.conftest import served
from tests.fakes.one_server import one_server
from tests.integration.harness.tab import PASSWORD, shows, there_are


async def test_a_team_sees_its_own_context_and_shares_it(new_tab, tmp_path):
    user = {
        "password": str(PasswordHash.of(PASSWORD, bytes(16))),
        "permissions": ["contexts", "jobs", "cluster"],
    }
    teams = {"other": {"members": ["ann"]}, "sales": {"members": ["ann"]}, "risk": {"members": ["bob"]}}
    (file := tmp_path / "users").write_text(json.dumps({"users": {"ann": user, "bob": user}, "teams": teams}))
    async with one_server() as server, served(server.service, principals=UsersFile(file)) as rest:
        ann, bob = await new_tab(rest.base), await new_tab(rest.base)
        await ann.log_in("ann")
        await ann.follow("Teams")
        await ann.field("New resources belong to").select_option("sales")
        await ann.follow("Cluster")
        await ann.click("New context")
        await ann.field("Name").fill("shop")
        await ann.confirm("Create")
        await shows(ann.row("shop"), "sales", "Delete")
        await bob.log_in("bob")
        await shows(bob.card("Contexts"), "No contexts are running.")

        await ann.follow("Teams")
        await ann.click("Share")
        await ann.field("Name").fill("risk")
        await ann.confirm("Share")
        await shows(ann.row("shop"), "sales", "ann", "risk", "read")
        await ann.picture("teams")
        await shows(bob.row("shop"), "sales")
        await there_are(0, bob.button("Delete"))
        for name in ("orders", "salaries"):
            server.driver.objects[name] = {"name": name, "kind": "dataframe", "version": "1"}
        await ann.click("Share")
        await ann.field("Name").fill("risk")
        await ann.field("Access").select_option("query")
        await ann.field("Tables").fill("orders")
        await ann.confirm("Share")
        await shows(ann.row("shop"), "query", "spark_catalog.default.orders")
        await bob.row("shop").get_by_role("link", name="Query").click()
        await shows(bob.card("Catalog"), "orders")
        await there_are(0, bob.page.get_by_text("salaries"))
        await there_are(0, bob.page.get_by_role("alert"))
        await bob.follow("Cluster")
        await ann.click("Revoke")
        await shows(bob.card("Contexts"), "No contexts are running.")
        for tab in (ann, bob):
            await tab.page.goto("about:blank")  # stops polling before the server stops
