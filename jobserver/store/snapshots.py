"""The database operations of backups and restores. They block, and raise StoreUnavailable or WrongSchema."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import TextIO

from sqlalchemy import Connection, delete, select
from sqlalchemy.exc import DBAPIError

from jobserver.model import ContextRecord, JobState
from jobserver.model.access.grants import Kind
from jobserver.model.errors import ContextExists, StoreUnavailable
from jobserver.store import binaries, incarnation, large_restores, transfer
from jobserver.store.engine.database import Database
from jobserver.store.rows import context_of, micros
from jobserver.store.tables import contexts, jobs, ownership
from jobserver.store.transfer import TableRow, transaction

_FINISHED = select(jobs.c.id).where(jobs.c.state == JobState.FINISHED.value)


@dataclass(frozen=True, slots=True)
class Snapshot:
    """What a backup needs to know about the database at one moment. `binaries` has the digests of the binaries in use."""

    contexts: Mapping[str, ContextRecord]
    finished_jobs: frozenset[str]
    binaries: frozenset[str]


class Snapshots:
    def __init__(self, database: Database) -> None:
        self._database = database
        self.now: Callable[[], datetime] = database.now

    def take(self, export_to: TextIO | None = None) -> Snapshot:
        """Reads a snapshot, and optionally exports all its rows."""
        with transaction(self._database.reading, reading=True) as connection:
            digests = [select(transfer.TABLES[name].c.digest) for name in ("binaries", "context_binaries")]
            snapshot = Snapshot(
                {row.id: context_of(row) for row in connection.execute(select(contexts))},
                frozenset(connection.scalars(_FINISHED)),
                frozenset(digest for query in digests for digest in connection.scalars(query)),
            )
            if export_to is not None:
                transfer.write_rows(connection, export_to)
        return snapshot

    def contexts(self) -> dict[str, ContextRecord]:
        with transaction(self._database.reading, reading=True) as connection:
            return {row.id: context_of(row) for row in connection.execute(select(contexts))}

    def running_jobs(self, context_id: str) -> set[str]:
        running = jobs.c.context_id == context_id, jobs.c.state == JobState.RUNNING.value
        with transaction(self._database.reading, reading=True) as connection:
            return set(connection.scalars(select(jobs.c.id).where(*running)))

    def has_jobs(self) -> bool:
        """Whether a job is running, or was submitted in the last two seconds."""
        signs = (
            jobs.c.state == JobState.RUNNING.value,
            jobs.c.submitted_at > micros(self.now() - timedelta(seconds=2)),
        )
        with transaction(self._database.reading, reading=True) as connection:
            return any(connection.scalar(select(jobs.c.id).where(sign).limit(1)) for sign in signs)

    def check_empty(self) -> None:
        """Raises BadRequest unless the database is empty, or has only the rows of an interrupted restore."""
        with transaction(self._database.reading, reading=True) as connection:
            if not incarnation.is_unfinished(connection):
                transfer.check_empty(connection)

    def fill(self, rows: Iterable[TableRow]) -> None:
        """Inserts the rows into a database that passes `check_empty`. Servers see all of them or none."""
        with transaction(self._database.writing, reading=False) as connection:
            if incarnation.is_unfinished(connection):
                _disconnect_servers(connection)  # also ends that restore if it is still running
                large_restores.discard(connection)
            if limit := large_restores.transaction_limit(connection):
                large_restores.fill(connection, rows, limit, lambda: _disconnect_servers(connection))
            else:
                transfer.fill(connection, rows)
            _disconnect_servers(connection)
        # A server that reconnected before the commit has not seen the new incarnation.
        with transaction(self._database.writing, reading=False) as connection:
            _disconnect_servers(connection)

    def check_name(self, name: str) -> None:
        """Raises ContextExists if an active context has this name."""
        with transaction(self._database.reading, reading=True) as connection:
            if connection.scalar(select(contexts.c.id).where(contexts.c.active_name == name)):
                raise ContextExists(
                    f"context {name} exists; delete it first, or choose another name with --as"
                )

    def keep_binary(self, digest: str, size: int) -> None:
        """Protects a binary's file from the cleanup, like an upload."""
        with transaction(self._database.writing, reading=False) as connection:
            if not binaries.keep(digest, size, self.now())(connection):
                raise StoreUnavailable(f"binary {digest} is being removed; try again in a few minutes")

    def add_context(self, name: str, rows: Iterable[TableRow]) -> None:
        """Atomically inserts the rows of one context, and replaces the grants that an earlier context of that name has left."""
        with transaction(self._database.writing, reading=False) as connection:
            of_name = ownership.c.kind == Kind.CONTEXT.value, ownership.c.name == name
            connection.execute(delete(ownership).where(*of_name))
            transfer.insert_rows(connection, rows)


def _disconnect_servers(connection: Connection) -> None:
    """Closes the connections that frozen servers still have, so that those servers reconnect and check the incarnation."""
    if connection.dialect.name == "postgresql":
        connection.exec_driver_sql(
            "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pid <> pg_backend_pid()"
            " AND datname = current_database() AND usename = current_user AND starts_with(application_name, 'jobserver')"
        )
    elif connection.dialect.name != "sqlite":
        others = (
            "SELECT id FROM information_schema.processlist WHERE db = DATABASE() AND id <> CONNECTION_ID()"
        )
        for number in connection.exec_driver_sql(others).scalars().all():
            with contextlib.suppress(DBAPIError):  # it has closed, or it belongs to another user
                connection.exec_driver_sql(f"KILL CONNECTION {int(number)}")
