"""A cluster of two servers with one context and its data, for all kinds of jobs.

test_showing.py kills one server, so the names of files that need both must sort before that one.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.integration.harness.live_cluster import Live

CODE = """
def build(spark, env, config):
    frame = spark.range(100).selectExpr("id", "id % 4 as part", "cast(id as string) as name")
    env.named_objects.update("Rows Of All", lambda: frame)
    env.named_objects.update("amounts", lambda: frame)
    return frame.count()
"""


LARGE = """
import time

def large(spark, env, config):
    return "x" * config["size"]

def long_tasks(spark, env, config):
    spark.sparkContext.parallelize(range(10_000), 10_000).map(lambda x: time.sleep(0.02)).count()

def nothing(spark, env, config):
    return None

def sleeps(spark, env, config):
    while True:
        time.sleep(0.1)
"""


@pytest.fixture(scope="package")
def live(start_cluster: Any, row_of_ports: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Live]:
    port = row_of_ports(14) + 10  # no row of other servers reaches so far
    server = {"connect_port": port, "thrift_port": port + 2, "access_log": True, "log_format": "json"}
    with start_cluster(
        tmp_path_factory.mktemp("kinds"), servers=2, server=server, ha={"standby": "cold"}
    ) as running:
        yield Live(running)


@pytest.fixture(scope="package")
def context(live: Live) -> str:
    name = live.context("kinds", **{"idle-timeout": "off"})
    code = live.upload(CODE, name="kinds_code")
    assert live.value(code, "kinds_code:build", name) == 100
    return name


@pytest.fixture
def cleared(live: Live, context: str) -> Iterator[None]:
    """Afterwards no job of the context goes on, whatever became of the test."""
    yield
    live.ask("DELETE", f"/jobs?context={context}")


@pytest.fixture(scope="package")
def large(live: Live, context: str) -> str:
    return live.upload(LARGE, name="large")
