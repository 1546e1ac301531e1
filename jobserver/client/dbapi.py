"""A DB-API 2.0 (PEP 249) driver on `JobClient`. It needs PyArrow.

Each statement is a job with an idempotency key, so a retry on another server does not repeat it. There are no transactions.
"""

from __future__ import annotations

import datetime as dt
import re
import warnings
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any, Self
from urllib.parse import quote

import pyarrow as pa

from jobserver.client.dbapi_errors import (
    DatabaseError,
    DataError,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    Warning,
    job_error,
    translated,
)
from jobserver.client.messages import Refused
from jobserver.client.parameters import Parameters, Statement, batched, bound
from jobserver.client.sql_sessions import SessionStatement, SqlSession
from jobserver.client.sync import JobClient
from jobserver.client.work import ARROW, JSON, EndedJob, Work
from jobserver.model.sql.effects import Effect, effect_of

__all__ = [
    "Connection", "Cursor", "DataError", "DatabaseError", "Error", "IntegrityError", "InterfaceError", "InternalError",
    "NotSupportedError", "OperationalError", "ProgrammingError", "Warning", "connect",
]  # fmt: skip

apilevel = "2.0"
threadsafety = 1
paramstyle = "qmark"
"""With a mapping of parameters, the placeholders are `:name`."""

Row = tuple[Any, ...]


class _TypeGroup:
    """Equals the type code of each of these Spark types."""

    def __init__(self, names: str) -> None:
        self._names = names.split()

    def __eq__(self, other: object) -> bool:
        return other is self or str(other).partition("(")[0] in self._names


STRING, BINARY, ROWID = _TypeGroup("string varchar char"), _TypeGroup("binary"), _TypeGroup("")
NUMBER = _TypeGroup("tinyint smallint int bigint float double decimal")
DATETIME = _TypeGroup("date time timestamp_ltz timestamp_ntz")
Date, Time, Timestamp, Binary = dt.date, dt.time, dt.datetime, bytes
DateFromTicks, TimestampFromTicks = dt.date.fromtimestamp, dt.datetime.fromtimestamp


def TimeFromTicks(ticks: float) -> dt.time:
    """The local time of day at a Unix time."""
    return TimestampFromTicks(ticks).time()


def connect(servers: Sequence[str], context: str, **options: Any) -> Connection:
    """Returns a connection to a context, without sending a request. The other arguments are those of `JobClient`."""
    with translated():
        return Connection(JobClient(servers, **options), context)


class Connection:
    """A connection to a context. It opens a SQL session only for the first statement that needs one, such as `SET` or `USE`."""

    def __init__(self, client: JobClient, context: str) -> None:
        self.autocommit = False
        """Statements always commit at once. If this is true, `rollback` does not warn about that."""
        self._client = client
        self._context = context
        self._session: SqlSession | None = None
        self._is_closed = False
        self._has_written = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @property
    def has_session(self) -> bool:
        """Whether a statement may have changed the current schema or another setting."""
        return self._session is not None

    def cursor(self) -> Cursor:
        """Returns a new cursor."""
        self._check_open()
        return Cursor(self)

    def commit(self) -> None:
        """Sends nothing, because each statement commits when it ends."""
        self._check_open()
        self._has_written = False

    def rollback(self) -> None:
        """Undoes nothing, and warns if a statement has written since the last `commit`."""
        has_written, self._has_written = self._has_written, False
        if has_written and not self.autocommit:
            warnings.warn(
                "The rollback undid nothing, because each statement commits when it ends.", Warning, 2
            )

    def close(self) -> None:
        """Closes the connection, and ends its SQL session."""
        session, self._session, self._is_closed = self._session, None, True
        if session is not None:
            with translated():
                session.close()

    def listing(self, what: str, **query: str) -> Any:
        """Returns the context's `catalog`, or the `columns` of a table, without running a job."""
        self._check_open()
        path = f"/contexts/{quote(self._context, safe='')}/{what}"
        with translated():
            return self._client.read(path, session=self._session and self._session.id, **query)

    def _check_open(self) -> None:
        if self._is_closed:
            raise InterfaceError("the connection is closed")

    def _run(self, statement: Statement) -> tuple[list[Any], Iterator[Row], int]:
        """Returns the columns, rows and update count of a statement. Only queries can return Arrow."""
        self._check_open()
        effect = effect_of(statement.sql)
        if effect is Effect.STATE and self._session is None:
            self._session = SqlSession(self._client, self._context)
        job = self._ended(statement, ARROW if effect is Effect.QUERY else JSON)
        if job.status != "FINISHED":
            raise job_error(job.error or {})
        self._has_written |= effect is Effect.WRITE
        for warning in job.warnings:
            warnings.warn(warning, Warning, 4)
        if job.value["truncated"]:
            raise OperationalError(f"job {job.id} has finished, but its result exceeds contexts.result_limit")
        if "rows" in job.value:
            return job.value["schema"], map(tuple, job.value["rows"]), _update_count(job)
        return job.value["schema"], _rows(self._client.result(job.id, ARROW)), -1

    def _ended(self, statement: Statement, accept: str) -> EndedJob:
        """Runs a statement. Ctrl-C kills it."""
        config, limit = {"args": statement.args}, {"limit": "all"}
        work = Work(sql=statement.sql, context=self._context, config=config, parameters=limit, accept=accept)
        in_session = self._session and SessionStatement(self._session, work, statement.args, accept)
        job_id = in_session.submit() if in_session else self._client.submit(work)
        try:
            return in_session.end(None, None) if in_session else self._client.end(job_id)
        except KeyboardInterrupt:
            with suppress(Refused):  # the job has ended, or the user may not kill it
                in_session.cancel() if in_session else self._client.kill(job_id)
            raise


class Cursor:
    """Runs statements. The whole result is downloaded before `execute` returns."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.arraysize = 1
        self.rowcount = -1
        """The number of rows that the last `execute` or `executemany` has written. It is -1 if that is unknown."""
        self.description: list[Row] | None = None
        """The columns of the result. Each type code is the name of a Spark type, such as `decimal(9,2)`."""
        self._rows: Iterator[Row] = iter(())
        self._is_closed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __iter__(self) -> Iterator[Row]:
        self._check_open()
        if self.description is None:
            raise ProgrammingError("there is no result to fetch")
        return self._rows

    def execute(self, sql: str, parameters: Parameters | None = None) -> Self:
        """Runs a statement, with a sequence of values for `?` or a mapping for `:name`."""
        self._reset()
        with translated():
            columns, self._rows, self.rowcount = self.connection._run(bound(sql, parameters))
        self.description = list(map(_described, columns)) or None
        return self

    def executemany(self, sql: str, rows: Iterable[Parameters]) -> None:
        """Runs a statement for each row. An `INSERT INTO … VALUES` that has only placeholders runs once for many rows."""
        self._reset()
        with translated():
            counts = [self.connection._run(statement)[2] for statement in batched(sql, rows)]
        self.rowcount = -1 if -1 in counts else sum(counts)

    def fetchone(self) -> Row | None:
        """Returns the next row, or None."""
        return next(iter(self), None)

    def fetchmany(self, size: int | None = None) -> list[Row]:
        """Returns the next `size` rows, which defaults to `arraysize`."""
        return list(islice(self, self.arraysize if size is None else size))

    def fetchall(self) -> list[Row]:
        """Returns the remaining rows."""
        return list(self)

    def setinputsizes(self, sizes: object) -> None:
        """Does nothing, as PEP 249 allows."""

    def setoutputsize(self, size: int, column: int | None = None) -> None:
        """Does nothing, as PEP 249 allows."""

    def close(self) -> None:
        """Releases the result."""
        self._rows, self._is_closed = iter(()), True

    def _check_open(self) -> None:
        if self._is_closed:
            raise ProgrammingError("the cursor is closed")

    def _reset(self) -> None:
        self._check_open()
        self.description, self._rows, self.rowcount = None, iter(()), -1


def _update_count(job: EndedJob) -> int:
    """Delta Lake returns its count as a row."""
    if job.affected_rows:
        return job.affected_rows["total"]
    match job.value:
        case {"schema": [{"name": "num_affected_rows"}, *_], "rows": [[int(count), *_]]}:
            return count
    return -1


def _described(column: Any) -> Row:
    """Uses Spark's other name for `timestamp`, because Polars drops the time zone of a type with that name."""
    kind = re.sub(r"\btimestamp\b(?!:)", "timestamp_ltz", column["type"])
    return column["name"], kind, None, None, None, None, column["nullable"]


def _rows(data: bytes) -> Iterator[Row]:
    for batch in pa.ipc.open_stream(data):
        try:
            columns = list(map(_values, batch.columns))
        except (OverflowError, ValueError) as error:
            raise DataError(f"Python cannot hold a value of the result: {error}") from error
        yield from zip(*columns, strict=True)


def _values(column: Any) -> list[Any]:
    if not pa.types.is_timestamp(column.type):
        return list(column.to_pylist())
    # PyArrow's own conversion looks up the time zone for each value.
    epoch = dt.datetime(1970, 1, 1, tzinfo=dt.UTC if column.type.tz else None)
    return [
        None if at is None else epoch + dt.timedelta(0, 0, at) for at in column.cast(pa.int64()).to_pylist()
    ]
