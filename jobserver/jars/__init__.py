"""Jars that pyspark does not include: those fetched from Maven Central, and the `spark.jobserver` API compiled from `scala/`."""
