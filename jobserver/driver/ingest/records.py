"""Parses JSON, CSV and access log records with Spark's own functions, and keeps whatever does not fit the schema.

Each parser returns the file's `_metadata` and three columns: the struct `row`, the whole record if it is `malformed`, and a JSON
object of the fields that the schema lacks (`extra`).
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from functools import partial, reduce
from operator import or_
from typing import Any

from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as f
from pyspark.sql.types import ArrayType, DataType, MapType, StringType, StructField, StructType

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
        frame = _with_problems(from_access_log(frame), source)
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
        f.get_json_object("extra", "$.extra"),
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


def with_corrupt_column(schema: StructType) -> StructType:
    """The schema with the column in which Spark's parsers return a malformed record."""
    return StructType([*schema.fields, StructField(CORRUPT, StringType())])


def from_csv(rows: DataFrame) -> DataFrame:
    """`rows` are read by Spark's CSV source, with the column CORRUPT. A record with too many fields is malformed."""
    row = f.struct(*(f.col(quoted(name)) for name in rows.columns if name != CORRUPT))
    return _parsed(rows, row, f.col(CORRUPT), f.lit(None))


def from_json(lines: DataFrame, schema: StructType, options: Mapping[str, str]) -> DataFrame:
    """Each of the `lines` is an object, or an array of objects."""
    value = f.col("value")
    # Spark ignores whatever follows the first value of a line. Within brackets, that text is an error or a second element.
    bracketed = f.concat(f.lit("["), value, f.lit("\n]"))
    arrays = f.when(value.rlike(r"\A\s*\["), f.from_json(bracketed, "array<array<string>>", options))
    lines = lines.select("_metadata", f.regexp_replace(value, "\\A\ufeff", "").alias("value"))
    lines = lines.where(value.rlike(r"\S")).withColumn("arrays", arrays)
    items = f.when(f.size("arrays") == 1, f.get("arrays", 0)).otherwise(f.array(value))
    records = lines.select("_metadata", f.explode(items).alias("value")).withColumns(
        {
            "row": f.from_json(value, with_corrupt_column(schema), options),
            "objects": f.from_json(bracketed, "array<map<string,string>>", options),
        }
    )
    fields = f.when(f.size("objects") == 1, f.get("objects", 0))
    malformed = f.when(f.col("row")[CORRUPT].isNotNull() | fields.isNull(), f.coalesce(value, f.lit("null")))
    extra = f.map_filter(fields, partial(_is_extra, schema, options))
    return _parsed(records, f.col("row"), malformed, f.nullif(f.to_json(extra), f.lit("{}")))


def _is_extra(schema: StructType, options: Mapping[str, str], key: Column, text: Column) -> Column:
    """Whether `schema` lacks this field of an object, or a field that is nested in it."""
    nested = [
        (key == field.name) & _has_extra(field.dataType, options, text)
        for field in schema.fields
        if "struct<" in field.dataType.simpleString()
    ]
    return text.isNotNull() & reduce(or_, nested, ~key.isin(schema.names))


def _has_extra(kind: DataType, options: Mapping[str, str], text: Column) -> Column:
    if isinstance(kind, ArrayType):
        items = f.from_json(text, "array<string>", options)
        return f.exists(items, partial(_has_extra, kind.elementType, options))
    fields = f.from_json(text, "map<string,string>", options)
    if isinstance(kind, MapType):
        return f.exists(f.map_values(fields), partial(_has_extra, kind.valueType, options))
    return f.size(f.map_filter(fields, partial(_is_extra, kind, options))) > 0


def from_access_log(lines: DataFrame) -> DataFrame:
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
    extra = f.when(values["extra"].isNotNull(), f.to_json(f.struct(f.trim(values["extra"]).alias("extra"))))
    return _parsed(entries, f.struct(*columns), f.when(f.col("time").isNull(), line), extra)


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


def _parsed(frame: DataFrame, row: Column, malformed: Column, extra: Column) -> DataFrame:
    return frame.select(
        "_metadata", row.alias("row"), malformed.alias("malformed"), extra.cast("string").alias("extra")
    )
