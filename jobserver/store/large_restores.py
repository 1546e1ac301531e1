"""Restores to MySQL with group replication, which rolls back large transactions.

The rows are committed in pieces. Until the last commit, a row in `incarnations` marks the database as unfinished. Servers and
exports refuse such a database, and the next restore empties it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from sqlalchemy import Connection, delete

from jobserver.store import transfer
from jobserver.store.incarnation import UNFINISHED
from jobserver.store.tables import incarnations
from jobserver.store.transfer import TableRow

LARGEST_PIECE: Final = 16 << 20
"""The maximum size of the rows that are in memory at a time, in characters."""
_MARKER: Final = {"number": 2**62, "id": UNFINISHED, "backup": "", "restored_at": 0}


def transaction_limit(connection: Connection) -> int:
    """The size of the largest transaction that the database accepts, in bytes. Zero if there is no limit."""
    if connection.dialect.name in ("sqlite", "postgresql"):
        return 0
    found = connection.exec_driver_sql(
        "SHOW VARIABLES LIKE 'group_replication_transaction_size_limit'"
    ).first()
    return 0 if found is None else int(found[1])


def fill(
    connection: Connection, rows: Iterable[TableRow], limit: int, disconnect_servers: Callable[[], None]
) -> None:
    """Like `transfer.fill`. The caller's commit removes the mark."""
    transfer.fill(connection, [(incarnations.name, _MARKER)])
    connection.commit()
    disconnect_servers()
    # A character takes up to four bytes, and the binary log adds headers.
    for piece in _pieces(rows, min(limit // 8, LARGEST_PIECE)):
        transfer.insert_rows(connection, piece)
        connection.commit()
    connection.execute(delete(incarnations).where(incarnations.c.id == UNFINISHED))


def discard(connection: Connection) -> None:
    """Removes the rows of an interrupted restore, and its mark last. A DELETE would exceed the limit."""
    connection.exec_driver_sql("SET SESSION foreign_key_checks = 0")
    for name in sorted(transfer.TABLES, key=lambda name: name == incarnations.name):
        connection.exec_driver_sql(f"TRUNCATE TABLE {name}")
    connection.exec_driver_sql("SET SESSION foreign_key_checks = 1")


def _pieces(rows: Iterable[TableRow], largest: int) -> Iterator[list[TableRow]]:
    piece: list[TableRow] = []
    total = 0
    for row in rows:
        size = len(repr(row))
        if piece and total + size > largest:
            yield piece
            piece, total = [], 0
        piece.append(row)
        total += size
    yield piece
