"""Has the driver check the files that a job adds: Spark keeps one file of each name for the whole context."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from pyspark import SparkContext
from pyspark.sql import DataFrame, SparkSession

from jobserver.job_process.driver_client import Driver
from jobserver.job_process.spark_objects import SparkObjects
from jobserver.job_process.statements import archive_name, file_name, may_add_files, paths_in


class AddedFileChecks:
    """Replaces those methods of PySpark through which jobs add files."""

    def __init__(self, spark: SparkObjects, driver: Driver) -> None:
        self._spark = spark
        self._driver = driver

    def install(self) -> None:
        """Call it once in a process."""
        self._replace_sql()
        self._replace_adding()

    def _replace_sql(self) -> None:
        plain_sql = SparkSession.sql

        def sql(session: Any, sqlQuery: str, *args: Any, **kwargs: Any) -> DataFrame:
            self._spark.traced = self._spark.traced or may_add_files(sqlQuery)
            # arguments may hold the paths: then the text does not tell
            added = {} if args or kwargs else paths_in(sqlQuery)
            return self._adding(added, lambda: plain_sql(session, sqlQuery, *args, **kwargs))

        sql.__doc__ = plain_sql.__doc__
        SparkSession.sql = sql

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
