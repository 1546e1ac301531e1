"""The schema on a real MariaDB, and the previous release's statements on the new schema, on every database.

`tests/frozen/statements_<revision>.json` holds what a release of that schema runs, as texts with the number of their
values. What stands there is never changed; `python -m tests.frozen.statements` adds new ones to the file of the newest schema.
While they run on the newest schema, servers of that release may go on beside an upgraded one (expand first, contract a
release later).
"""

from __future__ import annotations

import asyncio
import json
from pathlib import Path
from typing import Any

import pymysql
import pytest
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from sqlalchemy import Connection, event, insert
from sqlalchemy.exc import DBAPIError

from jobserver.model.errors import OutcomeUnknown, SettingsRefused, StoreUnavailable
from jobserver.store import schema, tables
from jobserver.store.engine import preflight
from jobserver.store.engine.database import Database
from jobserver.store.metadata import Metadata
from tests.frozen import SAMPLES, Sample, rows
from tests.mariadb import Databases, address_of, connected

FROZEN = sorted((Path(__file__).parents[2] / "frozen").glob("statements_*.json"))


@pytest.fixture
def url(databases: Databases) -> str:
    return databases.new()


async def opened(url: str) -> Metadata:
    return await Metadata.open(url, timeout=30)


def _is_ours(name: str | None, *_: object) -> bool:
    return name not in schema.VERSION_TABLES


def columns(databases: Databases, url: str) -> set[tuple[Any, ...]]:
    """All columns and indexes of a database."""
    name = address_of(url).database
    found = databases.run(
        "SELECT table_name, column_name, column_type, is_nullable, collation_name FROM"
        f" information_schema.columns WHERE table_schema = '{name}'"
    )
    indexes = databases.run(
        "SELECT table_name, index_name, seq_in_index, column_name, non_unique FROM"
        f" information_schema.statistics WHERE table_schema = '{name}'"
    )
    return {*found, *indexes}


async def test_the_migrations_make_the_tables_that_the_code_knows_with_texts_that_compare_every_byte(
    url: str, databases: Databases
) -> None:
    store = await opened(url)
    await store.upgrade()
    await store.check()
    database = Database.open(url, timeout=30)
    difference = await database.read(
        lambda connection: compare_metadata(
            # the types are looked at below: what is drawn of texts here has not the collations of the migrations
            MigrationContext.configure(connection, opts={"compare_type": False, "include_name": _is_ours}),
            tables.metadata,
        )
    )
    await database.close()
    await store.close()
    assert difference == []
    name = address_of(url).database
    collations = databases.run(
        "SELECT DISTINCT collation_name FROM information_schema.columns WHERE collation_name IS NOT NULL"
        f" AND table_schema = '{name}' AND table_name NOT IN {schema.VERSION_TABLES}"
    )
    assert collations == [("utf8mb4_nopad_bin",)]


async def test_servers_that_upgrade_one_database_at_once_all_succeed(url: str) -> None:
    servers = [await opened(url) for _ in range(4)]
    await asyncio.gather(*(server.upgrade() for server in servers))
    for server in servers:
        await server.check()
        await server.close()


async def test_an_upgrade_gives_up_instead_of_blocking_jobs_behind_a_long_transaction(
    url: str, databases: Databases
) -> None:
    store = await opened(url)
    await store.upgrade()
    name = address_of(url).database
    databases.run(f"USE {name}", "ALTER TABLE jobs DROP COLUMN kind", "DROP TABLE schema_version")
    with connected(url) as backup, backup.cursor() as cursor:
        cursor.execute("SELECT * FROM jobs")
        with pytest.raises(StoreUnavailable, match="Lock wait timeout"):
            await store.upgrade()
        assert databases.run(f"SELECT * FROM {name}.alembic_version") == [("0003",)]
    await store.upgrade()
    await store.check()
    await store.close()


async def test_an_upgrade_cut_short_at_any_statement_is_completed_by_the_next(databases: Databases) -> None:
    whole = databases.new()
    store = await opened(whole)
    changes = await _upgrade_cut_at(whole, None)
    wanted = columns(databases, whole)
    await store.close()
    cut = databases.new()
    for at in range(changes):
        # each try starts where the one before was cut, so every statement is met with half of a migration behind it
        await _upgrade_cut_at(cut, 0 if at % 2 else 1)
    await _upgrade_cut_at(cut, None)
    assert columns(databases, cut) == wanted
    assert len(wanted) > 100


async def _upgrade_cut_at(url: str, cut: int | None) -> int:
    """Upgrades; the connection ends before the statement of that number that changes the schema. How many there were."""
    database = Database.open(url, timeout=30)
    seen = 0

    def count(_connection: Any, cursor: Any, statement: str, *_: Any) -> None:
        nonlocal seen
        if statement.split(maxsplit=1)[0].upper() in ("CREATE", "ALTER", "INSERT", "UPDATE"):
            if seen == cut:
                cursor.connection.close()
                raise pymysql.OperationalError(2013, "cut by the test")
            seen += 1

    event.listen(database.writing, "before_cursor_execute", count)
    try:
        await database.write(schema.upgrade)
    except (StoreUnavailable, OutcomeUnknown, pymysql.MySQLError):
        assert cut is not None
    finally:
        await database.close()
    return seen


@pytest.mark.parametrize("sample", SAMPLES, ids=lambda sample: sample.release)
async def test_a_database_of_a_release_keeps_every_row_and_has_the_tables_of_a_new_one(
    sample: Sample, databases: Databases, tmp_path: Path
) -> None:
    sample.unpack(tmp_path)
    old, new = databases.new(), databases.new()
    made = json.loads((tmp_path / "mariadb.json").read_text())
    databases.run(f"USE {address_of(old).database}", "SET foreign_key_checks = 0", *made)
    small, database = [Database.open(one, timeout=30) for one in (f"sqlite:///{tmp_path}/jobserver.db", old)]
    before = await rows.dump(small)
    await small.close()
    await database.write(lambda connection: _fill(connection, before, sample.schema))
    for url in (old, new):
        store = await opened(url)
        await store.upgrade()
        await store.check()
        await store.close()
    await rows.check_kept(database, before)
    await database.close()
    assert columns(databases, old) == columns(databases, new)


def _fill(connection: Connection, found: rows.Rows, revision: str) -> None:
    connection.exec_driver_sql("INSERT INTO alembic_version VALUES (%s)", (revision,))
    for table in tables.metadata.sorted_tables:
        if table.name in found:
            connection.execute(insert(table), found[table.name])


async def test_a_database_with_a_table_of_another_engine_is_refused(url: str, databases: Databases) -> None:
    store = await opened(url)
    await store.upgrade()
    name = address_of(url).database
    databases.run(f"CREATE TABLE {name}.old (n INT) ENGINE=Aria")
    with pytest.raises(SettingsRefused, match="table old uses the storage engine Aria, but InnoDB"):
        await store.check()
    await store.close()


@pytest.mark.parametrize(
    ("facts", "words"),
    [
        ({"wsrep_on": "ON"}, "Galera"),
        (
            {"group_replication_single_primary_mode": "OFF", "group_replication_group_name": "g"},
            "multi-primary mode",
        ),
        (
            {"group_replication_group_name": "g", "group_replication_consistency": "EVENTUAL"},
            "set group_replication_consistency = BEFORE_ON_PRIMARY_FAILOVER",
        ),
        ({"version": "8.0.16"}, "needs 8.0.17 or newer"),
        ({"version": "5.7.44-log"}, "needs 8.0.17 or newer"),
        ({"innodb_flush_log_at_trx_commit": "0"}, "innodb_flush_log_at_trx_commit = 0, so a power failure"),
        ({"log_bin": "ON", "sync_binlog": "0"}, "sync_binlog = 0, so a power failure"),
        ({"tx_isolation": "REPEATABLE-READ"}, "isolation level REPEATABLE-READ"),
        ({"sql_mode": "NO_BACKSLASH_ESCAPES"}, "SQL mode"),
        ({"log_bin": "ON", "binlog_format": "STATEMENT"}, "MIXED or ROW"),
        ({"max_allowed_packet": "1048576"}, "at least 16777216"),
    ],
)
def test_a_server_that_cannot_keep_the_promises_is_refused(facts: dict[str, str], words: str) -> None:
    good = {"tx_isolation": "READ-COMMITTED", "sql_mode": "STRICT_ALL_TABLES"}
    assert preflight.unfit(good, {}) == []
    [fault] = preflight.unfit({**good, **facts}, {})
    assert words in fault


@pytest.mark.parametrize(
    "facts",
    [
        {"version": "8.0.17", "log_bin": "ON", "sync_binlog": "1", "innodb_flush_log_at_trx_commit": "1"},
        {"version": "10.6.4-MariaDB-log", "log_bin": "OFF", "sync_binlog": "0"},
        {"version": "5.5.5-10.11.5-MariaDB", "innodb_flush_log_at_trx_commit": "3"},
        {"version": "9.1.0", "group_replication_group_name": "g", "group_replication_consistency": "AFTER"},
        {"group_replication_group_name": "", "group_replication_consistency": "EVENTUAL"},
    ],
)
def test_a_server_that_keeps_the_promises_is_taken(facts: dict[str, str]) -> None:
    assert (
        preflight.unfit({"tx_isolation": "READ-COMMITTED", "sql_mode": "STRICT_ALL_TABLES", **facts}, {})
        == []
    )


@pytest.fixture(params=["sqlite", "mysql"])
def newest(request: pytest.FixtureRequest, tmp_path: Path) -> tuple[str, str]:
    """A kind of database, and the address of an empty one."""
    kind = str(request.param)
    return kind, f"sqlite:///{tmp_path}/metadata.db" if kind == "sqlite" else request.getfixturevalue("url")


@pytest.mark.parametrize("file", FROZEN, ids=lambda file: file.stem)
async def test_what_servers_of_the_previous_release_run_still_works(
    file: Path, newest: tuple[str, str]
) -> None:
    kind, address = newest
    store = await opened(address)
    await store.upgrade()
    await store.close()
    statements = frozen(file)[kind]
    database = Database.open(address, timeout=30)
    broken = await database.write(lambda connection: _broken(connection, statements))
    await database.close()
    assert broken == {}
    assert len(statements) > 30


def frozen(file: Path) -> dict[str, dict[str, tuple[str, int]]]:
    """Of each kind of database: name to text and number of values."""
    texts: dict[str, dict[str, tuple[str, int]]] = json.loads(file.read_text())
    return texts


def _broken(connection: Connection, statements: dict[str, tuple[str, int]]) -> dict[str, str]:
    """Runs each with 1 for every value, so that inserted rows belong together; what failed."""
    broken = {}
    for name, (text, values) in statements.items():
        try:
            connection.exec_driver_sql(text, (1,) * values)
        except DBAPIError as error:
            if not any(word in str(error) for word in ("UNIQUE constraint", "Duplicate entry")):
                broken[name] = str(error)
        if name == "create a context":
            connection.exec_driver_sql("UPDATE contexts SET state = 'RUNNING'")
    return broken
