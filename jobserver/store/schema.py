"""The version of the schema: reads it, upgrades it, and refuses one that this release does not know.

If two servers upgrade at once, the second waits and finds the work done.

A server refuses to start where Alembic's table names a revision that it does not know. So a revision that only adds tables is not
named there, and is recognized by its tables. Servers of the release before then start as ever: in the middle of an upgrade, and
when operators go back.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from functools import cache
from pathlib import Path

from alembic import command
from alembic.config import Config
from alembic.migration import MigrationContext
from alembic.script import ScriptDirectory
from sqlalchemy import Connection, inspect, text
from sqlalchemy.schema import AddConstraint

from jobserver.model.errors import SettingsRefused, StoreUnavailable, WrongSchema
from jobserver.store.engine import demands
from jobserver.store.tables import metadata

_LOCK_WAIT = 60
_LOCK = "SELECT GET_LOCK(CONCAT('jobserver-upgrade-', DATABASE()), %s)"
_UNLOCK = "SELECT RELEASE_LOCK(CONCAT('jobserver-upgrade-', DATABASE()))"
_MIGRATIONS = Path(__file__).with_name("migrations")

NAMED = "0003"
"""The revision that Alembic's table names: the oldest whose servers can work with today's tables."""
_ADDITIONS = {"0004": "session_counters"}
"""The revisions after it, each with the table that it makes last."""


def revision_of(connection: Connection) -> str | None:
    """The revision of the store behind the connection, None when it was never upgraded."""
    named = _named(connection)
    if named != NAMED:
        return named
    look = inspect(connection)
    return max((revision for revision, table in _ADDITIONS.items() if look.has_table(table)), default=named)


def _named(connection: Connection) -> str | None:
    return MigrationContext.configure(connection).get_current_revision()


def lacks_only_tables(revision: object) -> bool:
    """Whether the schema of this release is that revision with more tables."""
    return revision in (NAMED, *_ADDITIONS) and revision != newest_revision()


@cache
def newest_revision() -> str:
    """The revision that this release works with."""
    head = ScriptDirectory(str(_MIGRATIONS)).get_current_head()
    if head is None:
        raise RuntimeError("the package holds no migrations")
    return head


def revisions() -> list[str]:
    """All revisions that this release knows, oldest first."""
    scripts = ScriptDirectory(str(_MIGRATIONS)).walk_revisions()
    return [script.revision for script in scripts][::-1]


def refuse_other(revision: str | None) -> None:
    """Raises WrongSchema unless `revision` is the one of this release."""
    if revision == newest_revision():
        return
    if revision is None or _known(revision):
        found = "has no tables yet" if revision is None else f"has the older schema {revision}"
        raise WrongSchema(
            f"the metadata store {found}, this release needs {newest_revision()}: run `jobserver db upgrade`"
        )
    raise _unknown(revision)


def upgrade(connection: Connection) -> None:
    """Runs the missing migrations. Raises WrongSchema for an unknown schema, SettingsRefused for an unfit server.

    On SQLite this is one transaction. MySQL commits each statement of a migration by itself. So a lock of our own keeps a second
    server waiting there, and every step may be repeated: the next upgrade completes one that was cut short.
    """
    refuse_unfit(connection)
    with _alone(connection):
        _upgrade(connection)


def refuse_unfit(connection: Connection) -> None:
    """Raises SettingsRefused when this store cannot keep its promises on the database server."""
    if connection.dialect.name != "sqlite":
        demands.refuse_unfit(connection)


def refuse_without_keys(connection: Connection) -> None:
    """Raises SettingsRefused when a foreign key is missing, as after a copy by a tool that leaves them out."""
    look = inspect(connection)
    faults = []
    for table in metadata.sorted_tables:
        found = {tuple(key["constrained_columns"]) for key in look.get_foreign_keys(table.name)}
        faults += [
            f"The table {table.name} lacks a foreign key, without which jobs are accepted and lost:"
            f" {' '.join(str(AddConstraint(key).compile(connection)).split())}."
            for key in sorted(table.foreign_key_constraints, key=lambda key: str(key.name))
            if tuple(key.column_keys) not in found
        ]
    if faults:
        raise SettingsRefused("\n".join(faults))


@contextlib.contextmanager
def _alone(connection: Connection) -> Iterator[None]:
    if connection.dialect.name == "sqlite":
        yield  # its write lock was taken when the transaction began
        return
    if connection.exec_driver_sql(_LOCK, (_LOCK_WAIT,)).scalar() != 1:
        raise StoreUnavailable(f"another server has been upgrading the schema for {_LOCK_WAIT} s")
    try:
        yield
    finally:
        connection.exec_driver_sql(_UNLOCK)


def _upgrade(connection: Connection) -> None:
    revision = revision_of(connection)
    if revision is not None and not _known(revision):
        raise _unknown(revision)
    if (revision, _named(connection)) == (newest_revision(), NAMED):
        return
    config = Config()
    config.set_main_option("script_location", str(_MIGRATIONS).replace("%", "%%"))
    config.attributes["connection"] = connection
    command.upgrade(config, "head")
    connection.execute(text("UPDATE alembic_version SET version_num = :named"), {"named": NAMED})


def _unknown(revision: str) -> WrongSchema:
    return WrongSchema(
        f"the metadata store has the schema {revision}, which this release does not know and cannot upgrade: install the"
        " release that made it, or name an empty database"
    )


def _known(revision: str) -> bool:
    return revision in revisions()
