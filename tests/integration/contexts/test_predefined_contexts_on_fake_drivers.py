"""Contexts of the settings, on whole servers in one process: they start by themselves, whatever is wrong with one of them."""

from __future__ import annotations

import asyncio
from collections import Counter

import pytest

from jobserver.model import BinaryType, ContextState
from jobserver.service import predefined
from jobserver.service.binaries import Binaries
from tests.fakes.cluster import FakeCluster, until
from tests.fakes.metadata import FakeMetadata


class Store(FakeMetadata):
    """Counts how often contexts are looked for by their names. `halt`: where its server stops in making one."""

    def __init__(self, store, halt=None):
        super().__init__(store)
        self.looks = Counter()
        self.halted = asyncio.Event()
        self._halt = halt

    async def latest_context(self, name):
        self.looks[name] += 1
        return await super().latest_context(name)

    async def create_context(self, record, *, restored_from=None):
        if self._halt != "before":
            await super().create_context(record, restored_from=restored_from)
        if self._halt:
            self.halted.set()
            await asyncio.Event().wait()


@pytest.fixture
async def cluster(tmp_path):
    made = FakeCluster(tmp_path, store_of=lambda _: Store(made.store))
    yield made
    await made.close()
    assert not made.launcher.living()


def configure(cluster, **contexts):
    chosen = cluster.settings.contexts.model_copy(update={"predefined": contexts})
    cluster.settings = cluster.settings.model_copy(update={"contexts": chosen})


def running(cluster, name):
    return any(one.name == name and one.state is ContextState.RUNNING for one in cluster.store.living())


async def test_what_keeps_one_from_starting_is_told_once_and_keeps_nothing_else_from_being_done(
    cluster, caplog, monkeypatch
):
    monkeypatch.setattr(predefined, "PAUSE", 0.01)
    configure(cluster, bad={"cp": "absent"}, good={})
    server = await cluster.start("s1")
    server.look_around(0.01)
    await until(lambda: running(cluster, "good"), "the good one runs")
    await server.contexts.insert("lost", {}, adhoc=False)
    await until(lambda: running(cluster, "lost"), "one that nobody owned is found")
    await until(lambda: server.store.looks["bad"] > 3, "the bad one is tried again")
    assert caplog.text.count("predefined context bad failed to start") == 1
    assert "appName absent not found" in caplog.text
    await Binaries(server.store, server.files).upload("absent", BinaryType.PYTHON, b"code")
    await until(lambda: running(cluster, "bad"), "it starts when nothing is wrong any more")


@pytest.mark.parametrize("halt", ["before", "after"])
async def test_a_leader_that_dies_before_it_has_started_one_is_followed_by_one_that_does(cluster, halt):
    """Before or after the context was on record."""
    configure(cluster, always={})
    cluster.store_of = lambda name: Store(cluster.store, halt if name == "s1" else None)
    first, second = [await cluster.start(name) for name in ("s1", "s2")]
    for server in (first, second):
        server.look_around(0.01)
    await first.store.halted.wait()
    assert not running(cluster, "always")
    await cluster.kill(first)
    await until(lambda: running(cluster, "always"), "it runs")
    assert len(cluster.store.contexts) == 1
