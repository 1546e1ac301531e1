"""Splits delimited text (CSV, TSV) into rows of cells, and detects its separator and quoting."""

from __future__ import annotations

import csv
import io
import math
import re
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import chain, islice
from typing import Any, TextIO

from jobserver.model.jobs.loads import LoadOptions
from jobserver.tabular.blocks import Block, parse_block
from jobserver.tabular.errors import BadRows, UnreadableFile
from jobserver.tabular.layout import HEAD_ROWS, Row, comment_lines, may_be_comment
from jobserver.tabular.spaces import Spacing, aligned, is_inside_values, spaced

_SEPARATORS = "\t;|,"
"""Candidate separators, in order of preference for ties. The comma is last because it also occurs in numbers and prose."""
_RARE_SEPARATORS = "\x01\x1f~^¦§"
"""Separators that are detected only if they split every row alike. Hive writes the first."""
_SAMPLE_LINES = 200
_LONGEST_PREAMBLE = 10_000
_BLOCK, _BLOCK_PER_COLUMN, _LARGEST_BLOCK = 2**21, 2**12, 2**24
_SNIFFED = 2**14
"""The sample size for the dialect sniffer, in characters. Sniffing gets slower with more characters and more distinct ones."""
_LONGEST_LINE = 2**26
_NO_SEPARATOR = "\uffff"
"""The delimiter for files with a single column. Unicode guarantees that this code point is not a character."""
_ESCAPE = re.compile(r"\\.?")
_HINT = re.compile(r'"?sep=(.)"?[,;\t]*\s*')
"""An optional first line that specifies the separator for Excel."""


@dataclass(frozen=True, slots=True)
class Dialect:
    """How cells are separated and quoted. An empty string means that there is no such character."""

    separator: str
    quote: str = '"'
    escape: str = ""
    is_padded: bool = False

    def reader(self, lines: Iterable[str], *, strict: bool = True) -> Any:
        """A `csv.reader` for this dialect. A backslash escapes only a quote or another backslash."""
        if self.escape:
            kept = ("\\\\", f"\\{self.quote}")
            lines = (
                _ESCAPE.sub(lambda found: "\\" * (found[0] not in kept) + found[0], line) for line in lines
            )
        return csv.reader(
            lines,
            delimiter=self.separator or _NO_SEPARATOR,
            quotechar=self.quote or None,
            quoting=csv.QUOTE_MINIMAL if self.quote else csv.QUOTE_NONE,
            escapechar=self.escape or None,
            skipinitialspace=False,
            strict=strict,
        )

    def cells(self, line: str) -> list[str]:
        """The cells of one line, even if its quotes do not balance."""
        return list(next(self.reader([line], strict=False), []))


def read_rows(
    text: TextIO, options: LoadOptions, notes: list[str], bad_rows: BadRows, *, declared: str | None
) -> tuple[Dialect, Iterator[Row | Block]]:
    """Returns the dialect and the rows. Open the file with `newline=""`. `declared` is the format that its name states."""
    csv.field_size_limit(_LONGEST_LINE)
    lines = text_lines(text)
    head = list(islice(lines, _SAMPLE_LINES + (options.header or 0)))
    separator = options.separator
    if head and (hint := _HINT.fullmatch(head[0])):
        head[0], separator = "\n", hint[1] if separator is None else separator
    skipped = 0 if options.header else _comments(head, lines, replace(options, separator=separator), declared)
    if skipped:
        where = f"lines 1 to {skipped}" if skipped > 1 else "line 1"
        notes.append(f"Skipped the comments on {where}. The option 'header' overrides this.")
        del head[:skipped]
    sample = head[max((options.header or 1) - 1, 0) :][:_SAMPLE_LINES]
    dialect = _dialect(sample, separator, options.quote, tabs=declared == "tsv")
    if spacing := _spacing(sample, dialect.separator, replace(options, separator=separator), declared):
        notes.append(f"The columns are {spacing.kind} spaces. The option 'separator' overrides this.")
        return Dialect(" "), spacing.rows(chain(head, lines), skipped + 1, options.header, notes)
    if not dialect.separator and separator is None and _may_have_columns(sample):
        notes.append("The file was read as one column. If it has several, set the option 'separator'.")
    is_padded = _is_padded(sample, dialect)
    if not is_padded:
        dialect = _with_escape(text, dialect)
        if dialect.separator == "\t" and options.quote is None:
            dialect = _tab_dialect(text, dialect, notes)
        text.seek(0)
        lines = text_lines(text)
        deque(islice(lines, skipped + len(head)), maxlen=0)
    if dialect.escape:
        notes.append(
            f"\\{dialect.quote} was read as {dialect.quote} and \\\\ as \\. Other backslashes were kept."
        )
    if is_padded:
        dialect = replace(dialect, is_padded=True)
        return dialect, _rows(_unpadded(chain(head, lines), dialect), skipped + 1, dialect, bad_rows)
    return dialect, _rows(lines, skipped + 1, dialect, bad_rows, head, text)


def _comments(head: list[str], lines: Iterator[str], options: LoadOptions, declared: str | None) -> int:
    """The number of comment lines above the table. Extends `head` from `lines`, so that it still has a sample below them."""
    marked = 0
    while marked < min(len(head), _LONGEST_PREAMBLE) and may_be_comment(head[marked]):
        marked += 1
        head += islice(lines, 1)
    above, body = head[:marked], head[marked:]
    if not body or not "".join(above).strip():
        return 0
    given = options.separator
    separators = _best_separators(body, tabs=declared == "tsv") if given is None else [given]
    if spacing := _spacing(body, separators[0], options, declared):
        return spacing.comments(above, body)
    dialects = map(Dialect, filter(None, separators))
    return min((comment_lines(above, body, each.cells, each.separator) for each in dialects), default=0)


def _spacing(sample: list[str], detected: str, options: LoadOptions, declared: str | None) -> Spacing | None:
    """How spaces separate the columns, if they do. `detected` is the best other separator."""
    if options.separator is not None:
        return aligned(sample) if options.separator == " " else None
    if detected and not is_inside_values(detected, sample):
        return None
    return aligned(sample) or (
        spaced(sample, is_csv=bool(declared)) if options.quote in (None, '"') else None
    )


def _with_escape(text: TextIO, dialect: Dialect) -> Dialect:
    """Decides whether a backslash escapes quotes. Reads the whole file, because the first escaped quote can be on any line."""
    if dialect.escape or not dialect.quote or not _contains(text, f"\\{dialect.quote}"):
        return dialect
    escaped = replace(dialect, escape="\\")
    return escaped if _widest_row(text, escaped) < _widest_row(text, dialect) else dialect


def _contains(text: TextIO, pair: str) -> bool:
    text.seek(0)
    last = ""
    while piece := text.read(2**20):
        if pair in last + piece:
            return True
        last = piece[-1]
    return False


def _widest_row(text: TextIO, dialect: Dialect) -> float:
    """The highest number of cells in a row; infinite if the quotes do not balance."""
    text.seek(0)
    try:
        return max(map(len, dialect.reader(text_lines(text))), default=0)
    except csv.Error:
        return math.inf


def _tab_dialect(text: TextIO, dialect: Dialect, notes: list[str]) -> Dialect:
    """Reads the whole TSV file to decide whether its cells are quoted. Many programs write TSV without any quoting."""
    if not _contains(text, dialect.quote):
        return dialect
    text.seek(0)
    reader, start, merged = dialect.reader(text_lines(text)), 1, 0
    try:
        for cells in reader:
            if reader.line_num > start and not merged and any("\t" in cell for cell in cells):
                tabs = {line.count("\t") for line in "\t".join(cells).splitlines()}
                merged = start if len(tabs) == 1 else 0
            start = reader.line_num + 1
    except csv.Error:
        notes.append(
            f"Quotes were read as ordinary characters because of line {start}. The option 'quote' overrides this."
        )
        return Dialect("\t", quote="")
    if merged:
        raise UnreadableFile(
            f"Line {merged} is ambiguous: its quote may start a cell with several lines, or be an ordinary character. "
            f"Set the option 'quote' to {dialect.quote} or none."
        )
    return dialect


def text_lines(text: TextIO) -> Iterator[str]:
    while line := text.readline(_LONGEST_LINE):
        if len(line) == _LONGEST_LINE:
            raise UnreadableFile(f"The file has a line of more than {_LONGEST_LINE:,} characters.")
        if line != "\x1a":  # the end-of-file mark of DOS programs
            yield line.removeprefix("\ufeff")  # concatenated files have several byte order marks


def read_block(text: TextIO, quote: str, width: int) -> str:
    """Reads whole lines, and tries to end outside quotes. Wide rows get larger blocks, because each column has a fixed cost."""
    lines = text_lines(text)
    parts = [text.read(max(_BLOCK, min(width * _BLOCK_PER_COLUMN, _LARGEST_BLOCK))), next(lines, "")]
    quotes = sum(part.count(quote) for part in parts) if quote else 0
    while quotes % 2 and len(parts) < 1000 and (line := next(lines, "")):
        parts.append(line)
        quotes += line.count(quote)
    return "".join(parts)


def _rows(
    lines: Iterator[str],
    start: int,
    dialect: Dialect,
    bad_rows: BadRows,
    head: Iterable[str] = (),
    text: TextIO | None = None,
) -> Iterator[Row | Block]:
    """Parses `head`, from line `start`, and then `lines`. If these come from `text`, well-formed parts are parsed as blocks."""
    pending, in_row = deque(head), list[str]()
    widths, counted, sampled = Counter[int](), 0, start - 1 + len(pending)
    is_fast = dialect.separator != "" and (dialect.separator + dialect.quote).isascii() and not dialect.escape

    def source() -> Iterator[str]:
        while line := pending.popleft() if pending else next(lines, ""):
            in_row.append(line)
            yield line

    while True:
        try:
            for cells in dialect.reader(source()):
                yield start, cells
                start += len(in_row)
                in_row.clear()
                if counted < HEAD_ROWS or start < sampled:
                    widths[len(cells)] += bool(cells)
                    counted += bool(cells)
                elif text is not None and is_fast and not pending:
                    width = widths.most_common(1)[0][0]
                    while not pending and (part := read_block(text, dialect.quote, width)):
                        if block := parse_block(part, start, dialect.separator, dialect.quote, width):
                            yield block
                            start += part.count("\n")
                        else:
                            pending += text_lines(io.StringIO(part, newline=""))
            return
        except csv.Error as error:
            bad_rows.add(
                f"The row that starts on line {start} has an unbalanced quote ({error}).",
                "Correct the row, or set the option 'quote' to none if quotes are ordinary characters in this file.",
            )
            pending.extendleft(reversed(in_row[1:]))  # the quote may have swallowed good rows
            in_row.clear()
            start += 1


def _dialect(sample: list[str], separator: str | None, quote: str | None, *, tabs: bool) -> Dialect:
    candidates = _best_separators(sample, tabs=tabs) if separator is None else [separator]
    text = "".join(sample)[:_SNIFFED].replace("\0", "")  # the sniffer rejects NUL
    sniffed = None
    if len(candidates) > 1 or (candidates != [""] and re.search(r"""\\"|'""", text)):
        # Late, because each load has a new process and the sniffer is slow to import.
        from clevercsv import Detector
        from clevercsv.exceptions import Error as SnifferError

        with suppress(SnifferError):  # for example, a cell exceeds the sniffer's length limit
            sniffed = Detector().detect(text.rpartition("\n")[0] or text, delimiters=candidates)
    dialect = Dialect(sniffed.delimiter if sniffed and sniffed.delimiter in candidates else candidates[0])
    if quote is not None:
        dialect = replace(dialect, quote=quote)
    elif sniffed and sniffed.quotechar == "'" and _has_single_quotes(text, dialect.separator):
        dialect = replace(dialect, quote="'")
    if _parses(sample, dialect) or _is_padded(sample, dialect):
        return dialect
    if f"\\{dialect.quote}" in text and _parses(sample, escaped := replace(dialect, escape="\\")):
        return escaped
    return dialect


def _best_separators(sample: list[str], *, tabs: bool) -> list[str]:
    """Returns the separators that give the most consistent number of cells per row, or `[""]` if the file has one column."""
    if tabs and any("\t" in line for line in sample):
        return ["\t"]
    fits = {separator: _fit(sample, separator) for separator in _SEPARATORS}
    best = max(fits.values())
    for rare in (each for each in _RARE_SEPARATORS if sum(each in line for line in sample) > 1):
        widths = {len(row) for row in Dialect(rare).reader(sample, strict=False) if row}
        if len(widths) == 1 and widths != {1} and (best < 1 or not rare.isprintable()):
            return [rare]
    return [separator for separator, fit in fits.items() if fit == best] if best else [""]


def _may_have_columns(sample: list[str]) -> bool:
    """Whether the lines of a file that was read as one column have a character in common that might separate columns."""
    lines = [line.strip() for line in sample if line.strip("+-=| \t\r\n")]  # without horizontal lines
    counts = Counter(mark for line in lines for mark in set(re.findall(r"[^\w\"'.]", line)))
    return len(lines) > 1 and any(
        count >= len(lines) * 0.8 and (mark in lines[0] or mark not in "-/:@,+$%() ")
        for mark, count in counts.items()
    )


def _fit(sample: list[str], separator: str) -> float:
    """The fraction of rows that have the most common number of cells, or 0 if this separator does not produce a table."""
    rows = [row for row in Dialect(separator).reader(sample, strict=False) if "".join(row).strip()]
    split = [row for row in rows if len(row) > 1]
    if not split:
        return 0
    # Treat lines such as `amount`, `1,5` and `2,25` as one column of numbers with decimal commas.
    if (
        separator == ","
        and len(rows[0]) == 1
        and all(re.fullmatch(r"[-+\d.,]+", ",".join(row)) for row in split)
    ):
        return 0
    usual = Counter(map(len, split)).most_common(1)[0][1]
    below_title = len(rows) - rows.index(split[0])
    if len(rows[0]) == 1 and (len(split) < 2 or len(split) <= below_title / 2):
        return 0
    return usual / len(rows)


def _has_single_quotes(text: str, separator: str) -> bool:
    """Whether apostrophes are used to quote cells, and do not merely occur in the text."""
    edge = re.escape(separator)
    opened = re.findall(rf"(?:^|{edge})'", text, re.MULTILINE)
    enclosed = re.findall(rf"(?:^|(?<={edge}))'(?:[^']|'')*'(?={edge}|\r?$)", text, re.MULTILINE)
    return len(enclosed) > max(len(opened) * 0.9, 0) and not re.search(rf'(?:^|{edge})"', text, re.MULTILINE)


def _parses(sample: list[str], dialect: Dialect) -> bool:
    try:
        for _ in dialect.reader(sample):
            pass
    except csv.Error as error:
        # Accept an unclosed quote at the end, because the sample may end inside a cell.
        return len(sample) >= _SAMPLE_LINES and "end of data" in str(error)
    return True


def _is_padded(sample: list[str], dialect: Dialect) -> bool:
    """Whether there are spaces between quoted cells and their separators, as in `1, "a, b" , 2`."""
    if dialect.separator in ("", " ") or dialect.quote != '"':
        return False
    unpadded = list(_unpadded(sample, dialect))
    return unpadded != sample and _parses(unpadded, dialect)


def _unpadded(lines: Iterable[str], dialect: Dialect) -> Iterator[str]:
    """Removes the spaces around quoted cells. A cell that spans several lines is read up to its closing quote first."""
    edge = re.escape(dialect.separator)
    cell = re.compile(rf'(?:^|(?<={edge})) *("(?:[^"]|"")*+") *(?={edge}|\r?$)')
    pending = ""
    for line in lines:
        pending += line
        if pending.count('"') % 2 == 0 or len(pending) > _SNIFFED:
            yield from io.StringIO(cell.sub(r"\1", pending), newline="")
            pending = ""
    yield from io.StringIO(pending, newline="")
