"""The watch that tests whether the checkpoint store takes data: it delays no request, gives the reason, and leaves no files."""

from __future__ import annotations

import asyncio
import contextlib
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from checkpoint import layout
from checkpoint.files import FileStore
from checkpoint.stores.local import LocalFiles
from ha.coordination import Link
from jobserver.service.health import checks as health_module
from jobserver.service.health.checks import SLOW_WRITE, TEST_WRITE_TIMEOUT, HealthMonitor, WriteProbe
from tests.fakes.cluster import until
from tests.fakes.files import Fault, FaultyFiles

LIMIT = 10.0


@pytest.fixture
def faulty() -> FaultyFiles:
    return FaultyFiles()


@pytest.fixture(params=["local", "faulty"])
def files(request: pytest.FixtureRequest, tmp_path: Path, faulty: FaultyFiles) -> FileStore:
    return LocalFiles(tmp_path / "store") if request.param == "local" else faulty


async def test_a_store_that_takes_data_is_well_and_holds_nothing_of_the_look(files: FileStore) -> None:
    files.write_new("binaries/a", b"1")
    watch = WriteProbe(files, "s1")
    assert watch.trouble() is None
    await watch.poll()
    assert watch.trouble() is None
    assert files.names(layout.PROBES) == []
    assert files.read("binaries/a") == b"1"


@pytest.mark.parametrize(
    ("operation", "fault"),
    [
        *(("write_new", fault) for fault in Fault if fault is not Fault.STALE),
        ("read", Fault.DOWN),
        ("remove", Fault.DOWN),
    ],
)
async def test_whatever_goes_wrong_in_a_look_is_told_with_its_reason_until_the_next_goes_well(
    faulty: FaultyFiles, operation: str, fault: Fault
) -> None:
    watch = WriteProbe(faulty, "s1")
    faulty.inject(fault, operation, layout.PROBES)
    await watch.poll()
    told = watch.trouble()
    assert told is not None
    assert told.startswith("the checkpoint store is not writable")
    assert fault.name in told
    faulty.land()
    await watch.poll()
    assert watch.trouble() is None
    assert faulty.content == {}


async def test_a_store_that_gives_back_other_bytes_is_no_good_one(faulty: FaultyFiles) -> None:
    watch = WriteProbe(faulty, "s1")
    held = faulty.hold("read", layout.PROBES)
    poll = asyncio.create_task(watch.poll())
    await asyncio.to_thread(held.reached.wait, LIMIT)
    (path,) = faulty.content
    faulty.damage(path, b"something else")
    held.release()
    await poll
    assert "different data" in str(watch.trouble())


async def test_a_local_store_in_which_nothing_can_be_made_says_so_although_it_lists(tmp_path: Path) -> None:
    files = LocalFiles(tmp_path / "store")
    files.write_new("data/a", b"1")
    (tmp_path / "store" / layout.PROBES).write_text("in the way")
    watch = WriteProbe(files, "s1")
    await watch.poll()
    assert files.names(layout.DATA) == ["a"]
    assert str(watch.trouble()).startswith("the checkpoint store is not writable")
    (tmp_path / "store" / layout.PROBES).unlink()
    await watch.poll()
    assert watch.trouble() is None


async def test_what_an_earlier_look_had_to_leave_goes_and_what_another_server_writes_stays(
    faulty: FaultyFiles,
) -> None:
    faulty.write_new("probes/s1/left", b"")
    faulty.write_new("probes/s2/of-another", b"")
    await WriteProbe(faulty, "s1").poll()
    assert list(faulty.content) == ["probes/s2/of-another"]


async def test_a_look_that_does_not_end_is_told_and_not_waited_for(faulty: FaultyFiles) -> None:
    now = [0.0]
    watch = WriteProbe(faulty, "s1", lambda: now[0])
    held = faulty.hold("write_new", layout.PROBES)
    poll = asyncio.create_task(watch.poll())
    await asyncio.to_thread(held.reached.wait, LIMIT)
    now[0] = TEST_WRITE_TIMEOUT
    assert watch.trouble() is None
    now[0] = TEST_WRITE_TIMEOUT + 5
    assert f"for {TEST_WRITE_TIMEOUT + 5:.0f} s" in str(watch.trouble())
    held.release()
    await poll
    assert watch.trouble() is None


async def test_a_watch_looks_at_once_and_again_whatever_it_meets(
    faulty: FaultyFiles, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    paused, go_on = asyncio.Queue[float](), asyncio.Semaphore(0)

    async def pause(seconds: float) -> None:
        paused.put_nowait(seconds)
        await go_on.acquire()

    monkeypatch.setattr(health_module.asyncio, "sleep", pause)
    watch = WriteProbe(faulty, "s1")
    faulty.inject(Fault.FULL)
    running = asyncio.create_task(watch.run())
    async with asyncio.timeout(LIMIT):
        assert await paused.get() == health_module.TEST_WRITE_INTERVAL
        plain = watch._try
        monkeypatch.setattr(watch, "_try", lambda: 1 / 0)
        go_on.release()
        assert await paused.get() == health_module.TEST_WRITE_INTERVAL
        monkeypatch.setattr(watch, "_try", plain)
        go_on.release()
        assert await paused.get() == health_module.TEST_WRITE_INTERVAL
    assert "could not check whether" in caplog.text
    running.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await running


def vitals_of(files: FileStore, watch: WriteProbe, *storage_troubles: str | None) -> HealthMonitor:
    controllers = [
        SimpleNamespace(watch=SimpleNamespace(storage_trouble=text), jobs=None) for text in storage_troubles
    ]
    registry = SimpleNamespace(owned=lambda: controllers, holding=list)
    store = SimpleNamespace(find_jobs=AsyncMock(return_value=[]), write_trouble=AsyncMock(return_value=None))
    coordination = SimpleNamespace(link=Link.CONNECTED, servers={})
    return HealthMonitor("s1", store, coordination, files, registry, None, watch)  # type: ignore[arg-type]


async def test_a_context_whose_spark_cannot_access_the_store_degrades_its_server(faulty: FaultyFiles) -> None:
    server = vitals_of(faulty, WriteProbe(faulty, "s1"), None, "Spark cannot access the store")
    assert (await server.health()).degraded == ("Spark cannot access the store",)
    faulty.inject(Fault.DOWN, "names")
    (why,) = (await server.health()).degraded
    assert "checkpoint store is unavailable" in why


async def test_a_server_whose_checkpoint_store_takes_no_data_says_that_it_is_degraded_and_why(
    faulty: FaultyFiles,
) -> None:
    watch = WriteProbe(faulty, "s1")
    server = vitals_of(faulty, watch)
    assert (await server.health()).degraded == ()
    faulty.inject(Fault.FULL)
    await watch.poll()
    health = await server.health()
    assert health.down is None
    (why,) = health.degraded
    assert "checkpoint store is not writable" in why
    assert "FULL" in why


async def test_who_asks_for_a_servers_health_causes_no_write_and_is_told_one_reason_of_a_store_that_is_away(
    faulty: FaultyFiles,
) -> None:
    watch = WriteProbe(faulty, "s1")
    server = vitals_of(faulty, watch)
    faulty.inject(Fault.DOWN)
    await watch.poll()
    del faulty.calls[:]
    faulty.inject(Fault.DOWN, "names")
    (why,) = (await server.health()).degraded
    assert "checkpoint store is unavailable" in why
    assert [operation for operation, _ in faulty.calls] == ["names"]


@pytest.mark.parametrize(("scheme", "domain"), [("s3a", None), ("hdfs", "sales")])
async def test_s3_and_domains_are_tested_once_a_minute_and_after_a_failed_call(
    faulty: FaultyFiles, monkeypatch: pytest.MonkeyPatch, scheme: str, domain: str | None
) -> None:
    monkeypatch.setattr(faulty, "url", lambda path: f"{scheme}://store/{path}")
    now = [0.0]
    watch = WriteProbe(faulty, "s1", lambda: now[0], domain=domain)
    assert watch._is_due()
    await watch.poll()
    assert not watch._is_due()
    watch.failures = lambda: 1
    assert watch._is_due()
    assert not watch._is_due()
    now[0] = health_module.QUIET_INTERVAL
    assert watch._is_due()


async def test_the_store_counts_as_slow_until_a_test_write_is_quick_again(faulty: FaultyFiles) -> None:
    now = [0.0]
    watch = WriteProbe(faulty, "s1", lambda: now[0])
    held = faulty.hold("write_new", layout.PROBES)
    poll = asyncio.create_task(watch.poll())
    await asyncio.to_thread(held.reached.wait, LIMIT)
    seen = [watch.is_slow]
    now[0] = SLOW_WRITE + 1
    seen.append(watch.is_slow)
    held.release()
    await poll
    seen.append(watch.is_slow)
    await watch.poll()
    assert [*seen, watch.is_slow] == [False, True, True, False]


async def test_a_test_write_can_be_hurried(faulty: FaultyFiles, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(health_module, "TEST_WRITE_INTERVAL", 3600.0)
    now = [0.0]
    watch = WriteProbe(faulty, "s1", lambda: now[0])
    running = asyncio.create_task(watch.run())
    await until(lambda: watch._pause is not None, "the first check has ended")
    watch.hurry()
    assert not watch._pause.cancelling()
    held, now[0] = faulty.hold("write_new", layout.PROBES), health_module.HURRIED_INTERVAL
    watch.hurry()
    assert await asyncio.to_thread(held.reached.wait, LIMIT)
    held.release()
    running.cancel()
