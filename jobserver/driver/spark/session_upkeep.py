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
from jobserver.driver.spark.root import Spark, is_local
from jobserver.pyspark_compat import handles

log = logging.getLogger(__name__)

JAVA_SOURCES = ("SessionParts", "SessionRelease", "SessionRefresh", "SqlSessionState", "FinalLimit")
"""Each may use those before it."""
TASK_SOURCES = ("JdbcEncoder",)
"""Tasks need these. With other masters than a local one, they are already in the jar of the executor plugin."""


def install(spark: Spark) -> None:
    """Put the classes on the class path. Call it once, in the main thread, before any session is handed out.

    A thread that has run a JVM job has Spark's `jarClassLoader` instead (`ScopeHooks.java`), which tasks do not use.
    """
    context, jvm = spark.context, handles.jvm(spark.context)
    class_path = jvm.java.lang.Thread.currentThread().getContextClassLoader()
    for name in JAVA_SOURCES + (TASK_SOURCES if is_local(context.master) else ()):
        classes = java_classes.keep(context, name, class_path)
        if classes is None:  # compiled classes are not cached on this machine
            classes = java_classes.compiled_jar(context, name, Path(handles.temp_dir(context), f"{name}.jar"))
        class_path.addURL(jvm.java.io.File(str(classes)).toURI().toURL())


def refresh(spark: Spark, java_session: Any) -> None:
    """Let the next statement of a long-lived session see all earlier writes."""
    getattr(handles.jvm(spark.context), "jobserver.SessionRefresh").refresh(java_session)


def release(spark: Spark, java_session: Any, *, frames: bool = False) -> None:
    """Free the cached tables and catalog connections of an ended session. `frames`: its cached DataFrames, too."""
    try:
        getattr(handles.jvm(spark.context), "jobserver.SessionRelease").release(java_session, frames)
    except Py4JJavaError:
        log.exception("failed to release a closed session")
