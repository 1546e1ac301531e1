"""Connections to MySQL and MariaDB, and their sessions. What is demanded of the server is in `demands.py`.

Isolation is READ COMMITTED: guards lock the rows that they look at by themselves
(`guards.py`), and no gap between rows is ever locked. So servers that write for one context do not meet in deadlocks.

The driver is PyMySQL: it tells how many rows each statement of a packet changed, and needs no C library. It is synchronous and
runs in the threads of `database.py`, as SQLite's does.
"""

from __future__ import annotations

import contextlib
import math
import secrets
import ssl
import time
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, Final

import pymysql
from pymysql.constants import CLIENT, CR
from sqlalchemy import URL, Connection, Engine, QueuePool, create_engine, event
from sqlalchemy.engine import Dialect, ExceptionContext
from sqlalchemy.engine.interfaces import DBAPIConnection
from sqlalchemy.exc import DisconnectionError
from sqlalchemy.pool import ConnectionPoolEntry, PoolProxiedConnection

from jobserver.model.errors import BadConfig, TooLarge
from jobserver.model.tls import BadCertificates, connecting
from jobserver.store.engine.address import MysqlAddress, Tls

CONNECT_TIMEOUT: Final = 3.0
LOCK_WAIT: Final = 1
"""Seconds that a write waits for another's lock before it is rolled back and tried again. The database takes only whole ones."""
PING_AFTER: Final = 5.0
"""Seconds of idleness after which a connection is pinged before it is used."""
READING_AGE: Final = 10.0
"""Seconds after which a connection for reading is made anew: another server may have taken the place of the one it leads to."""
SMALLEST_PACKET: Final = 16 << 20
"""Bytes that `max_allowed_packet` must allow at least."""
READ_ONLY: Final = frozenset({1290, 1792, 1836})
"""Numbers of the errors of a server that takes no writes. A write that it refuses with them, even at COMMIT, is rolled back."""

SQL_MODE: Final = "STRICT_ALL_TABLES,ERROR_FOR_DIVISION_BY_ZERO,NO_ENGINE_SUBSTITUTION"
_COMMON: Final = (
    "SET NAMES utf8mb4 COLLATE utf8mb4_bin",
    f"SET SESSION sql_mode = '{SQL_MODE}'",
    "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
    f"SET SESSION innodb_lock_wait_timeout = {LOCK_WAIT}",
    # INSERT IGNORE turns a NULL that it may not store into '': only the key refuses the row then (`insertions.py`)
    "SET SESSION foreign_key_checks = 1",
)
_MARIADB_CODE: Final = 1193
"""The number of the error for an unknown system variable."""


class SizedConnection(pymysql.Connection):
    """A connection that sends nothing for which the database would end it."""

    largest = SMALLEST_PACKET
    """Bytes of the largest packet that the database takes."""

    def query(self, sql: str | bytes, unbuffered: bool = False) -> int:
        """As PyMySQL's. Raises TooLarge."""
        data = sql.encode(self.encoding, "surrogateescape") if isinstance(sql, str) else sql
        if len(data) + 1 >= self.largest:  # a byte before the statement says what it is
            raise TooLarge(
                f"the statement has {len(data)} bytes, but the database accepts fewer than {self.largest};"
                " send less data, or increase max_allowed_packet"
            )
        return super().query(data, unbuffered)


class DatabaseClock:
    """The database's time. It is asked for at each new connection, so every READING_AGE seconds while anything is read."""

    def __init__(self) -> None:
        self._began = time.time() - time.monotonic()  # noqa: TID251 - until the database was asked

    def ask(self, connection: SizedConnection, _entry: ConnectionPoolEntry) -> None:
        """Takes the time from a connection. The answer is from a moment between the question and its arrival."""
        asked = time.monotonic()
        with connection.cursor() as cursor:
            cursor.execute("SELECT UTC_TIMESTAMP(6)")
            [(there,)] = cursor.fetchall()
        told = there.replace(tzinfo=UTC).timestamp()
        self._began = min(max(self._began, told - time.monotonic()), told - asked)

    def now(self) -> datetime:
        """The time there."""
        return datetime.fromtimestamp(self._began + time.monotonic(), UTC)


def new_name() -> str:
    """A name for one server's writing connection, by which others can find and end it (`evict`)."""
    return f"jobserver-{secrets.token_hex(12)}"


def engines(
    address: MysqlAddress, *, timeout: float, name: str, clock: DatabaseClock
) -> tuple[Engine, Engine]:
    """The engine for reading, and the one for writing under that name. Both set the clock.

    After a switchover the address may lead to another server, while the old one still answers and takes no writes. So a
    connection for writing that meets that is closed. Whenever a new one is made, those for reading are made anew, too.
    """
    reading = reading_engine(address, timeout=timeout)
    writing = writing_engine(address, timeout=timeout, name=name)
    newest = 0.0

    def note(_connection: DBAPIConnection, _entry: ConnectionPoolEntry) -> None:
        nonlocal newest
        newest = time.monotonic()

    def refuse_older(
        _connection: DBAPIConnection, entry: ConnectionPoolEntry, _proxy: PoolProxiedConnection
    ) -> None:
        # a connection that was just made is used in any case: while writes are refused, the next one would be too old again
        if "used" in entry.info and entry.info["begun"] < newest:
            raise DisconnectionError("the database primary may have changed")

    for engine in (reading, writing):
        event.listen(engine, "connect", clock.ask)
    event.listen(writing, "connect", note)
    event.listen(reading, "checkout", refuse_older, insert=True)
    return reading, writing


def writing_engine(address: MysqlAddress, *, timeout: float, name: str) -> Engine:
    """One connection that holds the user lock `name` while it stands."""
    engine = _engine(address, timeout=timeout, connections=1, flags=CLIENT.MULTI_STATEMENTS, writes=True)

    def prepare(connection: DBAPIConnection, _entry: ConnectionPoolEntry) -> None:
        _limit_idle_transactions(connection, timeout)
        _take_name(connection, name)

    event.listen(engine, "connect", prepare)
    event.listen(engine, "begin", _start_transaction)
    event.listen(engine, "handle_error", _leave_read_only)
    return engine


def reading_engine(address: MysqlAddress, *, timeout: float) -> Engine:
    """Connections that cannot write; each statement sees what is committed when it begins."""
    engine = _engine(
        address, timeout=timeout, connections=address.readers, flags=0, writes=False, age=READING_AGE
    )
    event.listen(engine, "connect", _refuse_writes)
    return engine


def _engine(
    address: MysqlAddress, *, timeout: float, connections: int, flags: int, writes: bool, age: float = -1
) -> Engine:
    engine = create_engine(
        URL.create(
            "mysql+pymysql",
            username=address.user,
            host=address.host,
            port=address.port,
            database=address.database,
        ),
        poolclass=QueuePool,
        pool_size=connections,
        max_overflow=0,
        pool_timeout=timeout,
        pool_recycle=age,
        pool_reset_on_return=None,  # nothing is open when a connection is given back; it would cost a message
        isolation_level="AUTOCOMMIT",
        paramstyle="format",
        skip_autocommit_rollback=not writes,  # a failed write must be rolled back before its connection is used again
        connect_args={
            "password": address.password.encode(),  # as text it would be sent in Latin-1, which is not what MySQL stores
            "charset": "utf8mb4",
            "client_flag": flags | CLIENT.FOUND_ROWS,
            "connect_timeout": min(CONNECT_TIMEOUT, timeout),
            "read_timeout": 2 * timeout,
            "write_timeout": 2 * timeout,
            "program_name": "jobserver",
            **_tls(address),
        },
    )
    event.listen(engine, "do_connect", _connect)
    event.listen(engine, "connect", _prepare_session)
    event.listen(engine, "checkin", _note_use)
    event.listen(engine, "checkout", _ping_idle)
    return engine


def _tls(address: MysqlAddress) -> Mapping[str, Any]:
    return {"ssl_disabled": True} if address.tls is None else {"ssl": tls_context(address.tls)}


def tls_context(tls: Tls) -> ssl.SSLContext:
    """The context that encrypts connections and, if `ca` is given, checks the server. Raises BadConfig for unfit files."""
    try:
        return connecting(tls.ca, tls.cert, tls.key, checked=tls.ca is not None)
    except BadCertificates as error:
        raise BadConfig(f"the TLS certificates for the database cannot be used: {error}") from error


def _connect(
    _dialect: Dialect, entry: ConnectionPoolEntry, arguments: list[Any], options: dict[str, Any]
) -> SizedConnection:
    """Connects. At a login PyMySQL raises errors of every kind, such as that of a missing package: all become the database's."""
    entry.info["begun"] = time.monotonic()  # before the name is resolved
    try:
        return SizedConnection(*arguments, **options)
    except pymysql.MySQLError:
        raise
    except Exception as error:
        raise pymysql.OperationalError(CR.CR_UNKNOWN_ERROR, f"the login failed: {error}") from error


def _leave_read_only(context: ExceptionContext) -> None:
    """Has SQLAlchemy close a connection to a server that takes no writes, by saying that it is disconnected."""
    if _code_of(context.original_exception) in READ_ONLY:
        context.is_disconnect = True


def _prepare_session(connection: SizedConnection, _entry: ConnectionPoolEntry) -> None:
    with connection.cursor() as cursor:
        for statement in _COMMON:
            cursor.execute(statement)
        cursor.execute("SELECT @@max_allowed_packet")
        [(connection.largest,)] = cursor.fetchall()


def _limit_idle_transactions(connection: DBAPIConnection, timeout: float) -> None:
    """Has MariaDB end a transaction that stays open between two of our messages. MySQL has no such limit."""
    cursor = connection.cursor()
    try:
        cursor.execute(f"SET SESSION idle_transaction_timeout = {math.ceil(timeout)}")
    except pymysql.MySQLError as error:
        if error.args[0] != _MARIADB_CODE:
            raise
    finally:
        cursor.close()


def _take_name(connection: DBAPIConnection, name: str) -> None:
    """Takes the user lock. If the database still has a former connection of this server, that is ended."""
    cursor = connection.cursor()
    cursor.execute("SELECT IS_USED_LOCK(%s)", (name,))
    former = cursor.fetchone()
    if former is not None and former[0] is not None:
        with contextlib.suppress(pymysql.MySQLError):  # it may end by itself meanwhile
            cursor.execute(f"KILL CONNECTION {int(former[0])}")
    cursor.execute("SELECT GET_LOCK(%s, %s)", (name, LOCK_WAIT))
    taken = cursor.fetchone()
    cursor.close()
    if taken is None or taken[0] != 1:
        raise pymysql.OperationalError(f"could not close this server's previous connection ({name})")


def _refuse_writes(connection: DBAPIConnection, _entry: ConnectionPoolEntry) -> None:
    cursor = connection.cursor()
    cursor.execute("SET SESSION TRANSACTION READ ONLY")
    cursor.close()


def _note_use(_connection: DBAPIConnection | None, entry: ConnectionPoolEntry) -> None:
    entry.info["used"] = time.monotonic()


def _ping_idle(
    connection: DBAPIConnection, entry: ConnectionPoolEntry, _proxy: PoolProxiedConnection
) -> None:
    """Pings a connection that was idle.

    So no write loses its outcome because the database was restarted, or a firewall forgot the connection.
    """
    if time.monotonic() - entry.info.get("used", math.inf) < PING_AFTER:
        return
    try:
        connection.ping(reconnect=False)
    except (pymysql.MySQLError, OSError) as error:
        raise DisconnectionError(str(error)) from error


def _start_transaction(connection: Connection) -> None:
    connection.exec_driver_sql("START TRANSACTION")


def evict(context_id: str, but: str) -> Any:
    """Ends the writing connection of the server that the context's fence names, unless that is `but`. Runs as a read.

    The uncommitted writes of that connection are rolled back. An SQL user may end only its own connections, so all servers need
    the same one.
    """

    def run(connection: Connection) -> bool:
        holder = connection.exec_driver_sql(
            "SELECT IS_USED_LOCK(connection) FROM fences WHERE context_id = %s AND connection NOT IN ('', %s)",
            (context_id, but),
        ).scalar()
        if holder is None:
            return False
        try:
            connection.exec_driver_sql(f"KILL CONNECTION {int(holder)}")
        except Exception as error:
            if _code_of(error) != 1094:  # it ended by itself meanwhile
                raise
        return True

    return run


def _code_of(error: BaseException) -> int:
    original = getattr(error, "orig", error)
    return original.args[0] if original is not None and original.args else 0
