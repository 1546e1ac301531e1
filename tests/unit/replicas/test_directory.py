"""A replica that answers no queries is reported."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, MagicMock

import pytest

from jobserver.launch.link import LinkBroken
from jobserver.model.messages.replies import Offer
from jobserver.model.replica_status import MAX_UNABLE
from jobserver.replicas.directory import ReplicaDirectory
from jobserver.replicas.links import QueryLink

ABLE, UNABLE = (Offer(active=False, running=0, settings="", able=able) for able in (True, False))


@pytest.mark.parametrize(
    ("reply", "why"), [(UNABLE, "no executors"), (LinkBroken("late"), "does not respond")]
)
async def test_the_owner_and_the_replicas_server_report_it_until_it_is_able_again(reply, why, monkeypatch):
    clock = SimpleNamespace(now=0.0)
    for module in ("links", "directory"):
        monkeypatch.setattr(f"jobserver.replicas.{module}.now", lambda: clock.now)
    link = QueryLink(MagicMock(request=AsyncMock(side_effect=[ABLE, reply, reply, ABLE])), "s2", MagicMock())
    coordination = SimpleNamespace(owners={"c": SimpleNamespace(server="s1")})
    directory = ReplicaDirectory(MagicMock(), coordination, MagicMock(), MagicMock(), MagicMock())
    directory.contexts["c"] = SimpleNamespace(context_id="c", name="shop", links={"d": link})

    async def warnings_at(seconds):
        clock.now = seconds
        await directory._ping(link)
        return [directory.warnings(server) for server in ("s1", "s2", "s3")]

    assert await warnings_at(0) == await warnings_at(MAX_UNABLE - 1) == [[], [], []]
    (owners,), (own,), others = await warnings_at(MAX_UNABLE)
    assert (owners, others) == (own, [])
    assert own.startswith("the replica of context shop on server s2 answers no queries")
    assert why in own
    assert await warnings_at(MAX_UNABLE + 1) == [[], [], []]
