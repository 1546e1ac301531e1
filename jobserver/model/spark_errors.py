"""Reads Spark's error class and the position in the statement from an error message, and explains common errors. Pure.

The message is the source because it is all that every language, Spark release and stored job provides.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any

from jobserver.model.records.error_info import ErrorInfo

_EXAMINED = 20_000
"""How many characters of a message are examined."""
_CLASS = re.compile(r"(?:^\s*|(?:Exception|Error|Throwable): \s*)\[([A-Z][A-Z0-9_]{3,}(?:\.[A-Z0-9_]+)*)\] ")
_STATE = re.compile(r"SQLSTATE: ([0-9A-Z]{5})\b")
_POSITION = re.compile(
    r"; line (\d{1,9}) pos (\d{1,9})(?:;|$)"  # analysis
    r"|\(line (\d{1,9}), pos (\d{1,9})\)$"  # syntax
    r"|^== SQL ?\(line (\d{1,9}), position (\d{1,9})\) ==$",  # execution; only this column counts from 1
    re.MULTILINE,
)
_JDBC_HINT = (
    "The JDBC driver was not found. Create the context with the driver's Maven coordinates in spark.jars.packages, or with "
    "its jar in spark.jars, and set the option `driver` to the driver's class, such as org.postgresql.Driver."
)
_HADOOP_CONNECTION = re.compile(
    r"Call From \S{1,300} to (\S{1,300}):(\d+) failed on (?:connection|socket timeout) exception"
    r'|End of File Exception between local host is: "[^"]{1,300}"; destination host is: "([^"]{1,300})":(\d+)'
)
"""Hadoop's messages for a refused, silent or closed connection. They give an address, but do not say what it belongs to."""


def error_fields(message: str) -> dict[str, Any]:
    """Returns those of `sparkErrorClass`, `sqlState` and `position` that a message contains. Lines and columns count from 1."""
    text = message[:_EXAMINED]
    fields: dict[str, Any] = {}
    if (name := _CLASS.search(text)) and name[1] not in ("ERROR", "WARN", "INFO"):
        fields["sparkErrorClass"] = name[1]
        if state := _STATE.search(text):
            fields["sqlState"] = state[1]
    if position := _POSITION.search(text):
        line, column = (int(number) for number in position.groups() if number)
        fields["position"] = {"line": line, "column": column if position[6] else column + 1}
    return fields


def with_hint(error: ErrorInfo) -> ErrorInfo:
    """Adds advice to the message if the error means that a JDBC driver is missing, or that Hadoop has lost a connection."""
    text = f"{error.error_class}: {error.message}\n{error.stack}"
    unknown_class = "ClassNotFoundException" in text and "jdbc.DriverRegistry" in text
    if unknown_class or "SQLException: No suitable driver" in text:
        return replace(error, message=f"{error.message.rstrip()}\n{_JDBC_HINT}")
    if lost := _HADOOP_CONNECTION.search(error.message[:_EXAMINED]):
        address = ":".join(filter(None, lost.groups()))
        hint = f"The Hadoop service at {address}, normally the NameNode of HDFS, is unavailable. Check that it is running."
        return replace(error, message=f"{error.message.rstrip()}\n{hint}")
    return error
