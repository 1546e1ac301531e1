"""All rows of a database, and the check that an upgrade has kept them."""

from __future__ import annotations

from typing import Any

from sqlalchemy import Connection, inspect

from jobserver.store.engine.database import Database
from jobserver.store.schema import VERSION_TABLES

Rows = dict[str, list[dict[str, Any]]]


async def dump(database: Database) -> Rows:
    """Every row of every table except the version tables, by table."""

    def read(connection: Connection) -> Rows:
        names = [name for name in inspect(connection).get_table_names() if name not in VERSION_TABLES]
        return {name: _rows(connection, name) for name in names}

    return await database.read(read)


async def check_kept(database: Database, before: Rows) -> None:
    """Every row is there with its values; columns that are new may hold anything."""
    after = await dump(database)
    for table, old in before.items():
        kept = [{name: row[name] for name in old[0]} for row in after[table]] if old else []
        assert sorted(kept, key=repr) == sorted(old, key=repr), table


def _rows(connection: Connection, table: str) -> list[dict[str, Any]]:
    return [dict(row) for row in connection.exec_driver_sql(f"SELECT * FROM {table}").mappings()]
