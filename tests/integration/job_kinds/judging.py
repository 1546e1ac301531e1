"""A job that shows the judge of plans many queries without running them. This file is uploaded."""

import re

from py4j.protocol import Py4JJavaError
from pyspark.errors import PySparkException

from jobserver.driver.result_cache.eligibility import java_judge


def run(spark, env, config):
    judge = java_judge(spark.sparkContext)
    return {"objections": objections(spark, judge, config), "examples": functions(spark, judge, config)}


def objections(spark, judge, config):
    """What the judge says of each query, after the statements `before`; None if this Spark does not understand it."""
    rows = "select id, string(id) s, date'2020-01-01' d, timestamp'2020-01-01' ts, array(id) a, 1 as user from range(3)"
    spark.sql(rows).createTempView("t")
    spark.udf.register("mine", lambda value: value)
    try:
        for text in config["before"]:
            _objection(spark, judge, text)
        return {text: _objection(spark, judge, text) for text in config["queries"]}
    finally:
        for text in config["after"]:
            spark.sql(text)


def functions(spark, judge, config):
    """For each function of this Spark: what the judge says of the examples in Spark's own description of it."""
    found = {}
    registry = spark._jvm.org.apache.spark.sql.catalyst.analysis.FunctionRegistry.builtin()
    names = registry.listFunction().iterator()
    while names.hasNext():
        name = names.next()
        examples = re.findall(
            r"> (SELECT .*?);?$", registry.lookupFunction(name).get().getExamples(), re.M | re.I
        )
        found[name.funcName()] = {
            text: _example(spark, judge, text) for text in examples[: config["examples"]]
        }
    return found


def _example(spark, judge, text):
    """Rows that the example brings along become a view, as those of a named DataFrame are."""
    if rows := re.search(r"\bFROM (VALUES.*?\b(\w+) ?\([\w, ]+\))(?= GROUP| ORDER| WHERE|$)", text, re.I):
        _objection(spark, judge, f"create or replace temp view {rows[2]} as select * from {rows[1]}")
        text = text.replace(rows[1], rows[2])
    return _objection(spark, judge, text)


def _objection(spark, judge, text):
    try:
        frame = spark._jsparkSession.sql(text)
    except (PySparkException, Py4JJavaError):
        return None
    return judge.objection(text, frame.queryExecution(), None)
