"""Runs in the plain Spark process, which is the oracle. It imports nothing of the service.

Its JVM also hosts the JDBC client, hive-jdbc, for connections to both Spark's Thrift Server and the service.
"""

import contextlib
import functools
import io
import json
import os
import runpy
import sys
import tempfile

from pyspark import SparkContext
from pyspark.sql import SparkSession

from tests.differential import doctests, statements

_sessions = {}
_connections = {}
_servers = []


@functools.cache
def _spark():
    return SparkSession.builder.getOrCreate()


def _object(name):
    return getattr(getattr(SparkContext._jvm, f"{name}$"), "MODULE$")


def _items(collection):
    iterator = collection.iterator()
    while iterator.hasNext():
        yield iterator.next()


def stop():
    """Ends the Spark application. The next call starts a new one in the same JVM, with an empty catalog and warehouse."""
    SparkContext._ensure_initialized()
    while _servers:
        _servers.pop()()
    _sessions.clear()
    _spark.cache_clear()
    if SparkContext._active_spark_context is not None:
        SparkSession.builder.getOrCreate().stop()
    SparkContext.setSystemProperty(
        "spark.sql.warehouse.dir", tempfile.mkdtemp(dir=os.curdir, prefix="warehouse")
    )


def use_master(master):
    """Ends the Spark application, and sets the master of the following ones."""
    stop()
    SparkContext.setSystemProperty("spark.master", master)


def start_thrift_server():
    _servers.append(
        _object("org.apache.spark.sql.hive.thriftserver.HiveThriftServer2")
        .startWithContext(_spark()._jsparkSession.sqlContext())
        .stop
    )


def start_connect_server():
    context = _spark()._jsc.sc()
    service = _object("org.apache.spark.sql.connect.service.SparkConnectService")
    service.start(context)
    nothing = SparkContext._jvm.scala.Option.empty()
    _servers.append(lambda: service.stop(nothing, nothing))


def function_examples():
    """By function, the examples that DESCRIBE FUNCTION EXTENDED shows."""
    state = _spark()._jsparkSession.sessionState()
    return {
        name.funcName(): registry.lookupFunction(name).get().getExamples()
        for registry in (state.functionRegistry(), state.tableFunctionRegistry())
        for name in _items(registry.listFunction())
    }


def expression_types(text):
    """The column types of a query that only selects expressions, without FROM, generators or aggregates; otherwise None."""
    with contextlib.suppress(Exception):  # an invalid query is compared on its own
        frame = _spark().sql(text)
        plan = frame._jdf.queryExecution().analyzed()
        if plan.nodeName() == "Project" and plan.child().nodeName() == "OneRowRelation":
            return [field.dataType().catalogString() for field in frame._jdf.schema().fields()]
    return None


def _session(key):
    """The session of that key, which is created on first use."""
    if key not in _sessions:
        _sessions[key] = _spark().newSession()
    return _sessions[key]


def in_python(texts, key=None):
    return statements.run(_session(key), texts)


def in_jvm(texts):
    session = _session(None)._jsparkSession
    return json.loads(SparkContext._jvm.differential.Statements.inSession(session, json.dumps(texts)))


def as_arrow(texts):
    session = _session(None)
    return [
        statements.attempt(lambda one: statements.of_arrow(session.sql(one).toArrow()), text)
        for text in texts
    ]


def configure(key, settings):
    for name, value in settings.items():
        _session(key).conf.set(name, value)


def forget_file_listings(key):
    """Makes a session list the files of its tables again, as REFRESH TABLE does, without changing cached data."""
    _session(key)._jsparkSession.sessionState().catalog().invalidateAllCachedTables()


def over_jdbc(url, texts):
    jvm = SparkContext._jvm
    if url not in _connections:
        login = jvm.java.util.Properties()
        login.setProperty("user", "anonymous")
        _connections[url] = jvm.org.apache.hive.jdbc.HiveDriver().connect(url, login)
    return json.loads(jvm.differential.Statements.overJdbc(_connections[url], json.dumps(texts)))


def close_jdbc(url):
    if url in _connections:
        _connections.pop(url).close()


def run_script(path, arguments):
    """Runs a file as the main program of a new Spark application. Returns what it printed, and its error or None.

    Like a job's log, the output includes stderr.
    """
    stop()
    sys.argv, error = [path, *arguments], None
    with contextlib.redirect_stdout(io.StringIO()) as output, contextlib.redirect_stderr(output):
        try:
            runpy.run_path(path, run_name="__main__")
        except SystemExit as end:
            error = f"exit code {end.code}" if end.code else None
        except Exception as raised:  # noqa: BLE001 - every error is an outcome to compare
            error = f"{type(raised).__name__}: {raised}"[:2000]
    return {"output": output.getvalue(), "error": error}


def doctest_sources(module):
    """By name, the code of each docstring of a module."""
    return {
        name: "".join(one.source for one in test.examples)
        for name, test in doctests.docstrings(module).items()
    }
