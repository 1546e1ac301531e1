"""Shows timestamps of results as Spark does: in the time zone of the session. PySpark gives them in that of the process."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import datetime, timedelta, timezone, tzinfo
from typing import Any
from zoneinfo import ZoneInfo

from pyspark.sql.types import ArrayType, DataType, MapType, StructType, TimestampType

from jobserver.driver.job_process.spelling import types_in

_ZONE = "spark.sql.session.timeZone"
_OFFSET = re.compile(r"(?:UTC|GMT|UT)?([+-])(\d{1,2})(?::?(\d\d))?(?::?(\d\d))?")

Change = Callable[[Any], Any]


def shown(frame: Any) -> Callable[[list[Any]], list[Any]]:
    """What changes rows of the frame so that they show the session's times."""
    if not _has_times(frame.schema):
        return lambda rows: rows
    change = _change(frame.schema, zone_of(frame.sparkSession.conf.get(_ZONE)))
    return lambda rows: [change(row) for row in rows]


def zone_of(name: str) -> tzinfo:
    """The time zone that Spark means by a name: a region, or an offset such as +02:00."""
    found = _OFFSET.fullmatch(name)
    if found is None:
        return ZoneInfo("UTC" if name == "Z" else name)
    offset = timedelta(hours=int(found[2]), minutes=int(found[3] or 0), seconds=int(found[4] or 0))
    return timezone(-offset if found[1] == "-" else offset)


def _has_times(kind: DataType) -> bool:
    return any(isinstance(one, TimestampType) for one in types_in(kind))


def _change(kind: DataType, zone: tzinfo) -> Change:
    """A function that changes the times in a value of this type."""
    if not _has_times(kind):
        return lambda value: value
    if isinstance(kind, StructType):
        changes = [_change(field.dataType, zone) for field in kind.fields]
        return _unless_null(lambda row: [change(value) for change, value in zip(changes, row, strict=True)])
    if isinstance(kind, ArrayType):
        change = _change(kind.elementType, zone)
        return _unless_null(lambda values: [change(value) for value in values])
    if isinstance(kind, MapType):
        of_key, of_value = _change(kind.keyType, zone), _change(kind.valueType, zone)
        return _unless_null(lambda values: {of_key(key): of_value(value) for key, value in values.items()})
    return _unless_null(lambda time: _in_zone(time, zone))


def _unless_null(change: Change) -> Change:
    return lambda value: None if value is None else change(value)


def _in_zone(time: datetime, zone: tzinfo) -> datetime:
    return time.astimezone(zone).replace(tzinfo=None)
