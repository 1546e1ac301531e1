"""A write without a reply: how a server finds out whether it happened, and whether it was its own."""

from datetime import UTC, datetime
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from jobserver.model import Fence, JobState
from jobserver.model.errors import OutcomeUnknown, StoreUnavailable, Superseded
from jobserver.owner.writes import FencedWrites, retried

OURS = Fence("c", 1, "t1")
NOW = datetime.now(UTC)


class LostReply:
    """The first reply is lost; from then on the job runs, and the fence is at `epoch`."""

    def __init__(self, epoch):
        self._epoch = epoch
        self._tries = 0

    async def start_attempt(self, fence, job_id, attempt, at, **_team):
        self._tries += 1
        if self._tries == 1:
            raise OutcomeUnknown("no reply")
        return False

    async def job(self, job_id):
        return SimpleNamespace(state=JobState.RUNNING, attempt=1, replica=None)

    async def fence(self, context_id):
        return SimpleNamespace(epoch=self._epoch, token=f"t{self._epoch}", owner="s2")


async def test_a_start_whose_reply_was_lost_has_happened():
    assert await FencedWrites(LostReply(epoch=1), OURS, pytest.fail).start("j", 1, NOW)


async def test_a_start_that_a_later_epoch_made_is_not_taken_for_ours():
    told = []
    with pytest.raises(Superseded):
        await FencedWrites(LostReply(epoch=2), OURS, told.append).start("j", 1, NOW)
    assert told == ["epoch 2 of s2 supersedes this server's epoch 1"]


async def test_a_store_that_stays_away_is_told_of_once_for_each_reason(caplog, monkeypatch) -> None:
    monkeypatch.setattr("jobserver.owner.writes.STORE_RETRY", 0)
    troubles = [StoreUnavailable(why) for why in ("refused", "refused", "refused", "read-only")]
    assert await retried("shop", AsyncMock(side_effect=[*troubles, 7])) == 7
    assert ["refused" in line for line in caplog.messages] == [True, False]
