"""Responses to JDBC metadata calls for schemas, tables and columns, in the layout of `java.sql.DatabaseMetaData`."""

from __future__ import annotations

import fnmatch
import glob
import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from jobserver.model.jdbc import TYPES, column_type

Row = dict[str, Any]
Patterns = Mapping[str, Any]
"""`schema`, `name` and `column` as for LIKE, and a list of `types`. None stands for all."""


def listing(call: str, catalog: Any, patterns: Patterns) -> tuple[list[Row], list[list[Any]]]:
    """The columns and rows that answer a call. `catalog`: the session's `JdbcCatalog.java`."""
    find, names = _LISTINGS[call]
    columns = [column.partition(":") for column in names.split()]
    schema = [{"name": name, "type": kind or "string", "nullable": True} for name, _, kind in columns]
    return schema, [[row.get(name) for name, _, _ in columns] for row in find(catalog, patterns)]


def matches(name: str, pattern: str | None) -> bool:
    """As LIKE, in any case. `*` and `.*` also stand for any text: clients of Hive send them."""
    wild = {"%": "*", ".*": "*", "*": "*", "_": "?"}
    parts = re.findall(r"\\.|\.\*|.", (pattern or "%").lower(), re.DOTALL)
    return fnmatch.fnmatchcase(
        name.lower(), "".join(wild.get(part) or glob.escape(part[-1]) for part in parts)
    )


def _matching(names: str, pattern: str | None) -> list[str]:
    return sorted(name for name in json.loads(names) if matches(name, pattern))


def _schemas(catalog: Any, patterns: Patterns) -> Iterator[Row]:
    for schema in _matching(catalog.schemas(), patterns["schema"]):
        yield {"TABLE_SCHEM": schema, "TABLE_CATALOG": ""}


def _tables(catalog: Any, patterns: Patterns, *, with_columns: bool = False) -> Iterator[Row]:
    temporary = [""] if matches("", patterns["schema"]) else []
    for schema in temporary + _matching(catalog.schemas(), patterns["schema"]):
        for name in _matching(catalog.names(schema), patterns["name"]):
            if table := json.loads(catalog.table(schema, name, with_columns)):
                kind, comment, columns = table
                kind = "VIEW" if kind == "VIEW" else "TABLE"
                if not patterns["types"] or kind in patterns["types"]:
                    where = {"TABLE_CAT": "", "TABLE_SCHEM": schema, "TABLE_NAME": name}
                    yield {**where, "TABLE_TYPE": kind, "REMARKS": comment or "", "columns": columns}


def _table_names(catalog: Any, patterns: Patterns) -> Iterator[Row]:
    for schema in [patterns["schema"].lower()] if patterns["schema"] else ["", catalog.currentSchema()]:
        yield from ({"tab_name": name} for name in _matching(catalog.names(schema), None))


def _columns(catalog: Any, patterns: Patterns) -> Iterator[Row]:
    for table in _tables(catalog, patterns, with_columns=True):
        for position, column in enumerate(table["columns"], 1):
            if matches(column["name"], patterns["column"]):
                kind, (outer, bracket, inner) = column_type(column["type"]), column["type"].partition("<")
                yield table | {
                    "COLUMN_NAME": column["name"],
                    "DATA_TYPE": kind.java,
                    "TYPE_NAME": outer.upper() + bracket + inner,
                    "COLUMN_SIZE": kind.precision,
                    "DECIMAL_DIGITS": kind.scale,
                    "NUM_PREC_RADIX": None if kind.scale is None else 10,
                    "NULLABLE": int(column["nullable"]),
                    "REMARKS": column.get("comment", ""),
                    "ORDINAL_POSITION": position,
                    "IS_NULLABLE": "YES" if column["nullable"] else "NO",
                    "IS_AUTO_INCREMENT": "NO",
                }


def _functions(catalog: Any, patterns: Patterns) -> Iterator[Row]:
    for name in _matching(catalog.functions(), patterns["name"]):
        yield {"FUNCTION_NAME": name, "REMARKS": "", "FUNCTION_TYPE": 0, "SPECIFIC_NAME": name}


def _types(_catalog: Any, _patterns: Patterns) -> Iterator[Row]:
    for name, kind in sorted(TYPES.items(), key=lambda pair: pair[1].java):
        yield {
            "TYPE_NAME": name.upper(),
            "DATA_TYPE": kind.java,
            "PRECISION": kind.precision,
            "NULLABLE": 1,
            "CASE_SENSITIVE": name == "string",
            "SEARCHABLE": 0 if name in ("array", "map", "struct") else 3,
            **dict.fromkeys(("UNSIGNED_ATTRIBUTE", "FIXED_PREC_SCALE", "AUTO_INCREMENT"), False),
            "MINIMUM_SCALE": 0,
            "MAXIMUM_SCALE": kind.scale or 0,
            "NUM_PREC_RADIX": None if kind.scale is None else 10,
        }


_TABLE = "TABLE_CAT TABLE_SCHEM TABLE_NAME"
_LISTINGS: dict[str, tuple[Callable[[Any, Patterns], Iterable[Row]], str]] = {
    "ShowTables": (_table_names, "tab_name"),
    "GetCatalogs": (lambda *_: [], "TABLE_CAT"),
    "GetSchemas": (_schemas, "TABLE_SCHEM TABLE_CATALOG"),
    "GetTableTypes": (lambda *_: [{"TABLE_TYPE": "TABLE"}, {"TABLE_TYPE": "VIEW"}], "TABLE_TYPE"),
    "GetTables": (
        _tables,
        f"{_TABLE} TABLE_TYPE REMARKS TYPE_CAT TYPE_SCHEM TYPE_NAME SELF_REFERENCING_COL_NAME REF_GENERATION",
    ),
    "GetColumns": (
        _columns,
        f"""{_TABLE} COLUMN_NAME DATA_TYPE:int TYPE_NAME COLUMN_SIZE:int BUFFER_LENGTH:tinyint DECIMAL_DIGITS:int
        NUM_PREC_RADIX:int NULLABLE:int REMARKS COLUMN_DEF SQL_DATA_TYPE:int SQL_DATETIME_SUB:int CHAR_OCTET_LENGTH:int
        ORDINAL_POSITION:int IS_NULLABLE SCOPE_CATALOG SCOPE_SCHEMA SCOPE_TABLE SOURCE_DATA_TYPE:smallint IS_AUTO_INCREMENT""",
    ),
    "GetFunctions": (
        _functions,
        "FUNCTION_CAT FUNCTION_SCHEM FUNCTION_NAME REMARKS FUNCTION_TYPE:int SPECIFIC_NAME",
    ),
    "GetTypeInfo": (
        _types,
        """TYPE_NAME DATA_TYPE:int PRECISION:int LITERAL_PREFIX LITERAL_SUFFIX CREATE_PARAMS NULLABLE:smallint
        CASE_SENSITIVE:boolean SEARCHABLE:smallint UNSIGNED_ATTRIBUTE:boolean FIXED_PREC_SCALE:boolean AUTO_INCREMENT:boolean
        LOCAL_TYPE_NAME MINIMUM_SCALE:smallint MAXIMUM_SCALE:smallint SQL_DATA_TYPE:int SQL_DATETIME_SUB:int
        NUM_PREC_RADIX:int""",
    ),
    "GetPrimaryKeys": (lambda *_: [], f"{_TABLE} COLUMN_NAME KEY_SEQ:int PK_NAME"),
    "GetCrossReference": (
        lambda *_: [],
        """PKTABLE_CAT PKTABLE_SCHEM PKTABLE_NAME PKCOLUMN_NAME FKTABLE_CAT FKTABLE_SCHEM FKTABLE_NAME FKCOLUMN_NAME
        KEY_SEQ:int UPDATE_RULE:int DELETE_RULE:int FK_NAME PK_NAME DEFERRABILITY:int""",
    ),
}
