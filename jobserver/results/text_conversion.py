"""Makes Spark convert the following values to strings, because PySpark would alter them or cannot fetch them.

* Timestamps: PySpark converts them to the process's time zone, using Python's rules and only for the years 1 to 9999.
* Dates and timestamps without a time zone, which have the same range in Python.
* Intervals that contain months.
* Map keys that are binary values, arrays or structs.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

import pyspark
from pyspark.sql.types import (
    ArrayType,
    BinaryType,
    DataType,
    DateType,
    MapType,
    StructField,
    StructType,
    TimestampNTZType,
    TimestampType,
)

from jobserver.results.partitions import with_offset_last

_WITH_MONTHS = (
    () if pyspark.__version__.startswith("3.") else ("YearMonthIntervalType", "CalendarIntervalType")
)
"""The interval types that contain months, which must be converted to text.

The tuple is empty for PySpark 3.5. That version has no CalendarIntervalType, and it fetches a YearMonthIntervalType as a number
of months, which is what its clients expect.
"""
_TIMES = (DateType, TimestampType, TimestampNTZType)
_COMPOUND_KEYS = (BinaryType, ArrayType, StructType)
_SIMPLE_NAME = re.compile(r"[\w ()*,+-]+", re.ASCII)
_ISO = r"yyyy-MM-dd\'T\'HH:mm:ss.SSSSSS"
_KEY_AS_JSON = f"to_json(k, map('timestampFormat', '{_ISO}XXX', 'timestampNTZFormat', '{_ISO}'))"
"""SQL that converts the map key `k` to JSON. It sets the timestamp formats, because the default ones drop microseconds."""
_SAME_KEYS = "raise_error('two keys of a map have the same text in JSON: select map_entries() of the map')"


Take = Callable[[Any, int], list[Any]]
"""A function that returns the first n rows of a frame."""


def spark_take(frame: Any, count: int) -> list[Any]:
    """The default `Take`, which runs on Spark."""
    return list(frame.limit(count).collect())


def first_rows(frame: Any, count: int, take: Take = spark_take) -> list[Any]:
    """Returns the first `count` rows, with the conversions of `fetchable` applied.

    To save planning time, the conversions are first skipped if only an unusual year would need them.
    """
    special = [one for one in _types_in(frame.schema) if _is_special(one)]
    has_only_times = special and all(isinstance(one, _TIMES) for one in special)
    if has_only_times and (TimestampType() not in special or _is_all_utc(frame)):
        with suppress(ValueError, OverflowError):  # raised for a year that Python's datetime cannot hold
            return take(frame, count)
    return take(fetchable(frame), count)


def _is_all_utc(frame: Any) -> bool:
    zone = frame.sparkSession.conf.get("spark.sql.session.timeZone")
    return time.tzname == ("UTC", "UTC") and zone in ("UTC", "Etc/UTC", "GMT", "Z")


def fetchable(frame: Any) -> Any:
    """Returns a frame in which the values that PySpark would alter are converted to strings. Column names may also change."""
    original, schema = frame, frame.schema
    if not _needs_text(schema):
        return frame
    if not _has_simple_names(schema):
        schema = _numbered(schema)
        frame = frame.toDF(*schema.names)
        frame = frame.select(*(frame[one.name].cast(one.dataType).alias(one.name) for one in schema.fields))
    texts = frame.selectExpr(*(_spelled(f"`{one.name}`", one.dataType) for one in schema.fields))
    return with_offset_last(original, texts)


def _types_in(kind: DataType) -> Iterator[DataType]:
    yield kind
    if isinstance(kind, StructType):
        for field in kind.fields:
            yield from _types_in(field.dataType)
    elif isinstance(kind, ArrayType):
        yield from _types_in(kind.elementType)
    elif isinstance(kind, MapType):
        yield from _types_in(kind.keyType)
        yield from _types_in(kind.valueType)


def _needs_text(kind: DataType) -> bool:
    return any(map(_is_special, _types_in(kind)))


def _is_special(kind: DataType) -> bool:
    if isinstance(kind, MapType):
        return isinstance(kind.keyType, _COMPOUND_KEYS)
    return isinstance(kind, _TIMES) or type(kind).__name__ in _WITH_MONTHS


def _has_simple_names(kind: DataType) -> bool:
    """Whether SQL can refer to every field by name. It cannot if names repeat, or contain special text such as `${…}`."""
    return all(
        len({name.lower() for name in one.names if _SIMPLE_NAME.fullmatch(name)}) == len(one.names)
        for one in _types_in(kind)
        if isinstance(one, StructType)
    )


def _numbered(kind: Any) -> Any:
    """Renames all struct fields in a type to c0, c1, etc. Fields in map keys are not renamed, as the result shows their names."""
    if isinstance(kind, StructType):
        return StructType([StructField(f"c{at}", _numbered(one.dataType)) for at, one in enumerate(kind)])
    if isinstance(kind, ArrayType):
        return ArrayType(_numbered(kind.elementType))
    if isinstance(kind, MapType):
        return MapType(kind.keyType, _numbered(kind.valueType))
    return kind


def _spelled(value: str, kind: DataType) -> str:
    """Wraps the SQL expression `value` so that Spark converts its timestamps, month intervals and compound map keys to text."""
    if not _needs_text(kind):
        return value
    if isinstance(kind, StructType):
        parts = (_spelled(f"{value}.`{one.name}`", one.dataType) for one in kind.fields)
        return f"if({value} is null, null, struct({', '.join(parts)}))"
    if isinstance(kind, ArrayType):
        return f"transform({value}, v -> {_spelled('v', kind.elementType)})"
    if isinstance(kind, MapType):
        return (
            f"transform_values({_with_keys(value, kind.keyType)}, (k, v) -> {_spelled('v', kind.valueType)})"
        )
    if isinstance(kind, TimestampType | TimestampNTZType):
        # Pad fractions to six digits, as Python does. Avoid date_format, which depends on spark.sql.legacy.timeParserPolicy.
        padded = f"regexp_replace(cast({value} as string), '([.].*)', '$100000')"
        return f"regexp_extract({padded}, '[^.]*([.].{{6}})?', 0)"
    return f"cast({value} as string)"


def _with_keys(value: str, kind: DataType) -> str:
    """Returns SQL that converts map keys to strings. The SQL checks for equal strings, as Spark's LAST_WIN would drop entries."""
    if isinstance(kind, BinaryType):
        return f"transform_keys({value}, (k, v) -> translate(base64(k), chr(13) || chr(10), ''))"
    # Convert compound keys to JSON, because a cast to string would give ["a, b"] and ["a", "b"] the same text.
    if isinstance(kind, _COMPOUND_KEYS):
        key, otherwise = _KEY_AS_JSON, _SAME_KEYS
    elif isinstance(kind, TimestampType):
        # Two keys can have the same local time when daylight saving time ends. In that case, append the UTC offset.
        key = _spelled("k", kind)
        otherwise = f"transform_keys({value}, (k, v) -> {key} || date_format(k, 'XXX'))"
    else:
        return f"transform_keys({value}, (k, v) -> {_spelled('k', kind)})" if _needs_text(kind) else value
    collide = f"size(array_distinct(transform(map_keys({value}), k -> {key}))) < size({value})"
    return f"if({collide}, {otherwise}, transform_keys({value}, (k, v) -> {key}))"
