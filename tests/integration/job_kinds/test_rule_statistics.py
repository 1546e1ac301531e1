"""The driver keeps no JVM-wide statistics of Spark's planner rules (`QuickRules.java`)."""

CODE = """
def count(spark, env, config):
    frame = spark.range(3).where("id > 0")
    rules = spark._jvm.org.apache.spark.sql.catalyst.rules.RuleExecutor
    rows, own = len(frame.collect()), frame._jdf.queryExecution().tracker().rules().size()
    return [rows, own > 0, rules.getCurrentMetrics().numRuns(), "Total number of runs: 0" in rules.dumpTimeSpent()]
"""


def test_only_a_query_has_statistics_of_its_rules(live, context):
    code = live.upload(CODE)
    assert live.value(code, f"{code}:count", context) == [2, True, 0, True]
