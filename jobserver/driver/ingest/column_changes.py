"""Keeps the columns of a streaming table and the schema of its files in step when either changes. Commits nothing.

`CREATE OR REFRESH` changes the query, from which the table's columns follow. `ALTER TABLE` changes the table's columns, from
which the schema of the files follows. All functions raise StatementRefused.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import reduce
from operator import or_

from py4j.protocol import Py4JJavaError
from pyspark.errors import AnalysisException, PySparkException
from pyspark.sql import Column, DataFrame
from pyspark.sql import functions as f
from pyspark.sql.types import ArrayType, DataType, MapType, StringType, StructField, StructType

from checkpoint.records import NamedObject
from jobserver.driver.ingest.definition import StreamingTable
from jobserver.driver.ingest.query import TableQuery
from jobserver.driver.ingest.records import CORRUPT, INFERRED, RESCUED, quoted
from jobserver.driver.jvm import java_classes
from jobserver.driver.masking import SECRETS
from jobserver.driver.spark.sessions import plan_of
from jobserver.driver.storage import columns
from jobserver.driver.storage.live_version import LiveVersion
from jobserver.driver.tables.former_columns import current_names
from jobserver.driver.tables.tables import Alteration
from jobserver.driver.tables.widening import merged, parsed, widens
from jobserver.driver.threads.jobthreads import current
from jobserver.model.derived import StatementRefused
from jobserver.model.sql import tokenizer as sql_text
from jobserver.pyspark_compat import handles


def infer_again(query: TableQuery) -> None:
    """Extends a schema that the loader has inferred. No column becomes text, because one malformed value would cause that."""
    table, old = query.table, parsed(query.table.schema)
    if not any(INFERRED in field.metadata for field in old):
        return
    try:
        query.inspect_source()
    except (StatementRefused, AnalysisException) as error:
        _warn(f"The schema of the files was kept. {error}")
    schema, _ = merged(
        old, parsed(query.table.schema), lambda one, other: other != StringType() and widens(one, other)
    )
    query.table = replace(table, schema=schema.json())


def for_query(table: NamedObject, old: TableQuery, new: TableQuery) -> str:
    """The JSON schema that `table` needs for its new query."""
    stored, given = parsed(table.schema), _output(table, new)
    unfilled = [field for field in stored if field.name.lower() not in given]
    kept = [field for field in unfilled if field.name.lower() not in _output(table, old)]
    schema, conflicts = merged(stored, StructType([*given.values(), *kept]))
    if conflicts:
        raise StatementRefused(
            f"The columns of {table.name} cannot change in this way: the query {', and '.join(conflicts)}. "
            "This statement can only add and widen columns. Use ALTER TABLE first to rename or drop one."
        )
    return columns.as_nullable(schema.json())


def widened(query: TableQuery, schema: str, live: LiveVersion, table: NamedObject) -> Alteration:
    """Gives the table the result of `for_query`. Rows are converted in the query's session, which has the table's time zone."""
    if table.table:
        constraints = java_classes.named(query.session.sparkContext, "ConstraintChange")
        constraints.requireSameInputs(table.table.description, table.schema, schema)
    if columns.is_part_of(table.schema or "", schema):
        return Alteration(schema, table.table, None, {})
    plans = java_classes.named(query.session.sparkContext, "TableAlteration")
    rows = plans.widened(handles.java_session(query.session), plan_of(live.value), schema)
    return Alteration(schema, table.table, DataFrame(rows, query.session), {})


def for_columns(
    before: NamedObject, schema: str, query: TableQuery, analyzed: Callable[[StreamingTable], TableQuery]
) -> StreamingTable:
    """The definition that reads the added and widened columns of the JSON `schema` from the files, where the query allows it."""
    after, old = (
        replace(before, schema=schema),
        {field.name: field.dataType for field in parsed(columns.as_nullable(before.schema or ""))},
    )
    for field in parsed(columns.as_nullable(schema)):
        if old.get(field.name) == field.dataType:
            continue
        if (table := _reading(after, field, old.get(field.name), query)) and _fills(
            after, field, query, candidate := analyzed(table)
        ):
            query = candidate
            continue
        given = _output(after, query).get(field.name.lower())
        advice = "Change its query or its option 'schema' with CREATE OR REFRESH STREAMING TABLE."
        if given and (conflicts := merged(StructType([field]), StructType([given]))[1]):
            raise StatementRefused(
                f"The stream of {before.name} could not continue, because it {conflicts[0]}. {advice}"
            )
        if given is None or given.dataType != field.dataType:
            _warn(
                f"The stream of {before.name} does not read {field.name} as {field.dataType.simpleString()}. {advice}"
            )
    return query.table


def _reading(
    table: NamedObject, column: StructField, was: DataType | None, query: TableQuery
) -> StreamingTable | None:
    """The definition with `column` in the schema of its files, or None if that would do harm."""
    keeps_state = {"distinct", "group"}.intersection(sql_text.words(query.source.query))
    is_filled = "CURRENT_DEFAULT" in column.metadata and was is None
    if (
        query.source.format not in ("json", "csv", "parquet")
        or keeps_state
        or is_filled
        or column.name in (RESCUED, CORRUPT)
    ):
        return None
    fields = parsed(query.table.schema).fields
    names = [name and name.lower() for name in current_names(table, [field.name for field in fields])]
    if column.name.lower() not in names:
        fields.append(StructField(column.name, column.dataType))
    else:
        field = fields[names.index(column.name.lower())]
        if query.source.format == "parquet":  # its reader does not convert types
            field.dataType = merged(
                StructType().add("a", field.dataType),
                StructType().add("a", column.dataType),
                lambda *_: False,
            )[0][0].dataType
        else:
            field.dataType = column.dataType
    return replace(query.table, schema=StructType(fields).json())


def _fills(table: NamedObject, column: StructField, old: TableQuery, new: TableQuery) -> bool:
    """Whether the new query gives `column` its type, and differs from the old one in no other column."""
    try:
        before, after = (
            {name: field.dataType for name, field in _output(table, each).items()} for each in (old, new)
        )
    except (PySparkException, Py4JJavaError):
        return False
    return before != after == before | {column.name.lower(): column.dataType}


def _output(table: NamedObject, query: TableQuery) -> dict[str, StructField]:
    """The query's columns under the names that they have in the table, by their lower case."""
    given = parsed(columns.as_nullable(query.rows.schema.json()))
    named = zip(current_names(table, given.names), given, strict=True)
    return {name.lower(): StructField(name, field.dataType) for name, field in named if name}


def check_digits(rows: DataFrame, schema: str) -> None:
    """Refuses a change from bigint to double that could round a stored value."""
    rounded = _rounded(f.struct(*map(quoted, rows.columns)), rows.schema, parsed(schema))
    if not rows.where(rounded).isEmpty():
        raise StatementRefused(
            "A bigint column cannot become a double, because it has values beyond 2^53, which would be rounded. "
            "Use a type such as decimal(38, 6)."
        )


def _rounded(value: Column, old: DataType, new: DataType) -> Column:
    if old == new:
        return f.lit(False)
    if isinstance(old, StructType) and isinstance(new, StructType):
        common = (name for name in old.names if name in new.names)
        return reduce(
            or_,
            (_rounded(value[name], old[name].dataType, new[name].dataType) for name in common),
            f.lit(False),
        )
    if isinstance(old, MapType) and isinstance(new, MapType):
        keys = _rounded(f.map_keys(value), ArrayType(old.keyType), ArrayType(new.keyType))
        return keys | _rounded(f.map_values(value), ArrayType(old.valueType), ArrayType(new.valueType))
    if isinstance(old, ArrayType) and isinstance(new, ArrayType):
        return f.exists(value, lambda element: _rounded(element, old.elementType, new.elementType))
    is_lossy = (old.simpleString(), new.simpleString()) == ("bigint", "double")
    return ~value.between(-(2**53), 2**53) if is_lossy else f.lit(False)


def _warn(message: str) -> None:
    if attempt := current():
        attempt.warn(SECRETS.text(message))
