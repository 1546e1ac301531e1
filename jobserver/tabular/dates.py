"""Recognizes and converts dates and timestamps as people write them."""

from __future__ import annotations

import datetime as dt
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from jobserver.tabular.cells import Cells

_MONTH_NAMES = (
    "january jan januar janvier janv enero ene",
    "february feb februar février févr febrero",
    "march mar märz mär mrz mars marzo",
    "april apr avril avr abril abr",
    "may mai mayo",
    "june jun juni juin junio",
    "july jul juli juillet juil julio",
    "august aug août agosto ago",
    "september sep sept septembre septiembre",
    "october oct oktober okt octobre octubre",
    "november nov novembre noviembre",
    "december dec dezember dez décembre déc diciembre dic",
)
MONTHS = {name: number for number, names in enumerate(_MONTH_NAMES, 1) for name in names.split()}
TIME = re.compile(
    r"(?:t|,?\s+(?:at |- )?|(?<=\d{4}):|(?<=-\d\d)-(?=\d\d\.))(\d\d?)(?::|\.(?=\d\d\.\d\d(?!\d)))(\d\d)"
    r"(?:[:.](\d\d)(?:[.,](\d+)|:(\d{3}))?)?\s?([ap](?:m|\.m\.))?\s?(?:(z|utc|gmt)|(?:utc|gmt)?([-+]\d\d(?::?\d\d)?)(?: utc)?)?$"
)
"""The time after a date. Oracle and Db2 separate its parts with dots, and web server logs attach it with a colon."""
WEEKDAY = re.compile(r"^(?:mon|tue|wed|thu|fri|sat|sun)[a-z]*\.?,? ")
YEAR_FIRST = re.compile(r"(\d{4})([-/.])(\d\d?|[a-z]{3})\2(\d\d?)|(\d{4})(年)(\d\d?)月(\d\d?)日")
NUMERIC = re.compile(r"(\d\d?)([-/]|\. ?)(\d\d?)\2(\d{4}|\d\d)")
DAY_NAME = re.compile(r"(\d\d?)(?:st|nd|rd|th|\.)?[- /]?([^\W\d]+)\.?,?[- /]?(\d{4}|\d\d)")
NAME_DAY = re.compile(r"([^\W\d]+)\.?[- ](\d\d?)(?:st|nd|rd|th)?,?[- ](\d{4})")
_DATE, _LOCAL, _INSTANT = pa.date32(), pa.timestamp("us"), pa.timestamp("us", "UTC")
_ISO = re.compile(r"1\d{3}-\d\d-\d\d(?:([T ]\d\d:\d\d)(?::\d\d(?:\.\d+)?(Z| UTC|[-+]\d\d(?::?\d\d)?)?)?)?")
_BEYOND_MICROSECONDS = re.compile(r"[.,]\d{6}0*1")
TIME_RANGE = re.compile(r"\s\d\d?:\d\d(?:\s?[ap]m)?(?:-\d+|\s?-\d\d:\d\d)$")
"""Matches a time range such as `10:00-11:00`. `-11:00` is rarely a UTC offset, because such timestamps have seconds or a `T`."""


@dataclass(slots=True)
class Dates:
    """A column read as dates or timestamps. `order` (dmy, mdy or ymd) applies to dates such as `03/04/26`.

    `lenient` also accepts `20260331`. `days` holds the last batch's distinct dates that are not in ISO form, without their times.
    """

    order: str
    lenient: bool = False
    kinds: set[Any] = field(default_factory=set)
    days: list[str] = field(default_factory=list)
    is_truncated: bool = False

    def observe(self, cells: Cells) -> bool:
        """Returns whether all values are dates. If so, records whether they include times and time zones."""
        if (converted := _from_iso(cells)) is not None:
            self.kinds.add(converted.type)
        elif self._starts_with_date(cells):
            days, times = _split(cells)
            self.days, clocks = days.dictionary.to_pylist(), list(map(_clock, times.dictionary.to_pylist()))
            if None in clocks or not all(map(self.day, self.days)):
                return False
            self.kinds |= {clock[1] for clock in clocks if clock}
        else:
            return False
        self.is_truncated = self.is_truncated or any(map(_BEYOND_MICROSECONDS.search, cells.shapes))
        return True

    def _starts_with_date(self, cells: Cells) -> bool:
        shape = cells.shapes[0]
        return len(shape) > 5 and self.day(cells.first[: _time_start(shape)]) is not None

    def day(self, text: str) -> dt.date | None:
        """Parses a date without a time."""
        if self.lenient and len(text) == 8 and text.isdecimal():
            text = f"{text[:4]}-{text[4:6]}-{text[6:]}"
        return _date(text.lower(), self.order)

    def type(self) -> Any:
        """The Arrow type of the column, or None if only some values have a time zone."""
        if _INSTANT in self.kinds:
            return _INSTANT if len(self.kinds) == 1 else None
        return _LOCAL if _LOCAL in self.kinds else _DATE

    def losses(self, kind: Any) -> Iterator[str]:
        """Describes what a conversion to the Arrow type `kind` changes."""
        if _INSTANT in self.kinds and kind != _INSTANT:
            yield "times were converted to UTC, and their time zones were dropped"
        if kind == _DATE and self.kinds != {_DATE}:
            yield "the time of day was dropped"

    def convert(self, values: Any, kind: Any) -> Any:
        cells = Cells(values)
        if (converted := _from_iso(cells)) is not None:
            return converted.cast(kind)
        days, times = _split(cells)
        dates = pa.array(map(self.day, days.dictionary.to_pylist()), _DATE).cast(_LOCAL)
        clocks = (clock and clock[0] for clock in map(_clock, times.dictionary.to_pylist()))
        return pc.add(dates.take(days.indices), pa.array(clocks, pa.duration("us")).take(times.indices)).cast(
            kind
        )


@lru_cache(maxsize=1)  # each order asks about the same batch
def _from_iso(cells: Cells) -> Any:
    """Converts the values quickly if all are valid and have the same ISO 8601 form. Otherwise returns None."""
    kinds, values = set(), cells.values
    for shape in cells.shapes:
        if (found := _ISO.fullmatch(shape)) is None:
            return None
        kinds.add(_INSTANT if found[2] else _LOCAL if found[1] else _DATE)
    shapes = " ".join(cells.shapes)
    if re.search(r"\.\d{7}", shapes):
        values = pc.replace_substring_regex(values, r"(\.\d{6})\d+", r"\1")
    if "UTC" in shapes:
        values = pc.replace_substring(values, " UTC", "Z")
    try:
        return values.cast(kinds.pop()) if len(kinds) == 1 else None
    except pa.ArrowInvalid:
        return None


@lru_cache(maxsize=1)
def _split(cells: Cells) -> tuple[Any, Any]:
    """Splits the values into their dates and their times, as two dictionary arrays."""
    starts = list(map(_time_start, cells.shapes))
    days = times = cells.values
    for start in set(starts):
        here = cells.where([each == start for each in starts])
        days = pc.if_else(here, pc.utf8_slice_codeunits(cells.values, 0, start), days)
        times = pc.if_else(here, pc.utf8_slice_codeunits(cells.values, start), times)
    return days.dictionary_encode(), times.dictionary_encode()


@lru_cache(maxsize=2**14)
def _time_start(text: str) -> int:
    """The position at which the time starts, or the length of the text if it has no time."""
    text = text.lower()
    found = None if TIME_RANGE.search(text) else TIME.search(text, 6)
    return found.start() if found else len(text)


def is_date(text: str) -> bool:
    """Whether the text is a date in the order dmy or mdy, with or without a time."""
    day = text[: _time_start(text)].lower()
    return bool(_date(day, "dmy") or (day[:1].isdecimal() and _date(day, "mdy")))


@lru_cache(maxsize=2**17)
def _clock(text: str) -> tuple[int, Any] | None:
    """Returns the microseconds since midnight, in UTC if there is a time zone, and the Arrow type; or None."""
    if not text:
        return 0, _DATE
    found = TIME.search(
        ("0000" if text[0] == ":" else "-00") + text.lower()
    )  # `TIME` looks at the end of the date
    if found is None:
        return None
    hour, minute, second, fraction, milliseconds, half, utc, offset = found.groups("")
    hours = int(hour) % 12 + 12 * (half[0] == "p") if half else int(hour)
    zone = int(offset[:3]) * 60 + int(offset[0] + (offset[3:].lstrip(":") or "0")) if offset else 0
    if int(hour) > (12 if half else 23) or max(minute, second) > "59" or abs(zone) > 18 * 60:
        return None
    seconds = (hours * 60 + int(minute) - zone) * 60 + int(second or 0)
    microseconds = int((fraction or milliseconds)[:6].ljust(6, "0"))
    return seconds * 10**6 + microseconds, _INSTANT if utc or offset else _LOCAL


@lru_cache(maxsize=2**14)
def _date(text: str, order: str) -> dt.date | None:
    parts = _year_month_day(WEEKDAY.sub("", text), order)
    if parts is None:
        return None
    year, month, day = parts
    century = 0 if len(year) == 4 else 1900 if int(year) >= 69 else 2000  # as in POSIX
    try:
        return dt.date(century + int(year), MONTHS.get(month) or int(month), int(day))
    except ValueError:
        return None


def _year_month_day(text: str, order: str) -> tuple[str, str, str] | None:
    if found := YEAR_FIRST.fullmatch(text):
        year, _, month, day = filter(None, found.groups())
        return year, month, day
    if found := NUMERIC.fullmatch(text):
        first, separator, second, third = found.groups()
        if separator == "." and len(text) < 8 and len(third) == 2:
            return None  # a version number, such as 1.2.10
        if order == "ymd":
            return (first, second, third) if len(first) == len(third) == 2 else None
        return (third, second, first) if order == "dmy" else (third, first, second)
    if found := DAY_NAME.fullmatch(text):
        return found[3], found[2], found[1]
    if found := NAME_DAY.fullmatch(text):
        return found[3], found[1], found[2]
    return None
