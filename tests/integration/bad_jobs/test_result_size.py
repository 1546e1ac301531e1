"""A `collect()` that does not fit into the heap fails alone."""

from __future__ import annotations

from tests.integration.bad_jobs.answers import error_of
from tests.integration.harness.live_cluster import Live

CODE = """
import os

def collect(spark, env, config):
    # Spark would send 900 MB, which is below its own default limit
    parts = spark.sparkContext.parallelize(range(45), 45)
    return len(parts.map(lambda _: os.urandom(20_000_000)).collect())

def collect_rows(spark, env, config):
    # 130 MB when compressed, and 2.4 GB as rows
    return len(spark.range(0, 30_000_000, 1, 30).collect())
"""


def test_a_result_that_would_fill_the_heap_fails_only_its_own_job(
    live: Live, place: str, unharmed: None
) -> None:
    code = live.upload(CODE, name="large")
    error = error_of(live.submit(code, "large:collect", place, timeout=90))
    assert "spark.driver.maxResultSize (256.0 MiB)" in error["message"] + error["stack"]


def test_rows_that_fill_the_heap_only_when_decoded_fail_only_their_own_job(
    live: Live, place: str, unharmed: None, survives: None
) -> None:
    message = error_of(live.submit(live.upload(CODE, name="large"), "large:collect_rows", place))["message"]
    assert "The result is too large to collect" in message
    assert "increase that setting or the heap" in message
