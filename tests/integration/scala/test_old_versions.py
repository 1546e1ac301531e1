"""A Scala job that keeps running releases the old versions of named objects, except for those that it can still read."""

from __future__ import annotations

from pathlib import Path

from tests.integration.harness.live_cluster import Live
from tests.integration.harness.scala_jars import JAR, package


def test_a_held_rdd_and_a_stream_that_joins_a_dataframe_keep_only_their_own_versions(
    live: Live, local: str, first: bytes
) -> None:
    live.upload(package(first, "looping"), JAR, "looping")
    (checkpoint,) = (
        path
        for path in live.cluster.layout.root.rglob(live.seen(local)["id"])
        if (path / "manifest").exists()
    )
    config = {"objects": str(Path(checkpoint, "objects"))}
    assert live.value("looping", "looping.Updates", local, config, timeout=300) == {
        "folders": [2, 2],
        "caches": 2,
        "derived": 30,
        "joined": [42, 42, 42],
    }
