"""Fetches all rows of a DataFrame with bounded memory: small partitions in groups, and large ones individually."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any

from jobserver.pyspark_compat import executions, handles
from jobserver.pyspark_compat.rdds import fetch_partitions

BYTES_AT_ONCE = 64 * 1024 * 1024
"""Partitions are computed together while Spark estimates their rows at no more than this."""
MOST_AT_ONCE = 8
"""Bounds the harm of an estimate that is far too low, as it is after `explode`."""


def at_once(partitions: int, estimated_bytes: int, cores: int) -> int:
    """How many partitions to fetch by one Spark job."""
    fitting = BYTES_AT_ONCE * partitions // max(estimated_bytes, 1)
    return max(min(fitting, cores, MOST_AT_ONCE), 1)


def all_rows(frame: Any) -> Iterator[Any]:
    """The rows in their order. Partitions are computed when the rows before them have been taken."""
    plan = handles.java_frame(frame).queryExecution().executedPlan()
    if plan.nodeName() == "Accelerated" and executions.prefetch(plan):  # see AcceleratedExec.scala
        yield from frame.collect()
        return
    # not DataFrame.toLocalIterator: if it is left early, Spark 4.3 keeps the rest of its query for ever
    rdd = executions.rdd(frame)
    context, count, step = rdd.context, rdd.getNumPartitions(), 1
    if count > 1:
        # joins multiply estimates: after many, Python refuses to read so many digits
        with suppress(ValueError):
            estimate = handles.java_frame(frame).queryExecution().optimizedPlan().stats().sizeInBytes()
            step = at_once(count, int(str(estimate)), context.defaultParallelism)
    for first in range(0, count, step):
        yield from fetch_partitions(rdd, list(range(first, min(first + step, count))))
