"""Infers the type of a column from all of its values, which arrive in batches of strings.

A column starts with every interpretation that could apply, and drops each one that a value contradicts. If two remain that
would give different values, the column is ambiguous.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from jobserver.job_process.tabular.dates import SHORT_YEAR, Dates, parse
from jobserver.job_process.tabular.errors import UnreadableFile, quoted
from jobserver.job_process.tabular.numbers import Numbers
from jobserver.model.loads import LoadOptions

PLACEHOLDERS = (
    *("na", "n/a", "n.a.", "null", "none", "nil", "nan", "nat", "\\n", "-", "--", "–", "—", "?"),
    *("<na>", "(null)", "#n/a", "#div/0!", "#value!", "#ref!", "#name?", "#num!", "#null!"),
)
"""Placeholders that mean null in a column of numbers, dates or booleans. In a column of text they are text."""
_MISSING = pa.array(PLACEHOLDERS)
_DATE_NAME = re.compile(r"(?:\b|_)(?:day|at|time|timestamp)(?:\b|_)|date\b|date_|datum", re.IGNORECASE)
_SERIAL_DATE = r"^[2-5]\d{4}(?:[.,]\d+)?$"
"""Days since 1900, in which spreadsheets store the dates from 1954 to 2064."""
_TRUE, _FALSE = ("true", "wahr", "vrai"), ("false", "falsch", "faux")
_MARKS = {"point": ".", "comma": ","}
_NULL = pa.scalar(None, pa.string())
_PROBE = 16
"""Values that are tried first, so that a column of text is recognized cheaply."""


class Booleans:
    """A column read as booleans."""

    def matches(self, values: Any) -> Any:
        """A boolean array that tells which values are booleans."""
        return pc.is_in(pc.utf8_lower(values), pa.array(_TRUE + _FALSE))

    def observe(self, values: Any) -> None:
        """Does nothing: there is only one boolean type."""

    def type(self) -> Any:
        """The Arrow type of the column."""
        return pa.bool_()

    def convert(self, values: Any) -> Any:
        """The values in the column's type."""
        return pc.if_else(pc.is_valid(values), pc.is_in(pc.utf8_lower(values), pa.array(_TRUE)), None)


Interpretation = Numbers | Dates | Booleans


@dataclass(frozen=True, slots=True)
class Conventions:
    """What the file as a whole says about its ambiguous columns.

    `marks` and `orders` are the decimal marks and date orders that other columns have proved. `assumes_point`: the format
    normally uses a decimal point.
    """

    marks: frozenset[str]
    orders: frozenset[str]
    assumes_point: bool


class Column:
    """One column: `observe` all batches, `decide`, then `convert` the same batches.

    `exact`: text is kept as it is. Otherwise it is trimmed, and empty cells are null.
    """

    def __init__(
        self, name: str, options: LoadOptions, *, exact: bool = False, as_text: bool = False
    ) -> None:
        self.name = name
        self.type: Any = pa.string()
        self.is_empty = True
        self.has_typed_numbers = False
        """Whether some cells are a `Number`. Set it before `observe`."""
        marks = [_MARKS[options.decimal]] if options.decimal else list(_MARKS.values())
        orders = [options.dates] if options.dates else ["dmy", "mdy"]
        self._possible: list[Interpretation] = [*map(Numbers, marks), *map(Dates, orders), Booleans()]
        self._exact, self._as_text = exact, as_text
        self._chosen: Interpretation | None = None
        self._examples: dict[str, str] = {}
        self._matched = self._placeholders = 0
        self._text_reason: str | None = None
        self._has_serial_dates = bool(_DATE_NAME.search(name))

    def observe(self, cells: Any, lines: Sequence[int]) -> None:
        """Takes a batch into account. `lines` are the line numbers of its cells."""
        values = _trimmed(cells)
        self.is_empty = self.is_empty and values.null_count == len(values)
        if self._as_text:
            return
        if "padded" not in self._examples and not self._exact:
            self._keep_example("padded", cells, pc.not_equal(values, cells))
        if self._possible:
            self._observe_values(values, lines)

    def _observe_values(self, values: Any, lines: Sequence[int]) -> None:
        is_placeholder = pc.is_in(pc.utf8_lower(values), _MISSING)
        self._placeholders += is_placeholder.true_count
        self._keep_example("placeholder", values, is_placeholder)
        values = pc.if_else(is_placeholder, _NULL, values)
        distinct = pc.unique(values).drop_null()
        if not len(distinct):
            return
        plausible = [
            each for each in self._possible if self._matched or each.matches(distinct[:_PROBE]).true_count
        ]
        matches = [each.matches(distinct) for each in plausible]
        self._possible = [
            each for each, found in zip(plausible, matches, strict=True) if not found.false_count
        ]
        for each in self._possible:
            each.observe(distinct)
        if self._possible:
            self._matched += len(distinct)
            self._keep_examples(distinct)
        elif matches:
            self._explain_text(values, distinct, max(matches, key=lambda found: found.true_count), lines)

    def _explain_text(self, values: Any, distinct: Any, matches: Any, lines: Sequence[int]) -> None:
        """Names the first value that made a column text, if most values have a type and it is not an identifier."""
        odd = distinct.filter(pc.invert(matches))[0]
        if self._matched + matches.true_count > matches.false_count and not odd.as_py().isdecimal():
            line = lines[pc.index(values, odd).as_py()]
            self._text_reason = f"of {quoted(odd.as_py())} on line {line}"

    def _keep_example(self, kind: str, values: Any, mask: Any) -> None:
        if kind not in self._examples and mask.true_count:
            self._examples[kind] = values.filter(mask)[0].as_py()

    def _keep_examples(self, distinct: Any) -> None:
        if self.has_typed_numbers:
            self._keep_example("comma", distinct, pc.match_substring(distinct, ","))
        if self._has_serial_dates:
            self._has_serial_dates = not pc.match_substring_regex(distinct, _SERIAL_DATE).false_count
        if isinstance(self._possible[0], Dates):
            self._keep_example("short year", distinct, pc.match_substring_regex(distinct, SHORT_YEAR))
        if len(self._possible) < 2 or "ambiguous" in self._examples:
            return
        if isinstance(self._possible[0], Numbers):
            self._keep_example("ambiguous", distinct, pc.match_substring_regex(distinct, "[.,]"))
            return
        numeric = distinct.filter(pc.match_substring_regex(distinct, r"(?:^|^\pL+\.?,? )\d\d?[-/.]"))
        differs = [parse(text, "dmy") != parse(text, "mdy") for text in numeric.to_pylist()]
        self._keep_example("ambiguous", numeric, pa.array(differs, pa.bool_()))

    def proves(self) -> str | None:
        """The decimal mark or date order that this column proves, if any."""
        if len(self._possible) != 1 or not self._matched or isinstance(only := self._possible[0], Booleans):
            return None
        if self.has_typed_numbers and "comma" not in self._examples:
            return None  # typed numbers do not show how the author writes numbers as text
        return only.mark if isinstance(only, Numbers) else only.order

    def decide(self, conventions: Conventions, notes: list[str]) -> None:
        """Chooses the type. Raises UnreadableFile if the column is ambiguous."""
        if self._possible and self._matched:
            is_ambiguous = (
                len(self._possible) > 1 and "ambiguous" in self._examples and not self.has_typed_numbers
            )
            chosen = self._resolved(conventions, notes) if is_ambiguous else self._possible[0]
            if chosen.type() is not None:
                self._chosen, self.type = chosen, chosen.type()
            elif isinstance(chosen, Dates):
                self._text_reason = "only some of its values have a time zone"
        notes.extend(f"Column {quoted(self.name)}{remark}." for remark in self._remarks())

    def _resolved(self, conventions: Conventions, notes: list[str]) -> Interpretation:
        first, second = self._possible[:2]
        example = self._examples["ambiguous"]
        if isinstance(first, Numbers):
            proved, usual = conventions.marks, conventions.assumes_point and "," not in example
            option, choices, preferred = "decimal", ("point", "comma"), "."
        else:
            proved, usual = conventions.orders, "." in example[:3]
            option, choices, preferred = "dates", ("dmy", "mdy"), "dmy"
        if len(proved) != 1 and (proved or not usual):
            raise UnreadableFile(
                f"Column {quoted(self.name)} is ambiguous: {quoted(example)} can mean {_meaning(first, example)} or "
                f"{_meaning(second, example)}. Set the option '{option}' to {' or '.join(choices)}."
            )
        chosen = first if not proved or preferred in proved else second
        notes.append(
            f"Column {quoted(self.name)}: {quoted(example)} was read as {_meaning(chosen, example)}. "
            f"The option '{option}' overrides this."
        )
        return chosen

    def _remarks(self) -> list[str]:
        chosen, examples, remarks = self._chosen, self._examples, []
        if chosen is None and self._text_reason:
            remarks.append(f" is text because {self._text_reason}")
        if chosen is None and "padded" in examples:
            remarks.append(f": spaces around values such as {quoted(examples['padded'])} were removed")
        if chosen is not None and self._placeholders:
            remarks.append(
                f": placeholders such as {quoted(examples['placeholder'])} are null ({self._placeholders:,})"
            )
        if isinstance(chosen, Numbers) and chosen.currencies:
            remarks.append(f": the currency symbol {min(chosen.currencies)} was removed")
        if isinstance(chosen, Numbers) and self._has_serial_dates:
            remarks.append(
                " holds numbers that may be spreadsheet dates; if so, format them as dates and load again"
            )
        if isinstance(chosen, Dates) and (short := examples.get("short year")):
            remarks.append(
                f": {quoted(short)} was read as {_meaning(chosen, short)}; two-digit years mean 1969 to 2068"
            )
        return remarks

    def convert(self, cells: Any) -> Any:
        """A batch in the column's type."""
        if self._chosen is None and self._exact:
            return cells
        if self._as_text:
            return pc.if_else(pc.equal(cells, ""), _NULL, cells)
        values = _trimmed(cells)
        if self._chosen is None:
            return values
        if self._placeholders:
            values = pc.if_else(pc.is_in(pc.utf8_lower(values), _MISSING), _NULL, values)
        return (
            self._chosen.convert(values)
            if values.null_count < len(values)
            else pa.nulls(len(values), self.type)
        )


def _trimmed(cells: Any) -> Any:
    """The cells without surrounding spaces, and without the `="007"` that protects text from Excel. Empty ones are null."""
    values = pc.utf8_trim_whitespace(cells)
    if pc.any(pc.starts_with(values, '="')).as_py():
        values = pc.replace_substring_regex(values, '^="([^"]*)"$', r"\1")
    return pc.if_else(pc.equal(values, ""), _NULL, values)


def _meaning(interpretation: Interpretation, text: str) -> str:
    return str(interpretation.convert(pa.array([text]))[0].as_py())
