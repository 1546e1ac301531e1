"""Named DataFrames are tables in the SQL of jobs, under their names. A view that the job itself has made comes first."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from pyspark import SparkContext
from pyspark.sql import DataFrame, SparkSession

from jobserver.driver.job_process.asking import Driver
from jobserver.driver.job_process.spark_objects import SparkObjects
from jobserver.driver.job_process.statements import archive_name, file_name, paths_in, words_in

_KEEPING_WORDS = frozenset({"add", "jar", "jars", "file", "files", "archive", "archives"})
"""Words of SQL statements that may leave something in a session that cannot be found: ADD JAR and the like."""


class NamedFrames:
    """Replaces those methods of PySpark through which jobs name tables and add files. `shown`: the names that were used."""

    def __init__(self, spark: SparkObjects, driver: Driver) -> None:
        self._spark = spark
        self._driver = driver
        self.shown: set[str] = set()
        self._replace_queries()
        self._replace_adding()

    def show(self, words: set[str], session: Any) -> None:
        """Make views of the named DataFrames that these words may mean."""
        found = self._driver.ask("frames", words=sorted(words))["frames"]
        for word, key in found.items():
            self._spark.place.show(word, key, session._jsparkSession)
        for word in (self.shown & words) - found.keys():
            self._spark.place.hide(word, session._jsparkSession)
        self.shown = self.shown - words | found.keys()

    def tell_of_views(self) -> None:
        """In a session that jobs share: tell the driver when the job makes a view, which then shows no named object any more."""
        for making in ("createTempView", "createOrReplaceTempView"):
            self._replace_making(making)

    def _replace_making(self, making: str) -> None:
        plain = getattr(self._spark.frame_class, making)

        def make(frame: DataFrame, name: str) -> None:
            plain(frame, name)
            self._driver.tell("made_view", name=name)

        setattr(self._spark.frame_class, making, make)

    def _replace_queries(self) -> None:
        plain_sql, plain_table = SparkSession.sql, SparkSession.table

        def sql(session: Any, sqlQuery: str, *args: Any, **kwargs: Any) -> DataFrame:
            words = words_in(sqlQuery)
            self.show(words, session)
            self._spark.traced = self._spark.traced or not words.isdisjoint(_KEEPING_WORDS)
            # arguments may hold the paths: then the text does not tell
            added = {} if args or kwargs else paths_in(sqlQuery)
            return self._adding(added, lambda: plain_sql(session, sqlQuery, *args, **kwargs))

        def table(session: Any, tableName: str) -> DataFrame:
            self.show(words_in(tableName), session)
            return plain_table(session, tableName)

        sql.__doc__, table.__doc__ = plain_sql.__doc__, plain_table.__doc__
        SparkSession.sql, SparkSession.table = sql, table

    def _replace_adding(self) -> None:
        plain_file, plain_archive = SparkContext.addFile, SparkContext.addArchive

        def add_file(context: Any, path: str, recursive: bool = False) -> None:
            self._adding({file_name(path): path}, lambda: plain_file(context, path, recursive))

        def add_archive(context: Any, path: str) -> None:
            self._adding({archive_name(path): path}, lambda: plain_archive(context, path))

        SparkContext.addFile, SparkContext.addArchive = add_file, add_archive

    def _adding(self, paths: Mapping[str, str], add: Callable[[], Any]) -> Any:
        """Call `add`. Raises ValueError if the driver refuses these files."""
        if not paths:
            return add()
        self._driver.ask("adding", paths=dict(paths))
        answer = add()
        self._driver.tell("added", paths=dict(paths))
        return answer
