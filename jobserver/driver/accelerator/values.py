"""Converts literals to the values that DuckDB gets, and DuckDB's values to those of a response. Pure.

In DuckDB, decimals are unscaled integers, dates are days, and timestamps are microseconds. Intervals, which only Spark gets, are
months or microseconds. Types have Spark's SQL names. Only ordinary values are converted. Any other raises ValueError or
OverflowError, and its query is left to Spark's planner.
"""

from __future__ import annotations

import math
import re
from bisect import bisect_right
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from decimal import Decimal
from functools import lru_cache
from typing import Any

Convert = Callable[[Any], Any]

_SECOND = 1_000_000
_DAY = 86_400 * _SECOND
_EPOCH = datetime(1970, 1, 1)  # noqa: DTZ001 - all times here are readings of a local clock
_MICROSECOND = timedelta(microseconds=1)
_YEARS = range(1600, 9998)
"""In these years, Spark's legacy calendar agrees with Python's, and no time zone offset leads out of the valid range."""
_TIME = re.compile(r"\d{4}-\d\d-\d\d(?:[ T](?:[01]\d|2[0-3]):\d\d:\d\d(?:\.\d{1,6})?)?", re.ASCII)
_INTEGER = re.compile(r"-?[0-9]{1,18}")
_DOUBLE = re.compile(r"-?[0-9]+(?:\.[0-9]+)?(?:e[-+][0-9]+)?")
_INTERVAL_UNITS = {
    "year": 12,
    "month": 1,
    "day": _DAY,
    "hour": 3600 * _SECOND,
    "minute": 60 * _SECOND,
    "second": _SECOND,
}
_UNCHANGED = frozenset({"boolean", "tinyint", "smallint", "int", "bigint", "string"})
_PLAIN_SCALE = 6
"""Decimals of at most this scale are never written with an exponent."""
_NOT_FINITE = {"nan": "NaN", "inf": "Infinity", "-inf": "-Infinity"}


@dataclass(frozen=True, slots=True)
class Zone:
    """The JVM's rules for a time zone, in seconds. `offsets[n]` applies before `changes[n]`. Later times have no offset."""

    changes: Sequence[int]
    offsets: Sequence[int]

    def local(self, instant: int) -> int:
        """The reading of the local clock at an instant, both in microseconds."""
        at = bisect_right(self.changes, instant // _SECOND)
        if at == len(self.offsets):
            raise ValueError("the time is too far in the future")
        return instant + self.offsets[at] * _SECOND

    def instant(self, local: int) -> int:
        """The inverse of `local`. Raises ValueError if the clock skips or repeats this reading."""
        nearby = {near - self.local(near) for near in (local - _DAY, local + _DAY)}
        (instant,) = (local + shift for shift in nearby if self.local(local + shift) == local)
        return instant


def parameter(text: str, types: Sequence[str], zone: Zone) -> object:
    """The value of a literal of the type `types[0]`, after Spark has cast it to each of the other types."""
    target = types[-1]
    if target == "string":
        return _plain_text(text)
    if target in ("int", "bigint"):
        if not _INTEGER.fullmatch(text) or ("int" in types and not -(2**31) <= int(text) < 2**31):
            raise ValueError("not a plain integer")
        return int(text)
    if target == "double":
        if not _DOUBLE.fullmatch(text) or repr(float(text)) in ("inf", "-inf", "-0.0"):
            raise ValueError("not a plain double")
        return float(text)
    if target.startswith("decimal"):
        return int(text.replace(".", ""))
    if target.startswith("interval"):
        return int(text) * _INTERVAL_UNITS[target.removeprefix("interval ")]
    return _time(text, types, zone)


def check_computed(value: Any, kind: str, zone: Zone, *, is_cast: bool) -> None:
    """Refuses an unusual value that Spark has computed. `is_cast`: it may be compared with a cast of another type of time."""
    if kind == "string":
        _plain_text(value)
    elif (kind, repr(value)) in (("double", "-0.0"), ("float", "-0.0"), ("bigint", str(-(2**63)))):
        raise ValueError("not a plain number")
    elif kind in ("date", "timestamp", "timestamp_ntz"):
        local = value * _DAY if kind == "date" else zone.local(value) if kind == "timestamp" else value
        reading = _reading(local)
        if is_cast:
            _time(reading, [kind], zone)


def _plain_text(text: str) -> str:
    text.encode()  # refuses unpaired surrogates
    if "\\" in text or "\0" in text:
        raise ValueError("the engines would read this text differently as a LIKE pattern")
    return text


def _time(text: str, types: Sequence[str], zone: Zone) -> int:
    if not _TIME.fullmatch(text) or int(text[:4]) not in _YEARS:
        raise ValueError("not a plain date or timestamp")
    local = (datetime.fromisoformat(text) - _EPOCH) // _MICROSECOND
    if "date" in types:
        local -= local % _DAY
        # Spark's optimizer replaces a date with the two midnights around it.
        zone.instant(local)
        zone.instant(local + _DAY)
    if types[-1] == "date":
        return local // _DAY
    # Spark's optimizer moves a cast between the two timestamp types from the column to the literal. Near a change of the
    # offset, that selects other rows.
    instant = zone.instant(local)
    if zone.local(instant + _DAY) - zone.local(instant - _DAY) != 2 * _DAY:
        raise ValueError("the time zone's offset changes within a day")
    return instant if types[-1] == "timestamp" else local


def for_rest(kind: str, zone: Zone) -> Convert | None:
    """Converts a value that is not null as `results/frames.py` does. None if values of this type need no conversion."""
    if kind in _UNCHANGED or kind in ("float", "double"):
        return None
    if kind.startswith("decimal"):
        scale = _scale(kind)
        if scale <= _PLAIN_SCALE:
            return lambda unscaled: Decimal(f"{unscaled}E-{scale}")
        # PySpark receives decimals in engineering notation, which can add zeros: 4.5E-7 arrives as 450E-9, which is 4.50E-7.
        return lambda unscaled: Decimal(Decimal(f"{unscaled}E-{scale}").to_eng_string())
    if kind == "date":
        return _date
    if kind == "timestamp":
        return lambda instant: _reading(zone.local(instant))
    if kind == "timestamp_ntz":
        return _reading
    raise ValueError(f"the result has the type {kind}")


def for_jdbc(kind: str, zone: Zone) -> Convert | None:
    """The same as `for_rest`, but converts as `JdbcEncoder.java` does."""
    if kind == "float":
        raise ValueError("only Java formats a float as Java does")
    if kind == "double":
        return lambda number: number if math.isfinite(number) else _NOT_FINITE[repr(number)]
    if kind.startswith("decimal"):
        scale = _scale(kind)
        return lambda unscaled: format(Decimal(f"{unscaled}E-{scale}"), "f")
    convert = for_rest(kind, zone)
    if convert is None or kind == "date":
        return convert
    return lambda time: text.rstrip("0") if "." in (text := convert(time)) else text


def converted(rows: Sequence[Sequence[Any]], columns: Sequence[Convert | None]) -> list[Sequence[Any]]:
    """Applies the results of `for_rest` or `for_jdbc` to rows."""
    if not rows or not any(columns):
        return list(rows)
    values = [
        column if convert is None else [None if value is None else convert(value) for value in column]
        for convert, column in zip(columns, zip(*rows, strict=True), strict=True)
    ]
    return list(zip(*values, strict=True))


def _scale(kind: str) -> int:
    return int(kind.partition(",")[2].removesuffix(")"))


@lru_cache(maxsize=4096)
def _date(days: int) -> str:
    """Cached, because a dashboard's results repeat the same few days."""
    return _reading(days * _DAY)[:10]


def _reading(local: int) -> str:
    time = _EPOCH + timedelta(0, 0, local)
    if time.year not in _YEARS:
        raise ValueError("the year is unusual")
    return str(time)
