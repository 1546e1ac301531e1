"""Binds a server to the incarnation of the cluster that its database had at the start.

A restore needs an empty database, and closes all connections to it. It is therefore enough to check each new connection. A
connection to SQLite cannot be closed from outside, so after each operation the server checks that its file is still in place.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import closing, suppress

from sqlalchemy import Connection, event
from sqlalchemy.engine.interfaces import DBAPIConnection

from jobserver.model.errors import SettingsRefused
from jobserver.store.engine.database import Database

_NEWEST = "SELECT id FROM incarnations ORDER BY number DESC LIMIT 1"
UNFINISHED = "unfinished"
"""The ID of the newest incarnation while a restore has committed only some of its rows (`large_restores.py`)."""


def is_unfinished(connection: Connection) -> bool:
    return connection.exec_driver_sql(_NEWEST).scalar() == UNFINISHED


def finished(connection: Connection) -> str | None:
    """The ID of the newest incarnation, if there is one. Raises SettingsRefused if its restore is unfinished."""
    newest: str | None = connection.exec_driver_sql(_NEWEST).scalar()
    if newest == UNFINISHED:
        raise SettingsRefused(
            "The database has only part of a backup. Wait for `jobserver backup restore`, or run it again if it was interrupted."
        )
    return newest


async def bind(database: Database, stop: Callable[[str], None]) -> str | None:
    """Returns the incarnation's ID, or None if the cluster was never restored. Raises StoreUnavailable or SettingsRefused.

    If the database changes its incarnation, `stop` is called with the reason, before any caller gets a result. It is called on
    any thread, and must not return.
    """
    mine = await database.read(finished)

    def check_connection(connection: DBAPIConnection, _entry: object) -> None:
        with closing(connection.cursor()) as cursor:
            cursor.execute(_NEWEST)
            found = next((row[0] for row in cursor.fetchall()), None)
        if found != mine:
            stop("a backup was restored to the database")

    for engine in (database.reading, database.writing):
        event.listen(engine, "connect", check_connection)
    if database.reading.dialect.name == "sqlite":
        database.confirm = _same_file(str(database.reading.url.database), stop)
    return mine


def _same_file(path: str, stop: Callable[[str], None]) -> Callable[[], None]:
    opened = os.stat(path)  # noqa: PTH116 - a Path would double the cost of each check

    def check() -> None:
        with suppress(FileNotFoundError):
            if os.path.samestat(opened, os.stat(path)):  # noqa: PTH116
                return
        stop(f"the database file {path} was deleted or replaced")

    return check
