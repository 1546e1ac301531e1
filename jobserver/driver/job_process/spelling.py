"""Has Spark turn into text what PySpark cannot fetch: intervals with months, and keys of maps that no dict can have."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pyspark
from pyspark.sql.types import ArrayType, DataType, MapType, StructType, TimestampType

_WITH_MONTHS = (
    () if pyspark.__version__.startswith("3.") else ("YearMonthIntervalType", "CalendarIntervalType")
)
"""PySpark 3.5 fetches the first as a number of months, which its clients know, and lacks the second."""


def fetchable(frame: Any) -> Any:
    """A frame with the same rows, which PySpark can fetch. Its columns may have other names and types."""
    if not _needs_text(frame.schema):
        return frame
    kinds = {f"c{at}": field.dataType for at, field in enumerate(frame.schema.fields)}  # names may repeat
    return frame.toDF(*kinds).selectExpr(*(_spelled(name, kind) for name, kind in kinds.items()))


def types_in(kind: DataType) -> Iterator[DataType]:
    """The type, and all that are nested in it."""
    yield kind
    if isinstance(kind, StructType):
        for field in kind.fields:
            yield from types_in(field.dataType)
    elif isinstance(kind, ArrayType):
        yield from types_in(kind.elementType)
    elif isinstance(kind, MapType):
        yield from types_in(kind.keyType)
        yield from types_in(kind.valueType)


def _needs_text(kind: DataType) -> bool:
    return any(type(one).__name__ in _WITH_MONTHS or _has_lists_as_keys(one) for one in types_in(kind))


def _has_lists_as_keys(kind: DataType) -> bool:
    """Arrays arrive as lists, and `times.py` makes lists of structs with timestamps."""
    return (
        isinstance(kind, MapType)
        and isinstance(kind.keyType, (ArrayType, StructType))
        and any(isinstance(one, (ArrayType, TimestampType)) for one in types_in(kind.keyType))
    )


def _spelled(value: str, kind: DataType) -> str:
    """SQL for the value, with text in those places."""
    if not _needs_text(kind):
        return value
    if isinstance(kind, StructType):
        parts = (_spelled(f"{value}.`{one.name.replace('`', '``')}`", one.dataType) for one in kind.fields)
        return f"if({value} is null, null, struct({', '.join(parts)}))"
    if isinstance(kind, ArrayType):
        return f"transform({value}, v -> {_spelled('v', kind.elementType)})"
    if isinstance(kind, MapType):
        # a cast would give ["a, b"] and ["a", "b"] the same text
        key = "to_json(k)" if _has_lists_as_keys(kind) else _spelled("k", kind.keyType)
        with_keys = f"transform_keys({value}, (k, v) -> {key})"
        return f"transform_values({with_keys}, (k, v) -> {_spelled('v', kind.valueType)})"
    return f"cast({value} as string)"
