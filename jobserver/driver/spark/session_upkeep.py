"""Keeps long-lived Spark sessions current, and frees what ended sessions hold.

The work is done by `SessionRefresh.java` and `SessionRelease.java`. They keep state for the whole JVM, so they are put on Spark's
own class path, where all other Java sources find the same copy.
"""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Any

from py4j.protocol import Py4JJavaError

from jobserver.driver.jvm import java_classes
from jobserver.driver.spark.root import Spark
from jobserver.pyspark_compat import handles

log = logging.getLogger(__name__)

JAVA_SOURCES = ("SessionParts", "SessionRelease", "SessionRefresh", "SqlSessionState", "JdbcEncoder")
"""Each may use those before it. The tasks of a local master need the last."""


def install(spark: Spark) -> None:
    """Put the classes on the class path. Call it once, before any session is handed out.

    Later, the calling thread may have a class loader that tasks do not see.
    """
    context = spark.context
    class_path = handles.jvm(context).java.lang.Thread.currentThread().getContextClassLoader()
    for name in JAVA_SOURCES:
        loader = java_classes.compiled(context, name).getClassLoader()
        if loader.getClass().getName() == "java.net.URLClassLoader":
            class_path.addURL(loader.getURLs()[0])
        else:  # compiled classes are not kept on this machine
            jar = java_classes.compiled_jar(context, name, Path(handles.temp_dir(context), f"{name}.jar"))
            class_path.addURL(handles.jvm(context).java.net.URL(jar.as_uri()))


def refresh(spark: Spark, java_session: Any) -> None:
    """Let the next statement of a long-lived session see all earlier writes."""
    getattr(handles.jvm(spark.context), "jobserver.SessionRefresh").refresh(java_session)


def release(spark: Spark, java_session: Any, *, frames: bool = False) -> None:
    """Free the cached tables and catalog connections of an ended session. `frames`: its cached DataFrames, too."""
    try:
        getattr(handles.jvm(spark.context), "jobserver.SessionRelease").release(java_session, frames)
    except Py4JJavaError:
        log.exception("failed to release a closed session")
