"""Recognizes the header, titles and footers of a table from its first and last rows. Pure."""

from __future__ import annotations

import re
from collections.abc import Callable
from itertools import accumulate, takewhile, zip_longest

from jobserver.tabular.dates import is_date
from jobserver.tabular.errors import UnreadableFile
from jobserver.tabular.lookalikes import PLACEHOLDERS
from jobserver.tabular.numbers import spelling

Row = tuple[int, list[str]]
"""The line number on which a row starts, and its cells."""
HEAD_ROWS = 100
"""How many leading rows are searched for the header."""

VALUE = re.compile(r"[-+−(]?[$€£]?\d[\d\s.,:/'TZ+-]*(?:e[-+]\d+)?[)%$€£]?|true|false", re.IGNORECASE)
_DIGIT = re.compile("[1-9]")
_PERIOD = re.compile(r"(?:19|20)\d\d(?:[-/]\d\d?){0,2}|\d\d?[./]\d\d?[./]\d{2,4}")
_UNIT = re.compile(r"\D{1,12}[23]?|[\[(].*[\])]")
_IDENTIFIER = re.compile(
    r"\w@\w+\.\w|://|\d:\d\d:\d\d|\b[\da-f]{8}-[\da-f]{4}-|\d\.\d+\.\d|\d{5}", re.IGNORECASE
)
"""Matches part of an email address, URL, IP address, time or generated key."""
_COMMENT = re.compile(r"\s*+(?:#|%|//|$)")
_END = re.compile(r"```|\\\.|\(\d+ rows?(?: affected)?\)")
"""The last line of a code fence, or of the output of a database client."""
TOTAL = re.compile(r"(?:grand )?totals?:?|sum:?|summe:?|gesamt(?:summe)?:?|totale?:?", re.IGNORECASE)


class Spanned(str):
    """An empty cell of a worksheet that is merged with the cell to its left."""

    __slots__ = ()


class Repeated(str):
    """Text of a worksheet that is repeated from the merged cell above."""

    __slots__ = ()


def filled(cells: list[str]) -> int:
    """The number of cells that are not blank."""
    return len(cells) - list(map(str.strip, cells)).count("")


def _values(cells: list[str]) -> list[str]:
    """The cells that look like numbers, dates or booleans."""
    return list(filter(is_value, map(str.strip, cells)))


def is_value(cell: str) -> bool:
    """Whether a cell looks like a number, date or boolean."""
    if (found := VALUE.fullmatch(cell)) or len(cell) > 60 or not _DIGIT.search(cell):
        return bool(found)
    shape = _DIGIT.sub("1", cell)
    return bool(spelling(shape, ".") or spelling(shape, ",") or is_date(cell))


def _extent(cells: list[str]) -> int:
    """The position, counting from 1, of the last cell that is not blank."""
    return next((at for at in range(len(cells), 0, -1) if cells[at - 1].strip()), 0)


def _mostly_wider(rows: list[list[str]], extent: int) -> bool:
    return sum(_extent(cells) > extent for cells in rows) > len(rows) / 2


def may_be_comment(line: str) -> bool:
    """Whether a line is blank or starts like a comment. Headers such as `#id,name` and values such as `#1` do too."""
    return bool(_COMMENT.match(line))


def comment_lines(
    above: list[str], body: list[str], split: Callable[[str], list[str]], separator: str
) -> int:
    """How many of the lines `above`, which may all be comments, are not rows of the delimited table in `body`."""
    first, *below = [cells for cells in map(split, body) if filled(cells)] or [[]]
    widths = {count for row in (first, *below) for count in (len(row), filled(row))}
    has_header = has_only_labels(first) and _labels_values(first, below)
    is_certain = has_header and not holds_units(first, below)
    # Otherwise, a space after the separator must also show that a line is prose.
    is_likely = has_header or (
        has_only_labels(first) and filled(above) > 1 and f"{separator} " not in "".join(body)
    )
    for at, line in enumerate(above):
        if filled(cells := split(line)) < 2 or (
            line.startswith(("# ", "##")) and filled(cells) not in widths
        ):
            continue
        if " " not in cells[0].strip() or not (is_certain or (is_likely and f"{separator} " in line)):
            return at if filled(above[:at]) else 0
    return len(above)


def chosen_start(head: list[Row], header: int) -> tuple[int, bool]:
    """Returns the index of the table's first row, and whether that row is a header. Raises UnreadableFile.

    `header` is the line number of the header as the user specified it, or 0 if the table has no header.
    """
    for at, (line, cells) in enumerate(head):
        if header in (0, line) and filled(cells):
            return at, header > 0
    raise UnreadableFile(
        f"The option 'header' is {header}, but no row with column names starts on that line."
    )


def detected_start(head: list[Row]) -> tuple[int, bool]:
    """The index of the table's first row, and whether that row is a header."""
    rows = [(at, cells) for at, (_, cells) in enumerate(head) if filled(cells)]
    rows = rows[_block_start(rows) :]
    widths = sorted(filled(cells) for _, cells in rows)
    usual = widths[len(widths) * 3 // 4]
    while len(rows) > 1 and _is_title([cells for _, cells in rows], usual):
        del rows[0]
    return rows[0][0], _is_header(rows[0][1], [cells for _, cells in rows[1:]])


def _block_start(rows: list[tuple[int, list[str]]]) -> int:
    """Returns the index of the header row if it follows a preamble, such as a bank statement's account details. Otherwise 0."""
    table = [cells for _, cells in rows]
    widths = accumulate(map(filled, table), max)
    for index, ((at, cells), widest) in enumerate(zip(rows[1:], widths, strict=False), 1):
        above, below = table[:index], table[index + 1 :]
        after_gap, width = at > rows[index - 1][0] + 1, filled(cells)
        if width < max(widest, 2) or not (after_gap or width > widest) or cells == above[0]:
            continue
        if _values(cells) and not (after_gap and width > widest and _is_header(cells, below)):
            continue
        # A row after a gap is the header if every earlier row has only one cell or starts with a label such as `Exported:`.
        if after_gap and all(each[0].rstrip().endswith(":") or filled(each) == 1 for each in above):
            return index
        if width > widest and _mostly_wider(below, max(map(_extent, above))):
            if after_gap or (len(cells) > max(map(len, above)) and _labels_values(cells, below)):
                return index
        elif index == 1 and after_gap and _labels_values(cells, below) and rows[2][0] == at + 1:
            return index
    return 0


def _labels_values(cells: list[str], below: list[list[str]]) -> bool:
    """Whether one of the cells is a label above a column of numbers, dates or booleans."""
    labels = (at for at, cell in enumerate(cells) if cell.strip().lower() not in ("", *PLACEHOLDERS))
    return any(_has_only_values(_column(below, at)) for at in labels)


def _is_title(rows: list[list[str]], usual: int) -> bool:
    """Whether the first row is a title, a comment or a row of group headings. `usual` is the table's typical width."""
    first, second, *below = rows
    if first[0].startswith("# ") and filled(first) != usual:
        return True
    # In a single-column table, the first row is a title only if another text row, the header, precedes the data.
    if usual == 1:
        labels = len(list(takewhile(lambda row: not _values(row), rows[:4])))
        return first[0].startswith("```") or (" " in first[0].strip() and 1 < labels < len(rows[:4]))
    if _values(first) and _values(second) and len(first) == len(second) and filled(first) == 1:
        return False  # the first row is not a title, but a data row with empty cells
    if filled(first) == 1:
        # A row such as `,amount` is not a title. It is the header of an unnamed index and one named column.
        return bool(first[0].strip()) or usual > 2
    if filled(first) >= filled(second):
        return False
    if Spanned in map(type, first) and second[0] in ("", first[0]):
        return True  # merged group headings
    if not first[0].rstrip().endswith(":") and not _mostly_wider(below, filled(first)):
        return False  # the first row has a normal width, and the second row is too wide
    if _values(second):
        return filled(first) <= usual / 2 and len(first) < len(second)
    is_sparse = filled(first) <= usual / 2 or first[0].rstrip().endswith(":")
    return is_sparse or _labels_values(second, below)


def _is_header(cells: list[str], below: list[list[str]]) -> bool:
    """Whether a row holds column names.

    A year or date counts as a column name, as in a pivot table, unless the cell below is also a year or date.
    """
    columns = [(cell.strip(), _column(below, at)) for at, cell in enumerate(cells)]
    if all(
        _PERIOD.fullmatch(cell) and not any(map(_PERIOD.fullmatch, column[:1]))
        for cell, column in columns
        if is_value(cell)
    ):
        return True
    # One text cell above a column of numbers or dates makes the row a header, even if the row's other cells are numbers.
    return any(len(cell) > 4 and not is_value(cell) and _has_only_values(column) for cell, column in columns)


def data_in_header(cells: list[str], below: list[list[str]]) -> str | None:
    """Returns a header cell that looks like data: a number, date, boolean or identifier, or text that recurs in its column."""
    rows = [row for row in below if row != cells]
    doubtful = (
        cell for at, cell in enumerate(cells) if _IDENTIFIER.search(cell) or cell.strip() in _column(rows, at)
    )
    return next(iter(_values(cells)), None) or next(doubtful, None)


def differs_from_data(cells: list[str], below: list[list[str]]) -> bool:
    """Whether the header is distinguishable from data: it has a label above a column of mostly numbers, dates or booleans."""
    labels = (at for at, cell in enumerate(cells) if cell.strip().lower() not in ("", *PLACEHOLDERS))
    columns = ([cell for cell in _column(below, at) if cell.lower() not in PLACEHOLDERS] for at in labels)
    return any(len(_values(column)) > len(column) / 2 for column in columns)


def has_only_labels(cells: list[str]) -> bool:
    """Whether a row could be the header of a table with several columns."""
    return filled(cells) > 1 and not _values(cells)


def is_unlabelled_total(tail: list[list[str]]) -> bool:
    """Whether the last row looks like unlabeled totals: it has no text, and it is the only row whose first cell is blank."""
    *above, last = tail
    is_first_blank = len(above) > 1 and not last[0].strip() and all(cells[0].strip() for cells in above)
    return is_first_blank and len(_values(last)) == filled(last)


def holds_units(cells: list[str], below: list[list[str]]) -> bool:
    """Whether the row after the header only gives the units of the values below, such as `kg` or `[m/s]`."""
    units = {at: cell.strip() for at, cell in enumerate(cells) if cell.strip()}
    if len(below) < 2 or _values(cells) or all(unit.lower() in PLACEHOLDERS for unit in units.values()):
        return False
    if len(cells) < 2 or not all(map(_UNIT.fullmatch, units.values())):
        return False
    numeric = {at for at in units if _has_only_values(_column(below, at))}
    others = (unit for at, unit in units.items() if at not in numeric)
    return bool(numeric) and all(
        unit in PLACEHOLDERS or unit[0] + unit[-1] in ("[]", "()") for unit in others
    )


def _column(rows: list[list[str]], at: int) -> list[str]:
    return [row[at].strip() for row in rows if at < len(row) and row[at].strip()]


def _has_only_values(column: list[str]) -> bool:
    return bool(column) and all(map(is_value, column))


def footer_length(tail: list[tuple[Row, bool]], width: int) -> int:
    """Counts the footer rows at the end of the table. A footer row is a row of totals, or a remark that follows an empty row."""
    end = len(tail)
    for at in range(len(tail) - 1, 0, -1):
        (_, cells), after_gap = tail[at]
        is_end = len(cells) == 1 and _END.fullmatch(cells[0])
        if (width < 2 and not is_end) or filled(cells) > 1 or _values(cells):
            break
        if after_gap or is_end or (len(cells) == 1 and width > 2 and " " in cells[0].strip()):
            end = at
    if end > 1 and width > 1 and is_total(tail[end - 1][0][1]):
        end -= 1
    return len(tail) - end


def is_total(cells: list[str]) -> bool:
    """Whether a row consists of a label such as `Total`, and numbers."""
    label, *others = [cell.strip() for cell in cells if cell.strip()] or [""]
    return bool(TOTAL.fullmatch(label)) and all(map(is_value, others))


def grouped_names(groups: list[str], header: list[str]) -> list[str] | None:
    """If the row above the header groups its columns, returns names such as `Plan units`. Otherwise returns None.

    The evidence for groups is merged cells, or repeated names in the header.
    """
    names = [cell.strip() for cell in header] + [""] * (len(groups) - len(header))
    is_merged = any(type(cell) is Spanned for cell in groups)
    is_title = filled(groups) == 1 and _extent(groups) <= names.index(next(filter(None, names))) + 1
    if is_title or not (is_merged or len(set(filter(None, names))) < filled(names)):
        return None
    group, combined = "", []
    for cell, name in zip_longest(groups, names, fillvalue=""):
        group = cell.strip() or (group if type(cell) is Spanned or (name and not is_merged) else "")
        combined.append(name if group == name else f"{group} {name}".strip())
    return combined
