"""RDD operations that PySpark's public API does not offer."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import nullcontext
from typing import Any

from pyspark import RDD
from pyspark.rdd import _load_from_socket
from pyspark.serializers import BatchedSerializer, CPickleSerializer, NoOpSerializer, UTF8Deserializer


def fetch_partitions(rdd: Any, partitions: list[int]) -> Iterator[Any]:
    """Yields the partitions' elements, using one Spark job. Unlike `SparkContext.runJob`, maps no Python function over them."""
    yield from _read(_serve(rdd.context, rdd._jrdd, partitions), rdd._jrdd_deserializer)


def byte_arrays(context: Any, rdd: Any) -> Iterator[bytes]:
    """Yields the elements of a Scala `RDD[Array[Byte]]`, one partition at a time. Py4J would decode them byte by byte."""
    java = rdd.toJavaRDD()
    for partition in range(java.getNumPartitions()):
        yield from _read(_serve(context, java, [partition]), NoOpSerializer())


def _serve(context: Any, java_rdd: Any, partitions: list[int]) -> Any:
    return context._jvm.PythonRDD.runJob(context._jsc.sc(), java_rdd, partitions)


def served_rows(address: str, secret: str) -> list[Any]:
    """Reads the rows of a `collectToPython` call from the JVM's socket. `address` is a port, or the path of a Unix socket."""
    socket = (int(address) if address.isdigit() else address, secret)
    return list(_read(socket, BatchedSerializer(CPickleSerializer())))


def _read(socket: Any, serializer: Any) -> Iterator[Any]:
    opened = _load_from_socket(socket, serializer)
    # `opened` is an iterator in Spark 3.5, and a context manager in Spark 4.
    with nullcontext(opened) if isinstance(opened, Iterator) else opened as rows:
        yield from rows


def from_attributes(kind: type, attributes: dict[str, Any]) -> Any:
    """Recreates an RDD from its saved `vars()`, and updates its ID to that of the restored Java RDD."""
    made: Any = object.__new__(kind)
    vars(made).update(attributes)
    if made._id is not None:
        made._id = made._jrdd.id()
    return made


def patch_to_json(frame_class: Any) -> None:
    """Makes `DataFrame.toJSON` return an RDD of strings. Livy clients rely on this return type, which Spark 4 plans to change."""

    def to_json(frame: Any, use_unicode: bool = True) -> Any:
        return RDD(frame._jdf.toJSON().toJavaRDD(), frame._sc, UTF8Deserializer(use_unicode))

    frame_class.toJSON = to_json
