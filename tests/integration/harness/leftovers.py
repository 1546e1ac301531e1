"""Checks what faults have left behind: after a cluster's contexts have ended, only logs may be left."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

from kazoo.client import KazooClient
from kazoo.exceptions import NoNodeError

from jobserver.local.processes import identify, naming

if TYPE_CHECKING:
    from jobserver.local.up import LocalCluster
    from tests.integration.harness.live_cluster import Live


def context_nodes(zookeeper: str, cluster: str = "default") -> list[str]:
    """Ids of the contexts that have a node in ZooKeeper."""
    client = KazooClient(zookeeper)
    client.start()
    try:
        return list(client.get_children(f"/jobserver/{cluster}/contexts"))
    except NoNodeError:
        return []
    finally:
        client.stop()
        client.close()


def left_on_disk(root: Path) -> list[Path]:
    """Files of checkpoints that were never sealed, as their writers died, and what Spark had on disk for drivers that died.

    In a job's output or a driver's log, an unfinished file stays as long as that log does.
    """
    found = [path for path in root.glob("*/drivers/*/local") if not naming(path.parent)]
    for folder, inner, names in os.walk(root / "checkpoints"):  # passes over folders that go meanwhile
        inner[:] = [name for name in inner if name not in ("logs", "drivers.logs")]
        found += [Path(folder) / name for name in names if name.endswith(".unfinished")]
    return found


def end_contexts(live: Live) -> None:
    """Deletes all contexts, whatever has befallen them, and waits until nothing is left of them."""
    for name in live.get("/contexts"):
        assert live.ask("DELETE", f"/contexts/{name}").status in (200, 202)
    cluster = live.cluster
    live.eventually(lambda: context_nodes(cluster.zookeeper.address), lambda found: found == [])
    live.eventually(lambda: left_on_disk(cluster.layout.root), lambda found: found == [])


@contextlib.contextmanager
def no_process_left(running: contextlib.AbstractContextManager[LocalCluster]) -> Iterator[LocalCluster]:
    """A cluster that leaves no process when it has ended."""
    with running as cluster:
        yield cluster
        left = cluster.drivers()
    assert naming(cluster.layout.root) == []
    assert [process for process in left if identify(process.pid) == process] == []
