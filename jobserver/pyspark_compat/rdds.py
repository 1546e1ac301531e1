"""RDD operations that PySpark's public API does not offer."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import nullcontext
from typing import Any

from pyspark.rdd import _load_from_socket


def fetch_partitions(rdd: Any, partitions: list[int]) -> Iterator[Any]:
    """Compute the partitions in one Spark job and yield their elements. `SparkContext.runJob` would use Python workers."""
    context = rdd.context
    served = context._jvm.PythonRDD.runJob(context._jsc.sc(), rdd._jrdd, partitions)
    opened = _load_from_socket(served, rdd._jrdd_deserializer)
    with nullcontext(opened) if isinstance(opened, Iterator) else opened as rows:  # Spark 3.5, Spark 4
        yield from rows
