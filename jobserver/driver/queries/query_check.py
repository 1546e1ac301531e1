"""Runs the SQL of users with the access level `query`, and lists what they may use. `QueryCheck.java` applies the lists."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Any

from pyspark.errors import AnalysisException
from pyspark.sql.functions import lit

from jobserver.driver.accelerator.literals import Args
from jobserver.driver.jvm import java_classes
from jobserver.driver.result_cache import functions, plan_nodes
from jobserver.model.access.table_names import Tables
from jobserver.model.replicas import HARMLESS_SETTINGS, SESSION_DEFINITIONS
from jobserver.pyspark_compat import handles

_HARMLESS = ("the clock", "chance", "the user", "the session")
FUNCTIONS = frozenset(
    name
    for names in (functions.REPEATABLE, *(functions.DEPENDING_ON[cause] for cause in _HARMLESS))
    for name in names.split()
    if "xml" not in name and "xpath" not in name  # XML can refer to schema files and external DTDs
)
"""The built-in functions that cannot reach outside the query. A function of a new Spark release is refused until it is listed."""
_ARGUMENT_LIMITS = {
    **dict.fromkeys(("schema_of_csv", "schema_of_json", "to_csv", "to_json"), 1),
    **dict.fromkeys(("from_csv", "from_json"), 2),
    **dict.fromkeys(("try_variant_get", "variant_get"), 3),
}
"""Options, and types in JSON form, can name a class for Spark to load. So these functions take at most this many arguments, and
the second or third, which is a type, must be a DDL string."""
_CLASSES = """
    CurrentTimestamp CurrentTimestampNanos LocalRelation LocalTimestamp LocalTimestampNanos Now Range ResolvedInlineTable Sample
    SemiStructuredExtract UnionLoop UnionLoopRef UnresolvedInlineTable UnresolvedPipeAggregateOrdinal UnresolvedQualify
"""
"""The parts of plans that are allowed in addition to those that the result cache accepts."""


def restricted_sql(
    context: Any, session: Any, text: str, args: Args | None, tables: Tables, *, own_session: bool = False
) -> Any:
    """Returns the Java DataFrame of a statement in a Java session. Raises AnalysisException if the statement is not allowed."""
    _check_no_variables(text, args)
    values: Any = None
    if isinstance(args, dict):
        values = {name: handles.java_column(lit(value)) for name, value in args.items()}
    elif args:
        values = [handles.java_column(lit(value)) for value in args]
    return load(context).sql(session, text, values or None, ",".join(tables), own_session)


def check_session(state: Mapping[str, Any], settings: Mapping[str, str]) -> None:
    """Raises AnalysisException unless a JDBC connection's state and a statement's settings are allowed.

    A connection can have definitions from a time when its user had the level `run`.
    """
    _check_no_variables(state["schema"], state["settings"], settings)  # the schema is restored with USE
    for name in (*state["settings"], *settings):
        if name not in HARMLESS_SETTINGS:
            raise _refusal(f"the setting {name[:200]}")
    if any(map(state.get, SESSION_DEFINITIONS)):
        raise _refusal("the temporary views, variables and functions of this connection. Connect again")


def _check_no_variables(*inputs: object) -> None:
    """Spark's parser replaces `${...}` with a setting or an environment variable, which a result or an error would reveal."""
    if "${" in repr(inputs):
        raise _refusal("variable substitution with ${...}")


def _refusal(what: str) -> AnalysisException:
    return AnalysisException(f"The access level query does not allow {what}.")


@cache
def load(context: Any) -> Any:
    """Returns the JVM's `QueryCheck`, which is created on first use."""
    lists = " ".join(FUNCTIONS), plan_nodes.ALLOWED + _CLASSES, " ".join(HARMLESS_SETTINGS)
    return java_classes.new(context, "QueryCheck", *lists, _ARGUMENT_LIMITS)
