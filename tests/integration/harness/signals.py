"""Kills processes of a running cluster, or freezes them for a while."""

from __future__ import annotations

import contextlib
import os
import signal
import sqlite3
from pathlib import Path

from jobserver.local.processes import ProcessId, identify
from tests.integration.harness.live_cluster import Live


def kill_server(live: Live, server: str) -> None:
    """SIGKILL; returns when the process is gone."""
    child = live.cluster.servers[server]
    child.handle.kill()
    child.handle.wait()


def other_than(live: Live, *servers: str) -> str:
    """A running server that is none of these."""
    return next(server for server in live.ids if server not in servers)


def process(pid: int) -> ProcessId:
    """The living process of that pid."""
    found = identify(pid)
    assert found is not None, f"process {pid} has ended"
    return found


def _thread_states(pid: int) -> set[str]:
    states = set()
    for file in Path(f"/proc/{pid}/task").glob("*/stat"):
        with contextlib.suppress(OSError):  # the thread has ended
            states.add(file.read_text().rpartition(") ")[2][0])
    return states


def freeze_between_writes(live: Live, pid: int) -> None:
    """Stops a server, but not inside a transaction of SQLite: its lock on the file would be in the way of all others.

    The next owner would end its process, and the test wants it back.
    """
    for _ in range(100):
        os.kill(pid, signal.SIGSTOP)
        # The other threads stop only after one has received the signal, and can begin a transaction until then.
        live.eventually(lambda: _thread_states(pid), lambda states: states == {"T"})
        with contextlib.closing(sqlite3.connect(live.cluster.layout.root / "jobserver.db", timeout=1)) as sql:
            try:
                sql.execute("begin immediate")
            except sqlite3.OperationalError:
                os.kill(pid, signal.SIGCONT)
            else:
                return
    raise AssertionError("the server could not be stopped outside of a transaction")
