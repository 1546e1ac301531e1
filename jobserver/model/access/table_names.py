"""The names of the tables and views that a `query` grant covers. Pure.

A qualified name is `CATALOG.SCHEMA.TABLE` in lower case. `CATALOG.SCHEMA.*` covers a schema, and `*` alone covers everything.
"""

from __future__ import annotations

import re

from jobserver.model.errors import BadRequest

Tables = tuple[str, ...]
ALL_TABLES: Tables = ("*",)
SESSION_CATALOG = "spark_catalog"
MAX_TABLES = 200
_NAME = re.compile(r"([\w-]+\.)*([\w-]+|\*)")


def parse_tables(text: str) -> Tables:
    """Returns the qualified names in a comma-separated list. Raises BadRequest."""
    names = [name.strip().lower() for name in text.split(",")]
    if len(names) > MAX_TABLES:
        raise BadRequest(f"a grant can name at most {MAX_TABLES} tables; use SCHEMA.* for a whole schema")
    for name in names:
        if not _NAME.fullmatch(name):
            raise BadRequest(
                f"invalid table name {name[:100]!r}; expected TABLE, SCHEMA.TABLE, CATALOG.SCHEMA.TABLE or SCHEMA.*"
            )
    prefixes = {0: f"{SESSION_CATALOG}.default.", 1: f"{SESSION_CATALOG}."}
    qualified = {prefixes.get(name.count("."), "") + name for name in names}
    return ALL_TABLES if "*" in names else tuple(sorted(qualified))


def qualified(name: str, schema: str = "default") -> str:
    """The entry of a grant that covers exactly the named object with this lower-case name, which is in `schema`."""
    return f"{SESSION_CATALOG}.{schema}.{_table_name(name, schema).replace('.', '`')}"


def covers_object(tables: Tables | None, name: str, schema: str) -> bool:
    """Like `covers`, for the name of an object. That alone is ambiguous, because a job may name a DataFrame `a.b`."""
    return covers(tables, _table_name(name, schema), schema)


def _table_name(name: str, schema: str) -> str:
    return name if schema == "default" else name.removeprefix(f"{schema}.")


def covers(tables: Tables | None, name: str, schema: str = "default", catalog: str = SESSION_CATALOG) -> bool:
    """Whether `tables` includes a table or view. None stands for a user who is not restricted."""
    prefix = f"{catalog}.{schema}.".lower()
    return tables is None or any(
        each in tables for each in ("*", f"{prefix}*", prefix + name.lower().replace(".", "`"))
    )


def covers_part_of(tables: Tables | None, namespace: str) -> bool:
    """Whether `tables` includes anything in `namespace`, which is `CATALOG` or `CATALOG.SCHEMA`."""
    return tables is None or any(each == "*" or each.startswith(f"{namespace.lower()}.") for each in tables)
