"""Everything that depends on the private names of PySpark and Py4J, for the driver and the job processes.

`handles` reads private attributes. Most other modules patch PySpark's classes, so that the jobs of a context can share one
Spark application. Review this package before adding a Spark release to `versions.TESTED`.

Executors cannot import `jobserver`, so code that is sent to them must not refer to this package.
"""
