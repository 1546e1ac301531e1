"""Reads the cells of an xlsx worksheet as text, formatted so that type inference loses no information."""

from __future__ import annotations

import datetime as dt
import re
import warnings
import zipfile
import zlib
from collections.abc import Iterable, Iterator
from functools import partial
from itertools import islice, repeat
from typing import IO, Any

import openpyxl
from openpyxl.utils import range_boundaries

from jobserver.model.jobs.loads import LoadOptions
from jobserver.tabular.errors import UnreadableFile, listed, quoted
from jobserver.tabular.layout import Repeated, Row, Spanned
from jobserver.tabular.numbers import Number

_DAMAGED = (zipfile.BadZipFile, zlib.error, KeyError, SyntaxError, ValueError, TypeError, EOFError, OSError)
"""What openpyxl raises for a malformed workbook. SyntaxError is the base class of XML errors."""
_FORMULA = re.compile(rb"<(?:\w+:)?f[ >]")
_MERGED = re.compile(rb"<(?:\w+:)?mergeCell ref=.([A-Z]+\d+:[A-Z]+\d+)[\"']")
_ESCAPE = re.compile(r"_x((?![Dd][89A-Fa-f])[0-9A-Fa-f]{4})_")
"""A character that XML cannot hold, as Office Open XML escapes it."""
_LITERAL = re.compile(rb"_x005F(_x[0-9A-Fa-f]{4}_)")
"""Text that only looks like an escape. openpyxl removes the `_x005F` that protects it in shared strings."""
_ZEROS = re.compile(r"0[0\\ -]*0")
"""A number format that pads with zeros, such as that of postal codes."""


def read_rows(file: IO[bytes], options: LoadOptions, notes: list[str]) -> Iterator[Row]:
    """The rows of the worksheet that holds the table. Raises UnreadableFile."""
    try:
        sheet = _chosen_sheet(_workbook(file, results=True), options.sheet, notes)
        part = sheet._worksheet_path  # openpyxl's streaming reader does not offer merged cells
        has_formulas = next(_matches(file, part, _FORMULA), None) is not None
        formulas = _rows(_workbook(file, results=False)[sheet.title]) if has_formulas else repeat(())
        literal = set(_matches(file, "xl/sharedStrings.xml", _LITERAL))
        merged = _MergedCells(_matches(file, part, _MERGED))
        for line, (cells, sources) in enumerate(zip(_rows(sheet), formulas, strict=False), 1):
            _check_results(cells, sources)
            texts = [_unescaped(text, literal) if "_x" in text else text for text in map(_text, cells)]
            yield line, merged.fill(line, texts)
        if merged.repeated:
            notes.append(
                f"The value of merged cells ({listed(list(merged.repeated), 3)}) was repeated in each of their rows, "
                "so a sum would count a merged number several times."
            )
        if merged.spanning:
            notes.append(
                f"The value of merged cells ({listed(merged.spanning, 3)}) is only in their first column."
            )
    except _DAMAGED as error:
        raise UnreadableFile(f"The file is not a valid xlsx workbook: {error}") from error


class _MergedCells:
    """The merged ranges of a worksheet, such as `A2:A4`.

    `repeated` collects those whose value `fill` has repeated, and `spanning` those that span columns below the first number.
    """

    def __init__(self, ranges: Iterable[str]) -> None:
        self._starting: dict[int, dict[str, tuple[int, int, int]]] = {}
        for name in ranges:
            left, top, right, bottom = range_boundaries(name)
            self._starting.setdefault(top, {})[name] = left - 1, right, bottom
        self._open: dict[str, tuple[int, int, str]] = {}
        self.repeated: dict[str, None] = {}
        self.spanning: list[str] = []
        self._has_data = False

    def fill(self, line: int, cells: list[str]) -> list[str]:
        """Repeats merged values downward in rows that have other values, and marks the cells that a value spans sideways."""
        self._open = {name: each for name, each in self._open.items() if each[1] >= line}
        for name, (left, _, value) in self._open.items() if any(cells) else ():
            cells += [""] * (left + 1 - len(cells))
            cells[left], self.repeated[name] = Repeated(value) if type(value) is str else value, None
        self._has_data = self._has_data or (line > 1 and Number in map(type, cells))
        for name, (left, right, bottom) in self._starting.pop(line, {}).items():
            if left < len(cells) and cells[left]:
                cells[left + 1 : right] = [Spanned()] * (right - left - 1)
                self._open[name] = left, bottom, cells[left]
                if self._has_data and right > left + 1:
                    self.spanning.append(name)
        return cells


def _unescaped(text: str, literal: set[str]) -> str:
    return _ESCAPE.sub(lambda found: found[0] if found[0] in literal else chr(int(found[1], 16)), text)


def _workbook(file: IO[bytes], *, results: bool) -> Any:
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # warnings about styles and extensions do not affect values
        return openpyxl.load_workbook(file, read_only=True, data_only=results, keep_links=False)


def _rows(sheet: Any) -> Iterator[Any]:
    sheet.reset_dimensions()  # some programs declare too small a range, and the rows outside it would be lost
    rows: Iterable[Any] = sheet.iter_rows()
    return iter(rows)


def _chosen_sheet(workbook: Any, wanted: str | None, notes: list[str]) -> Any:
    sheets = workbook.worksheets
    if wanted is not None:
        for sheet in sheets:
            if sheet.title.casefold() == wanted.casefold():
                return sheet
        raise UnreadableFile(f"The workbook has no sheet {quoted(wanted)}. Its sheets are {_titles(sheets)}.")
    widths = {sheet: _row_widths(sheet) for sheet in sheets}
    used = [sheet for sheet in sheets if widths[sheet]]
    visible = [sheet for sheet in used if sheet.sheet_state == "visible"] or used
    tables = [sheet for sheet in visible if sum(width > 1 for width in widths[sheet]) > 1] or visible
    if not tables:
        raise UnreadableFile("The workbook is empty.")
    if len(tables) > 1:
        raise UnreadableFile(
            f"The workbook has several tables. Set the option 'sheet' to one of {_titles(tables)}."
        )
    if others := [sheet for sheet in used if sheet is not tables[0]]:
        notes.append(f"Loaded the sheet {quoted(tables[0].title)}, but not {_titles(others)}.")
    return tables[0]


def _row_widths(sheet: Any) -> list[int]:
    """The number of values in each of the first 50 non-empty rows."""
    widths = (sum(cell.value is not None for cell in row) for row in _rows(sheet))
    return list(islice(filter(None, widths), 50))


def _titles(sheets: list[Any]) -> str:
    return ", ".join(quoted(sheet.title) for sheet in sheets)


def _matches(file: IO[bytes], name: str, pattern: re.Pattern[bytes]) -> Iterator[str]:
    """Searches the XML of one part of the workbook, and yields the last group of each match. A match may be repeated."""
    with zipfile.ZipFile(file) as archive:
        if name in archive.namelist():
            with archive.open(name) as part:
                before = b""
                for block in iter(partial(part.read, 2**20), b""):
                    yield from map(bytes.decode, pattern.findall(before + block))
                    before = block[-60:]


def _check_results(cells: Any, sources: Any) -> None:
    for cell, source in zip(cells, sources, strict=False):
        if source.data_type == "f" and cell.value is None and cell.data_type != "str":
            raise UnreadableFile(
                f"Cell {source.coordinate} has a formula without a saved result. "
                "Open the workbook in a spreadsheet program and save it again."
            )


def _text(cell: Any) -> str:
    value = cell.value
    if value is None or isinstance(value, str):
        return value or ""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, dt.datetime):
        has_time = value.time() != dt.time() or "h" in cell.number_format.lower()
        return value.isoformat(" ") if has_time else value.date().isoformat()
    if isinstance(value, dt.timedelta):
        minutes, seconds = divmod(abs(value).total_seconds(), 60)
        return f"{'-' * (value.days < 0)}{minutes // 60:02.0f}:{minutes % 60:02.0f}:{seconds:02g}"
    if isinstance(value, int) or (isinstance(value, float) and value.is_integer() and abs(value) < 1e21):
        shown = _padded(int(value), cell.number_format)
        return Number(shown) if shown == str(int(value)) else shown
    return Number(value) if isinstance(value, float) else str(value)


def _padded(number: int, number_format: str) -> str:
    number_format = re.sub(r"^\[[^]]*\]|;.*", "", number_format)  # use only the format's first section
    pattern = number_format.replace("\\", "")
    if number < 0 or not _ZEROS.fullmatch(number_format) or len(str(number)) > pattern.count("0"):
        return str(number)
    digits = iter(str(number).zfill(pattern.count("0")))
    return "".join(next(digits) if character == "0" else character for character in pattern)
