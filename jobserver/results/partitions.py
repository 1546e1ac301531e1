"""Fetches all rows of a DataFrame with bounded memory: small partitions in groups, and large ones individually.

The rows and their order are the same as with `collect`, even if the query ends with LIMIT or OFFSET (`FinalLimit.java`).
"""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import suppress
from itertools import chain, islice
from typing import Any

from jobserver.pyspark_compat import executions, handles
from jobserver.pyspark_compat.rdds import byte_arrays, fetch_partitions

BYTES_AT_ONCE = 64 * 1024 * 1024
"""The maximum estimated size of the partitions that are fetched together."""
MAX_FETCHED_PARTITIONS = 8
"""The maximum number of partitions fetched together. It bounds memory use if the size estimate is too low, as after `explode`."""


def at_once(partitions: int, estimated_bytes: int, cores: int) -> int:
    """How many partitions to fetch per Spark job."""
    fitting = BYTES_AT_ONCE * partitions // max(estimated_bytes, 1)
    return max(min(fitting, cores, MAX_FETCHED_PARTITIONS), 1)


def all_rows(frame: Any) -> Iterator[Any]:
    """Yields the rows in order. A partition is computed only after the preceding rows have been consumed."""
    query = handles.java_frame(frame).queryExecution()
    plan = query.executedPlan()
    if plan.nodeName() == "Accelerated" and executions.prefetch(plan):  # the accelerator has all rows
        yield from frame.collect()
        return
    source, first, end = _without_limit(frame)
    # Avoid DataFrame.toLocalIterator: if the caller stops iterating early, Spark 4.3 never releases the unfinished query.
    rdd = executions.rdd(frame) if source is frame else source.rdd
    count, step = rdd.getNumPartitions(), 1
    if count > 1 and first == 0:  # with an OFFSET, Spark's size estimate would miss the skipped rows
        # After many joins, Spark's size estimate can have thousands of digits. `int` raises ValueError for such a number.
        with suppress(ValueError):
            estimate = int(str(query.optimizedPlan().stats().sizeInBytes()))
            # If the query ends with a LIMIT, assume that each partition is as large as the whole result.
            step = at_once(count if source is frame else 1, estimate, rdd.context.defaultParallelism)
    groups = (list(range(start, min(start + step, count))) for start in range(0, count, step))
    yield from islice(chain.from_iterable(fetch_partitions(rdd, group) for group in groups), first, end)


def all_batches(frame: Any, schema: Any) -> Iterator[Any]:
    """Yields the rows as Arrow record batches with the given schema, one partition at a time."""
    import pyarrow

    source, first, end = _without_limit(frame)
    rdd = executions.arrow_batches(frame) if source is frame else handles.java_frame(source).toArrowBatchRdd()
    messages, position = byte_arrays(frame.sparkSession.sparkContext, rdd), 0
    while position < end and (encoded := next(messages, None)) is not None:
        message = pyarrow.ipc.read_message(pyarrow.py_buffer(encoded))
        batch = pyarrow.ipc.read_record_batch(message, schema)
        if position + batch.num_rows > first:
            yield batch[max(first - position, 0) : end - position]
        position += batch.num_rows


def with_offset_last(frame: Any, projected: Any) -> Any:
    """`projected` is a projection of `frame`. If `frame` ends with an OFFSET, returns `projected` with that OFFSET moved last."""
    java = _final_limit(frame).keepLast(handles.java_frame(frame), handles.java_frame(projected))
    return type(frame)(java, frame.sparkSession)


def _without_limit(frame: Any) -> tuple[Any, int, int]:
    """Returns `frame` without its final LIMIT or OFFSET, and the start and end index of the rows that those clauses select."""
    java = handles.java_frame(frame)
    if java.queryExecution().optimizedPlan().nodeName() not in ("GlobalLimit", "Offset"):
        return frame, 0, sys.maxsize
    limit = _final_limit(frame)(java)
    source = java.sparkSession().internalCreateDataFrame(limit.execute(), java.schema(), False)
    return type(frame)(source, frame.sparkSession), limit.firstRow(), limit.endRow()


def _final_limit(frame: Any) -> Any:
    return getattr(handles.jvm(frame.sparkSession), "jobserver.FinalLimit")
