"""The REST API of a real cluster, asked through a server that does not own the context: no request is answered with a 500.

Processes, ZooKeeper, SQL, the checkpoint store and the calls between servers are real; drivers are processes without Spark. The
tests are those of `tests/contract`, with fewer requests. DESCRIBED_EXAMPLES and FUZZ_EXAMPLES set their number.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator, Mapping
from typing import Any

import aiohttp
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from schemathesis import GenerationMode

from tests.contract.conftest import JOBS, Rest
from tests.contract.contract_table import ALONE, Row
from tests.contract.situation import Situation
from tests.contract.test_rest_described import BREAKABLE, EXAMPLES, KNOWN, LABELS, exchange
from tests.contract.test_rest_fuzz import EXAMPLES as SHAPES
from tests.contract.test_rest_fuzz import REQUEST, checked, request_bytes
from tests.contract.test_rest_fuzz import exchange as sent
from tests.integration.harness.forked_servers import ForkedServers, all_here, ask, context_at, until

SERVERS = ("s1", "s2")
FEW = settings(EXAMPLES, max_examples=EXAMPLES.max_examples // 2)
CODE = {"Content-Type": "text/x-python"}
WORK = "/jobs?cp=demo&context=demo&mainClass="


class Elsewhere:
    """The server that requests go to: whatever it is asked of the context `demo`, another owns it."""

    def __init__(self, servers: ForkedServers) -> None:
        self._servers = servers
        self.url = servers.urls["s1"]

    def ask(self, method: str, path: str, body: bytes = b"", **headers: str) -> Any:
        found = ask(self.url, method, path, body, headers)
        assert found is not None, f"{method} {path} has no answer"
        return found[1]

    def furnish(self) -> dict[str, str]:
        """Things behind the description's example names, also after requests that removed them; what they are called."""
        self.ask("POST", "/binaries/demo", JOBS, **CODE)
        self.ask("POST", "/contexts/demo")
        owner = until(lambda: (context_at(self._servers, "s1", "demo") or {}).get("owner"), "its owner")
        self.url = next(url for name, url in self._servers.urls.items() if name in SERVERS and name != owner)
        self.ask("DELETE", "/jobs?context=demo")
        self.ask("PUT", "/configs/demo", b"cp = demo, mainClass = contract_jobs.Nothing")
        self.ask("PUT", "/queries/demo", b"sql = select 1")
        return KNOWN | {"id": self.ask("POST", f"{WORK}contract_jobs.Nothing&sync=true")["jobId"]}

    def unforeseen(self) -> int:
        """Errors that any server met and nobody foresaw."""
        shown = [ask(self._servers.urls[name], "GET", "/metricz") for name in SERVERS]
        assert all(shown), "a server has gone"
        return sum(found[1]["jobserver"]["internal-errors"]["count"] for found in shown if found)


@pytest.fixture(scope="module")
def elsewhere(zookeeper: Any, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Elsewhere]:
    servers = ForkedServers(tmp_path_factory.mktemp("rest"), zookeeper.address)
    try:
        for name in SERVERS:
            servers.start(name)
        until(lambda: all_here(servers), "two servers")
        yield Elsewhere(servers)
    finally:
        servers.close()


@pytest.mark.parametrize("label", LABELS)
def test_requests_as_described_are_answered_as_described_by_a_server_that_is_not_the_owner(
    label: str, elsewhere: Elsewhere
) -> None:
    exchange(label, GenerationMode.POSITIVE, elsewhere.url, elsewhere.furnish(), FEW)
    assert elsewhere.unforeseen() == 0


@pytest.mark.parametrize("label", BREAKABLE)
def test_requests_that_break_the_description_are_answered_as_described_by_a_server_that_is_not_the_owner(
    label: str, elsewhere: Elsewhere
) -> None:
    exchange(label, GenerationMode.NEGATIVE, elsewhere.url, elsewhere.furnish(), FEW)
    assert elsewhere.unforeseen() == 0


def test_no_request_of_any_shape_is_answered_with_a_500_by_a_server_that_is_not_the_owner(
    elsewhere: Elsewhere,
) -> None:
    elsewhere.furnish()
    port = int(elsewhere.url.rpartition(":")[2])

    @settings(EXAMPLES, max_examples=SHAPES.max_examples // 5)
    @given(requests=st.lists(REQUEST, min_size=1, max_size=8))
    def send(requests: list[tuple[str, str, str, dict[str, bytes], bytes]]) -> None:
        for parts in requests:
            checked(asyncio.run(sent(port, request_bytes(*parts))), parts[0])

    send()
    assert elsewhere.unforeseen() == 0


@pytest.fixture
async def rest(elsewhere: Elsewhere) -> AsyncIterator[Rest]:
    elsewhere.furnish()
    async with aiohttp.ClientSession(skip_auto_headers={"Content-Type"}) as session:
        yield Rest(session, elsewhere.url)


@pytest.mark.parametrize("row", ALONE, ids=str)
async def test_what_the_contract_says_of_whole_clusters_holds_at_a_server_that_is_not_the_owner(
    rest: Rest, row: Row
) -> None:
    async def send(
        method: str, path: str, body: bytes, headers: Mapping[str, str]
    ) -> tuple[int, str, Mapping[str, str]]:
        reply = await rest(method, path, body, headers)
        return reply.status, reply.text, reply.headers

    async def context() -> str:
        return "demo"

    assert await Situation(send, context).differences(row) == []


async def test_a_preferred_wait_lasts_until_the_owner_tells_of_the_end_or_the_time_is_over(
    rest: Rest,
) -> None:
    running = (await rest("POST", f"{WORK}t.Wait")).json["jobId"]
    shown, value, over = await asyncio.gather(
        rest("GET", f"/jobs/{running}", None, {"Prefer": "wait=30"}),
        rest("POST", f"{WORK}t.Wait", None, {"Prefer": "wait=30"}),
        rest("POST", f"{WORK}contract_jobs.Sleeping", None, {"Prefer": "wait=1"}),
    )
    assert (shown.json["status"], shown.json["result"]) == ("FINISHED", "waited")
    assert (value.status, value.json["result"], list(value.json)) == (200, "waited", ["jobId", "result"])
    assert (over.status, over.json["status"]) == (202, "STARTED")
    assert [reply.headers["Preference-Applied"] for reply in (shown, value, over)] == [
        "wait=30",
        "wait=30",
        "wait=1",
    ]
