"""Materialized views that an earlier release has stored continue from their aggregation states.

For a new format of the state, run this file with WRITE_VIEWS_SAMPLE=1 and a new `SAMPLE`, and keep reading the earlier samples.
"""

import os
import tarfile
from contextlib import contextmanager

import pytest

from tests.frozen import FOLDER
from tests.integration.harness.driver_client import DriverProcess, Running

pytestmark = pytest.mark.extended("test_a_view_equals_its_definition_after_an_append")

SAMPLE = FOLDER / "views_1.tar.xz"
VIEWS = {
    "state_in_columns": "select k, count(*) n, sum(price) total, avg(id) mean, min(id) low from {} group by k",
    "state_in_folder": "select k, avg(price) mean, max(id) high from {} group by k having count(*) > 10",
    "no_state": "select id, price from {} where k = 1",
}
JOB = """
def rows(spark, first, end):
    return spark.range(first, end, 1, 1).selectExpr("id", "int(id % 3) k", "cast(id / 7 as decimal(9, 2)) price")

def create(spark, env, config):
    env.named_objects.update("facts", lambda: rows(spark, 0, 20))
    for name, query in config["views"].items():
        spark.sql(f"create materialized view {name} as {query.format('facts')}")

def compare(spark, env, config):
    env.named_objects.append("facts", rows(spark, 20, 32))
    rows(spark, 0, 32).createOrReplaceTempView("expected")
    found = {}
    for name, query in config["views"].items():
        both = [sorted(map(repr, spark.sql(text).collect())) for text in (f"table {name}", query.format("expected"))]
        found[name] = [dict(spark.sql(f"describe materialized view {name}").collect())["last_refresh"], *both]
    return found
"""


@contextmanager
def driver(folder, epoch):
    process = DriverProcess(folder)
    try:
        yield Running(process, folder, epoch)
    finally:
        process.stop()


def test_stored_views_are_refreshed_incrementally_and_equal_their_definitions(tmp_path):
    if os.environ.get("WRITE_VIEWS_SAMPLE"):
        with driver(tmp_path / "new", epoch=1) as running:
            running.value(JOB, "job:create", views=VIEWS)
        with tarfile.open(SAMPLE, "w:xz") as archive:
            archive.add(tmp_path / "new" / "checkpoints" / "test" / "ctx-1", "checkpoints/test/ctx-1")
    with tarfile.open(SAMPLE) as archive:
        archive.extractall(tmp_path)
    with driver(tmp_path, epoch=2) as running:
        found = running.value(JOB, "job:compare", views=VIEWS)
    for name in VIEWS:
        method, actual, expected = found[name]
        assert expected
        assert (method, actual) == ("incremental", expected), name
