"""Connections to MySQL and MariaDB, and their session settings. The preflight checks are in `preflight.py`.

The isolation level is READ COMMITTED. Guards (`guards.py`) explicitly lock the rows that they check, and no gap locks are taken,
so servers that write for the same context do not deadlock.

The client library is PyMySQL, because it needs no C library and reports a row count for each statement of a multi-statement
query. Like the SQLite library, PyMySQL is synchronous and runs in the threads of `database.py`.
"""

from __future__ import annotations

import contextlib
import math
import secrets
import ssl
import time
from collections.abc import Mapping
from datetime import UTC, datetime
from functools import partial
from typing import Any, Final

import pymysql
from pymysql.constants import CLIENT, CR, ER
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
"""How long a write waits for a lock before it is rolled back and retried. The database accepts only whole seconds."""
PING_AFTER: Final = 5.0
"""Seconds of idleness after which a connection is pinged before it is used."""
READING_AGE: Final = 10.0
"""Maximum age of a read connection, in seconds. Reconnecting is necessary because the database primary may have changed."""
SMALLEST_PACKET: Final = 16 << 20
"""The minimum supported value of `max_allowed_packet`, in bytes."""
READ_ONLY: Final = frozenset({1290, 1792, 1836})
"""Error codes of a read-only database server. A write that fails with one of them, even at COMMIT, is rolled back."""
_DEMOTED: Final = "the database server is read-only"
CHECK_PRIMARY: Final = (
    f"SET SESSION foreign_key_checks = IF(CONCAT(@@global.read_only) IN ('0', 'OFF'), 'ON', '{_DEMOTED}')"
)
"""Fails if `read_only` is set, and otherwise changes nothing. The database itself exempts privileged users from that setting.

It precedes each transaction, so that none starts on a demoted primary, and follows it, so that none is acknowledged if the
demotion came in between. Outside stored programs, MySQL has no conditional error other than an invalid value.
"""
STILL_OPEN: Final = (
    "could not close this server's previous connection ({}); its commit may be waiting for a replica"
)

SQL_MODE: Final = "STRICT_ALL_TABLES,ERROR_FOR_DIVISION_BY_ZERO,NO_ENGINE_SUBSTITUTION"
_COMMON: Final = (
    "SET NAMES utf8mb4 COLLATE utf8mb4_bin",
    f"SET SESSION sql_mode = '{SQL_MODE}'",
    "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",
    f"SET SESSION innodb_lock_wait_timeout = {LOCK_WAIT}",
    # To reject a job, its INSERT IGNORE uses a NULL context ID. MySQL turns NULL into '', which only the foreign key refuses.
    "SET SESSION foreign_key_checks = 1",
)
_MARIADB_CODE: Final = 1193
"""The error code for an unknown system variable. MySQL returns it for variables that only MariaDB has."""


class SizedConnection(pymysql.Connection):
    """A connection that rejects oversized statements, because the database would respond to them by disconnecting."""

    largest = SMALLEST_PACKET
    """The database's maximum packet size, in bytes."""

    def query(self, sql: str | bytes, unbuffered: bool = False) -> int:
        """Like PyMySQL's `query`, but raises TooLarge for an oversized statement, and translates the error of `CHECK_PRIMARY`."""
        data = sql.encode(self.encoding, "surrogateescape") if isinstance(sql, str) else sql
        if len(data) + 1 >= self.largest:  # a command byte precedes the statement
            raise TooLarge(
                f"the statement has {len(data)} bytes, but the database accepts fewer than {self.largest};"
                " send less data, or increase max_allowed_packet"
            )
        try:
            return super().query(data, unbuffered)
        except pymysql.MySQLError as error:
            if _code_of(error) == ER.WRONG_VALUE_FOR_VAR and _DEMOTED in str(error):
                raise pymysql.OperationalError(ER.OPTION_PREVENTS_STATEMENT, _DEMOTED) from None
            raise


class WritingConnection(SizedConnection):
    """A connection that accepts multiple statements in a query, and checks after each commit that it reaches a primary."""

    def commit(self) -> None:
        self.query(f"COMMIT;{CHECK_PRIMARY}")
        self.confirm_commit()

    def confirm_commit(self) -> None:
        """Reads the reply to a `CHECK_PRIMARY` that follows a commit. The error's code means an unknown outcome."""
        try:
            self.next_result()
        except pymysql.MySQLError as error:
            reason = f"{_DEMOTED} now" if _DEMOTED in str(error) else str(error)
            raise pymysql.OperationalError(CR.CR_UNKNOWN_ERROR, reason) from error


class DatabaseClock:
    """A clock that follows the database's. Each new connection corrects it; under load, one opens every `READING_AGE` seconds."""

    def __init__(self, query: str = "SELECT UTC_TIMESTAMP(6)") -> None:
        self._query = query
        self._began = time.time() - time.monotonic()  # noqa: TID251 - used until the first synchronization

    def ask(self, connection: SizedConnection, _entry: ConnectionPoolEntry) -> None:
        """Reads the database's clock and corrects the local estimate.

        The database read its clock between our request and its response. The estimate changes only if it contradicts that.
        """
        asked = time.monotonic()
        with connection.cursor() as cursor:
            cursor.execute(self._query)
            [(there,)] = cursor.fetchall()
        told = there.replace(tzinfo=UTC).timestamp()
        self._began = min(max(self._began, told - time.monotonic()), told - asked)

    def now(self) -> datetime:
        """Returns the current time on the database host."""
        return datetime.fromtimestamp(self._began + time.monotonic(), UTC)


def new_name() -> str:
    """Generates a name for this server's write connection, by which other servers can find and kill it (see `evict`)."""
    return f"jobserver-{secrets.token_hex(12)}"


def engines(
    address: MysqlAddress, *, timeout: float, name: str, clock: DatabaseClock
) -> tuple[Engine, Engine]:
    """Returns the read engine and the write engine. `name` names the write connection. Each new connection synchronizes `clock`.

    After a database switchover, the address may point to a new primary while the old primary stays up as read-only. A write
    connection is therefore closed after a read-only error, and each new write connection makes the readers reconnect.
    """
    reading = reading_engine(address, timeout=timeout)
    writing = writing_engine(address, timeout=timeout, name=name)
    follow_primary(reading, writing, clock)
    return reading, writing


def follow_primary(reading: Engine, writing: Engine, clock: DatabaseClock) -> None:
    """Makes each new connection synchronize `clock`, and each new write connection replace the read connections."""
    newest = 0.0

    def note(_connection: DBAPIConnection, _entry: ConnectionPoolEntry) -> None:
        nonlocal newest
        newest = time.monotonic()

    def refuse_older(
        _connection: DBAPIConnection, entry: ConnectionPoolEntry, _proxy: PoolProxiedConnection
    ) -> None:
        # Reopen a reader that predates the write connection. Exempt unused readers, or frequent reconnects would block all reads.
        if "used" in entry.info and entry.info["begun"] < newest:
            raise DisconnectionError("the database primary may have changed")

    for engine in (reading, writing):
        event.listen(engine, "connect", clock.ask)
    event.listen(writing, "connect", note)
    event.listen(reading, "checkout", refuse_older, insert=True)


def writing_engine(address: MysqlAddress, *, timeout: float, name: str) -> Engine:
    """Returns an engine with one connection, which holds the named lock `name` (GET_LOCK) while it is open."""
    engine = _engine(address, timeout=timeout, connections=1, flags=CLIENT.MULTI_STATEMENTS, writes=True)

    def prepare(connection: DBAPIConnection, _entry: ConnectionPoolEntry) -> None:
        _limit_idle_transactions(connection, timeout)
        _take_name(connection, name)

    event.listen(engine, "connect", prepare)
    event.listen(engine, "begin", _start_on_primary)
    event.listen(engine, "handle_error", _leave_read_only)
    return engine


def reading_engine(address: MysqlAddress, *, timeout: float) -> Engine:
    """Returns an engine with read-only connections. Each statement sees the data that was committed when it started."""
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
        pool_reset_on_return=None,  # no transaction is open, so save a round trip
        isolation_level="AUTOCOMMIT",
        paramstyle="format",
        skip_autocommit_rollback=not writes,  # only write connections need a rollback before reuse
        connect_args={
            "charset": "utf8mb4",
            "client_flag": flags | CLIENT.FOUND_ROWS,
            "connect_timeout": min(CONNECT_TIMEOUT, timeout),
            "read_timeout": 2 * timeout,
            "write_timeout": 2 * timeout,
            "program_name": "jobserver",
            **_tls(address),
        },
    )
    event.listen(
        engine, "do_connect", partial(_connect, WritingConnection if writes else SizedConnection, address)
    )
    event.listen(engine, "connect", _prepare_session)
    event.listen(engine, "checkin", note_use)
    event.listen(engine, "checkout", _ping_idle)
    return engine


def _tls(address: MysqlAddress) -> Mapping[str, Any]:
    return {"ssl_disabled": True} if address.tls is None else {"ssl": tls_context(address.tls)}


def tls_context(tls: Tls) -> ssl.SSLContext:
    """Returns the SSL context, which verifies the server if `ca` is set. Raises BadConfig if the files are unusable."""
    try:
        return connecting(tls.ca, tls.cert, tls.key, checked=tls.ca is not None)
    except BadCertificates as error:
        raise BadConfig(f"the TLS certificates for the database cannot be used: {error}") from error


def _connect(
    kind: type[SizedConnection],
    address: MysqlAddress,
    _dialect: Dialect,
    entry: ConnectionPoolEntry,
    arguments: list[Any],
    options: dict[str, Any],
) -> SizedConnection:
    """Opens a connection. Any exception during login, such as a missing Python package, is converted to a database error."""
    entry.info["begun"] = time.monotonic()  # recorded before the host name is resolved
    try:
        # Pass bytes, because a str would be sent as Latin-1, unlike what MySQL stores.
        return kind(*arguments, **options, password=address.current_password().encode())
    except pymysql.MySQLError:
        raise
    except Exception as error:
        raise pymysql.OperationalError(CR.CR_UNKNOWN_ERROR, f"the login failed: {error}") from error


def _leave_read_only(context: ExceptionContext) -> None:
    """Makes SQLAlchemy close a connection to a read-only database server, by reporting the error as a disconnect."""
    if _code_of(context.original_exception) in READ_ONLY:
        context.is_disconnect = True


def _prepare_session(connection: SizedConnection, _entry: ConnectionPoolEntry) -> None:
    with connection.cursor() as cursor:
        for statement in _COMMON:
            cursor.execute(statement)
        cursor.execute("SELECT @@max_allowed_packet")
        [(connection.largest,)] = cursor.fetchall()


def _limit_idle_transactions(connection: DBAPIConnection, timeout: float) -> None:
    """Makes MariaDB abort a transaction that stays idle for longer than `timeout`. MySQL has no such setting."""
    cursor = connection.cursor()
    try:
        cursor.execute(f"SET SESSION idle_transaction_timeout = {math.ceil(timeout)}")
    except pymysql.MySQLError as error:
        if error.args[0] != _MARIADB_CODE:
            raise
    finally:
        cursor.close()


def _take_name(connection: DBAPIConnection, name: str) -> None:
    """Names the connection by acquiring the lock `name`. Kills any earlier connection of this server that still holds it."""
    cursor = connection.cursor()
    cursor.execute("SELECT IS_USED_LOCK(%s)", (name,))
    former = cursor.fetchone()
    if former is not None and former[0] is not None:
        with contextlib.suppress(pymysql.MySQLError):  # the old connection may have closed already
            cursor.execute(_kill(connection, int(former[0])))
    cursor.execute("SELECT GET_LOCK(%s, %s)", (name, LOCK_WAIT))
    taken = cursor.fetchone()
    cursor.close()
    if taken is None or taken[0] != 1:
        raise pymysql.OperationalError(STILL_OPEN.format(name))


def _kill(connection: Any, victim: int) -> str:
    """Returns the statement that kills a connection, unless that could expose an unreplicated commit.

    Unlike MySQL, MariaDB stops waiting for a semi-synchronous replica when the connection is killed, and completes the commit.
    With such a replica, a connection is therefore killed only while it waits for its client.
    """
    if "MariaDB" not in connection.get_server_info():
        return f"KILL CONNECTION {victim}"
    return (
        "IF NOT @@rpl_semi_sync_master_enabled OR EXISTS (SELECT 1 FROM information_schema.processlist"
        f" WHERE id = {victim} AND (command = 'Sleep' OR state IN ('Reading from net', 'Writing to net')))"
        f" THEN KILL CONNECTION {victim}; END IF"
    )


def _refuse_writes(connection: DBAPIConnection, _entry: ConnectionPoolEntry) -> None:
    cursor = connection.cursor()
    cursor.execute("SET SESSION TRANSACTION READ ONLY")
    cursor.close()


def note_use(_connection: DBAPIConnection | None, entry: ConnectionPoolEntry) -> None:
    entry.info["used"] = time.monotonic()


def _ping_idle(
    connection: DBAPIConnection, entry: ConnectionPoolEntry, _proxy: PoolProxiedConnection
) -> None:
    """Pings a connection that has been idle, because a write on a silently dropped connection would have an unknown outcome."""
    if time.monotonic() - entry.info.get("used", math.inf) < PING_AFTER:
        return
    try:
        connection.ping(reconnect=False)
    except (pymysql.MySQLError, OSError) as error:
        raise DisconnectionError(str(error)) from error


def start_transaction(connection: Connection) -> None:
    connection.exec_driver_sql("START TRANSACTION")


def _start_on_primary(connection: Connection) -> None:
    connection.exec_driver_sql(CHECK_PRIMARY)
    start_transaction(connection)


def evict(context_id: str, but: str) -> Any:
    """Kills the write connection that is recorded in the context's fence, which rolls back that connection's uncommitted writes.

    `but` is the name of a connection that must not be killed. The returned function runs on a read connection. A database user
    may kill only its own connections, so all servers must log in as the same user.
    """

    def run(connection: Connection) -> bool:
        holder = connection.exec_driver_sql(
            "SELECT IS_USED_LOCK(connection) FROM fences WHERE context_id = %s AND connection NOT IN ('', %s)",
            (context_id, but),
        ).scalar()
        if holder is None:
            return False
        try:
            connection.exec_driver_sql(_kill(connection.connection, int(holder)))
        except Exception as error:
            if _code_of(error) != 1094:  # the connection has already closed
                raise
        return True

    return run


def _code_of(error: BaseException) -> int:
    original = getattr(error, "orig", error)
    return original.args[0] if original is not None and original.args else 0
