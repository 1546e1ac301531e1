"""The job code that a drill uploads. It runs in the drill's context, and imports nothing from the job server."""

from __future__ import annotations

import os
import time
from typing import Any

ROWS, PARTS = 10_000, 4
LAST_LONG_ATTEMPT = 3
"""The long-running job returns at once in this attempt. Suspected of the crashes, it may run alone and so block `end_count`."""
ACCOUNTS, BALANCE = 10, 1000
BATCH_ROWS = 100
EVENTS_QUERY = "select count(*), count(distinct id), min(id), max(id) from drill_events"
GROUPS = 7
VIEW_DEFINITION = (
    f"select id % {GROUPS} as part, count(*) as n, sum(id) as total from drill_events group by 1"
)
VIEW_QUERY = "select part, n, total from drill_summary order by part"
COMMIT_PAUSE = 1000
"""Milliseconds between storing a batch and Spark's commit of that batch. The pause is long, so that most faults hit it."""
LOG_ATTEMPTS = 99
"""More attempts than any job of a drill has."""


def amounts_of(part: int) -> list[int]:
    """The values of the `amount` column in the test rows with this `part`, computed without Spark."""
    return [row * row % 1009 for row in range(part, ROWS, PARTS)]


def build(spark: Any, env: Any, config: Any) -> None:
    """Creates the test rows as a named DataFrame. It is materialized, so a failover must restore it from the checkpoint."""
    rows = spark.range(ROWS, numPartitions=1).selectExpr(f"id % {PARTS} as part", "id * id % 1009 as amount")
    env.named_objects.update("drill_rows", lambda: rows, durability="sync", strategy="materialize")


def echo(spark: Any, env: Any, config: Any) -> Any:
    """Returns the request number after a short delay, so that faults hit running jobs."""
    time.sleep(0.3)
    return config.get("number")


def update(spark: Any, env: Any, config: Any) -> Any:
    """Appends the request number to a named list exactly once, however often the job is retried."""
    number = config.get("number")
    if not env.progress.load(False):
        env.commit(True, {"updates": lambda: [*(env.named_objects.get("updates") or ()), number]})
    return number


def rewrite(spark: Any, env: Any, config: Any) -> Any:
    """Overwrites a named DataFrame with a single row that holds the request number, then reads the number back and returns it."""
    rows = spark.range(config.get("number"), config.get("number") + 1, numPartitions=1)
    kept = env.named_objects.update("drill_latest", lambda: rows, durability="sync", strategy="materialize")
    return kept.first()[0]


def count(spark: Any, env: Any, config: Any) -> list[int]:
    """The long-running job. Saves progress in steps until stopped by `end_count`. Returns the attempt number of each saved step.

    The job prints a line for each acknowledged save, and the checker compares these lines with the result to find lost saves.
    The comparison includes lines printed on a superseded driver, because that driver's output is still stored.
    """
    steps: list[int] = list(env.progress.load([]))
    deadline = time.monotonic() + config.get("seconds")
    while env.attempt < LAST_LONG_ATTEMPT and time.monotonic() < deadline:
        try:
            if env.named_objects.get("ended") == env.job_id:
                break
            env.progress.save([*steps, env.attempt])
        except Exception as error:  # noqa: BLE001 - the store may be unavailable; this step is saved later
            print(f"not saved: {error}", flush=True)
        else:
            steps.append(env.attempt)
            print(f"step {len(steps)} saved by attempt {env.attempt}.", flush=True)
            env.report(None, f"step {len(steps)}")
        time.sleep(config.get("pause"))
    return steps


def end_count(spark: Any, env: Any, config: Any) -> None:
    """Signals the long-running job to stop."""
    env.named_objects.update("ended", lambda: config.get("job"))


def read(spark: Any, env: Any, config: Any) -> dict[str, Any]:
    """Returns the data that the updates and rewrites have written."""
    latest = env.named_objects.get("drill_latest") if config.get("latest") else None
    updates = env.named_objects.get("updates") or []
    return {"updates": updates, "latest": None if latest is None else latest.first()[0]}


def create_events(spark: Any, env: Any, config: Any) -> None:
    """Creates the empty DataFrame that the stream feeds, and a materialized view of it."""
    env.named_objects.update("drill_events", lambda: spark.range(0, numPartitions=1))
    spark.sql(f"create or replace materialized view drill_summary as {VIEW_DEFINITION}")


def feed_events(spark: Any, env: Any, config: Any) -> None:
    """Streams consecutive numbers into a named DataFrame. Increments `drill_repeated` if a restart reruns a stored batch."""
    stored = spark.table("drill_events").count() // BATCH_ROWS
    spark.sparkContext.setLocalProperty("jobserver.drill.commitPause", str(config.get("pause", COMMIT_PAUSE)))
    source = spark.readStream.format("rate-micro-batch").options(rowsPerBatch=BATCH_ROWS, numPartitions=2)
    query = source.load().selectExpr("value as id").writeStream.toTable("drill_events")
    while not query.recentProgress:
        if query.awaitTermination(1):
            return
    if query.recentProgress[0]["batchId"] < stored:
        env.named_objects.update("drill_repeated", lambda: (env.named_objects.get("drill_repeated") or 0) + 1)
    query.awaitTermination()


def read_events(spark: Any, env: Any, config: Any) -> dict[str, Any]:
    """Returns the view's rows, a later summary of the stream's rows, and the number of repeated batches."""
    repeated = env.named_objects.get("drill_repeated") or 0
    view = [list(row) for row in spark.sql(VIEW_QUERY).collect()]
    return {"view": view, "rows": list(spark.sql(EVENTS_QUERY).first()), "repeated": repeated}


def create_accounts(spark: Any, env: Any, config: Any) -> None:
    """Creates the table of the merge workload."""
    spark.sql(
        f"create table drill_accounts using jobserver as select id, {BALANCE} as balance from range({ACCOUNTS})"
    )


def read_accounts(spark: Any, env: Any, config: Any) -> list[list[int]]:
    return [list(row) for row in spark.table("drill_accounts").collect()]


def create_log(spark: Any, env: Any, config: Any) -> None:
    """Creates the empty table of the replica workload, and a materialized view that counts each of its rows."""
    env.named_objects.update("drill_log", lambda: spark.range(0, numPartitions=1), durability="sync")
    definition = "select id, count(*) as n from drill_log group by id"
    spark.sql(f"create or replace materialized view drill_log_counts as {definition}")


def log_row(number: int, attempt: int) -> int:
    """The row that one attempt of a request appends."""
    return number * (LOG_ATTEMPTS + 1) + attempt


def append(spark: Any, env: Any, config: Any) -> dict[str, int]:
    """Appends a row that is unique to this attempt, because an earlier attempt may have stored its row before it was lost."""
    spark.sql(f"insert into drill_log values ({log_row(config.get('number'), env.attempt)})")
    return {"number": config.get("number"), "attempt": env.attempt}


def read_log(spark: Any, env: Any, config: Any) -> list[int]:
    """Returns all rows of the replica workload's table."""
    return [row[0] for row in spark.table("drill_log").collect()]


def create_spare(spark: Any, env: Any, config: Any) -> None:
    """Creates and queries a named DataFrame of about 1 MB."""
    rows = spark.range(2**17, numPartitions=1).selectExpr("xxhash64(id) as id")
    env.named_objects.update("drill_spare", lambda: rows, durability="sync", strategy="materialize")
    spark.sql("select max(id) from drill_spare").collect()


def drop_spare(spark: Any, env: Any, config: Any) -> None:
    """Drops the DataFrame of `create_spare`."""
    spark.sql("drop table drill_spare")


def end_process(spark: Any, env: Any, config: Any) -> None:
    """Ends the job's process immediately, to simulate a crash."""
    os._exit(1)


def fill_heap(spark: Any, env: Any, config: Any) -> None:
    """Tries to allocate a terabyte in the driver's JVM. In local mode a Spark task does so, and otherwise the query optimizer."""
    local = spark.sparkContext.master.partition("[")[0] == "local"
    texts = "transform(sequence(1, 100000), n -> repeat('x', cast(10000000 + id + n as int)))"
    spark.sql(f"select hash({texts}) from {'range(1)' if local else 'values (0) as one(id)'}").collect()
