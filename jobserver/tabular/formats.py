"""Detects the format of one file, and passes its rows to a table of text columns."""

from __future__ import annotations

import io
import re
from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import IO, Any, TextIO

from jobserver.model.jobs.loads import EXTENSIONS, LoadOptions, extension_of
from jobserver.tabular import delimited
from jobserver.tabular.columns import Column
from jobserver.tabular.encodings import encoding_of
from jobserver.tabular.errors import BadRows, EmptyFile, UnreadableFile, quoted
from jobserver.tabular.exports import read_export
from jobserver.tabular.grids import Grid
from jobserver.tabular.inference import TextTable
from jobserver.tabular.json_columns import as_cell
from jobserver.tabular.json_records import read_records
from jobserver.tabular.logs import read_log

_SIGNATURES = {b"PAR1": "parquet", b"PK\x03\x04": "xlsx"}
_UNSUPPORTED = {
    b"\xd0\xcf\x11\xe0": "an xls workbook, or one with a password. Save it as xlsx without a password",
    b"%PDF": "a PDF document. Export the data as CSV or xlsx",
    **dict.fromkeys((b"7z\xbc\xaf", b"Rar!"), "a 7z or RAR archive. Unpack it, or use zip"),
}
_JSON_START = re.compile(r'\s*(?:(?:```|//).*+\s++)*(?:\{\s*["}]|\[\s*[\[{\]])')
_MARKUP_START = re.compile(r"\s*<(?:\?xml|!doctype|html|table)", re.IGNORECASE)


def binary_format(file: IO[bytes], name: str, options: LoadOptions) -> str | None:
    """Returns `parquet` or `xlsx` for such a file, and anything else for text. Rewinds the file. Raises UnreadableFile."""
    file.seek(0)
    signature = file.read(4)
    file.seek(0)
    if signature in _UNSUPPORTED:
        raise UnreadableFile(f"The file is {_UNSUPPORTED[signature]}.")
    return (
        options.format
        or _SIGNATURES.get(signature)
        or ("parquet" if extension_of(name) == ".parquet" else None)
    )


def read_rows(file: IO[bytes], name: str, options: LoadOptions, table: TextTable, notes: list[str]) -> None:
    """Adds the rows of a text file or workbook to the table. Raises UnreadableFile."""
    if binary_format(file, name, options) == "xlsx":
        from jobserver.tabular import (
            worksheets,
        )  # late, because each load has a new process and openpyxl is slow to import

        table.assumes_point = False
        _add_grid(
            table,
            Grid(worksheets.read_rows(file, options, notes), options, notes, table.bad_rows, ragged=True),
        )
        return
    text = io.TextIOWrapper(file, encoding_of(file, options.encoding, notes), newline="")
    try:
        named = EXTENSIONS.get(extension_of(name))
        form = options.format or _text_format(text, named)
        is_detected = (options.format, options.separator, options.quote) == (None,) * 3
        is_detected &= not (options.header or options.footer)
        layout = options.separator, options.quote, options.header, options.footer
        if form in ("json", "jsonl"):
            _read_json(text, options, table, notes, lines=form == "jsonl")
        elif is_detected and read_log(text, options, table, notes):
            return
        elif form == "tsv" or set(layout) != {None} or not read_export(text, table, notes):
            declared = options.format or named
            dialect, rows = delimited.read_rows(text, options, notes, table.bad_rows, declared=declared)
            table.assumes_point &= dialect.separator != ";"
            table.separators.add(dialect.separator)
            _add_grid(table, Grid(rows, options, notes, table.bad_rows, ragged=False))
    finally:
        text.detach()  # the caller closes the file


def _add_grid(table: TextTable, grid: Grid) -> None:
    kind = partial(Column, typed=grid.ragged)
    table.add_columns(grid.names, kind)
    table.add_rows(grid.rows(), kind)


def _text_format(text: TextIO, named: str | None) -> str:
    start = text.read(4096)
    text.seek(0)
    if _MARKUP_START.match(start):
        raise UnreadableFile("The file is HTML or XML. Export the data as CSV, JSON or xlsx.")
    if named in ("json", "jsonl"):
        return named
    return "json" if _JSON_START.match(start) else named or "csv"


def _read_json(
    text: TextIO, options: LoadOptions, table: TextTable, notes: list[str], *, lines: bool
) -> None:
    records, declared = read_records(text, options.sheet, notes, table.bad_rows, lines=lines)
    first = next(records, None)
    if first is None and not declared:
        raise EmptyFile("The file has no records.")
    records = chain([first] if first else [], records)
    if first is None or isinstance(first[1], dict):
        table.add_records(_all_of(dict, records, table.bad_rows), declared, notes)
    elif isinstance(first[1], list):
        rows = (
            (line, [as_cell(cell) or "" for cell in row])
            for line, row in _all_of(list, records, table.bad_rows)
        )
        _add_grid(
            table,
            Grid(rows, replace(options, footer=options.footer or 0), notes, table.bad_rows, ragged=True),
        )
    else:
        table.add_records(((line, {"value": value}) for line, value in records), {}, notes)


def _all_of(kind: type, records: Iterable[tuple[int, Any]], bad_rows: BadRows) -> Iterator[tuple[int, Any]]:
    for line, record in records:
        if isinstance(record, kind):
            yield line, record
        else:
            expected = "an object" if kind is dict else "an array"
            bad_rows.add(f"Line {line} has {quoted(as_cell(record) or 'null')} instead of {expected}.")
