"""Streams the data rows of a text file or worksheet, without the titles, comments and footers around them."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterable, Iterator
from itertools import chain, islice

from jobserver.job_process.tabular.errors import UnreadableFile, quoted
from jobserver.job_process.tabular.layout import (
    Row,
    chosen_start,
    detected_start,
    filled,
    footer_length,
    holds_units,
)
from jobserver.model.loads import LoadOptions

_HEAD = 100
"""The number of rows in which the header is searched."""
_LONGEST_FOOTER = 10


class Grid:
    """A table in a sequence of rows. `ragged`: rows may be longer than the header, as they are in worksheets."""

    def __init__(self, rows: Iterator[Row], options: LoadOptions, notes: list[str], *, ragged: bool) -> None:
        self._notes, self._footer, self.ragged = notes, options.footer, ragged
        head = list(islice(rows, _HEAD + (options.header or 0)))
        while not any(filled(cells) for _, cells in head):
            if not (head := list(islice(rows, _HEAD))):
                raise UnreadableFile("The file is empty.")
        start, has_header = (
            chosen_start(head, options.header) if options.header is not None else detected_start(head)
        )
        self._note_skipped([row for row in head[:start] if filled(row[1])], "above the header", "header")
        self._header = head[start][1] if has_header else None
        width = max(len(cells) for _, cells in head[start:])
        self.names = [cell.strip() for cell in self._header] if self._header else [""] * width
        """The cells of the header. They may be empty or repeated."""
        if not has_header and options.header is None:
            notes.append(
                f"Line {head[start][0]} looks like data, so the columns are numbered. "
                f"If it holds the column names, set the option 'header' to {head[start][0]}."
            )
        data = head[start + has_header :]
        if (
            has_header
            and options.header is None
            and data
            and holds_units(data[0][1], [cells for _, cells in data[1:]])
        ):
            self._note_skipped([data.pop(0)], "as a row of units", "header")
        self._rest = chain(data, rows)

    def rows(self) -> Iterator[Row]:
        """The data rows, none shorter than the header. Raises UnreadableFile."""
        width, short, first_short = len(self.names), 0, 0
        for line, cells in self._without_footer(self._data()):
            if len(cells) < width:
                short, first_short = short + 1, first_short or line
                cells += [""] * (width - len(cells))
            elif len(cells) > width and not self.ragged:
                cells = self._trimmed(line, cells)
            yield line, cells
        if short and not self.ragged:
            self._notes.append(
                f"Rows with fewer cells than the header were filled with nulls ({short:,}, the first on line {first_short})."
            )

    def _trimmed(self, line: int, cells: list[str]) -> list[str]:
        width = len(self.names)
        if filled(cells[width:]):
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
            if not (cells and cells[0].strip()) and not filled(cells):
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
        footer = footer_length(list(last), filled(self.names)) if self._footer is None else self._footer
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
