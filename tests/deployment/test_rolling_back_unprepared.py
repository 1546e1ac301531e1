"""A rollback that skips the steps of docs/operations/upgrading.md leaves all data intact."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import yaml

from jobserver.client import JobClient, Refused, Work
from jobserver.local.processes import wait_until
from tests.deployment.conftest import CONTEXT, ROOT
from tests.deployment.releases import READY, SLOW, Release, driver_settings
from tests.integration.conftest import _row_of_ports

UNREADABLE = {
    "0.2.0": ("insert into sales select * from sales", "select count(*) from sales", 12, "has format 4"),
    "0.3.0": (
        "create materialized view size as select count(*) n from sales",
        "table size",
        6,
        "has format 5",
    ),
    "0.4.0": ("create table size as select count(*) n from sales", "table size", 6, "has format 6"),
    "0.5.0": (
        "create table size as select id from range(0, 40, 1, 40)",
        "select count(*) from size",
        40,
        "has format 7",
    ),
}
"""For each release: a statement that prevents a rollback to it, a query of its effect, its result, and what the release logs."""


def test_an_unprepared_rollback_of_a_local_cluster_loses_nothing(
    before: Release, today: Release, cache: Path, tmp_path: Path
) -> None:
    """Both releases take turns with one directory of `jobserver up`."""
    statement, query, result, complaint = UNREADABLE[before.version]
    predates_backups = before.version in ("0.2.0", "0.3.0")  # and rotations of the secret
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
    (cluster / "secret").write_text(f"the-second-secret\nalso-accept: {secret}")
    today.run("checkpoint", "verify", *config)
    is_rejected = "its signature does not match" in before.attempt("checkpoint", "verify", *config)[1]
    assert is_rejected == predates_backups
    (cluster / "secret").write_text(secret)

    with up(before, cluster, port, cache):
        assert wait_until(lambda: complaint in (cluster / "s1" / "server.log").read_text(), READY, 0.5)
        assert rows("restored", "select count(*) from sales") == [[6]]
        if predates_backups:
            with pytest.raises(Refused, match="TABLE_OR_VIEW_NOT_FOUND"):
                rows("restored", "table receipts")
        else:
            assert rows("restored", "table receipts") == [[7]]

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
