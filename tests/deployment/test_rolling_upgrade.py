"""The upgrade and the rollback of docs/operations/upgrading.md, with the archive of the previous release."""

from __future__ import annotations

import asyncio
import shutil
from functools import partial
from pathlib import Path
from typing import Any

from jobserver.local.processes import wait_until
from tests.deployment.releases import READY, Release
from tests.deployment.rollout import CONTEXT, Rollout
from tests.deployment.workloads import Deliveries, LiveData, deploy_application, ids_in
from tests.mariadb import Databases

VIEWS = {
    "sums": "select id % 2 as part, count(*) n, avg(id) mean from clicks group by all",
    "distincts": "select id % 2 as part, count(distinct id div 4) n from clicks group by all",
    "medians": "select id % 2 as part, median(id) middle from clicks group by all",
}
"""Materialized views that stay through the upgrade and the rollback."""
SEEN = "select id, count(*) n from events group by id"
CHANGED = {"accounts": [0, 2, 3], "notes": [0, 1]}
"""The IDs in a stored table and in a DataFrame that `change_tables` has changed."""


async def test_an_upgrade_and_its_rollback_fail_no_request_and_keep_all_data(
    databases: Databases, before: Release, same_python: Release, today: Release, rollout: Rollout, cache: Path
) -> None:
    """A program with the previous release's client and jar uses the cluster throughout, and files keep arriving.

    Finally, the default archive, which needs a newer Python, restores the previous release's backup.
    """

    def scenario() -> None:
        rollout.install(before, databases.new(), cache)
        program = deploy_application(rollout, before)
        rollout.run(before, "configure", CONTEXT, "--conf", "replicas=1")
        live, files = LiveData(rollout, before), Deliveries(rollout.folder / "events")
        create_streaming_table(rollout, files.folder)
        for name, query in VIEWS.items():
            rollout.sql(f"create materialized view {name} as {query}")
        data = {"": program("read", "")}
        assert data[""]["revoked token"] == 401

        rollout.sql("create table payments (id int)")
        rollout.sql("create table days (id int, day int) partitioned by (day)")
        rollout.sql("create table hashes as select id, sha2(string(id), 256) as hash from range(50000)")
        old_version = store_history(rollout)
        entries: list[int] = []

        def check(state: str) -> None:
            live.advance()
            check_views(rollout)
            entries.append(len(entries))
            rollout.sql(f"insert into payments values ({entries[-1]}), (-1)")
            rollout.sql("delete from payments where id < 0")
            rollout.sql(f"insert overwrite days partition (day = {entries[-1]}) values ({entries[-1]})")
            assert ids_in(rollout, ["payments", "days"]) == {"payments": entries, "days": entries}
            with files.pause:
                files.deliver()
                check_events(rollout, files.count)
            program.wait_for_each_client()
            assert {prefix: program("read", prefix) for prefix in data} == data
            rollout.note(f"Checked {state}, after {files.count} files.")

        with program.load(), files.running():
            check("the previous release")
            before.run("backup", "create", rollout.folder / "backups", "--config", rollout.settings[0])
            backed_up = dict.fromkeys(("visits", "receipts"), live.expected)

            with rollout.upgrade(same_python):
                check("servers of both releases")
            check("new servers with the old driver")
            rollout.replace_driver(same_python)
            assert rows(rollout, f"select id from fares version as of {old_version}") == [[0], [1], [2]]
            rollout.sql("undrop table offers")
            change_tables(rollout)
            program("store", "new_")
            data["new_"] = program("read", "new_")
            check("the new driver")
            wait_for_replica(rollout)
            assert wait_until(partial(has_index, rollout), READY, 1.0), (
                "the large table `hashes` gets an index"
            )

            before.run("checkpoint", "verify", "--config", rollout.settings[0])
            rollout.push(before, before.version)
            check("old servers with the new driver")
            rollout.replace_driver(before)
            check("the old driver")
            assert ids_in(rollout, CHANGED) == CHANGED
            rollout.sql("delete from hashes where id < 1000")
            assert rows(rollout, "select min(id), count(distinct hash) from hashes") == [[1000, 49000]]
            rollout.sql(f"restore table fares to version as of {old_version}")
            assert ids_in(rollout, ["fares", "offers"]) == {"fares": [0, 1, 2], "offers": [5]}
            assert rows(rollout, "select sum(n) from daily") == [[len(live.expected)]]
            wait_for_replica(rollout)
            before.run("backup", "create", rollout.folder / "later", "--config", rollout.settings[0])

        restore(rollout, today, databases.new())
        check_events(rollout, files.count)
        assert wait_until(lambda: ids_in(rollout, ["clicks"]) == {"clicks": live.expected}, READY, 1.0)
        assert ids_in(rollout, backed_up) == backed_up
        assert ids_in(rollout, ["days", "fares"]) == {"days": [0], "fares": [0]}
        check_views(rollout)
        assert program("objects", *data[""]["objects"]) == data[""]["objects"]

    await asyncio.to_thread(scenario)


def rows(rollout: Rollout, query: str) -> list[Any]:
    return sorted(rollout.sql(query).value["rows"])


def create_streaming_table(rollout: Rollout, folder: Path) -> None:
    source = f"read_files('{folder}', format => 'json', schema => 'id long')"
    rollout.sql(f"create streaming table events as select * from stream {source}")
    rollout.sql(f"create materialized view seen as {SEEN}")


def store_history(rollout: Rollout) -> int:
    """Deletes rows of `fares`, and drops `offers`. Returns the version that has all fares."""
    rollout.sql("create table fares as select id from range(3)")
    rollout.sql("delete from fares where id > 0")
    rollout.sql("create table offers as select 5 as id")
    rollout.sql("drop table offers")
    return rollout.sql("describe history fares").value["rows"][1][0]


def check_events(rollout: Rollout, count: int) -> None:
    """Waits for the stream. The streaming table and its view must then have each delivered ID once."""
    wait_until(lambda: rows(rollout, "select count(distinct id) from events") == [[count]], READY, 1.0)
    assert rows(rollout, "select id from events") == [[number] for number in range(count)]
    assert rows(rollout, "table seen") == [[number, 1] for number in range(count)]


def check_views(rollout: Rollout) -> None:
    for name, query in VIEWS.items():
        assert rows(rollout, f"table {name}") == rows(rollout, query), name


def has_index(rollout: Rollout) -> bool:
    return any("hashes" in path.parts for path in rollout.folder.rglob("_index-*"))


def wait_for_replica(rollout: Rollout) -> None:
    assert wait_until(lambda: rollout.sql("select max(id) from orders").replica, READY, 1.0)


def change_tables(rollout: Rollout) -> None:
    (rollout.folder / "notes.csv").write_text("id,text\n0,a\n1,b\n")
    assert rollout.client.load(rollout.folder / "notes.csv", CONTEXT, "notes").status == "FINISHED"
    rollout.sql("alter table notes add columns (author string)")
    rollout.sql("create table accounts (id long not null)")
    rollout.sql("insert into accounts select id from range(4)")
    rollout.sql("delete from accounts where id = 1")
    rollout.sql(
        "create materialized view daily tblproperties ('retention' = 'forever') as "
        "select to_date(at) as day, count(*) n from visits group by all"
    )


def restore(rollout: Rollout, release: Release, database: str) -> None:
    """Replaces the cluster with one server on an empty site, to which `release` restores the backup from before the upgrade."""
    rollout.end()
    site = {"database": {"url": database}, "checkpoint": {"root": str(rollout.folder / "restored")}}
    rollout.edit_settings(lambda settings: settings.update(site))
    rollout.edit_settings(lambda settings: settings["cluster"].update(name="restored"))
    for command in ("verify", "restore"):
        release.run("backup", command, rollout.folder / "backups", "--config", rollout.settings[0])
    host = next(iter(rollout.urls))
    shutil.rmtree(rollout.folder / host / "releases")  # it has the same version for another Python
    rollout.link(release, release.home, host)
    rollout.push(release, release.version, host)
