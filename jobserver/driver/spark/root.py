"""The driver's Spark application: startup and shutdown, the root session, the JVM threads of jobs, and cancellation.

Py4J makes one JVM call for each part of a dotted Java name, so `JavaClasses` caches the classes that every job uses.
"""

from __future__ import annotations

import contextlib
import logging
import os
import shutil
import socket
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pyspark
from py4j.protocol import Py4JError
from pyspark import SparkContext, SparkFiles
from pyspark.sql import SparkSession

from jobserver.driver import s3a
from jobserver.driver.config import DriverConfig
from jobserver.driver.jvm import bytecode_patches, java_classes
from jobserver.driver.jvm.jvm import Jvm, JvmFailed
from jobserver.driver.spark import stored_rows, ui, yarn_files
from jobserver.driver.spark.added_files import AddedFiles
from jobserver.driver.spark.executors import ClusterExecutors, Executors
from jobserver.driver.spark.isolation import Isolation, isolate_jobs
from jobserver.driver.spark.masters import standalone_masters
from jobserver.driver.spark.standalone import StandaloneExecutors
from jobserver.driver.threads.jobthreads import RunningAttempt
from jobserver.model.contexts.packages import PACKAGES
from jobserver.pyspark_compat import catalog_errors, handles, java_lookups

log = logging.getLogger(__name__)

MAJOR = int(pyspark.__version__.partition(".")[0])
CLASSIC = "org.apache.spark.sql.classic" if MAJOR >= 4 else "org.apache.spark.sql"
"""The Java package of Spark's classic (not Spark Connect) session classes."""
ISOLATED = "spark.sql.artifact.isolation.enabled"
"""The Spark 4 setting that gives a session its own jars, files and class loaders, at the cost of recompiling query code.
It must be set before the session's first query. We turn it off in all sessions, except those that a job creates in the JVM.
"""
EXECUTOR_USER = "spark.executorEnv.HADOOP_USER_NAME"
"""Sets the executors' login user. An executor adopts the driver's user only in its main thread, and on Java 25 its task threads
do not inherit that user (HADOOP-19906). With Kerberos, Hadoop ignores the variable; see `ExecutorTokens.java`.
"""
PLUGINS = "jobserver.ScopedSerializers,jobserver.ExecutorTokens"
_here = threading.local()


@dataclass(frozen=True, slots=True)
class JavaClasses:
    """Java classes, methods and objects that every job uses."""

    array_list: Any
    properties: Any
    thread: Any
    set_active_session: Any
    rows_of: Any
    system: Any
    scala_context: Any

    @classmethod
    def look_up(cls, context: Any) -> JavaClasses:
        jvm = handles.jvm(context)
        return cls(
            array_list=jvm.java.util.ArrayList,
            properties=jvm.java.util.Properties,
            thread=jvm.java.lang.Thread,
            set_active_session=getattr(jvm, f"{CLASSIC}.SparkSession").setActiveSession,
            rows_of=getattr(jvm, f"{CLASSIC}.Dataset").ofRows,
            system=jvm.java.lang.System,
            scala_context=handles.java_context(context).sc(),
        )


@dataclass(frozen=True, slots=True)
class Spark:
    """The one Spark application of this process."""

    root: Any
    context: Any
    java: JavaClasses
    added: AddedFiles = field(default_factory=lambda: AddedFiles(SparkFiles.getRootDirectory))
    executors: Executors = field(default_factory=Executors)
    isolation: Isolation = field(default_factory=lambda: Isolation(None, None))

    def new_session(self) -> Any:
        """A new Java session that shares jars, files and compiled query code with the other sessions."""
        session = handles.java_session(self.root).newSession()
        share_artifacts(session)
        return session

    @property
    def application_id(self) -> str:
        return str(self.context.applicationId)

    @property
    def ui_url(self) -> str | None:
        return self.context.uiWebUrl or None


def set_environment(config: DriverConfig) -> None:
    """Set the environment variables that PySpark reads, in the driver and in job processes."""
    os.environ["PYSPARK_PIN_THREAD"] = "true"
    # PySpark chooses the executors' interpreter from this variable, and ignores the Spark setting.
    python = config.spark_conf.get("spark.pyspark.python") or os.environ.get("PYSPARK_PYTHON")
    os.environ["PYSPARK_PYTHON"] = python or sys.executable


def connect(jvm: Jvm, config: DriverConfig) -> Spark:
    """Start the Spark application in a running JVM, with the settings that the JVM was started with.

    SparkSubmit drops settings without the prefix `spark.`, such as a connector's `es.nodes`, so they are passed again here.
    """
    port, secret = jvm.gateway()
    os.environ["PYSPARK_GATEWAY_PORT"], os.environ["PYSPARK_GATEWAY_SECRET"] = str(port), secret
    set_environment(config)
    java_lookups.install()
    catalog_errors.keep_refusals()
    isolation = isolate_jobs(patched=bytecode_patches.are_enabled(config.spark_conf))
    others = {key: value for key, value in config.spark_conf.items() if not key.startswith("spark.")}
    if PACKAGES in config.spark_conf:  # SparkSubmit did not receive `spark.jars.packages`, so add it here
        others[PACKAGES] = config.spark_conf[PACKAGES]
    if not is_local(config.spark_conf.get("spark.master", "local")):
        _add_executor_plugins(config)
        others[EXECUTOR_USER] = config.spark_conf.get(EXECUTOR_USER) or _hadoop_user(SparkContext)
        others |= yarn_files.prepare(
            handles.jvm(SparkContext), config, s3a.with_store_settings(config, config.spark_conf)
        )
    ui.protect(config)
    root = SparkSession.builder.config(map=others).getOrCreate()
    _speed_up_local_offsets(handles.java_context(root.sparkContext))
    java_classes.named(root.sparkContext, "PromptResponses").install(
        handles.gateway(root.sparkContext).java_gateway_server
    )
    hadoop = handles.java_context(root.sparkContext).hadoopConfiguration()
    hadoop.setIfUnset("spark.sql.streaming.checkpointFileManagerClass", "jobserver.StreamFiles")
    settings = handles.java_context(root.sparkContext).sc().conf()
    settings.setIfMissing("spark.sql.sources.commitProtocolClass", "jobserver.TableCommitProtocol")
    # Create Spark's SharedState now. If a job triggered its creation, it might copy that job's Hadoop configuration.
    handles.java_session(root).sharedState()
    share_artifacts(handles.java_session(root))
    context = root.sparkContext
    _skip_hidden_log_messages(handles.jvm(context))
    return Spark(
        root, context, JavaClasses.look_up(context), executors=_executors_of(context), isolation=isolation
    )


def _speed_up_local_offsets(java_context: Any) -> None:
    """Let streams write local offsets without child processes (`LocalFiles.java`), if tasks run in the driver's JVM."""
    key, hadoop = "fs.AbstractFileSystem.file.impl", java_context.hadoopConfiguration()
    if java_context.isLocal() and hadoop.get(key) == "org.apache.hadoop.fs.local.LocalFs":
        hadoop.set(key, "jobserver.LocalFiles$ForFileContext")


def _skip_hidden_log_messages(jvm: Any) -> None:
    """Raise the log level to the console's threshold, so that small queries waste no time formatting hidden INFO messages.

    Does nothing if the logging configuration has an appender other than the console.
    """
    threshold = getattr(
        getattr(jvm, "org.apache.spark.internal.Logging$"), "MODULE$"
    ).sparkShellThresholdLevel()
    appenders = jvm.org.apache.logging.log4j.LogManager.getRootLogger().getAppenders().values()
    if threshold is not None and all(
        one.getClass().getSimpleName() == "ConsoleAppender" for one in appenders
    ):
        jvm.org.apache.spark.util.Utils.setLogLevel(threshold)


def is_local(master: str) -> bool:
    """Whether the master URL selects local mode, in which the executor runs in the driver's JVM."""
    return master.partition("[")[0] == "local"


def _executors_of(context: Any) -> Executors:
    """On a cluster, this starts the threads that monitor the executors."""
    if handles.java_context(context).sc().isLocal():
        return Executors()
    executors = (StandaloneExecutors if standalone_masters(context.master) else ClusterExecutors)(context)
    executors.start()
    return executors


def _add_executor_plugins(config: DriverConfig) -> None:
    """Gives executors the driver's jar, with the plugins in `PLUGINS`. Call it before the SparkContext exists."""
    handles.connect_gateway()
    jvm = handles.jvm(SparkContext)
    # Use a copy, because executors may fetch the jar at any time, even after an upgrade has removed the original.
    jar = shutil.copyfile(java_classes.jar(config), config.dir.absolute() / "jobserver-plugin.jar")
    for key, value in (("spark.jars", jar.as_uri()), ("spark.plugins", PLUGINS)):
        given = jvm.java.lang.System.getProperty(key)  # the value that SparkSubmit has resolved
        jvm.java.lang.System.setProperty(key, f"{given},{value}" if given else value)


def quicken_queries(spark: Spark) -> None:
    """Applies the bytecode patches that speed up every query. Call it before the first query."""
    for name, part in ("QuickClosures", "closure cleaner"), ("QuickRules", "rule statistics"):
        try:
            java_classes.new(spark.context, name)
        except Py4JError as error:
            log.warning(
                "failed to patch Spark's %s, so each query takes a few milliseconds longer: %s", part, error
            )


def share_artifacts(java_session: Any) -> None:
    """Let a session share jars and files with the others (see `ISOLATED`). Call it before the session's first query.

    Sessions of Spark 3.5 always share them.
    """
    if MAJOR >= 4:
        java_session.conf().set(ISOLATED, "false")


def check_user(spark: Spark, wanted: str | None) -> None:
    """Raise JvmFailed unless Hadoop acts as the proxy user `wanted` in the driver's threads.

    SparkSubmit starts as the proxy user and expects new threads to inherit that user. Some Java releases do not support this.
    """
    if wanted is not None and (found := _hadoop_user(spark.context)) != wanted:
        raise JvmFailed(
            f"Spark would run as {found} instead of {wanted}, because this Java version does not pass the "
            "proxy user to new threads; use Java 17 or 21"
        )


def _hadoop_user(context: Any) -> str:
    users = handles.jvm(context).org.apache.hadoop.security.UserGroupInformation
    return str(users.getCurrentUser().getShortUserName())


def warm_up_sql(spark: Spark) -> None:
    """Warm up Spark SQL by running a small query, because a JVM's first query takes about a second."""
    spark.root.sql("select id % 3 as k, count(*) as n from range(100) group by 1 order by 1").collect()


def warm_up_python(spark: Spark) -> None:
    """Warm up the Python workers by running a small job, because the first Python task takes about a second."""
    spark.context.parallelize(range(2), 2).map(str).collect()


def warm_up_parquet(spark: Spark, folder: Path) -> None:
    """Warms up the code that restores a DataFrame, by reading, caching and querying a Parquet file. A cold run takes over 1 s.

    The warm-up thread and a `bind` request may call this concurrently, so each thread has its own file. Remote executors cannot
    read that file, so this does nothing unless the master is local.
    """
    if not spark.java.scala_context.isLocal():
        return
    path = (folder / f"warm-up-{threading.get_ident()}.parquet").as_uri()
    rows = spark.root.range(100).selectExpr("id", "id % 3 as k")
    stored_rows.write_rows(rows, path)
    frame = stored_rows.read_rows(spark.root, handles.java_frame(rows).schema(), path).persist()
    try:
        frame.groupBy("k").count().collect()
    finally:
        frame.unpersist(True)


def prepare_thread(
    spark: Spark, attempt: RunningAttempt, ident: int, java_session: Any, reusable: Any
) -> None:
    """Give the attempt's Spark properties to the JVM thread that serves this Python thread. Its old properties are replaced.

    `reusable` is the JVM's PooledSession object for `java_session`, or None. With that object, one JVM call is enough.
    """
    java, description = spark.java, f"job {attempt.ref.job_id}"
    note_jvm_thread(spark, attempt, ident)
    if reusable is not None:
        reusable.enter(attempt.group, description, attempt.pool)
        return
    java.scala_context.setLocalProperties(java.properties())
    handles.java_context(spark.context).setJobGroup(attempt.group, description, True)
    java.scala_context.setLocalProperty("spark.scheduler.pool", attempt.pool)
    java.set_active_session(java_session)


def note_jvm_thread(spark: Spark, attempt: RunningAttempt, ident: int) -> None:
    """Register the JVM thread that serves the calling thread, so that killing the attempt interrupts that JVM thread."""
    if ident not in attempt.jvm_threads:
        attempt.jvm_threads[ident] = _own_jvm_side(spark)


def _own_jvm_side(spark: Spark) -> tuple[Any, Any]:
    """The result of `jvm_side`, cached while this thread's connection is open. Do not use it in a callback from the JVM."""
    known: tuple[Any, Any] | None = getattr(_here, "jvm_side", None)
    connection = handles.thread_connection(spark.context)
    if known is None or known[1] is not connection or connection is None or connection.socket is None:
        _here.jvm_side = known = jvm_side(spark)
    return known


def jvm_side(spark: Spark) -> tuple[Any, Any]:
    """The JVM thread that serves this Python thread's Py4J calls, and the connection to that JVM thread."""
    return spark.java.thread.currentThread(), handles.thread_connection(spark.context)


class SparkKillActions:
    """Stops an attempt's work in the JVM. See `killing.KillActions`."""

    def __init__(self, spark: Spark) -> None:
        self._spark = spark

    def cancel(self, attempt: RunningAttempt) -> bool:
        with contextlib.suppress(Py4JError):
            cancel_group(self._spark, attempt.group)
            return self._is_active(attempt.group)
        return False

    def interrupt(self, attempt: RunningAttempt) -> None:
        for java_thread, _ in list(attempt.jvm_threads.values()):
            with contextlib.suppress(Py4JError):
                java_thread.interrupt()

    def cut(self, attempt: RunningAttempt) -> None:
        """Close the attempt's connections to the JVM, so that a Python call that is waiting for the JVM fails immediately."""
        for _, connection in list(attempt.jvm_threads.values()):
            with contextlib.suppress(OSError, AttributeError):
                connection.socket.shutdown(socket.SHUT_RDWR)

    def _is_active(self, group: str) -> bool:
        tracker = self._spark.context.statusTracker()
        jobs = [tracker.getJobInfo(job) for job in tracker.getJobIdsForGroup(group)]
        return any(job is not None and job.status == "RUNNING" for job in jobs)


def cancel_group(spark: Spark, group: str) -> None:
    """Cancel a group's Spark jobs. Spark 4 also cancels the group's future jobs. Raises Py4JError."""
    scala_context = spark.java.scala_context
    scala_context.cancelJobGroup(group)
    if MAJOR >= 4:
        scala_context.cancelJobGroupAndFutureJobs(group)


def spark_runs(spark: Spark) -> bool:
    """Check in the JVM whether Spark is still running. The cluster manager or a fatal error can stop it.

    Blocks while the JVM is frozen. Raises Py4JError if the JVM rejects the call.
    """
    return not spark.java.scala_context.isStopped()


def spark_ended(spark: Spark) -> bool:
    """Whether Spark has stopped, or its JVM no longer accepts calls. Blocks while the JVM is frozen."""
    with contextlib.suppress(Py4JError, OSError):
        return not spark_runs(spark)
    # A kill interrupts and closes the connection of a job's thread. A new thread has its own connection.
    with ThreadPoolExecutor(1, "spark-check") as other, contextlib.suppress(Py4JError, OSError):
        return not other.submit(spark_runs, spark).result()
    return True


def shut_down(spark: Spark) -> None:
    """Stop the Spark application, so that the cluster frees its executors at once."""
    with contextlib.suppress(Py4JError, OSError):
        spark.isolation.allow_stop()
        SparkContext.stop(spark.context)
