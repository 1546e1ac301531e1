"""Detects how one file of a streaming table is written, with the loader's rules and from its first bytes. Pure.

Explicit options take precedence. The loader is imported on first use, because Arrow would slow down the start of every driver.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass

from pyspark.sql.types import StructType

from jobserver.driver.ingest.source import Source

HEAD_BYTES = 2**16
DOCUMENT = re.compile(r'\s*+(?:\[\s*\n|\[\s*\{.*,\s*\n|\[?\s*\{\s*\n\s*"|\{.*,\s*\n[ \t]+")')
"""Matches the start of JSON whose first value spans several lines."""


@dataclass(frozen=True, slots=True)
class Dialect:
    """`text` is for `RecordParser.read`. The file can be cut after each `terminator`; without one, it must be read whole."""

    text: str
    terminator: bytes | None


def is_set(source: Source, flag: str) -> bool:
    """Whether the option is given as true."""
    return source.options.get(flag, "").lower() == "true"


def detect(head: bytes, is_complete: bool, source: Source, schema: StructType) -> Dialect | None:
    """The dialect of a file that starts with `head`, or None if it must grow first. Raises UnreadableFile.

    `is_complete` is true if the file has stopped growing. `schema` lacks the partition columns.
    """
    is_whole = is_set(source, "multiLine") or is_set(source, "wholeText")
    end = source.options.get("lineSep", "\r" if b"\r" in head[:-1] and b"\n" not in head else "\n")
    if source.format not in ("json", "csv"):
        return Dialect("", None if is_whole else end.encode())
    from jobserver.driver.ingest import samples

    may_grow = not is_complete and len(head) < HEAD_BYTES
    sample = samples.Sample.of(head, source, is_cut=may_grow or len(head) >= HEAD_BYTES)
    settings = sample.encoding_settings()
    if source.format == "csv":
        if (layout := samples.csv_settings(sample, schema, may_grow=may_grow)) is None:
            return None
        is_whole |= layout.pop("spans_lines", False) and "multiLine" not in source.options
        settings |= layout
    elif may_grow and "}" not in sample.text:
        return None
    elif "multiLine" not in source.options and DOCUMENT.match(sample.text):
        settings["whole"] = is_whole = True
    is_whole |= end.encode(sample.encoding, "replace") != end.encode()
    return Dialect(json.dumps(settings) if settings else "", None if is_whole else end.encode())
