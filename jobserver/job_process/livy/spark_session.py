"""Provides the SparkSession that all statements of a Livy session share, and saves and restores its SQL state."""

from __future__ import annotations

import functools
import warnings
from collections.abc import Mapping
from typing import Any

from pyspark import RDD, SparkContext
from pyspark.serializers import UTF8Deserializer
from pyspark.sql import DataFrameReader, SparkSession, SQLContext

from jobserver.job_process.channel import Message
from jobserver.job_process.livy.definitions import Definitions
from jobserver.job_process.livy.interpreter import to_log
from jobserver.job_process.livy.losses import Losses
from jobserver.job_process.livy.process_state import Surroundings
from jobserver.job_process.livy.rows import answer_of
from jobserver.job_process.livy.saved import DEFAULT_LIMIT, DEFINITIONS, LIMIT, Item, Loss, Saving
from jobserver.job_process.livy.spark_values import SparkValues
from jobserver.job_process.spark_objects import SparkObjects
from jobserver.job_process.statements import paths_in
from jobserver.model.units import bytes_of


class SessionSpark:
    """`opening`: the driver's first message for the session. `given`: the names that every session has."""

    def __init__(
        self,
        spark: SparkObjects,
        opening: Message,
        surroundings: Surroundings,
        losses: Losses,
    ) -> None:
        self._spark = spark
        self._surroundings = surroundings
        self._losses = losses
        self._session = spark.session
        self.begin(opening)
        self._configure(opening["settings"])
        with warnings.catch_warnings(action="ignore"):
            old_style = SQLContext(spark.context, spark.session)
        self.given = {"spark": spark.session, "sc": spark.context, "sqlContext": old_style}
        java = spark.place.make(
            DEFINITIONS, [self._session._jsparkSession, spark.place.updates(), spark.context.pythonExec, None]
        )
        self._definitions = Definitions(java, lambda _kind, _name: False)
        self.values = SparkValues(self.given, java.writer(), java.reader())
        self._replace_queries()
        for method in ("addFile", "addPyFile", "addArchive"):
            self._replace_adding(method)
        spark.frame_class.toJSON = _to_json
        surroundings.steps["added file"] = self._add_again
        surroundings.steps["named DataFrame"] = lambda _name, _: None  # in states of earlier releases

    def begin(self, order: Message) -> None:
        """A cell begins."""
        includes = list(self._spark.context._python_includes)
        self._spark.begin(order["group"], f"job {order['job_id']}", order["pool"])
        self._spark.context._python_includes[:] = includes  # what addPyFile has added stays

    def sql(self, text: str, limit: int) -> str:
        """Run an SQL cell and return its answer."""
        return answer_of(self._session.sql(text), limit)

    def limit(self) -> int:
        """Most bytes that are saved of the session."""
        text = self._session.conf.get(LIMIT, None)
        try:
            self.values.limit = DEFAULT_LIMIT if text is None else 0 if text == "0" else bytes_of(text)
        except ValueError as expected:
            to_log(f"Ignoring the invalid value {text!r} of {LIMIT}; expected 0 or {expected}\n".encode())
        return self.values.limit

    def save(self, saving: Saving) -> None:
        """Add what SQL knows in this session."""
        self._definitions.save(saving)

    def restore(self, items: list[Item], parts: Mapping[str, bytes]) -> list[Loss]:
        """Put that back. Returns what cannot be."""
        return self._definitions.restore(items, parts)

    def _configure(self, settings: Mapping[str, str]) -> None:
        for key, value in settings.items():
            if self._session.conf.get(key, None) != value:
                self._session.conf.set(key, value)

    def _replace_queries(self) -> None:
        plain_sql, plain_table, plain_read = SparkSession.sql, SparkSession.table, DataFrameReader.table

        def sql(session: Any, sqlQuery: str, *args: Any, **kwargs: Any) -> Any:
            self._losses.check_sql(sqlQuery, self._definitions.listed)
            frame = plain_sql(session, sqlQuery, *args, **kwargs)
            if paths := paths_in(sqlQuery):
                self._surroundings.note("added file", ", ".join(paths.values()), ["sql", [sqlQuery], {}])
            return frame

        def table(session: Any, tableName: str) -> Any:
            self._losses.check_sql(tableName, self._definitions.listed)
            return plain_table(session, tableName)

        def read(reader: Any, tableName: str) -> Any:
            self._losses.check_sql(tableName, self._definitions.listed)
            return plain_read(reader, tableName)

        sql.__doc__, table.__doc__, read.__doc__ = plain_sql.__doc__, plain_table.__doc__, plain_read.__doc__
        SparkSession.sql, SparkSession.table, DataFrameReader.table = sql, table, read

    def _replace_adding(self, method: str) -> None:
        plain = getattr(SparkContext, method)

        @functools.wraps(plain)
        def add(context: Any, path: str, *args: Any, **kwargs: Any) -> None:
            plain(context, path, *args, **kwargs)
            self._surroundings.note("added file", path, [method, [path, *args], kwargs])

        setattr(SparkContext, method, add)

    def _add_again(self, _name: str, call: list[Any]) -> None:
        method, args, kwargs = call
        getattr(self._session if method == "sql" else self._spark.context, method)(*args, **kwargs)


def _to_json(frame: Any, use_unicode: bool = True) -> Any:
    """The rows as an RDD of JSON texts. Livy's clients rely on that, while Spark 4 is about to return a DataFrame."""
    return RDD(frame._jdf.toJSON().toJavaRDD(), frame._sc, UTF8Deserializer(use_unicode))
