"""Parses the SQL statement, its arguments and the row limit from a POST /jobs request, without I/O.

A job is a SQL job only if it names no code, because the configuration of a Python or JVM job may have its own `sql` key.
The URL parameter `sql` takes precedence over the key `sql` in the body.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final

from jobserver.api.requests.bodies import refuse
from jobserver.api.requests.limits import ApiLimits
from jobserver.api.requests.misspellings import check_spelling
from jobserver.api.requests.parameters import ALL, LimitParameter, Query, StringParameter, in_range
from jobserver.model import ALL_ROWS, ResultFormat, SqlQuery
from jobserver.model.errors import BadRequest

SQL_CLASS = "sql"
"""The main class that is reported for SQL jobs."""
SQL = StringParameter(
    "sql",
    "A single SQL statement to run instead of code. It can refer to tables and named objects. In "
    "the body, use `sql` and `args`.",
)
QUERY = StringParameter(
    "query", "Name of a saved query to run. `args` in the body override the saved arguments."
)
LIMIT = LimitParameter(
    "limit",
    "Maximum number of rows that a SQL job returns, or `all`. Defaults to 10,000 for JSON, and to "
    "all rows for CSV, Arrow and Parquet.",
    100_000_000,
)
_CODE = ("appName", "classPath", "cp", "mainClass")
_SCALARS = (str, int, float, bool, type(None))
_SCALAR: Final[dict[str, Any]] = {"type": ["string", "number", "boolean", "null"]}
_VALUE: Final[dict[str, Any]] = {"anyOf": [_SCALAR, {"type": "array", "items": _SCALAR}]}
BY_NAME: Final[dict[str, Any]] = {"type": "object", "additionalProperties": _VALUE}
"""The OpenAPI schema of named arguments."""
ARGS: Final[dict[str, Any]] = {"anyOf": [BY_NAME, {"type": "array", "items": _VALUE}]}
"""The OpenAPI schema of a SQL statement's arguments, which are either named or positional."""


def names_code(query: Query, config: Mapping[str, Any]) -> bool:
    return bool(query.get("appName") or query.get("cp") or config.get("cp"))


def check_posted(query: Query, posted: Mapping[str, Any]) -> None:
    """Raises BadRequest if a SQL job's body misspells `sql`, `args` or `limit`. The misspelled key would otherwise be ignored."""
    if "sql" in posted and not names_code(query, posted):
        check_spelling("query key", posted, ("sql", "args", "limit"))


def sql_query(
    query: Query, config: Mapping[str, Any], form: ResultFormat, limits: ApiLimits
) -> SqlQuery | None:
    """Returns the SQL query to run, or None if the request is not for a SQL job. `form` is the result format.

    Raises BadConfig, BadRequest.
    """
    text = query.get("sql")
    if QUERY.read(query) and (text is not None or names_code(query, config)):
        raise BadRequest("query refers to a saved query and cannot be combined with sql, cp or appName")
    if text is not None:
        if given := [name for name in _CODE if query.get(name)]:
            raise BadRequest(f"sql and {given[0]} are mutually exclusive: a job runs either a query or code")
    elif not names_code(query, config) and "sql" in config:
        text = config["sql"]
    else:
        return None
    most = _limit(query, config, limits.default_rows if form is ResultFormat.JSON else ALL)
    return SqlQuery(sql_text(text, limits), arguments(config.get("args")), most)


def sql_text(text: Any, limits: ApiLimits) -> str:
    """Validates a statement, and returns it without a byte order mark. Raises BadConfig, BadRequest."""
    if not isinstance(text, str) or not text.removeprefix("\ufeff").strip():
        refuse("sql must be a string that contains one statement")
    if len(text) > limits.max_sql:
        raise BadRequest(f"sql must be at most {limits.max_sql} characters, not {len(text)}")
    return text.removeprefix("\ufeff")


def arguments(args: Any) -> str:
    """Returns the SQL arguments as JSON: an object for `:name` placeholders, an array for `?` placeholders. Raises BadConfig."""
    if args is None:
        return "{}"
    if not isinstance(args, (dict, list)):
        refuse('args must be an object ({"name": value} for :name) or an array (values for ?)')
    for name, value in args.items() if isinstance(args, dict) else enumerate(args):
        items = value if isinstance(value, list) else [value]
        if not all(isinstance(item, _SCALARS) for item in items):
            refuse(
                f"args: the value of {name} must be a string, a number, a boolean, null or an array of these"
            )
    return json.dumps(args)


def _limit(query: Query, config: Mapping[str, Any], default: int | str) -> int:
    """Returns the row limit. The query string takes precedence over the body."""
    given = LIMIT.read(query)
    value = config.get("limit", default) if given is None else given
    if value == ALL:
        return ALL_ROWS
    if isinstance(value, bool) or not isinstance(value, int):
        refuse("limit must be an integer or 'all'")
    return in_range("limit", value, 0, LIMIT.highest)
