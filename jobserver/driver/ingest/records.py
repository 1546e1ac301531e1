"""Configures the parser of a streaming table (`RecordParser.java`), parses access logs, and counts what does not fit."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as f
from pyspark.sql.types import StringType, StructField, StructType

from jobserver.driver.ingest.source import Source
from jobserver.driver.objects.columns import as_nullable
from jobserver.model import access_logs

CORRUPT, RESCUED = "_corrupt_record", "_rescued_data"
INFERRED = "jobserver.inferred"
"""The key of `Column.rules` in the metadata of a field whose type the loader has inferred."""
MALFORMED = "malformed"
"""The name of the observed metric with a batch's problems: the number of malformed records and a file that has one, the same
for records with rescued fields, the names of some such fields, and why one of the records is malformed."""
_PROBLEM = StructType([StructField(name, StringType()) for name in ("file", "cause", "fields")])
_NOT_TEXT = "[\\x00-\\x08\\x0b\\x0c\\x0e-\\x1f\\x7f\ufffd]"


def quoted(name: str) -> str:
    """The name as an SQL identifier."""
    return "`" + name.replace("`", "``") + "`"


def parser_spec(session: Any, source: Source, schema: StructType) -> str:
    """The argument of `RecordParser`. `schema` lacks the partition columns."""
    options = {
        "timeZone": session.conf.get("spark.sql.session.timeZone"),
        "allowUnquotedControlChars": "true",
        **source.options,
    }
    whole = options.get("multiLine" if source.format == "json" else "wholeText", "")
    spec: dict[str, Any] = {"format": "text", "options": options, "whole": whole.lower() == "true"}
    fields = [StructField("value", StringType())]
    if source.format in ("json", "csv"):
        from jobserver.tabular import notations  # imports Arrow, which most drivers do not need

        fields = [
            StructField(
                one.name,
                one.dataType,
                True,
                {key: value for key, value in one.metadata.items() if key != INFERRED},
            )
            for one in schema
        ]
        spec |= notations.exported() | {
            "format": source.format,
            "inferred": {one.name: one.metadata[INFERRED] for one in schema if INFERRED in one.metadata},
            "trims": not options.keys() & {"ignoreLeadingWhiteSpace", "ignoreTrailingWhiteSpace"},
        }
    columns = StructType([*fields, StructField(RESCUED, StringType()), StructField(CORRUPT, _PROBLEM)])
    return json.dumps(spec | {"schema": as_nullable(columns.json())})


def finished(frame: DataFrame, source: Source, added: Sequence[Column]) -> DataFrame:
    """Turns the rows of `RecordParser`, with their `_metadata`, into the data columns, `added` and `_rescued_data`."""
    if source.format == "text":
        return frame.select("value", *added)
    if source.format == "access_log":
        frame = _with_problems(_access_log(frame), source)
    file, cause, fields = (f.col(CORRUPT)[name] for name in _PROBLEM.names)
    counts = [
        each for found in (cause, fields) for each in (f.count(found), f.max(f.when(found.isNotNull(), file)))
    ]
    # Count before the table's query, which may filter these records out.
    counted = frame.observe(MALFORMED, *counts, f.max(fields), f.max(cause))
    return counted.select(*map(quoted, frame.columns[: frame.columns.index(RESCUED)]), *added, RESCUED)


def _with_problems(entries: DataFrame, source: Source) -> DataFrame:
    """Gives the entries of an access log the columns that `Records.add` fills for the other formats."""
    line, extra, file = (
        f.col("malformed"),
        f.col("extra"),
        f.col("_metadata.file_path"),
    )
    if source.options.get("mode", "").upper() == "FAILFAST":
        error = f.raise_error(f.concat(f.lit("Malformed record: "), f.substring(line, 1, 200)))
        entries = entries.where(f.when(line.isNotNull(), error).isNull())
    kept = f.struct(extra.alias("extra"), line.alias(CORRUPT), file.alias("_file_path"))
    rescued = f.when(f.coalesce(extra, line).isNotNull(), f.to_json(kept, {"ignoreNullFields": "true"}))
    cause = f.when(line.isNotNull(), "it is not in the common or combined log format")
    problem = f.struct(file, cause, f.when(extra.isNotNull(), "extra")).cast(_PROBLEM)
    return entries.select("row.*", rescued.alias(RESCUED), problem.alias(CORRUPT), "_metadata")


def _access_log(lines: DataFrame) -> DataFrame:
    """Reads the common and combined formats into the same columns as an uploaded log (`tabular/logs.py`)."""
    line = f.col("value")
    lines = lines.select("_metadata", f.regexp_replace(line, r"\A\s+|(?<!\s)\s++\z", "").alias("value"))
    entries = lines.where((line != "") & ~line.startswith("#"))
    entries = entries.withColumn("fields", _groups(line, access_logs.LINE.pattern, access_logs.LINE.groups))
    texts = {name: f.get("fields", at) for at, name in enumerate(access_logs.LINE_GROUPS)}
    entries = entries.withColumns(
        {
            "parts": _groups(texts["request"], access_logs.REQUEST.pattern, access_logs.REQUEST.groups),
            "time": f.try_to_timestamp(texts["time"], f.lit("dd/MMM/yyyy:HH:mm:ss Z")),
        }
    )
    texts |= {name: f.get("parts", at) for at, name in enumerate(access_logs.REQUEST_GROUPS)}
    values = {name: f.when(~text.isin("", '""', access_logs.NULL), text) for name, text in texts.items()}
    values["time"] = f.col("time")
    columns = [
        (_unescaped(values[name]) if kind == "string" else values[name].cast(kind)).alias(name)
        for name, kind in (access_logs.COLUMNS | access_logs.OPTIONAL_COLUMNS).items()
    ]
    malformed, extra = f.when(f.col("time").isNull(), line), f.trim(values["extra"])
    return entries.select(
        "_metadata", f.struct(*columns).alias("row"), malformed.alias("malformed"), extra.alias("extra")
    )


def _groups(text: Column, pattern: str, count: int) -> Column:
    """The groups of a full match, or empty strings. Unlike `regexp_extract`, this matches only once."""
    groups = "".join(f"${number}\n" for number in range(1, count + 1))
    return f.split(f.regexp_replace(text, rf"(?s)\A(?:{pattern}\z|.*)", groups), "\n")


def _unescaped(field: Column) -> Column:
    """Like `access_logs.unescaped`, but keeps the escapes of a value that is not text."""
    encoded = f.replace(field, f.lit("%"), f.lit("%25"))
    for escape, character in zip('\\"bfnrtv', b'\\"\b\f\n\r\t\v', strict=True):
        encoded = f.replace(encoded, f.lit(f"\\{escape}"), f.lit(f"%{character:02X}"))
    text = percent_decoded(f.regexp_replace(encoded, r"\\x(?=\p{XDigit}{2})", "%"))
    return f.when(~field.contains("\\"), field).when(text.rlike(_NOT_TEXT), field).otherwise(text)


def percent_decoded(text: Column) -> Column:
    """Decodes each `%hh`. Unlike `url_decode`, keeps `+` and any other `%`."""
    text = f.regexp_replace(text, r"%(?!\p{XDigit}{2})", "%25")
    return f.url_decode(f.replace(text, f.lit("+"), f.lit("%2B")))
