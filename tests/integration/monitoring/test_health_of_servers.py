"""The health of a real server whose checkpoint store can be read but not written."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from checkpoint import layout
from tests.integration.harness.forked_servers import ForkedServers, ask, until


def test_a_server_says_by_itself_that_its_checkpoint_store_takes_no_data_and_serves_on(
    zookeeper: Any, tmp_path: Path
) -> None:
    servers = ForkedServers(tmp_path, zookeeper.address)
    store = tmp_path / "checkpoints" / servers.cluster
    store.mkdir(parents=True)
    (store / layout.PROBES).write_text("no folder can be made here")
    try:
        servers.start("s1")
        url = servers.urls["s1"]
        health = until(lambda: (ask(url, "GET", "/healthz") or (0, {}))[1].get("degraded"), "it says so")
        assert len(health) == 1, health
        assert "checkpoint store is not writable" in health[0]
        assert ask(url, "GET", "/jobs") == (200, [])
    finally:
        servers.close()
