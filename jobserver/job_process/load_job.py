"""Runs a load in a job process: converts the uploaded file to Parquet, which Spark then stores as a named DataFrame.

The Parquet file goes through the checkpoint store, because executors on other hosts cannot read this host's files. There is only
one file, because Spark would read several files in order of size, and so reorder the rows.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
from pyspark.sql import DataFrame
from pyspark.sql.pandas.types import from_arrow_type

from jobserver.job_process.channel import Message
from jobserver.job_process.driver_client import Driver
from jobserver.job_process.load_append import aligned, identifier, text_columns
from jobserver.model.jobs.loads import CONVERTED_FILE, Load, load_options
from jobserver.pyspark_compat import handles
from jobserver.results.frames import is_frame
from jobserver.tabular.errors import UnreadableFile
from jobserver.tabular.inference import ZONED
from jobserver.tabular.tables import Table, read_table
from sparkjobserver.api import JobEnvironment

_READ, _CONVERTED = 0.6, 0.8
"""The progress fraction after the read step and after the conversion step."""
_PREVIEW_ROWS = 20
_SMALL_ROWS, _SMALL_BYTES = 10_000, 2**20
"""Up to this size, the driver reads the rows of an append itself, and can then store them without a Spark job."""


class LoadJob:
    """The job that loads a file.

    `order` has `config` (a `Load` as JSON), `limit` (the most bytes to unpack) and `appended` (whether an earlier attempt has
    appended its rows).
    """

    def __init__(self, driver: Driver, session: Any, env: JobEnvironment, order: Message) -> None:
        self._driver = driver
        self._session = session
        self._env = env
        assert env.named_objects is not None
        self._objects = env.named_objects
        self._order = order
        self._load = Load(**json.loads(order["config"]))
        self._options = load_options(self._load.options)

    def validate(self) -> list[str]:
        """Returns no problems: the server has checked the options, and reading the file takes too long for this step."""
        return []

    def run(self) -> str:
        """Loads the file, and returns JSON with the DataFrame's name, row count, schema and notes. Raises UnreadableFile.

        The JSON is saved as job progress in the same commit as the DataFrame. A retry returns that JSON without loading again.
        An append has no such commit, so it first saves the JSON inside a list. That counts only if its rows were stored.
        """
        assert self._env.progress is not None
        saved = self._env.progress.load()
        if isinstance(saved, str) or (saved and self._order["appended"]):
            return saved if isinstance(saved, str) else str(saved[0])
        name, exists = self._target()
        target = self._frame(name) if exists and self._options.append else None
        action = "appended" if target is not None else "replaced" if exists else "created"
        with self._read(text_columns(target) if target is not None else ()) as (table, folder):
            result = {"name": name, "rowCount": table.rows, "action": action, "notes": table.notes}
            if self._options.preview:
                return json.dumps({**result, **_preview(table)})
            size = 0
            with _writer(folder / CONVERTED_FILE, table.schema) as writer:
                for batch in self._reported(table):
                    writer.write_batch(batch)
                    size += batch.nbytes
        self._env.report(_CONVERTED, f"Storing {table.rows:,} rows")
        is_small = target is not None and table.rows <= _SMALL_ROWS and size <= _SMALL_BYTES
        rows = self._in_memory(folder / CONVERTED_FILE) if is_small else self._staged()
        for column in (each.name for each in table.schema if each.metadata == ZONED):
            rows = rows.withColumn(column, rows[identifier(column)].cast("timestamp"))
        if not self._options.append:
            self._env.commit(text := _described(result, rows), {name: lambda: rows})
            return text
        return self._append(name, target, rows, result)

    def _target(self) -> tuple[str, bool]:
        """The name of the DataFrame, and whether it exists. As in SQL, the case of an existing name does not matter."""
        names = [name for name in self._objects.names() if name.lower() == self._load.name.lower()]
        return names[0] if names and self._load.name not in names else self._load.name, bool(names)

    def _frame(self, name: str) -> Any:
        found = self._objects.get(name)
        if found is not None and not is_frame(found):
            raise UnreadableFile(f"The named object {name} is not a table, so rows cannot be appended to it.")
        return found

    def _append(self, name: str, target: Any, rows: Any, result: dict[str, Any]) -> str:
        """Adds a segment if the table's columns stay as they are. Otherwise rewrites the table."""
        assert self._env.progress is not None
        widened, fitted = (rows, rows) if target is None else aligned(target, rows, result["notes"])
        text = _described(result, fitted)
        if target is not None and widened.dtypes == target.dtypes:
            self._env.progress.save([text])
            self._objects.append(name, fitted)
            return text

        def combined() -> Any:  # runs under the name's build lock, so that no concurrent append is lost
            if name not in self._objects.names():
                return rows
            earlier, new = aligned(self._frame(name), rows, [])
            return earlier.union(new)

        self._env.commit(text, {name: combined})
        return text

    @contextmanager
    def _read(self, text: Collection[str]) -> Iterator[tuple[Table, Path]]:
        """Reads the uploaded file. Yields the table and a local working folder."""
        self._env.report(0, f"Reading {self._load.file or 'the file'}")
        fetched = self._driver.call("load_upload")
        folder, path = Path(fetched["folder"]), Path(fetched["path"])
        with path.open("rb") as file, TemporaryFile(dir=folder) as spool:
            if path.parent == folder:
                path.unlink()  # unlink the local copy now, so that its space is freed even if this process is killed
            table = read_table(
                file, self._load.file, self._options, spool, self._report_read,
                limit=self._order["limit"], folder=folder, text_columns=text,
            )  # fmt: skip
            yield table, folder

    def _in_memory(self, file: Path) -> Any:
        reader = getattr(handles.jvm(self._session), "jobserver.SmallRows")
        return DataFrame(reader.read(handles.java_session(self._session), str(file)), self._session)

    def _staged(self) -> Any:
        """Moves the converted file to the checkpoint store, and returns its rows as a DataFrame."""
        url = self._driver.call("load_stage")["url"]
        # Without `select("*")`, the temporary Parquet file would be recorded as the source of the named DataFrame.
        return self._session.read.option("datetimeRebaseMode", "CORRECTED").parquet(url).select("*")

    def _report_read(self, fraction: float, rows: int) -> None:
        self._env.report(fraction * _READ, f"Read {rows:,} rows")

    def _reported(self, table: Table) -> Iterator[Any]:
        done = 0
        for batch in table.batches:
            yield batch
            done += batch.num_rows
            share = _READ + (_CONVERTED - _READ) * done / max(table.rows, 1)
            self._env.report(share, f"Converted {done:,} of {table.rows:,} rows")


def _writer(path: Path, schema: Any) -> Any:
    """Spark reads the file once and whole, so statistics are useless, and dictionaries pay only for strings."""
    strings = [each.name for each in schema if each.type == pa.string()]
    return pq.ParquetWriter(path, schema, store_schema=False, use_dictionary=strings, write_statistics=False)


def _described(result: dict[str, Any], frame: Any) -> str:
    return json.dumps({**result, "schema": [{"name": name, "type": kind} for name, kind in frame.dtypes]})


def _preview(table: Table) -> dict[str, Any]:
    """The schema, and the first rows as text."""

    def spark_type(field: Any) -> str:
        kind = from_arrow_type(field.type, prefer_timestamp_ntz=True)
        return "timestamp" if field.metadata == ZONED else str(kind.simpleString())

    def shown(value: Any) -> str | None:
        is_json = isinstance(value, dict | list | bool)
        return None if value is None else (json.dumps(value, default=str) if is_json else str(value))[:1000]

    rows = islice(
        (row for batch in table.batches for row in batch[:_PREVIEW_ROWS].to_pylist()), _PREVIEW_ROWS
    )
    return {
        "schema": [{"name": each.name, "type": spark_type(each)} for each in table.schema],
        "rows": [list(map(shown, row.values())) for row in rows],
    }
