"""The timeline tells failovers and moves with their causes, and GET /cluster the servers that are gone."""

import asyncio
from dataclasses import replace
from datetime import timedelta

import pytest

from jobserver.model.errors import StoreUnavailable


async def written(rest, *servers):
    for server in servers:
        await server.core.timeline.write()
    return (await rest("GET", "/timeline")).json[::-1]


async def takeovers(rest, server, count):
    async with asyncio.timeout(60):
        while len(found := [one for one in await written(rest, server) if "context" in one]) < count:
            await asyncio.sleep(0.01)
    return found


async def gone(rest, behind):
    await written(rest, behind.server)
    return {one["id"]: one["state"] for one in (await rest("GET", "/cluster")).json["gone"]}


async def test_each_takeover_is_told_with_its_own_cause(rest, behind):
    name = await rest.context()
    other = await behind.cluster.start("server-2")
    assert (await rest("POST", f"/contexts/{name}/switchover?keep-driver=true")).status == 200
    await takeovers(rest, other, 1)
    await behind.cluster.kill(other)
    await takeovers(rest, behind.server, 2)
    behind.driver.kill()
    found = await takeovers(rest, behind.server, 3)
    assert [(one["kind"], one["from"], one["server"], one["how"], one["why"][:17]) for one in found] == [
        ("move", "server-1", "server-2", "moved-adopted", "server-1 handed o"),
        ("failover", "server-2", "server-1", "adopted", "the owner stopped"),
        ("failover", "server-1", "server-1", "restored-cold", "the driver was lo"),
    ]
    assert [one["action"] for one in (await rest("GET", "/audit")).json] == ["switchover", "create context"]


async def test_a_server_is_gone_until_it_is_back_or_days_have_passed(rest, behind):
    killed, stopped = [await behind.cluster.start(name) for name in ("server-2", "server-3")]
    await written(rest, behind.server)
    await stopped.core.timeline.stop()
    await behind.cluster.kill(killed)
    assert await gone(rest, behind) == {"server-2": "lost"}
    await behind.cluster.kill(stopped)
    assert await gone(rest, behind) == {"server-2": "lost", "server-3": "stopped"}
    await behind.cluster.start("server-2")
    assert await gone(rest, behind) == {"server-3": "stopped"}
    rows = behind.store.saved.audit
    rows[:] = [replace(row, at=row.at - timedelta(days=4)) for row in rows]
    assert await gone(rest, behind) == {}


async def test_a_crash_is_told_once_though_the_server_was_back_before_the_database(rest, behind):
    other = await behind.cluster.start("server-2")
    await written(rest, behind.server, other)
    await behind.cluster.kill(other)
    behind.sql.trouble = "away"
    with pytest.raises(StoreUnavailable):
        await behind.server.core.timeline.write()
    behind.sql.trouble = None
    other = await behind.cluster.start("server-2")
    found = await written(rest, other, behind.server, behind.server)
    assert [one["kind"] for one in found if one["server"] == "server-2"] == ["joined", "lost", "joined"]


async def test_a_move_of_a_drain_says_so(rest, behind):
    await rest.context()
    other = await behind.cluster.start("server-2")
    await rest("POST", "/cluster/server-1/drain")
    assert (await takeovers(rest, other, 1))[0]["why"] == "server-1 was being drained"
