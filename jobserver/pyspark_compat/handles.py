"""Accessors for the private attributes of PySpark objects, mostly the Py4J handles of their Java counterparts."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from pyspark import SparkContext


def connect_gateway() -> None:
    """Connects PySpark to the JVM without a SparkContext. You can then pass the SparkContext class to `jvm` and `gateway`."""
    SparkContext._ensure_initialized()


def jvm(context: Any) -> Any:
    return context._jvm


def gateway(context: Any) -> Any:
    return context._gateway


def thread_connection(context: Any) -> Any:
    """The calling thread's Py4J connection, or None if it has none."""
    return context._gateway._gateway_client.get_thread_connection()


def release_unused(context: Any) -> None:
    """Releases the Java objects whose Python handles are gone. Py4J's own thread would take up to a second."""
    with suppress(IndexError):  # the queue is empty
        while True:
            client, target = context._gateway._gateway_client.finalizer_deque.pop()
            client.garbage_collect_object(target, False)


def object_id(java: Any) -> str:
    return str(java._target_id)


def java_context(context: Any) -> Any:
    return context._jsc


def java_session(session: Any) -> Any:
    return session._jsparkSession


def java_frame(frame: Any) -> Any:
    return frame._jdf


def java_query(query: Any) -> Any:
    return query._jsq


def java_column(column: Any) -> Any:
    return column._jc


def java_window(window: Any) -> Any:
    return window._jspec


def java_rdd(rdd: Any) -> Any:
    """The JavaRDD of an RDD, with its elements in the context's default serialization format."""
    return rdd._reserialize()._jrdd


def java_storage_level(context: Any, level: Any) -> Any:
    return context._getJavaStorageLevel(level)


def python_includes(context: Any) -> Any:
    """The mutable list of the files that Python workers add to their import path."""
    return context._python_includes


def reserve_accumulator_id(number: int) -> None:
    """Prevent PySpark from giving this ID to a new accumulator."""
    SparkContext._next_accum_id = max(SparkContext._next_accum_id, number + 1)


def sql_context(kind: Any, session: Any) -> Any:
    """Create a SQLContext or HiveContext without calling its constructor, which emits a deprecation warning."""
    made = kind.__new__(kind)
    made._sc, made._jsc, made._jvm = session._sc, session._jsc, session._jvm
    made.sparkSession, made._jsqlContext = session, session._jsparkSession.sqlContext()
    return made
