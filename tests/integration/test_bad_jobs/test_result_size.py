"""A `collect()` that does not fit into the heap fails alone."""

from __future__ import annotations

from live_cluster import Live

from test_bad_jobs.answers import error_of

CODE = """
import os

def collect(spark, env, config):
    # Spark would send 900 MB, which is below its own default limit
    parts = spark.sparkContext.parallelize(range(45), 45)
    return len(parts.map(lambda _: os.urandom(20_000_000)).collect())
"""


def test_a_result_that_would_fill_the_heap_fails_only_its_own_job(
    live: Live, place: str, unharmed: None
) -> None:
    code = live.upload(CODE, name="large")
    error = error_of(live.submit(code, "large:collect", place, timeout=90))
    assert "spark.driver.maxResultSize (256.0 MiB)" in error["message"] + error["stack"]
