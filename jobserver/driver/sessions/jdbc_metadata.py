"""Responses to JDBC metadata calls for catalogs, schemas, tables and columns, in the layout of `java.sql.DatabaseMetaData`."""

from __future__ import annotations

import contextlib
import fnmatch
import glob
import json
import logging
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from jobserver.driver.catalog.inventory import Inventory
from jobserver.driver.sessions.state import SPARK_ERRORS, message_of
from jobserver.model.access.table_names import SESSION_CATALOG, Tables, covers, covers_part_of
from jobserver.model.derived import DerivedKind
from jobserver.model.jdbc import TYPES, column_type

log = logging.getLogger(__name__)

Row = dict[str, Any]
Patterns = Mapping[str, Any]
"""LIKE patterns for `catalog`, `schema`, `name` and `column`, and a list of `types`. None matches everything."""


def listing(
    call: str, java: Any, patterns: Patterns, tables: Tables | None, inventory: Inventory
) -> tuple[Row, list[list[Any]]]:
    """Returns the header and the rows of a metadata call's result. `java` is the session's JdbcCatalog object in the JVM.

    Unless `tables` is None, only these tables are listed, with their schemas and catalogs.
    """
    find, names = _LISTINGS[call]
    columns = [column.partition(":") for column in names.split()]
    schema = [{"name": name, "type": kind or "string", "nullable": True} for name, _, kind in columns]
    search = _Search(java, patterns, tables, inventory)
    rows = [[row.get(name) for name, _, _ in columns] for row in find(search)]
    return {"schema": schema, **({"warnings": search.warnings} if search.warnings else {})}, rows


def catalog_listing(java: Any, table: list[str] | None, granted: Tables | None, inventory: Inventory) -> Row:
    """The tables and functions, or the columns of one `table` (catalog, schema, name), for `editor_routes.py`."""
    catalog, schema, name = [re.sub(r"(\W|_)", r"\\\1", part) for part in table] if table else ["", "", ""]
    search = _Search(
        java,
        {"catalog": table and (catalog or SESSION_CATALOG), "schema": schema, "name": name, "types": None},
        granted,
        inventory,
    )
    found: Row = {"columns": []} if table else {"tables": [], "functions": []}
    with search.skipping("table" if table else "session catalog", unless=False):
        for row in _tables(search, with_columns=table is not None):
            if table is None:
                found["tables"].append(_listed(row))
            elif [row["TABLE_CAT"], row["TABLE_SCHEM"], row["TABLE_NAME"]] == table:
                found["columns"] = row["columns"]
                break
        if table is None:
            found["functions"] = json.loads(java.functions())
    return {**found, "warnings": search.warnings}


def detailed_listing(java: Any, granted: Tables | None, inventory: Inventory) -> Row:
    """The tables with what `information_schema` has about them. Those of other catalogs have only their names."""
    search = _Search(java, {"schema": None, "name": None, "types": None}, granted, inventory)
    relations = inventory.granted(granted, search.warnings.append, columns=True)
    tables = [relation.shown(granted) for relation in relations]
    for catalog in (name for name in search.catalogs() if name != SESSION_CATALOG):
        with search.skipping(f"catalog {catalog}", unless=False):
            tables += map(_listed, _other_tables(search, catalog, with_columns=False))
    dependencies = inventory.dependencies(relations, granted, search.warnings.append)
    return {"tables": tables, "functions": [], "dependencies": dependencies, "warnings": search.warnings}


def _listed(row: Row) -> Row:
    keys = {"catalog": "TABLE_CAT", "schema": "TABLE_SCHEM", "name": "TABLE_NAME", "type": "TABLE_TYPE"}
    return {key: row[column] for key, column in keys.items()}


def matches(name: str, pattern: str | None) -> bool:
    """Case-insensitive LIKE. `*` and `.*` also match any text, because Hive clients send them."""
    wild = {"%": "*", ".*": "*", "*": "*", "_": "?"}
    parts = re.findall(r"\\.|\.\*|.", (pattern or "%").lower(), re.DOTALL)
    return fnmatch.fnmatchcase(
        name.lower(), "".join(wild.get(part) or glob.escape(part[-1]) for part in parts)
    )


def _matching(names: str, pattern: str | None) -> list[str]:
    return sorted(name for name in json.loads(names) if matches(name, pattern))


@dataclass(frozen=True, slots=True)
class _Search:
    """The state of one JDBC metadata call. `java` is the session's JdbcCatalog object in the JVM."""

    java: Any
    patterns: Patterns
    tables: Tables | None
    inventory: Inventory
    warnings: list[str] = field(default_factory=list)

    def catalogs(self) -> list[str]:
        names = _matching(self.java.catalogs(), self.patterns.get("catalog"))
        return [name for name in names if covers_part_of(self.tables, name)]

    @contextlib.contextmanager
    def skipping(self, what: str, *, unless: bool) -> Iterator[None]:
        """Skips a broken catalog or table by turning its Spark error into a warning. With `unless=True`, re-raises the error."""
        try:
            yield
        except SPARK_ERRORS as error:
            if unless:
                raise
            # The warning sent to the client omits the cause, which may contain a secret. Logs mask secrets, but results do not.
            log.warning("%s is missing from a JDBC listing: %s", what, message_of(error))
            self.warnings.append(f"The {what} is missing from the listing. List it by name to see the error.")

    def in_each_catalog(self, find: Callable[[str], Iterable[Row]]) -> Iterator[Row]:
        catalogs = self.catalogs()
        for name in catalogs:
            with self.skipping(f"catalog {name}", unless=len(catalogs) == 1 or name == SESSION_CATALOG):
                yield from find(name)

    def namespaces(self, catalog: str) -> dict[str, str]:
        """The catalog's matching schemas. Maps each dotted SQL name to a JSON list of that name's parts."""
        if catalog == SESSION_CATALOG:
            every = [[name] for name in json.loads(self.java.schemas())]
        else:
            every = json.loads(self.java.namespaces(catalog))
        named = {".".join(map(_quoted, parts)): json.dumps(parts) for parts in every}
        granted = (name for name in sorted(named) if covers_part_of(self.tables, f"{catalog}.{name}"))
        return {name: named[name] for name in granted if matches(name, self.patterns["schema"])}

    def wants(self, kind: str) -> bool:
        return not self.patterns["types"] or kind in self.patterns["types"]


def _quoted(part: str) -> str:
    return "`" + part.replace("`", "``") + "`" if "." in part else part


def _catalogs(search: _Search) -> Iterator[Row]:
    return ({"TABLE_CAT": name} for name in search.catalogs())


def _schemas(search: _Search) -> Iterator[Row]:
    return search.in_each_catalog(
        lambda catalog: (
            {"TABLE_SCHEM": name, "TABLE_CATALOG": catalog} for name in search.namespaces(catalog)
        )
    )


def _tables(search: _Search, *, with_columns: bool = False) -> Iterator[Row]:
    def find(catalog: str) -> Iterator[Row]:
        if catalog == SESSION_CATALOG:
            return _session_tables(search, with_columns=with_columns)
        return _other_tables(search, catalog, with_columns=with_columns)

    return search.in_each_catalog(find)


def _session_tables(search: _Search, *, with_columns: bool) -> Iterator[Row]:
    """Lists the tables and views of the session catalog. Temporary views are listed with neither a catalog nor a schema."""
    temporary = [""] if matches("", search.patterns["schema"]) else []
    schemas, pattern = [*temporary, *search.namespaces(SESSION_CATALOG)], search.patterns["name"]

    def wanted(schema: str, name: str) -> bool:
        return matches(name, pattern) and covers(search.tables, name, schema or "default")

    for one in search.inventory.find(
        search.java, schemas, wanted, search.warnings.append, columns=with_columns
    ):
        if search.wants(one.type):
            kind = one.kind.capitalize() if one.kind in tuple(DerivedKind) else None
            yield {
                "TABLE_CAT": one.schema and SESSION_CATALOG,
                "TABLE_SCHEM": one.schema,
                "TABLE_NAME": one.name,
                "TABLE_TYPE": one.type,
                "REMARKS": ": ".join(filter(None, (kind, one.comment))),
                "columns": one.columns,
            }


def _other_tables(search: _Search, catalog: str, *, with_columns: bool) -> Iterator[Row]:
    for schema, parts in search.namespaces(catalog).items():
        for name, kind in json.loads(search.java.relations(catalog, parts)).items():
            if (
                matches(name, search.patterns["name"])
                and search.wants(kind)
                and covers(search.tables, name, schema, catalog)
            ):
                row = {"TABLE_CAT": catalog, "TABLE_SCHEM": schema, "TABLE_NAME": name, "TABLE_TYPE": kind}
                is_named = name.lower() == (search.patterns["name"] or "").lower().replace("\\", "")
                with search.skipping(f"table {catalog}.{schema}.{name}", unless=is_named):
                    columns = (
                        search.java.relationColumns(catalog, parts, name, kind) if with_columns else "[]"
                    )
                    yield {**row, "columns": json.loads(columns)}


def _table_names(search: _Search) -> Iterator[Row]:
    """Lists table names in the current catalog, as `SHOW TABLES` does."""
    java, given = search.java, search.patterns["schema"]
    catalog, current = json.loads(java.current())
    if catalog != SESSION_CATALOG:
        listings = [java.relations(catalog, json.dumps(given.split(".") if given else current))]
    else:
        listings = [java.names(schema) for schema in ([given.lower()] if given else ["", *current])]
    found = (name for names in listings for name in _matching(names, None))
    return (
        {"tab_name": name}
        for name in found
        if covers(search.tables, name, given or ".".join(current), catalog)
    )


def _columns(search: _Search) -> Iterator[Row]:
    for table in _tables(search, with_columns=True):
        for position, column in enumerate(table["columns"], 1):
            if matches(column["name"], search.patterns["column"]):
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


def _functions(search: _Search) -> Iterator[Row]:
    for name in _matching(search.java.functions(), search.patterns["name"]):
        yield {"FUNCTION_NAME": name, "REMARKS": "", "FUNCTION_TYPE": 0, "SPECIFIC_NAME": name}


def _types(_search: _Search) -> Iterator[Row]:
    for name, kind in sorted(TYPES.items(), key=lambda pair: pair[1].java):
        yield {
            "TYPE_NAME": name.upper(),
            "DATA_TYPE": kind.java,
            "PRECISION": kind.precision,
            "NULLABLE": 1,
            "CASE_SENSITIVE": name in ("string", "varchar", "char"),
            "SEARCHABLE": 0 if name in ("array", "map", "struct") else 3,
            **dict.fromkeys(("UNSIGNED_ATTRIBUTE", "FIXED_PREC_SCALE", "AUTO_INCREMENT"), False),
            "MINIMUM_SCALE": 0,
            "MAXIMUM_SCALE": kind.scale or 0,
            "NUM_PREC_RADIX": None if kind.scale is None else 10,
        }


_TABLE = "TABLE_CAT TABLE_SCHEM TABLE_NAME"
_LISTINGS: dict[str, tuple[Callable[[_Search], Iterable[Row]], str]] = {
    "ShowTables": (_table_names, "tab_name"),
    "GetCatalogs": (_catalogs, "TABLE_CAT"),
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
