"""Validates the DataFrames that jobs store. Moves a DataFrame out of its job's session if it is not in the checkpoint yet."""

from __future__ import annotations

from typing import Any

from pyspark.sql import DataFrame
from pyspark.sql.functions import lit

from jobserver.driver.jvm import java_classes
from jobserver.driver.spark.root import Spark
from jobserver.driver.spark.sessions import plan_of
from jobserver.driver.storage import columns
from jobserver.driver.storage.build_settings import Settings, needs_own_computation, session_with
from jobserver.driver.storage.live_version import Computation, LiveVersion
from jobserver.pyspark_compat import handles


def check_storable(spark: Spark, frame: DataFrame) -> None:
    """Raises ValueError if the DataFrame cannot be stored as Parquet. The message starts with how to fix the problem."""
    check_schema(spark, handles.java_frame(frame).schema(), handles.java_frame(frame).sparkSession())


def check_schema(spark: Spark, schema: Any, java_session: Any) -> None:
    """Like `check_storable`, for the Java schema of a query in `java_session`."""
    sessions = (handles.java_session(spark.root), java_session)
    sensitive = all(session.sessionState().conf().caseSensitiveAnalysis() for session in sessions)
    columns.check_storable(schema.json(), case_sensitive=sensitive)
    parquet = handles.jvm(
        spark.context
    ).org.apache.spark.sql.execution.datasources.parquet.ParquetFileFormat()
    if not parquet.supportDataType(schema):
        field = next(field for field in schema.fields() if not parquet.supportDataType(field.dataType()))
        raise columns.unsupported_type(field.name(), field.dataType().catalogString())


def detach(spark: Spark, live: LiveVersion, settings: Settings) -> None:
    """Move a DataFrame to a separate session with `settings`, so that resetting the job's session does not affect it.

    Raises ValueError if it reads `information_schema` or a table of another context.
    """
    if table := java_classes.named(spark.context, "ForeignReads").firstIn(plan_of(live.value)):
        raise ValueError(
            f"use strategy 'materialize' and durability 'sync' for {live.name!r}, because it reads the table {table} "
            "of another context, whose files are kept only for an hour"
        )
    if java_classes.named(spark.context, "InformationSchema").isIn(plan_of(live.value)):
        raise ValueError(
            f"use strategy 'materialize' and durability 'sync' for {live.name!r}, because it reads information_schema, "
            "whose rows depend on the time and the user of a query"
        )
    plan = java_classes.named(spark.context, "Plans").withoutViews(plan_of(live.value))
    java_frame = spark.java.rows_of(session_with(spark, settings), plan)
    hold(spark, live, java_frame, settings)


def hold(spark: Spark, live: LiveVersion, java_frame: Any, settings: Settings) -> None:
    """Set a version's value to `java_frame`, which belongs to a session with `settings`.

    Spark finds cached rows by plan. An always-true filter on the version ID makes each plan unique, so versions never share or
    free each other's cache. The filter also protects source files, because Spark refuses to write to a filtered DataFrame.

    Jobs get a separate copy of the filter. While that copy is reachable, a job still refers to the version (`jvm_heap.py`).
    """
    rows = DataFrame(java_frame, spark.root)
    marker = f"{live.name}/{live.version}"  # `StoredRows.tablesRead` parses this
    own, shared = (rows.where(lit(marker) == lit(marker)) for _ in range(2))
    live.computation = Computation(own, needs_own_computation(settings))
    live.value = DataFrame(spark.java.rows_of(handles.java_session(spark.root), plan_of(shared)), spark.root)


def computed_frame(live: LiveVersion) -> DataFrame:
    """The DataFrame that computes a version's rows when the version is cached or written."""
    return live.value if live.computation is None else live.computation.frame


def is_eager(live: LiveVersion) -> bool:
    """Whether to cache a DataFrame before its first read, so that its rows do not depend on a reader's session settings."""
    return live.computation is not None and live.computation.eager and columns.is_cacheable(live.schema or "")
