"""The upgrade and the rollback of a cluster with isolation domains. It needs what `make suite NAME=isolation` needs."""

import itertools
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest

from jobserver.client import Credentials, JobClient, Refused, Work
from jobserver.local.processes import start
from tests.deployment.releases import READY, SLOW, Release, released_java
from tests.isolation.cluster import MEMBERS, PASSWORD, As, ClusterOfUsers, fill_caches
from tests.isolation.conftest import users  # noqa: F401 - a fixture


class ReleasedCluster(ClusterOfUsers):
    """Starts its servers from the archive of `release`."""

    def __init__(self, unix_users, release):
        self.release = release
        settings = {
            "driver": {"java": str(released_java()), "start_timeout": SLOW},
            "ha": {"takeover_timeout": SLOW},
            "contexts": {"creation_timeout": SLOW},
        }
        super().__init__(unix_users, "cluster", 2, settings)

    def client(self, user):
        urls = list(map(self.url, self.servers))
        return JobClient(urls, credentials=Credentials(user, PASSWORD), ca=self.ca, patience=READY)

    def _launch(self, server_id):
        folder, settings = self.layout.server(server_id), self.layout.settings_file(server_id)
        command = [*self.plan.prefix, self.release.home / "bin" / "jobserver", "serve", "--config", settings]
        variables = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
        self.servers[server_id] = start(
            server_id, command, log=folder / "server.log", cwd=folder, env=variables
        )
        self._note_leftovers()


def test_a_domain_keeps_its_user_its_tables_and_its_grants(users, before, today):  # noqa: F811 - a fixture
    old, new = (Release(each.archive, users.folder) for each in (before, today))
    for release in old, new:
        release.run("--version")  # creates its Python environment, which the other users cannot
    fill_caches(users)
    with (
        users.allowing(old.home / "bin" / "jobserver"),
        users.allowing(new.home / "bin" / "jobserver"),
        ReleasedCluster(users, old) as cluster,
    ):
        ann, bob = (cluster.client(MEMBERS[team]) for team in ("sales", "risk"))
        ann.create_context("shop")
        rows(ann, "create table orders (id int)")
        rows(ann, "create table salaries as select 7 as amount")
        rows(ann, "create materialized view total as select count(*) n from orders")
        grant = "/access/context/grants/shop?team=risk&level=query&tables=total"
        assert As(cluster, MEMBERS["sales"]).ask("PUT", grant).status == 200

        with inserting(ann) as inserted:
            for release in new, old:
                cluster.release = release
                for server in list(cluster.servers):
                    cluster.restart(server)
                assert cluster.command("switchover", "shop", "--grace", "2m").returncode == 0
                driver = psutil.Process(As(cluster).driver("shop").pid)
                assert driver.username() == users.name("sales")
                [packages] = Path(driver.cmdline()[0]).parents[1].glob("lib/*/site-packages/archive.pth")
                assert packages.read_text() == f"{release.home}/lib\n"
                at_least = len(inserted)
                assert rows(bob, "table total")[0][0] >= at_least
                assert rows(ann, "table salaries") == [[7]]
                with pytest.raises((Refused, AssertionError), match="salaries"):
                    rows(bob, "table salaries")
        assert sorted(rows(ann, "table orders")) == [[number] for number in inserted]
        assert rows(bob, "table total") == [[len(inserted)]]


def rows(client, statement):
    job = client.run(Work(sql=statement, context="shop", parameters={"limit": "all"}), seconds=READY)
    assert job.status == "FINISHED", job
    return job.value["rows"]


@contextmanager
def inserting(client):
    """Inserts a row every half second, and yields the acknowledged ones. No insert may fail."""
    stop, inserted = threading.Event(), []

    def repeat():
        for number in itertools.takewhile(lambda _: not stop.wait(0.5), itertools.count()):
            rows(client, f"insert into orders values ({number})")
            inserted.append(number)

    with ThreadPoolExecutor(1) as pool:
        running = pool.submit(repeat)
        try:
            yield inserted
        finally:
            stop.set()
        running.result()
