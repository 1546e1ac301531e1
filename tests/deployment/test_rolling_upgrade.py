"""The upgrade and the rollback of docs/upgrading.md, with the archive of the previous release."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import yaml

from jobserver.client import JobClient, Refused, Work
from jobserver.local.processes import wait_until
from tests.deployment.conftest import CONTEXT, ROOT
from tests.deployment.releases import READY, SLOW, Release, driver_settings
from tests.deployment.rollout import SECRET, Rollout
from tests.deployment.workloads import LiveData, deploy_application, ids_in
from tests.integration.conftest import _row_of_ports, java, zookeeper  # noqa: F401 - fixtures
from tests.integration.installation.test_push import Machines, machines  # noqa: F401 - fixtures
from tests.mariadb import Databases

pytestmark = pytest.mark.usefixtures("python")

NEW_SECRET = "the-second-secret"
LIVE_FIELDS = {"segments", "streams", "retention"}
"""The fields of an object that needs manifest format 4."""
UNREADABLE = {
    "0.2.0": ("insert into sales select * from sales", "select count(*) from sales", 12, "has format 4"),
    "0.3.0": (
        "create materialized view size as select count(*) n from sales",
        "table size",
        6,
        "has format 5",
    ),
    "0.4.0": ("create table size as select count(*) n from sales", "table size", 6, "has format 6"),
}
"""For each release: a statement that prevents a rollback to it, a query of its effect, its result, and what the release logs."""


@pytest.fixture
async def rollout(machines: Machines, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Rollout]:  # noqa: F811 - a fixture
    monkeypatch.setenv("HOME", str(machines.folder))  # push.sh reads ~/.netrc
    running = Rollout(machines, asyncio.get_running_loop())
    yield running
    running.end()


async def test_an_upgrade_and_its_rollback_fail_no_request_and_keep_all_data(
    databases: Databases,
    before: Release,
    today: Release,
    rollout: Rollout,
    cache: Path,
    java: Path,  # noqa: F811 - a fixture
) -> None:
    """A program with the previous release's client and jar uses the cluster throughout."""

    def scenario() -> None:
        rollout.install(before, databases.new(), cache)
        program = deploy_application(rollout, before, java)
        live = None if before.version == "0.2.0" else LiveData(rollout, before)
        data = {"": program("read", "")}
        assert data[""]["revoked token"] == 401

        def check(state: str) -> None:
            if live:
                live.advance()
            program.wait_for_each_client()
            assert {prefix: program("read", prefix) for prefix in data} == data
            rollout.note(f"Checked {state}.")

        with program.load():
            upgrade(rollout, today)
            check("new servers with the old driver")
            replace_driver(rollout, today)
            if not live:
                check("the new driver")
                live = LiveData(rollout, today)
                data = {"": program("read", "")}

            use_new_features(rollout, today, live)
            program("store", "new_")
            check("the new features")
            data["new_"] = program("read", "new_")
            assert data["new_"]["revoked token"] == 401
            assert wait_until(lambda: rollout.sql("select max(id) from orders").replica, READY, 1.0)

            prepare_rollback(rollout, today, before, live)
            final = {"kept": live.expected}
            if before.version == "0.2.0":
                rewrite_live_data(rollout, today)
                final, live = final | dict.fromkeys(live.tables, live.expected), None
            rollout.push(before, before.version)
            check("old servers with the new driver")
            replace_driver(rollout, before)
            check("the old driver")
            assert ids_in(rollout, final) == final

    await asyncio.to_thread(scenario)


def upgrade(rollout: Rollout, release: Release) -> None:
    """The first new server upgrades the schema while the old servers are writing. New servers get zones, as from the chart."""
    database, (first, *others) = ("--config", rollout.settings[0]), rollout.urls
    rollout.edit_settings(lambda settings: settings["server"].update(zone=settings["server"]["id"]))
    for file in rollout.settings:
        release.run("config", "check", file)
    assert "has the older schema" in release.attempt("db", "check", *database)[2]
    rollout.push(release, release.archive, first)
    with pytest.raises(Refused, match="finish the upgrade"):
        rollout.client_of(first).configure_context(CONTEXT, {"replicas": 1})
    rollout.link(release, (rollout.folder / first / "current").resolve(), *others)
    rollout.push(release, release.version, *others)
    release.run("db", "check", *database)


def replace_driver(rollout: Rollout, release: Release) -> None:
    """Servers adopt the driver of another release, so only a switchover makes their own release read the checkpoint."""
    rollout.run(release, "switchover", CONTEXT)
    assert rollout.job("release") == release.version
    rollout.note(f"Switched to a driver of {release.version}.")


def use_new_features(rollout: Rollout, release: Release, live: LiveData) -> None:
    """Adds a replica, a streaming table and views, takes a backup, and leaves a rotation of the secret unfinished."""
    rollout.run(release, "configure", CONTEXT, "--conf", "replicas=1")
    files = f"read_files('{live.folder}', format => 'json', schema => 'id long')"
    rollout.sql(f"create streaming table events as select * from stream {files}")
    rollout.sql("create materialized view seen as select id, count(*) n from events group by id")
    rollout.sql("create materialized view hourly schedule every 1 hour as select count(*) n from orders")
    live.tables += ["events", "seen"]
    release.run("backup", "create", rollout.folder / "backups", "--config", rollout.settings[0])
    change_secrets(rollout, release, "status", SECRET, NEW_SECRET)
    change_secrets(rollout, release, "re-sign", NEW_SECRET, SECRET)


def change_secrets(rollout: Rollout, release: Release, command: str, *secrets: str) -> None:
    """One step of a rotation. The manual says to repeat the command until all servers and drivers are ready."""
    rollout.write_secrets(*secrets)
    words, outputs = ("secret", command, rollout.secret_file), []

    def ready() -> bool:
        outputs.append(release.attempt(*words, env=rollout.variables))
        return outputs[-1][0] == 0

    assert wait_until(ready, READY, 2.0), outputs[-1]
    rollout.note(f"`secret {command}` succeeded in attempt {len(outputs)}.")


def prepare_rollback(rollout: Rollout, release: Release, previous: Release, live: LiveData) -> None:
    """The steps of "Rolling back to 0.3.0" that precede the replacement of the servers."""
    change_secrets(rollout, release, "status", NEW_SECRET)

    rollout.sql("CREATE TABLE kept USING parquet AS SELECT * FROM events")
    for kind in ("materialized view", "streaming table"):
        for name, *_ in rollout.sql(f"show {kind}s").value["rows"]:
            rollout.sql(f"drop {kind} {name}")
    del live.tables[-2:]
    assert [each["name"] for each in rollout.client.schedules()] == ["totals"]

    rollout.run(release, "configure", CONTEXT, "--unset", "replicas")

    code, *texts = previous.attempt("config", "check", rollout.settings[0])
    assert (code, "server.zone" in "".join(texts)) == (1, True), texts
    rollout.edit_settings(lambda settings: settings["server"].pop("zone"))
    for file in rollout.settings:
        previous.run("config", "check", file)
    rollout.note("Prepared the rollback.")


def rewrite_live_data(rollout: Rollout, release: Release) -> None:
    """Stops the stream, and stores each DataFrame that 0.2.0 could not read again."""

    def unreadable() -> dict[str, set[str]]:
        fields = {each["name"]: LIVE_FIELDS & each.keys() for each in rollout.client.objects(CONTEXT)}
        return {name: found for name, found in fields.items() if found}

    rollout.run(release, "streams", CONTEXT, "--stop", "ingest")
    found = unreadable()
    assert found.keys() == {"orders", "visits", "clicks"}
    for name, fields in found.items():
        rollout.job("rewrite", name=name, streams="streams" in fields)
    assert unreadable() == {}


def test_an_unprepared_rollback_of_a_local_cluster_loses_nothing(
    before: Release, today: Release, cache: Path, tmp_path: Path
) -> None:
    """Both releases take turns with one directory of `jobserver up`."""
    statement, query, result, complaint = UNREADABLE[before.version]
    port, cluster = _row_of_ports(1), tmp_path / "cluster"
    client = JobClient(f"http://127.0.0.1:{port}", patience=READY)
    config = ("--config", cluster / "s1" / "server.yaml")

    def rows(context: str, sql: str) -> list[list[int]]:
        job = client.run(Work(sql=sql, context=context), seconds=READY)
        assert job.status == "FINISHED", job
        return job.value["rows"]

    with up(before, cluster, port, cache):
        client.create_context(CONTEXT)
        assert client.load(ROOT / "examples" / "sales.csv", CONTEXT, "sales").status == "FINISHED"
        rows(CONTEXT, "create table receipts using parquet as select 7 as id")

    with up(today, cluster, port, cache):
        assert rows(CONTEXT, "select count(*), min(id) from sales, receipts") == [[6, 7]]
        today.run("backup", "create", tmp_path / "backups", *config)
        today.run(
            "backup", "restore", tmp_path / "backups", *config, "--context", CONTEXT, "--as", "restored"
        )
        assert rows("restored", "table receipts") == [[7]]
        rows(CONTEXT, statement)
        client.put_schedule("count", Work(sql=query, context=CONTEXT), every="1h")

    secret = (cluster / "secret").read_text()
    (cluster / "secret").write_text(f"{NEW_SECRET}\nalso-accept: {secret}")
    today.run("checkpoint", "verify", *config)
    assert "its signature does not match" in before.attempt("checkpoint", "verify", *config)[1]
    (cluster / "secret").write_text(secret)

    with up(before, cluster, port, cache):
        assert wait_until(lambda: complaint in (cluster / "s1" / "server.log").read_text(), READY, 0.5)
        assert rows("restored", "select count(*) from sales") == [[6]]
        with pytest.raises(Refused, match="TABLE_OR_VIEW_NOT_FOUND"):
            rows("restored", "table receipts")

    with up(today, cluster, port, cache):
        assert rows(CONTEXT, query) == [[result]]
        assert rows("restored", "select count(*), min(id) from sales, receipts") == [[6, 7]]
        assert [each["name"] for each in client.schedules()] == ["count"]


@contextmanager
def up(release: Release, directory: Path, port: int, cache: Path) -> Iterator[None]:
    """Runs `jobserver up` with one server, and ends it with Ctrl-C."""
    settings, log = directory.with_name("settings.yaml"), directory.with_name("up.log")
    sections = {
        "driver": driver_settings(cache),
        "ha": {"standby": "cold", "takeover_timeout": SLOW},
        "contexts": {"creation_timeout": SLOW},
    }
    settings.write_text(yaml.safe_dump(sections))
    command = [
        release.home / "bin" / "jobserver",
        "up",
        "--servers=1",
        f"--port={port}",
        f"--dir={directory}",
    ]
    variables = {**os.environ, "XDG_CACHE_HOME": str(cache)}
    with (
        log.open("w") as output,
        subprocess.Popen([*command, f"--config={settings}"], stdout=output, env=variables) as process,
    ):
        try:
            assert wait_until(lambda: "Ctrl-C" in log.read_text() or process.poll() is not None, READY, 0.2)
            assert process.poll() is None, log.read_text()
            yield
        finally:
            process.send_signal(signal.SIGINT)
    assert process.returncode == 0
