"""The columns and the rows of the tables in `information_schema` (`InformationSchema.java`)."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache
from typing import Any

from jobserver.driver.catalog.inventory import Inventory, Relation
from jobserver.driver.threads.jobthreads import RunningAttempt
from jobserver.model.access.table_names import SESSION_CATALOG, Tables
from jobserver.model.jdbc import column_type

_TABLE = "table_catalog table_schema table_name"
_CONSTRAINT = "constraint_catalog constraint_schema constraint_name"
_END = ("catalog", "schema", "name", "kind")
_COLUMNS = {
    "schemata": "catalog_name schema_name comment",
    "tables": f"""{_TABLE} table_type table_kind comment format layout row_count:bigint size_bytes:bigint
        created_at:timestamp changed_at:timestamp""",
    "columns": f"""{_TABLE} column_name ordinal_position:int column_default is_nullable data_type
        character_maximum_length:int numeric_precision:int numeric_scale:int comment""",
    "views": f"{_TABLE} view_definition",
    "table_constraints": f"{_CONSTRAINT} {_TABLE} constraint_type enforced",
    "check_constraints": f"{_CONSTRAINT} check_clause table_name",
    "dependencies": " ".join(f"{end}_{part}" for end in ("dependent", "source") for part in _END),
}
"""A column without a type has strings."""


def columns_of(table: str) -> str | None:
    """A table's columns in DDL, or None if there is no such table."""
    columns = (column.partition(":") for column in _COLUMNS.get(table, "").split())
    return ", ".join(f"`{name}` {kind or 'string'}" for name, _, kind in columns) or None


def rows_of(table: str, inventory: Inventory, attempts: Sequence[RunningAttempt]) -> str:
    """A table's current rows as JSON. Any of `attempts` may be the caller, so a restricted one decides what is visible."""
    granted = next((one.query.granted or () for one in reversed(attempts) if one.restricted), None)

    def warn(text: str) -> None:
        for attempt in attempts:
            attempt.warn(text)

    return json.dumps(
        list(_rows(table, inventory, granted, warn)), separators=(",", ":"), check_circular=False
    )


def _rows(
    table: str, inventory: Inventory, granted: Tables | None, warn: Callable[[str], None]
) -> Iterator[Sequence[Any]]:
    if table == "schemata":
        yield from ((SESSION_CATALOG, *schema) for schema in inventory.schemas(granted).items())
        return
    relations = inventory.granted(granted, warn, columns=table == "columns")
    if table == "dependencies":
        for pair in inventory.dependencies(relations, granted, warn):
            yield [pair[end][part] for end in ("dependent", "source") for part in _END]
        return
    for relation in relations:
        yield from _rows_about(table, relation, granted)


def _rows_about(table: str, one: Relation, granted: Tables | None) -> list[Sequence[Any]]:
    schema, name = (SESSION_CATALOG, one.schema), (SESSION_CATALOG, one.schema, one.name)
    match table:
        case "tables":
            kinds = ("VIEW" if one.type == "VIEW" else "BASE TABLE", one.kind)
            facts = (one.comment, one.format, one.layout, one.rows, one.bytes, one.created_at, one.changed_at)
            return [(*name, *kinds, *facts)]
        case "columns":
            return [(*name, each["name"], at, *_facts_of(each)) for at, each in enumerate(one.columns, 1)]
        case "views":
            return [(*name, one.shown(granted)["definition"])] if one.type == "VIEW" else []
        case "table_constraints":
            return [(*schema, check, *name, "CHECK", "YES") for check in one.checks]
        case _:
            return [(*schema, *check, one.name) for check in one.checks.items()]


def _facts_of(column: dict[str, Any]) -> tuple[Any, ...]:
    nullable = "YES" if column["nullable"] else "NO"
    return column.get("default"), nullable, *_facts_of_type(column["type"]), column.get("comment")


@lru_cache(256)
def _facts_of_type(name: str) -> tuple[Any, ...]:
    kind = column_type(name)
    length = kind.precision if name.startswith(("char(", "varchar(")) else None
    digits = (
        (kind.precision, kind.scale) if name.endswith("int") or name.startswith("decimal") else (None, None)
    )
    return name, length, *digits
