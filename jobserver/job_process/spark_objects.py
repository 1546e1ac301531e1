"""The previous location of `SparkObjects`, for the modules of `livy/` that still import it from here."""

from jobserver.pyspark_compat.spark_objects import SparkObjects

__all__ = ["SparkObjects"]
