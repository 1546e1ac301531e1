"""A frozen process that holds SQLite's only write lock is ended by the next owner of its contexts, at once.

No other process is ended.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import sqlite3
import sys
from collections.abc import AsyncIterator
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path

import pytest

from ha.processes import start_ticks
from jobserver.model import ContextRecord, ContextState
from jobserver.model.errors import StoreUnavailable
from jobserver.store.engine.database import EVICT_AFTER
from jobserver.store.metadata import Metadata

HOLDER = """
import sqlite3, sys
connection = sqlite3.connect(sys.argv[1], isolation_level=None)
sys.stdin.readline()
connection.execute("begin immediate")
print("holds", flush=True)
sys.stdin.read()
"""


TIMEOUT = 2.0


@contextlib.asynccontextmanager
async def holder(file: Path) -> AsyncIterator[asyncio.subprocess.Process]:
    """A process that takes the lock when it is given a line."""
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", HOLDER, file, stdin=pipe, stdout=pipe
    )
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def take_lock(process: asyncio.subprocess.Process) -> None:
    assert process.stdin is not None
    assert process.stdout is not None
    process.stdin.write(b"\n")
    assert await process.stdout.readline() == b"holds\n"


async def opened(file: Path, timeout: float) -> Metadata:
    """With a context."""
    store = await Metadata.open(f"sqlite:///{file}", timeout=timeout, server="s2")
    await store.upgrade()
    at = datetime(2026, 3, 4, 5, 6, 7, tzinfo=UTC)
    await store.create_context(ContextRecord("c1", "ctx", {}, ContextState.STARTED, False, at))
    return store


async def test_a_grant_ends_the_owner_of_before_only_when_it_is_frozen_in_the_middle_of_a_write(
    tmp_path: Path,
) -> None:
    file = tmp_path / "jobserver.db"
    store = await opened(file, timeout=20)
    async with holder(file) as owner:
        assert await store.grant("c1", 0, "s1", "i1", "t1")
        with closing(sqlite3.connect(file, isolation_level=None)) as sql:
            name = f"process {owner.pid} {start_ticks(owner.pid)}"
            sql.execute("update fences set connection = ?", (name,))
        await take_lock(owner)
        granting = asyncio.create_task(store.grant("c1", 1, "s2", "i2", "t2"))
        await asyncio.wait([granting], timeout=3 * EVICT_AFTER)  # nothing may happen: it is slow, not frozen
        assert (granting.done(), owner.returncode) == (False, None)
        owner.send_signal(signal.SIGSTOP)
        assert await granting
        assert await owner.wait() == -signal.SIGKILL
    await store.close()


async def test_a_write_ends_whoever_is_frozen_with_the_lock_for_as_long_as_a_write_waits(
    tmp_path: Path,
) -> None:
    file = tmp_path / "jobserver.db"
    store = await opened(file, TIMEOUT)
    async with holder(file) as stranger:
        await take_lock(stranger)
        with pytest.raises(StoreUnavailable, match="locked"):  # it is slow, not frozen
            await store.request_stop("c1")
        stranger.send_signal(signal.SIGSTOP)
        assert await store.request_stop("c1")
        assert await stranger.wait() == -signal.SIGKILL
    await store.close()
