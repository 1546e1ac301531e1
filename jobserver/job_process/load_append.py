"""Fits loaded rows to the table that they are appended to. Columns are matched by name, and no value may change."""

from __future__ import annotations

from typing import Any

from pyspark.errors import AnalysisException
from pyspark.sql import functions
from pyspark.sql.types import ArrayType, AtomicType, DataType, MapType, StringType, StructField, StructType

from jobserver.job_process.tabular.errors import UnreadableFile, listed, quoted

_NUMBERS = {"tinyint", "smallint", "int", "bigint", "float", "double", "decimal"}
_TIMES = {"date", "timestamp", "timestamp_ntz"}
_NESTED = ("struct<", "array<", "map<")
_CHANGED = "Column {} was changed from {} to {} to hold the new values."


def text_columns(table: Any) -> set[str]:
    """The lower-case names of the table's string columns, except those that hold only nulls and can therefore take any type."""
    names = [name for name, kind in table.dtypes if kind == "string"]
    first = table.select(*map(identifier, names)).head()
    if first is not None and (
        unknown := [name for name, value in zip(names, first, strict=True) if value is None]
    ):
        counts = table.select(*(functions.count(identifier(name)) for name in unknown)).head()
        names = list(set(names) - {name for name, count in zip(unknown, counts, strict=True) if not count})
    return {name.lower() for name in names}


def aligned(table: Any, rows: Any, notes: list[str]) -> tuple[Any, Any]:
    """Returns the table and the rows with the same columns and types. Raises UnreadableFile if they have no common types."""
    known = {name.lower(): (name, kind) for name, kind in table.dtypes}
    added = [name for name in rows.columns if name.lower() not in known]
    if len(added) == len(rows.columns):
        raise UnreadableFile(
            f"The file has none of the table's columns, which are {listed(table.columns, 50)}."
        )
    rows = rows.toDF(*(known.get(name.lower(), (name,))[0] for name in rows.columns))
    types = {}
    for name, new in rows.dtypes:
        old = known.get(name.lower(), (name, new))[1]
        if old != new and not (old.startswith(_NESTED) and new.startswith(_NESTED)):
            types[name] = _common_type(name, (table, old), (rows, new), notes)
    if added:
        notes.append(
            f"The columns {listed(added)} were added to the table, and are null in its earlier rows."
        )
    if missing := [name for name in table.columns if name not in rows.columns]:
        notes.append(f"The file does not have the columns {listed(missing)}, so they are null in its rows.")
    table, rows = _cast(table, types), _cast(rows, types)
    before = dict(table.dtypes)
    try:
        table, rows = _with_typed_fields(table, rows), _with_typed_fields(rows, table)
        widened = table.unionByName(rows.limit(0), allowMissingColumns=True)
        fitted = table.limit(0).unionByName(rows, allowMissingColumns=True)
    except AnalysisException as error:
        raise UnreadableFile(
            f"The nested columns do not match those of the table: {str(error).splitlines()[0]}"
        ) from None
    for name, kind in widened.dtypes:
        if kind.startswith(_NESTED) and name in table.columns and name in rows.columns:
            for frame in (table, rows):
                _check_nested(name, frame, functions.col(identifier(name)), widened.schema[name].dataType)
            if kind != before[name]:
                notes.append(_CHANGED.format(quoted(name), before[name], kind))
    return widened, fitted


def _with_typed_fields(frame: Any, other: Any) -> Any:
    """Gives nested string fields the types that they have in `other`. Raises UnreadableFile unless they hold only nulls.

    Without ANSI mode, a union would instead convert the values of `other` to strings.
    """
    others = {field.name: field.dataType for field in other.schema}
    for field in frame.schema:
        kind = _typed(field.dataType, others.get(field.name))
        if kind.simpleString() != field.dataType.simpleString():
            column = functions.col(identifier(field.name))
            _check_nested(field.name, frame, column, kind)
            frame = frame.withColumn(field.name, column.cast(kind))
    return frame


def _typed(own: DataType, other: DataType | None) -> DataType:
    if isinstance(own, StructType) and isinstance(other, StructType):
        others = {field.name.lower(): field.dataType for field in other}
        return StructType(
            [StructField(field.name, _typed(field.dataType, others.get(field.name.lower()))) for field in own]
        )
    if isinstance(own, ArrayType) and isinstance(other, ArrayType):
        return ArrayType(_typed(own.elementType, other.elementType))
    if isinstance(own, MapType) and isinstance(other, MapType):
        return MapType(_typed(own.keyType, other.keyType), _typed(own.valueType, other.valueType))
    return other if own == StringType() and isinstance(other, AtomicType) else own


def _check_nested(path: str, frame: Any, values: Any, kind: Any) -> None:
    """Raises UnreadableFile unless the type `kind` can hold every field and element of the column expression `values`."""
    frame = frame.select(values.alias("value"))
    own, value = frame.schema[0].dataType, frame["value"]
    if own.simpleString() == kind.simpleString():
        return
    if own.typeName() == "struct":
        wanted = {field.name.lower(): field.dataType for field in kind}
        for name in own.names:
            _check_nested(f"{path}.{name}", frame, value[name], wanted[name.lower()])
    elif own.typeName() == "array":
        _check_nested(path, frame, functions.explode(value), kind.elementType)
    elif own.typeName() == "map":
        _check_nested(path, frame, functions.explode(functions.map_keys(value)), kind.keyType)
        _check_nested(path, frame, functions.explode(functions.map_values(value)), kind.valueType)
    elif not _holds(kind.simpleString(), "value", frame, own.simpleString()):
        raise UnreadableFile(
            f"The field {quoted(path)} has different types in the table and the file, and converting {own.simpleString()} "
            f"to {kind.simpleString()} would change its values."
        )


def _common_type(name: str, table: tuple[Any, str], rows: tuple[Any, str], notes: list[str]) -> str:
    """Prefers the table's type. `table` and `rows` are each a DataFrame and the type of its column."""
    old, new = table[1], rows[1]
    is_untyped = old == "string" and _holds(new, name, *table)  # the column has only nulls
    for kind in (new,) if is_untyped else (old, *{new} - {"string"}, "double", "decimal(38,12)"):
        if _holds(kind, name, *rows) and _holds(kind, name, *table):
            if kind != old:
                notes.append(_CHANGED.format(quoted(name), old, kind))
            if {old, new} == {"timestamp", "timestamp_ntz"}:
                notes.append(
                    f"Column {quoted(name)} mixes times with and without a zone, so Spark's time zone was used."
                )
            return kind
    why = "".join(f" {note}" for note in notes if note.startswith(f"Column {quoted(name)} is text"))
    raise UnreadableFile(
        f"Column {quoted(name)} is {old} in the table, but {new} in the file. Set the option 'types' or 'nulls'.{why}"
    )


def _holds(kind: str, name: str, frame: Any, own: str) -> bool:
    """Whether the type `kind` can hold every value of the column, whose type is `own`."""
    if kind == own:
        return True
    column = identifier(name)
    if _is_castable(own, kind):
        return bool(
            frame.where(f"not (try_cast(try_cast({column} as {kind}) as {own}) <=> {column})").isEmpty()
        )
    return bool(frame.where(f"{column} is not null").isEmpty())


def _cast(frame: Any, types: dict[str, str]) -> Any:
    def converted(name: str, own: str) -> Any:
        column, kind = functions.col(identifier(name)), types.get(name, own)
        if kind == own:
            return column
        return (column if _is_castable(own, kind) else functions.lit(None)).cast(kind).alias(name)

    return frame.select(*(converted(name, own) for name, own in frame.dtypes))


def _is_castable(own: str, kind: str) -> bool:
    """Whether a cast keeps the meaning of values. Between other types, only a column of nulls is converted."""
    bases = {own.partition("(")[0], kind.partition("(")[0]}
    return bases <= _NUMBERS or bases <= _TIMES or (kind == "string" and not own.startswith(_NESTED))


def identifier(name: str) -> str:
    """A column name, quoted for Spark."""
    return f"`{name.replace('`', '``')}`"
