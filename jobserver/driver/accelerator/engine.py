"""The DuckDB process of a driver. It executes the statements of `Engine.scala` and `client.py`, and is independent of Spark.

The JVM writes one line of JSON to stdin, with `token`, `memory`, `threads`, `folder` and `spill`, and reads a loopback port from
stdout. The process exits when stdin is closed. Each connection begins with the token, and then carries one request at a time:

* Request: two 32-bit lengths, a JSON object, and an Arrow stream. The object has `sql`, or else one of `write` (store the stream
  in this Parquet file), `await` (wait for the running statements that contain this text) and `ping`.
* Response: one byte for success, a 32-bit length, and either an Arrow stream or the error's class and message. If the request
  asks for `tuples`, a list in the format of `marshal` replaces the Arrow stream.

Closing a connection cancels its statement.
"""

from __future__ import annotations

import contextlib
import hmac
import io
import json
import marshal
import os
import re
import select
import shutil
import socket
import struct
import sys
import threading
from functools import lru_cache
from pathlib import Path
from typing import Any

import duckdb
import pyarrow

TOKEN_TIMEOUT = 5.0
INTERRUPT_INTERVAL = 0.05
"""Seconds between repeated interrupts of a canceled statement. An interrupt has no effect before the statement starts."""
CHUNK_ROWS = 2048
"""A result's size is checked after so many rows, as DuckDB produces them. `Query.scala` limits the strings of one chunk."""
_LENGTHS = struct.Struct(">ii")
_RESPONSE = struct.Struct(">?i")
_KINDS = {
    "DiskFull": re.compile(r"max_temp_directory_size|No space left on device"),
    "InvalidText": re.compile(r"Invalid string encoding found in Parquet file"),
    "OutOfMemoryException": re.compile(r"^Out of Memory Error|\([\d.]+ \w+/[\d.]+ \w+ used\)"),
}
_FATAL = ("FATAL Error", "INTERNAL Error")
"""Errors are recognized by their messages, because an Arrow reader raises them all as OSError."""
_PARAMETER = re.compile(r"\$p(\d+)")


class ResultTooLarge(Exception):
    """The result exceeds the request's `max_rows` or `max_bytes`."""


_running: dict[threading.Event, str] = {}
"""The text of each running statement, by the event that signals its end."""


def open_database(memory: int, threads: int, spill: int) -> duckdb.DuckDBPyConnection:
    """A database that can open files only in the current folder, and cannot use the network or load extensions.

    What does not fit into `memory` goes to temporary files of at most `spill` bytes in all.
    """
    folder = Path.cwd()
    shutil.rmtree(folder / "spill", ignore_errors=True)  # left by a process that was killed
    database = duckdb.connect(
        config={
            "memory_limit": f"{memory}B",
            "threads": threads,
            "temp_directory": str(folder / "spill"),
            "max_temp_directory_size": f"{spill}B",
            "autoinstall_known_extensions": False,
            "autoload_known_extensions": False,
            "python_enable_replacements": False,
            "enable_external_file_cache": False,  # the files are local, and the cache would take memory from the query
        }
    )
    database.execute("SET allowed_directories = [?]", [f"{folder}/"])
    database.execute("SET GLOBAL parquet_can_have_nan = true")
    database.execute("SET enable_external_access = false; SET lock_configuration = true")
    return database


def handle(cursor: duckdb.DuckDBPyConnection, request: dict[str, Any], stream: bytes) -> bytes:
    """Returns the body of the response. Raises ResultTooLarge, or the errors of DuckDB and Arrow."""
    if "sql" in request:
        ended = threading.Event()
        _running[ended] = request["sql"]
        try:
            return _tuples(cursor, request) if request.get("tuples") else _execute(cursor, request)
        finally:
            del _running[ended]
            ended.set()
    if "write" in request:
        from pyarrow import parquet  # few drivers need it

        parquet.write_table(pyarrow.ipc.open_stream(stream).read_all(), Path(request["write"]).name)
    if "await" in request:
        for ended, sql in _running.copy().items():
            if request["await"] in sql:
                ended.wait()
    return b""


def _execute(cursor: duckdb.DuckDBPyConnection, request: dict[str, Any]) -> bytes:
    sql = request["sql"]
    parameters = {f"p{at}": request["parameters"][int(at)] for at in _PARAMETER.findall(sql)}
    # Unlike `execute`, `sql` computes the rows only as they are read.
    with cursor.sql(sql, params=parameters).to_arrow_reader(CHUNK_ROWS) as reader:
        return _arrow_stream(reader, request)


def _arrow_stream(reader: Any, request: dict[str, Any]) -> bytes:
    stream, rows, size = pyarrow.BufferOutputStream(), 0, 0
    with pyarrow.ipc.new_stream(stream, reader.schema) as writer:
        for chunk in reader:
            rows, size = rows + chunk.num_rows, size + chunk.get_total_buffer_size()
            _check_size(request, rows, size)
            writer.write_batch(chunk)
    return bytes(stream.getvalue())


def _tuples(cursor: duckdb.DuckDBPyConnection, request: dict[str, Any]) -> bytes:
    statement, used = _parsed(cursor, request["sql"])
    cursor.execute(statement, {f"p{at}": request["parameters"][at] for at in used})
    rows: list[Any] = []
    size = 0
    try:
        while chunk := cursor.fetchmany(CHUNK_ROWS):
            rows += chunk
            size += len(marshal.dumps(chunk))
            _check_size(request, len(rows), size)
    except ResultTooLarge:
        cursor.abort()  # or an idle connection would keep the query's memory
        raise
    return marshal.dumps(rows)


@lru_cache(maxsize=512)
def _parsed(cursor: duckdb.DuckDBPyConnection, sql: str) -> tuple[duckdb.Statement, set[int]]:
    """A statement and the numbers of its parameters. Parsing takes a fifth of a short query's time."""
    (statement,) = cursor.extract_statements(sql)
    return statement, set(map(int, _PARAMETER.findall(sql)))


def _check_size(request: dict[str, Any], rows: int, size: int) -> None:
    if rows > request.get("max_rows", sys.maxsize):
        raise ResultTooLarge(f"it needs more than {request['max_rows']} rows from the accelerator")
    if size > request.get("max_bytes", sys.maxsize):
        raise ResultTooLarge(f"it needs more than {request['max_bytes']} bytes from the accelerator")


def serve(connection: socket.socket, database: duckdb.DuckDBPyConnection, token: bytes) -> None:
    with connection, connection.makefile("rb") as reader, contextlib.suppress(OSError):
        connection.settimeout(TOKEN_TIMEOUT)
        if not hmac.compare_digest(reader.read(len(token)), token):
            return
        connection.settimeout(None)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        cursor, ended = database.cursor(), threading.Event()
        threading.Thread(target=_cancel_on_close, args=(connection.dup(), cursor, ended), daemon=True).start()
        try:
            _respond(connection, reader, cursor)
        finally:
            ended.set()


def _respond(connection: socket.socket, reader: io.BufferedReader, cursor: duckdb.DuckDBPyConnection) -> None:
    while len(lengths := reader.read(_LENGTHS.size)) == _LENGTHS.size:
        request, stream = map(reader.read, _LENGTHS.unpack(lengths))
        try:
            succeeded, body = True, handle(cursor, json.loads(request), stream)
        except Exception as error:  # noqa: BLE001 - after any error, the JVM runs the query on Spark instead
            if str(error).startswith(_FATAL):
                print(f"DuckDB failed: {error}", file=sys.stderr, flush=True)
                os._exit(1)  # the database can no longer be trusted
            succeeded, body = False, f"{_kind_of(error)} {error}".encode(errors="replace")
        connection.sendall(_RESPONSE.pack(succeeded, len(body)) + body)


def _kind_of(error: Exception) -> str:
    """The error's class name, unless its message tells more. DuckDB reports several different causes as I/O errors."""
    return next((kind for kind, text in _KINDS.items() if text.search(str(error))), type(error).__name__)


def _cancel_on_close(
    connection: socket.socket, cursor: duckdb.DuckDBPyConnection, ended: threading.Event
) -> None:
    with connection:
        poll = select.poll()
        poll.register(connection, select.POLLRDHUP)
        poll.poll()
    while not ended.is_set():
        cursor.interrupt()
        ended.wait(INTERRUPT_INTERVAL)


def _accept(listener: socket.socket, database: duckdb.DuckDBPyConnection, token: bytes) -> None:
    while True:
        connection, _ = listener.accept()
        threading.Thread(target=serve, args=(connection, database, token), daemon=True).start()


def main() -> None:
    options = json.loads(sys.stdin.readline())
    # If memory runs out, the kernel should kill this process rather than the driver.
    with contextlib.suppress(OSError):
        Path("/proc/self/oom_score_adj").write_text("1000")
    os.chdir(options["folder"])
    database = open_database(options["memory"], options["threads"], options["spill"])
    listener = socket.create_server(("127.0.0.1", 0))
    threading.Thread(
        target=_accept, args=(listener, database, options["token"].encode()), daemon=True
    ).start()
    print(listener.getsockname()[1], flush=True)
    os.dup2(
        os.open(os.devnull, os.O_WRONLY), 1
    )  # nobody reads it any more, and DuckDB may print a progress bar
    sys.stdin.read()
    os._exit(0)


if __name__ == "__main__":
    main()
