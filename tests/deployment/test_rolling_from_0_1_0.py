"""deploy/push.sh upgrades from 0.1.0 and rolls back while the servers run jobs. It is collected only if FROM is that release."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from types import SimpleNamespace

import pytest
import yaml

from jobserver.cli import db
from jobserver.local.processes import end_all, naming
from jobserver.store import schema
from tests.deployment.conftest import CONTEXT, create_context, under_load
from tests.deployment.releases import SLOW, Release
from tests.deployment.test_mesos import judge, own
from tests.integration.harness.live_cluster import Live
from tests.integration.installation.test_push import Machines
from tests.mariadb import Databases

pytestmark = pytest.mark.usefixtures("python")


@pytest.fixture
def on_mariadb(machines: Machines, databases: Databases, before: Release) -> Iterator[Machines]:
    """The machines, configured for a MariaDB whose tables the previous release has created."""
    url = databases.new()
    for name in machines.urls:
        file = machines.folder / name / "server.yaml"
        settings = yaml.safe_load(file.read_text())
        settings["database"] = {"url": url}
        settings["driver"]["start_timeout"] = settings["ha"]["takeover_timeout"] = SLOW
        settings["contexts"] = {"creation_timeout": SLOW}
        file.write_text(yaml.safe_dump(settings))
    before.run("db", "upgrade", "--config", file)
    yield machines
    end_all(naming(machines.folder), grace=0)  # drivers outlive their servers


async def test_an_upgrade_from_0_1_0_and_its_rollback_under_load_fail_no_request(
    on_mariadb: Machines, before: Release, today: Release
) -> None:
    """The first new server upgrades the schema while old ones write, and the old ones then start on the new schema."""
    hosts, loop = list(on_mariadb.urls), asyncio.get_running_loop()
    servers = dict.fromkeys(hosts, SimpleNamespace(running=True))
    live = Live(SimpleNamespace(servers=servers, url=on_mariadb.urls.get))

    def versions() -> set[str]:
        return {live.get("/openapi.json", host)["info"]["version"] for host in hosts}

    def push(release: Release, argument: str) -> None:
        pushing = on_mariadb.push(argument, *hosts, patience=180)
        code, output = asyncio.run_coroutine_threadsafe(pushing, loop).result()
        assert (code, on_mariadb.releases()) == (0, [release.version] * 3), output
        live.eventually(versions, lambda found: found == {release.version})

    def revision() -> str:
        return db.current(on_mariadb.folder / hosts[0] / "server.yaml").value["revision"]

    def replace_driver() -> None:
        """Otherwise the driver of the other release would just be adopted, and no checkpoint would be read."""
        owner = live.agreed(CONTEXT)["owner"]
        own(live, next(host for host in hosts if host != owner), keep_driver=False)

    def scenario() -> None:
        push(before, str(before.archive))
        assert revision() < schema.newest_revision()
        with under_load(live, create_context(live)) as load:
            for release, argument in ((today, str(today.archive)), (before, before.version)):
                push(release, argument)
                assert revision() == schema.newest_revision()
                load.goes_on()
                replace_driver()
                load.goes_on()
        judge(load)

    await asyncio.to_thread(scenario)  # the event loop runs the SSH servers
