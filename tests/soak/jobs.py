"""The job code that the soak test uploads in addition to that of the drills."""

from __future__ import annotations

from typing import Any

VIEW_DEFINITION = "select number, count(*) as n from appended group by number"


def create_tables(spark: Any, env: Any, config: Any) -> None:
    """Creates the empty DataFrames that appends and scheduled runs write to, and a materialized view of the appends."""
    empty = spark.range(0, numPartitions=1)
    env.named_objects.update("appended", lambda: empty.selectExpr("id as number"))
    env.named_objects.update("scheduled", lambda: empty.selectExpr("string(id) as job"))
    spark.sql(f"create materialized view append_counts as {VIEW_DEFINITION}")


def record_run(spark: Any, env: Any, config: Any) -> None:
    """The scheduled job. Appends its own ID."""
    env.named_objects.append("scheduled", spark.sql("select :job as job", args={"job": env.job_id}))


def read_tables(spark: Any, env: Any, config: Any) -> dict[str, list[Any]]:
    """Returns all values that appends and scheduled runs have stored, and the rows of the view and of its definition."""
    found = {name: [row[0] for row in spark.table(name).collect()] for name in ("appended", "scheduled")}
    for name, query in (("view", "select * from append_counts"), ("definition", VIEW_DEFINITION)):
        found[name] = [list(row) for row in spark.sql(query).collect()]
    return found


def live_heap(spark: Any, env: Any, config: Any) -> int:
    """Returns the bytes that the JVM's heap holds after a full collection."""
    jvm = spark.sparkContext._jvm
    runtime = jvm.Runtime.getRuntime()
    jvm.System.gc()
    return int(runtime.totalMemory() - runtime.freeMemory())
