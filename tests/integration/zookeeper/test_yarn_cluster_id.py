"""The random ID in ZooKeeper that identifies a cluster's YARN applications."""

import asyncio
import contextlib
import re
import uuid
from pathlib import Path

import pytest
from kazoo.client import KazooClient

from ha.coordination import Elected, ServerInfo
from ha.zookeeper import ZooKeeperCoordination
from tests.fakes.cluster import until

FROZEN = Path(__file__).parents[2] / "frozen" / "cluster_id_1"


@pytest.fixture
def root():
    return f"/{uuid.uuid4().hex}/default"


@pytest.fixture
def admin(zookeeper):
    client = KazooClient(zookeeper.address)
    client.start(timeout=30)
    yield client
    client.stop()
    client.close()


@pytest.fixture
async def join(zookeeper, root):
    async with contextlib.AsyncExitStack() as stack:

        async def start(name, root=root, with_yarn=True):
            one = ZooKeeperCoordination(
                zookeeper.address, session_timeout=10, root=root, needs_cluster_id=with_yarn
            )
            await one.start(ServerInfo(name, "life", name, "host", 1, 1, "0"), lambda _: None)
            stack.push_async_callback(one.stop)
            return one

        yield start


async def test_servers_that_start_together_agree_on_an_id_that_no_other_cluster_has(join, root):
    one, two, other = await asyncio.gather(join("s1"), join("s2"), join("s1", f"{root}2"))
    assert re.fullmatch("[0-9a-f]{16}", one.cluster_id)
    assert one.cluster_id == two.cluster_id != other.cluster_id


async def test_a_server_without_yarn_neither_creates_the_id_nor_is_affected_by_it(join, root, admin):
    await join("s1", with_yarn=False)
    assert not admin.exists(f"{root}/id")
    admin.create(f"{root}/id", FROZEN.read_bytes())
    assert (await join("s2")).cluster_id == FROZEN.read_text()
    without = await join("s3", with_yarn=False)
    assert without.cluster_id is None
    assert isinstance(await without.elect("context"), Elected)
    await until(lambda: set(without.servers) == {"s1", "s2", "s3"}, "it sees all servers")


async def test_a_running_server_restores_the_id_after_zookeeper_has_lost_it(join, root, admin):
    one = await join("s1")
    known = one.cluster_id
    admin.delete(root, recursive=True)
    await one._register_again()  # as it does in every new session
    assert (await join("s2")).cluster_id == one.cluster_id == known
