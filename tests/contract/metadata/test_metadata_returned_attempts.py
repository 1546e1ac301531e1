"""Attempts that are given back to a job."""

from dataclasses import replace

from store_records import PROBLEM, a_context, a_job, after, owned

from jobserver.model import ContextState, ErrorInfo


async def test_attempts_are_returned_only_under_the_fence_and_in_the_expected_attempt(store, other):
    fence = await owned(store, a_context("c", "c", state=ContextState.RUNNING))
    await store.insert_started_job(fence, a_job("j", "c"), queue_limit=9, at=after(1))
    assert await store.restart_job(fence, "j", 1, died=True, error=PROBLEM, at=after(2))
    before = await store.job("j")
    refunded = replace(
        before, spec=replace(before.spec, returned_attempts=(1,)), error=ErrorInfo("another job")
    )
    assert not await store.return_attempts(replace(fence, epoch=fence.epoch + 1), refunded)
    assert await other.job("j") == before
    for _ in range(2):  # the write is repeated if its reply is lost
        assert await store.return_attempts(fence, refunded)
    assert await other.job("j") == refunded
    assert await store.start_attempt(fence, "j", 2, after(3))
    assert not await store.return_attempts(fence, before)
    assert (await other.job("j")).spec == refunded.spec
