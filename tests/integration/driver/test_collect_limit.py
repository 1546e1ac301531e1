"""`spark.jobserver.maxCollectSize` counts decoded rows. A row with one number needs about 85 bytes, so 2 MiB hold 24,000."""

from __future__ import annotations

import pytest

from tests.integration.harness.driver_client import Running

JOB = """
from pyspark.sql.functions import broadcast

def run(spark, env, config):
    spark.conf.set("spark.jobserver.maxCollectSize", config["limit"])
    return len(eval(config["rows"]))
"""
REFUSED = "spark.jobserver.maxCollectSize allows 2"


@pytest.mark.parametrize(
    "rows",
    [
        "spark.range(0, 30_000, 1, 3).collect()",
        "spark.range(30_000).repartition(2).collect()",
        "spark.range(3).selectExpr('repeat(id, 1000000)').collect()",
        "spark.range(0, 40_000, 1, 2).take(30_000)",
        "spark.range(0, 90_000, 1, 2).offset(30_000).limit(10).collect()",
    ],
    ids=["small partitions", "adaptive plan", "compressible values", "several Spark jobs", "skipped rows"],
)
def test_rows_beyond_the_limit_are_refused(running: Running, rows: str) -> None:
    assert REFUSED in running.run(JOB, limit="2m", rows=rows)["error"]["message"]


@pytest.mark.parametrize(
    ("limit", "rows", "count"),
    [
        ("2m", "[*(frame := spark.range(20_000)).collect(), *frame.collect()]", 40_000),
        ("2m", "spark.range(0, 100_000, 1, 5).where('id % 100000 >= 20000').take(15_000)", 15_000),
        ("2m", "spark.range(170_000).offset(100_000).repartition(5).take(15_000)", 15_000),
        ("2m", "spark.range(3).join(broadcast(spark.range(50_000)), 'id').collect()", 3),
        ("1", "spark.range(1000).collect()", 1000),
        ("0", "spark.range(30_000).collect()", 30_000),
    ],
    ids=["two actions", "surplus rows of a limit", "inner offset", "broadcast", "small result", "no limit"],
)
def test_only_rows_that_one_action_decodes_count(running: Running, limit: str, rows: str, count: int) -> None:
    assert running.value(JOB, limit=limit, rows=rows) == count


def test_an_invalid_limit_is_named(running: Running) -> None:
    error = running.run(JOB, limit="much", rows="spark.range(30_000).collect()")["error"]
    assert "Invalid spark.jobserver.maxCollectSize 'much'; expected a size" in error["message"]
