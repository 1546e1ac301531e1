"""Finds the table in the rows of a text file or worksheet: its header, its data rows, and the titles and footers around it."""

from __future__ import annotations

import re
from collections import Counter, deque
from collections.abc import Iterable, Iterator
from itertools import chain, islice

from jobserver.job_process.tabular.errors import UnreadableFile, quoted
from jobserver.model.loads import LoadOptions

Row = tuple[int, list[str]]
"""The line number on which a row starts, and its cells."""

_HEAD = 100
"""The number of rows in which the header is searched."""
_LONGEST_FOOTER = 10
_VALUE = re.compile(r"[-+−(]?[$€£]?\d[\d\s.,:/'TZ+-]*[)%$€£]?|true|false", re.IGNORECASE)
_PERIOD = re.compile(r"(?:19|20)\d\d(?:[-/]\d\d?){0,2}|\d\d?[./]\d\d?[./]\d{2,4}")
_TOTAL = re.compile(r"(?:grand )?totals?:?|sum:?|summe:?|gesamt(?:summe)?:?|totale?:?", re.IGNORECASE)


class Grid:
    """A table in a sequence of rows. `ragged`: rows may be longer than the header, as they are in worksheets."""

    def __init__(self, rows: Iterator[Row], options: LoadOptions, notes: list[str], *, ragged: bool) -> None:
        self._notes, self._footer, self._ragged = notes, options.footer, ragged
        head = list(islice(rows, _HEAD + (options.header or 0)))
        while not any(_filled(cells) for _, cells in head):
            if not (head := list(islice(rows, _HEAD))):
                raise UnreadableFile("The file is empty.")
        start, has_header = (
            _chosen_start(head, options.header) if options.header is not None else _start(head)
        )
        self._note_skipped([row for row in head[:start] if _filled(row[1])], "above the header", "header")
        self._header = head[start][1] if has_header else None
        width = max(len(cells) for _, cells in head[start:])
        self.names = [cell.strip() for cell in self._header] if self._header else [""] * width
        """The cells of the header. They may be empty or repeated."""
        if not has_header and options.header is None:
            notes.append(
                f"Line {head[start][0]} looks like data, so the columns are numbered. "
                f"If it holds the column names, set the option 'header' to {head[start][0]}."
            )
        self._rest = chain(head[start + has_header :], rows)

    def rows(self) -> Iterator[Row]:
        """The data rows, none shorter than the header. Raises UnreadableFile."""
        width, short, first_short = len(self.names), 0, 0
        for line, cells in self._without_footer(self._data()):
            if len(cells) < width:
                short, first_short = short + 1, first_short or line
                cells += [""] * (width - len(cells))
            elif len(cells) > width and not self._ragged:
                cells = self._trimmed(line, cells)
            yield line, cells
        if short and not self._ragged:
            self._notes.append(
                f"Rows with fewer cells than the header were filled with nulls ({short:,}, the first on line {first_short})."
            )

    def _trimmed(self, line: int, cells: list[str]) -> list[str]:
        width = len(self.names)
        if _filled(cells[width:]):
            raise UnreadableFile(
                f"Line {line} has {len(cells)} cells, but the table has {width} columns. Put quotes around values that "
                "contain the separator, or set the option 'separator' or 'header'."
            )
        return cells[:width]

    def _data(self) -> Iterator[tuple[Row, bool]]:
        """The rows that are not empty, comments or copies of the header, and whether each follows an empty row."""
        skipped: Counter[str] = Counter()
        first: dict[str, Row] = {}
        after_gap, is_table = False, len(self.names) > 1
        for row in self._rest:
            cells = row[1]
            if not (cells and cells[0].strip()) and not _filled(cells):
                after_gap = True
            elif is_table and (cells == self._header or (cells[0][:2] == "# " and len(cells) == 1)):
                what = "Repeated headers" if cells == self._header else "Comments"
                skipped[what] += 1
                first.setdefault(what, row)
            else:
                yield row, after_gap
                after_gap = False
        for what, count in skipped.items():
            self._notes.append(f"{what} were skipped ({count:,}, the first on line {first[what][0]}).")

    def _without_footer(self, rows: Iterable[tuple[Row, bool]]) -> Iterator[Row]:
        last: deque[tuple[Row, bool]] = deque()
        held = max(self._footer or 0, _LONGEST_FOOTER)
        for each in rows:
            last.append(each)
            if len(last) > held:
                yield last.popleft()[0]
        tail = [row for row, _ in last]
        footer = _footer_length(list(last), _filled(self.names)) if self._footer is None else self._footer
        end = max(len(tail) - footer, 0)
        yield from tail[:end]
        self._note_skipped(tail[end:], "below the data", "footer")

    def _note_skipped(self, rows: list[Row], where: str, option: str) -> None:
        if rows:
            shown = [f"line {line} ({quoted(' '.join(filter(None, cells)))})" for line, cells in rows[:5]]
            more = f" and {len(rows) - 5} more" if len(rows) > 5 else ""
            self._notes.append(
                f"Skipped {', '.join(shown)}{more} {where}. The option '{option}' overrides this."
            )


def _filled(cells: list[str]) -> int:
    return sum(1 for cell in cells if cell.strip())


def _values(cells: list[str]) -> list[str]:
    """The cells that look like numbers, dates or booleans."""
    return [cell.strip() for cell in cells if _VALUE.fullmatch(cell.strip())]


def _chosen_start(head: list[Row], header: int) -> tuple[int, bool]:
    for at, (line, cells) in enumerate(head):
        if header in (0, line) and _filled(cells):
            return at, header > 0
    raise UnreadableFile(
        f"The option 'header' is {header}, but no row with column names starts on that line."
    )


def _start(head: list[Row]) -> tuple[int, bool]:
    """The index of the table's first row, and whether that row is a header."""
    rows = [(at, cells) for at, (_, cells) in enumerate(head) if _filled(cells)]
    rows = rows[_block_start(rows) :]
    widths = sorted(_filled(cells) for _, cells in rows)
    usual = widths[len(widths) * 3 // 4]
    while len(rows) > 1 and _is_title([cells for _, cells in rows[:4]], usual):
        del rows[0]
    return rows[0][0], _is_header(rows[0][1], [cells for _, cells in rows[1:]])


def _block_start(rows: list[tuple[int, list[str]]]) -> int:
    """The first row after an empty row that has only labels and is wider than everything above it; otherwise 0."""
    for index in range(1, len(rows)):
        (at, cells), above = rows[index], [each for _, each in rows[:index]]
        if at == rows[index - 1][0] + 1 or _values(cells) or cells == above[0]:
            continue
        widest = max(map(_filled, above))
        # Lines such as `Exported:,2026-01-31` are as wide as a table with two columns.
        labelled = all(each[0].rstrip().endswith(":") or _filled(each) == 1 for each in above)
        if _filled(cells) > widest or (labelled and _filled(cells) == widest > 1):
            return index
    return 0


def _is_title(rows: list[list[str]], usual: int) -> bool:
    """Whether the first of these rows is a title, a comment or a row of group headings. `usual`: the table's width."""
    first, second, *below = rows
    if first[0].startswith("# ") and _filled(first) != usual:
        return True
    if _filled(first) == 1 and usual > 1:
        return (
            bool(first[0].strip()) or usual > 2 or not _values(second)
        )  # `,amount` is the header of an indexed column
    if _filled(first) >= _filled(second):
        return False
    if _values(second):
        return _filled(first) <= usual / 2 and len(first) < len(second)
    is_sparse = _filled(first) <= usual / 2 or first[0].rstrip().endswith(":")
    return is_sparse or len(first) < len(second) or (bool(below) and all(map(_values, below)))


def _is_header(cells: list[str], below: list[list[str]]) -> bool:
    values = _values(cells)
    if not values or (len(set(values)) == len(values) > 1 and all(map(_PERIOD.fullmatch, values))):
        return True
    # A label above a column of values shows that the row is a header, even if other names are numbers.
    for at, cell in enumerate(cells):
        column = [row[at] for row in below if at < len(row) and row[at].strip()]
        if len(cell.strip()) > 4 and not _values([cell]) and column and len(_values(column)) == len(column):
            return True
    return False


def _footer_length(tail: list[tuple[Row, bool]], width: int) -> int:
    """How many of the last rows are not data: remarks after an empty row, and a row of totals."""
    end = len(tail)
    for at in range(len(tail) - 1, 0, -1):
        (_, cells), after_gap = tail[at]
        if width < 2 or _filled(cells) > 1 or _values(cells):
            break
        if after_gap or (len(cells) == 1 and width > 2 and " " in cells[0].strip()):
            end = at
    if end > 1 and width > 1:
        label, *others = [cell.strip() for cell in tail[end - 1][0][1] if cell.strip()]
        if _TOTAL.fullmatch(label) and len(_values(others)) == len(others):
            end -= 1
    return len(tail) - end
