"""The upgrade from 0.3.0 or 0.2.0, and its rollback. It is collected only if FROM is one of those releases."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from jobserver.client import Refused
from jobserver.local.processes import wait_until
from tests.deployment.conftest import CONTEXT
from tests.deployment.releases import READY, Release
from tests.deployment.rollout import NEW_SECRET, SECRET, Rollout
from tests.deployment.workloads import LiveData, deploy_application, ids_in
from tests.mariadb import Databases

pytestmark = pytest.mark.usefixtures("python")

LIVE_FIELDS = {"segments", "streams", "retention"}
"""The fields of an object that needs manifest format 4."""


async def test_an_upgrade_and_its_rollback_fail_no_request_and_keep_all_data(
    databases: Databases,
    before: Release,
    today: Release,
    rollout: Rollout,
    cache: Path,
    java: Path,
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
            rollout.replace_driver(today)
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
            rollout.replace_driver(before)
            check("the old driver")
            assert ids_in(rollout, final) == final

    await asyncio.to_thread(scenario)


def upgrade(rollout: Rollout, release: Release) -> None:
    """New servers get zones, as from the chart."""
    rollout.edit_settings(lambda settings: settings["server"].update(zone=settings["server"]["id"]))
    with rollout.upgrade(release) as upgraded, pytest.raises(Refused, match="finish the upgrade"):
        upgraded.configure_context(CONTEXT, {"replicas": 1})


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
        rollout.job("rewrite", name=name, via_copy="streams" in fields)
    assert unreadable() == {}
