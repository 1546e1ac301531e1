"""What servers and drivers both know of JDBC: the types of columns, and the result of a statement's job. Pure.

The job's `Operation.details` are ``user``, ``state`` (of the connection), ``number`` (of its operations so far), and a
statement's ``effect`` and own ``settings``. A listing has ``patterns`` instead, and its text is the name of the call.

The result is JSON in lines, so that it can be read from any row on::

    {"schema":[{"name":"n","type":"int","nullable":false}],"rows":[
    [1],
    [2]
    ],"truncated":false}

The first line also has ``state`` if the connection's has changed. Servers keep the one with the highest ``version``.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from typing import Any

LAST_LINE = '\n],"truncated":false}'


def first_line(head: dict[str, Any]) -> str:
    """All of a result that comes before its rows."""
    return json.dumps({**head, "rows": []}, separators=(",", ":")).removesuffix("]}")


def head_in(line: bytes) -> dict[str, Any]:
    """What `first_line` was given."""
    return dict(json.loads(line + b"]}"))


@dataclass(frozen=True, slots=True)
class ColumnType:
    """A type's number in the protocol of HiveServer2 and in `java.sql.Types`; its digits in all, and after the point."""

    thrift: int
    java: int
    precision: int | None = None
    scale: int | None = None


TYPES = {
    "boolean": ColumnType(0, 16),
    "tinyint": ColumnType(1, -6, 3, 0),
    "smallint": ColumnType(2, 5, 5, 0),
    "int": ColumnType(3, 4, 10, 0),
    "bigint": ColumnType(4, -5, 19, 0),
    "float": ColumnType(5, 6, 7, 7),
    "double": ColumnType(6, 8, 15, 15),
    "string": ColumnType(7, 12, 2**31 - 1),
    "timestamp": ColumnType(8, 93, 26, 6),
    "timestamp_ntz": ColumnType(8, 93, 26, 6),
    "binary": ColumnType(9, -2, 2**31 - 1),
    "array": ColumnType(10, 2003),
    "map": ColumnType(11, 2000),
    "struct": ColumnType(12, 2002),
    "decimal": ColumnType(15, 3, 38, 38),
    "void": ColumnType(16, 0),
    "date": ColumnType(17, 91, 10),
}


def column_type(name: str) -> ColumnType:
    """The type that Spark spells so. What not all clients know, such as intervals and variants, is a string."""
    if digits := re.fullmatch(r"decimal\((\d+),(-?\d+)\)", name):
        return ColumnType(TYPES["decimal"].thrift, TYPES["decimal"].java, int(digits[1]), int(digits[2]))
    return TYPES.get(name.partition("<")[0], TYPES["string"])
