"""Makes a query that cannot load a named DataFrame raise the same exception as `named_objects.get`."""

from __future__ import annotations

from typing import Any

from pyspark.errors.exceptions import captured

from sparkjobserver.api import ObjectDamaged

_JAVA_CLASS = "jobserver.NamedTables$Unavailable"
_REFUSAL = "org.apache.spark.sql.AnalysisException"
_KINDS: dict[str, type[Exception]] = {kind.__name__: kind for kind in (ObjectDamaged, TimeoutError)}


def install() -> None:
    """Patches PySpark's exception conversion. Call this once per process."""
    keep_refusals()
    plain = captured.convert_exception

    def convert(error: Any) -> Any:
        if error.getClass().getName() != _JAVA_CLASS:
            return plain(error)
        return _KINDS.get(error.kind(), RuntimeError)(error.getMessage())

    captured.convert_exception = convert


def keep_refusals() -> None:
    """PySpark 4 fails on an error with a query context but no error class, which a refusal inside a SQL function is."""
    plain = captured.convert_exception

    def convert(error: Any) -> Any:
        if (
            error.getClass().getName() == _REFUSAL
            and error.errorClass().isEmpty()
            and error.getQueryContext()
        ):
            return captured.AnalysisException(error.getMessage(), "")
        return plain(error)

    captured.convert_exception = convert
