"""The SQLAlchemy dialect for `jobserver://HOST:PORT/CONTEXT`: its URL, its capabilities and the reflection of tables."""

from __future__ import annotations

import copy
import re
import warnings
from typing import Any

from sqlalchemy import exc, types, util
from sqlalchemy.engine import URL, default, reflection

from jobserver.client import dbapi, dialect_sql
from jobserver.client.authentication import Credentials, Token

_OPTIONS = ("server", "tls", "ca", "team", "patience")
_SESSION_CATALOG = "spark_catalog"
_LOST_ZONE = (
    "A value with a time zone is used for a column without one, and becomes a time in the session's zone. "
    "Use DateTime(timezone=True), or pandas.to_datetime(column, utc=True)."
)
_NOT_COUNTED = (
    "The changed rows were not counted, so the ORM cannot detect a missing or stale row of this table."
)
_TYPES: dict[str, Any] = {
    "boolean": types.BOOLEAN,
    "tinyint": types.SMALLINT,
    "smallint": types.SMALLINT,
    "int": types.INTEGER,
    "bigint": types.BIGINT,
    "float": types.REAL,
    "double": types.DOUBLE,
    "decimal": types.DECIMAL,
    "string": types.String,
    "varchar": types.VARCHAR,
    "char": types.CHAR,
    "binary": types.LargeBinary,
    "date": types.DATE,
    "time": lambda *precision: types.TIME(),
    "timestamp": lambda: types.TIMESTAMP(timezone=True),
    "timestamp_ntz": types.TIMESTAMP,
}


class SparkType(types.UserDefinedType[Any]):
    """A reflected type that SQLAlchemy lacks, such as `map<string,int>`. Its values pass through unchanged."""

    cache_ok = True

    def __init__(self, name: str) -> None:
        self.name = name

    def get_col_spec(self, **kw: Any) -> str:
        return self.name


class _DateTime(types.DateTime):
    """pandas declares a column without a time zone if its values have different offsets."""

    def bind_processor(self, dialect: Any) -> Any:
        def checked(value: Any) -> Any:
            if getattr(value, "tzinfo", None) is not None:
                warnings.warn(_LOST_ZONE, dbapi.Warning, 2)
            return value

        return None if self.timezone else checked


class _Execution(default.DefaultExecutionContext):
    """Whether rows are counted depends on the table. The ORM would take -1 for a conflict, after the write has committed."""

    def post_exec(self) -> None:
        cursor: Any = self.cursor
        if cursor.rowcount != -1 or not (self.isupdate or self.isdelete):
            return
        self.dialect = copy.copy(self.dialect)  # for this result only, which a many-to-many relationship asks
        self.dialect.supports_sane_rowcount = self.dialect.supports_sane_multi_rowcount = False
        # The flush of a mapped class has already asked the engine's dialect. It passes its mapper's cache.
        if isinstance(self.execution_options.get("compiled_cache"), util.LRUCache):
            warnings.warn(_NOT_COUNTED, dbapi.Warning, 2)
            cursor.rowcount = len(self.parameters)


class JobServerDialect(default.DefaultDialect):
    """Runs each statement through `jobserver.client.dbapi`."""

    name = "jobserver"
    driver = "rest"
    preparer: Any = dialect_sql.Identifiers
    type_compiler_cls = dialect_sql.Types
    statement_compiler = dialect_sql.Statements
    ddl_compiler = dialect_sql.Definitions
    execution_ctx_cls = _Execution

    colspecs: Any = {types.DateTime: _DateTime}  # noqa: RUF012 - SQLAlchemy declares it for instances
    supports_statement_cache = True
    supports_native_boolean = supports_native_decimal = supports_multivalues_insert = True
    supports_comments = inline_comments = True
    supports_sane_rowcount = supports_sane_multi_rowcount = True
    supports_alter = supports_empty_insert = postfetch_lastrowid = div_is_floordiv = False
    _json_serializer = _json_deserializer = None

    @classmethod
    def import_dbapi(cls) -> Any:
        return dbapi

    def create_connect_args(self, url: URL) -> Any:
        """Raises ArgumentError for an incomplete URL or an unknown option."""
        if not (url.host and url.database):
            raise exc.ArgumentError(
                "the URL needs a host and a context, as in jobserver://localhost:8090/shop"
            )
        if unknown := url.query.keys() - _OPTIONS:
            raise exc.ArgumentError(
                f"unknown URL option '{min(unknown)}'; expected one of {', '.join(_OPTIONS)}"
            )
        given = {name: values[-1] for name, values in url.normalized_query.items()}
        tls = given.get("tls", "true" if "ca" in given else "false")
        if tls not in ("true", "false"):
            raise exc.ArgumentError(f"tls must be true or false, not '{tls}'")
        first = f"[{url.host}]" if ":" in url.host else url.host
        hosts = f"{first}:{url.port or 8090}", *url.normalized_query.get("server", ())
        options: dict[str, Any] = {"ca": given.get("ca"), "team": given.get("team")}
        if "patience" in given:
            options["patience"] = float(given["patience"])
        if url.username or url.password:
            secret = url.password or ""
            options["credentials"] = Credentials(url.username, secret) if url.username else Token(secret)
        servers = [f"{'https' if tls == 'true' else 'http'}://{host}" for host in hosts]
        return [], {"servers": servers, "context": url.database, **options}

    def do_execute(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        if statement:  # the statements for indexes are empty
            cursor.execute(statement, parameters)

    def is_disconnect(self, e: Any, connection: Any, cursor: Any) -> bool:
        return isinstance(e, dbapi.InterfaceError)

    def get_isolation_level_values(self, dbapi_conn: Any) -> Any:
        return ["AUTOCOMMIT"]

    def get_isolation_level(self, dbapi_connection: Any) -> Any:
        return "AUTOCOMMIT"

    def set_isolation_level(self, dbapi_connection: Any, level: str) -> None:
        dbapi_connection.autocommit = True

    def _get_default_schema_name(self, connection: Any) -> str:
        return "default"

    @reflection.cache
    def get_schema_names(self, connection: Any, **kw: Any) -> list[str]:
        return list(connection.exec_driver_sql("SHOW SCHEMAS").scalars())

    @reflection.cache
    def get_table_names(self, connection: Any, schema: str | None = None, **kw: Any) -> list[str]:
        return _names(connection, _place(connection, schema), "TABLE")

    @reflection.cache
    def get_view_names(self, connection: Any, schema: str | None = None, **kw: Any) -> list[str]:
        return _names(connection, _place(connection, schema), "VIEW")

    @reflection.cache
    def has_table(self, connection: Any, table_name: str, schema: str | None = None, **kw: Any) -> bool:
        self._ensure_has_table_connection(connection)
        return bool(_columns(connection, table_name, schema))

    @reflection.cache
    def get_columns(self, connection: Any, table_name: str, schema: str | None = None, **kw: Any) -> Any:
        if not (columns := _columns(connection, table_name, schema)):
            raise exc.NoSuchTableError(f"{schema}.{table_name}" if schema else table_name)
        return [{"default": None, "comment": None, **each, "type": _type(each["type"])} for each in columns]

    def get_view_definition(
        self, connection: Any, view_name: str, schema: str | None = None, **kw: Any
    ) -> str:
        if self.has_table(connection, view_name, schema, **kw):
            name = ".".join(map(self.identifier_preparer.quote, (*_place(connection, schema), view_name)))
            for key, value, _ in connection.exec_driver_sql(f"DESCRIBE EXTENDED {name}"):
                if key == "View Text":
                    return str(value)
        raise exc.NoSuchTableError(view_name)

    def get_pk_constraint(
        self, connection: Any, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        self.get_columns(connection, table_name, schema, **kw)  # raises NoSuchTableError
        return {"name": None, "constrained_columns": []}

    def get_indexes(self, connection: Any, table_name: str, schema: str | None = None, **kw: Any) -> Any:
        self.get_columns(connection, table_name, schema, **kw)  # raises NoSuchTableError
        return []

    get_foreign_keys = get_unique_constraints = get_indexes


def _place(connection: Any, schema: str | None) -> tuple[str, str]:
    """The catalog and schema that `schema` means in a statement. It may start with a catalog, as in `lake.sales`."""
    if schema and "." in schema:
        catalog, _, schema = schema.partition(".")
        return catalog, schema
    catalog, current = _SESSION_CATALOG, "default"
    if connection.connection.has_session:
        catalog, current = connection.exec_driver_sql("SELECT current_catalog(), current_schema()").one()
    return catalog, schema.lower() if schema and catalog == _SESSION_CATALOG else schema or current


def _listing(connection: Any, what: str, **query: str) -> Any:
    try:
        return connection.connection.listing(what, **query)
    except dbapi.Error as error:
        raise exc.DBAPIError.instance(None, None, error, dbapi.Error) from error


def _names(connection: Any, place: tuple[str, str], kind: str) -> list[str]:
    found = _listing(connection, "catalog")
    for warning in found["warnings"]:
        warnings.warn(warning, dbapi.Warning, 2)
    return [
        each["name"]
        for each in found["tables"]
        if (each["catalog"], each["schema"], each["type"]) == (*place, kind)
    ]


def _columns(connection: Any, table: str, schema: str | None) -> list[Any]:
    """The columns of a table or view, or none if it does not exist. Spark keeps the names of tables in lower case."""
    places = [("", "")] if connection.connection.has_session and not schema else []  # temporary views
    for catalog, namespace in [*places, _place(connection, schema)]:
        for name in dict.fromkeys((table, table.lower())):
            found = _listing(connection, "columns", catalog=catalog, schema=namespace, table=name)
            if found["columns"]:
                return list(found["columns"])
            if found["warnings"]:
                raise exc.UnreflectableTableError(
                    f"cannot read the columns of {table}: {found['warnings'][0]}"
                )
    return []


def _type(name: str) -> Any:
    simple = re.fullmatch(r"(\w+)(?:\(([\d,]+)\))?", name)
    if simple and simple[1] in _TYPES:
        return _TYPES[simple[1]](*map(int, re.findall(r"\d+", simple[2] or "")))
    return SparkType(name)
