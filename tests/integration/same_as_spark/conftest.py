"""One cluster for the tests that compare the service with plain Spark."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from tests.integration.harness.live_cluster import Live


@pytest.fixture(scope="package")
def live(start_cluster: Any, row_of_ports: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Live]:
    server = {"connect_port": row_of_ports(12) + 10}
    with start_cluster(
        tmp_path_factory.mktemp("same"), servers=1, server=server, ha={"standby": "cold"}
    ) as running:
        yield Live(running)


@pytest.fixture(scope="package")
def context(live: Live) -> str:
    """A context with default settings. Tests use names of their own in it, and may kill its driver."""
    return live.context("same")
