"""Contexts with their own Spark settings or packages get warm drivers on the servers that would take them over."""

import asyncio
import logging
from dataclasses import replace

import pytest

from ha.nodes import server_data, server_of
from ha.placement import standby_order
from jobserver.model.contexts.packages import PACKAGES, RESOLVED
from jobserver.model.errors import ContextInitFailed
from tests.fakes.cluster import FakeCluster, submission, until

SECRET = "made-up-secret"
DELTA = {PACKAGES: "org.example:delta:1.0", "spark.hadoop.fs.s3a.secret.key": SECRET}


@pytest.fixture
async def cluster(tmp_path):
    running = FakeCluster(tmp_path, warm=1, start_timeout=5.0)
    yield running
    await running.close()


async def start(cluster, count):
    return [await cluster.start(f"s{n + 1}", "one") for n in range(count)]


async def tend(servers):
    """Runs the servers' standby maintenance, and waits until the drivers that it starts are ready and announced."""
    for server in servers:
        await server.standbys.tend()
    pools = [drivers for server in servers for drivers in server.pool._all()]
    await until(
        lambda: all(len(one.ready) == one.size or one.failures for one in pools), "the pools are full"
    )

    def announced(server):
        return server.coordination.servers[server.me.id].warm_for

    await until(lambda: all(announced(one) == one.pool.warm_for for one in servers), "they are announced")


def in_line(cluster, context, servers):
    """The owner, followed by the standbys in their order."""
    owner, by_id = cluster.owner(context.id), {server.me.id: server for server in servers}
    order = standby_order(context.id, owner.coordination.servers)
    return [owner, *(by_id[name] for name in order if name != owner.me.id)]


def driver_of(cluster, context):
    return next(one for one in cluster.launcher.living() if one.context_id == context.id)


async def failover_kind(cluster, context, server):
    """Checks that the context runs jobs with its own settings, and returns the kind of its last failover."""
    assert (await server.jobs.submit(submission("answer:1"))).job.result == "1"
    await until(lambda: cluster.store.contexts[context.id].last_failover, "the failover is recorded")
    conf = dict(cluster.launcher.specs[driver_of(cluster, context).record.driver_id].spark_conf)
    assert conf.items() >= DELTA.items()
    return cluster.store.contexts[context.id].last_failover.kind


async def test_the_owner_and_the_first_standby_keep_a_warm_driver(cluster):
    servers = await start(cluster, 3)
    context = await servers[0].contexts.create("ctx", DELTA)
    await tend(servers)
    owner, first, second = in_line(cluster, context, servers)
    assert [one.pool.warm_for for one in (owner, first, second)] == [(context.id,), (context.id,), ()]
    assert [one.pool.ready for one in servers] == [1, 1, 1]
    assert [one["mode"] for one in (await second.contexts.view("ctx")).standbys] == ["warm", "cold"]


async def test_two_driver_failures_in_a_row_use_the_drivers_of_the_owner_and_of_the_standby(cluster):
    servers = await start(cluster, 2)
    context = await servers[0].contexts.create("ctx", DELTA)
    await tend(servers)
    for server in in_line(cluster, context, servers):
        waiting = [driver.record.driver_id for driver in server.pool.waiting]
        driver_of(cluster, context).kill()
        assert await failover_kind(cluster, context, servers[0]) == "restored-warm"
        assert driver_of(cluster, context).record.driver_id in waiting


async def test_the_standby_uses_its_driver_after_the_loss_of_the_owner_and_its_driver(cluster):
    servers = await start(cluster, 3)
    context = await servers[0].contexts.create("ctx", DELTA)
    await tend(servers)
    owner, first, second = in_line(cluster, context, servers)
    await cluster.kill(owner, notice=False)
    driver_of(cluster, context).kill()
    cluster.ensemble.expire(owner.me.id)
    assert await failover_kind(cluster, context, first) == "restored-warm"
    await tend([first, second])
    assert (first.pool.warm_for, second.pool.warm_for) == ((context.id,), (context.id,))


async def test_equal_configurations_share_a_driver_and_the_oldest_ones_fill_the_limit(cluster):
    (server,) = await start(cluster, 1)
    values = ("a", "b", "a", "c")
    made = [await server.contexts.create(f"c{n}", {"spark.own": value}) for n, value in enumerate(values)]
    await tend([server])
    assert set(server.pool.warm_for) == {context.id for context in made[:3]}
    assert len(cluster.launcher.living()) == len(made) + 1 + 2
    await server.contexts.delete("c1", force=False)
    await tend([server])
    assert set(server.pool.warm_for) == {context.id for context in made if context.name != "c1"}
    assert len(cluster.launcher.living()) == len(made) - 1 + 1 + 2


@pytest.mark.parametrize(
    ("settings", "kept"),
    [
        ({"standby": "cold"}, False),
        ({"standby": "hot"}, False),
        ({"launcher.spark.master": "spark://master:7077"}, False),
        ({"launcher.spark.master": "spark://master:7077", "standby": "warm"}, True),
    ],
)
async def test_the_standby_mode_and_the_master_decide_whether_a_driver_is_kept(cluster, settings, kept):
    (server,) = await start(cluster, 1)
    await server.contexts.create("ctx", DELTA | settings)
    await tend([server])
    assert bool(server.pool.warm_for) == kept


async def test_a_server_without_warm_drivers_only_resolves_the_packages(tmp_path):
    cluster, resolved = FakeCluster(tmp_path, start_timeout=5.0), []

    async def resolve(server, request):
        resolved.append(server)
        return ()

    cluster.resolve_packages = resolve
    try:
        servers = await start(cluster, 2)
        await servers[0].contexts.create("ctx", DELTA | {"standby": "warm"})
        await tend(servers)
        await until(lambda: sorted(resolved) == ["s1", "s2"], "both have the packages")
        assert len(cluster.launcher.drivers) == 1
    finally:
        await cluster.close()


async def test_a_context_that_is_created_again_never_gets_a_driver_that_was_started_for_its_predecessor(
    cluster,
):
    (server,) = await start(cluster, 1)
    await server.contexts.create("ctx", DELTA)
    await tend([server])
    earlier = cluster.launcher.drivers[-1]
    await server.contexts.delete("ctx", force=False)
    again = await server.contexts.create("ctx", DELTA)
    assert driver_of(cluster, again) is not earlier
    await tend([server])
    assert (earlier.alive, server.pool.warm_for) == (False, (again.id,))


async def test_settings_are_neither_announced_nor_logged(cluster, caplog):
    caplog.set_level(logging.DEBUG, "jobserver")
    (server,) = await start(cluster, 1)
    context = await server.contexts.create("ctx", DELTA)
    await tend([server])
    info = server.coordination.servers["s1"]
    assert (
        server_of(server_data(info))
        == info
        == replace(server.me, warm=1, warm_for=(context.id,), awake=info.awake)
    )
    assert "keeping a warm driver for context ctx" in caplog.text
    assert SECRET not in caplog.text


async def test_each_server_resolves_packages_once_for_all_its_drivers(cluster, tmp_path):
    jar, resolved = tmp_path / "delta.jar", []
    jar.touch()

    async def resolve(server, request):
        resolved.append(server)
        return [jar.as_uri()]

    cluster.resolve_packages = resolve
    servers = await start(cluster, 2)
    await servers[0].contexts.create("ctx", DELTA)
    await servers[0].contexts.create("other", DELTA | {"spark.own": "1"})
    await tend(servers)
    assert sorted(resolved) == ["s1", "s2"]
    confs = [dict(spec.spark_conf) for spec in cluster.launcher.specs.values()]
    assert [conf[RESOLVED] for conf in confs if PACKAGES in conf] == [jar.as_uri()] * 6


async def test_a_download_that_outlasts_the_start_and_takeover_timeouts_is_not_repeated(cluster, caplog):
    caplog.set_level(logging.INFO, "jobserver")
    ha = cluster.settings.ha.model_copy(update={"takeover_timeout": 0.3})
    cluster.settings = cluster.settings.model_copy(update={"ha": ha})
    downloaded, resolved = asyncio.Event(), []

    async def resolve(server, request):
        resolved.append(server)
        await downloaded.wait()
        return ()

    cluster.resolve_packages = resolve
    (server,) = await start(cluster, 1)
    creating = asyncio.create_task(server.contexts.create("ctx", DELTA))
    await until(lambda: "the takeover timed out" in caplog.text, "the first takeover has ended")
    downloaded.set()
    await creating
    assert (await server.jobs.submit(submission("answer:1"))).job.result == "1"
    assert resolved == ["s1"]


async def test_a_package_that_does_not_exist_fails_the_creation_with_the_cause(cluster):
    async def resolve(server, request):
        raise ContextInitFailed(f"{request.coordinates}: not found")

    cluster.resolve_packages = resolve
    (server,) = await start(cluster, 1)
    with pytest.raises(ContextInitFailed, match=r"org\.example:delta:1\.0: not found"):
        await server.contexts.create("ctx", DELTA)
    assert cluster.launcher.drivers == []


@pytest.mark.parametrize("mode", ["hot", "cold"], ids=["hot standby", "planned move"])
async def test_a_snapshot_is_refreshed_for_a_standby_without_blocking_the_others(cluster, mode):
    locked = []

    async def resolve(name, request):
        await asyncio.sleep(0.05)
        locked.append((name, next(one for one in servers if one.me.id == name).standbys._tending.locked()))
        return ()

    cluster.resolve_packages = resolve
    servers = await start(cluster, 2)
    context = await servers[0].contexts.create("ctx", {PACKAGES: "a:b:1-SNAPSHOT", "standby": mode})
    _, standby = in_line(cluster, context, servers)
    await standby.pool.packages.resolved(standby.standbys._spec_of(context))
    locked.clear()
    if mode == "hot":
        await standby.standbys.tend()
        await until(lambda: locked, "the snapshot is resolved again")
        await standby.standbys.tend()
    else:
        await standby.standbys.make_ready(context.id, 5.0)
    assert (standby.standbys.hot, locked) == ((context.id,), [(standby.me.id, False)])
