"""A real server's memory while many clients send large Spark Connect messages at once."""

import asyncio
import re
import resource
from pathlib import Path

import pytest
from grpclib.const import Status
from grpclib.exceptions import GRPCError

from jobserver.protocols.connect import messages
from jobserver.protocols.connect.wire import written
from tests.fakes.spark_connect import Client, plan_of
from tests.integration.harness.leftovers import no_process_left
from tests.integration.harness.live_cluster import Live

pytestmark = pytest.mark.extended("test_request_memory.py")

MIB = 2**20
CLIENTS = 60


def memory_of(pid, name):
    return int(re.search(rf"{name}:\s+(\d+)", Path(f"/proc/{pid}/status").read_text())[1]) * 1024


@pytest.fixture
def live(start_cluster, row_of_ports, tmp_path):
    server = {"connect_port": row_of_ports(14) + 10}
    with no_process_left(
        start_cluster(tmp_path, servers=1, server=server, ha={"standby": "cold"})
    ) as cluster:
        yield Live(cluster)


async def is_answered(client, request):
    try:
        await client.call(messages.EXECUTE, request)
    except GRPCError as error:
        if error.status is not Status.UNAVAILABLE or "memory for requests" not in error.message:
            raise
        return False
    return True


async def test_sixty_messages_of_24_mib_need_less_than_1_gib_and_small_queries_are_answered(live):
    live.context("shop", **{"spark.driver.memory": "2g"})
    [port], [server] = live.cluster.connect_ports.values(), live.cluster.servers.values()
    pid, small = server.id.pid, Client(port)
    await small.run("select 0")
    before = memory_of(pid, "VmRSS")
    cap = memory_of(pid, "VmData") - before + 1024 * MIB
    resource.prlimit(pid, resource.RLIMIT_DATA, (cap, cap))
    request = plan_of("select 1") + messages.REATTACHABLE + written({999: bytes(24 * MIB)})
    answered, queries = [], 0
    for _ in range(3):
        calls = asyncio.gather(*(is_answered(Client(port), request) for _ in range(CLIENTS)))
        while not calls.done():
            queries += 1
            await small.run(f"select {queries}")
        answered.append(sum(await calls))
    peak = memory_of(pid, "VmHWM")
    after = live.eventually(lambda: memory_of(pid, "VmRSS"), lambda size: size < before + 48 * MIB)
    print(
        f"MiB: {before // MIB} before, {peak // MIB} at most, {after // MIB} after; {answered=}, {queries=}"
    )
    assert peak < 1024 * MIB
    assert min(answered) >= 3
