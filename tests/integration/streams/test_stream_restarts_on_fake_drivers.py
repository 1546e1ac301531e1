"""The owner lists and stops streaming queries, with drivers that only report them."""

from __future__ import annotations

from dataclasses import asdict, replace

import pytest

from jobserver.model import AttemptOutcome, AttemptRef, ErrorInfo, JobState, OutcomeKind
from jobserver.model.messages.events import AttemptFinished
from jobserver.model.messages.replies import Done
from jobserver.model.messages.values import StreamingAttempt
from jobserver.model.streams import StreamInfo, StreamState, StreamStatus
from jobserver.owner import driver_watch
from jobserver.owner.jobs import restart_policy
from tests.fakes.cluster import FakeCluster, submission, until
from tests.fakes.driver import FakeDriver

QUERIES = (("q", "orders"),)


class StreamingDriver(FakeDriver):
    """Every running job has the healthy query `q`."""

    def __init__(self, pid):
        super().__init__(pid)
        self.stopped = []

    def fail_batch(self, ref):
        status = StreamStatus(QUERIES, healthy=True, failed=True)
        outcome = AttemptOutcome(
            *asdict(ref).values(), OutcomeKind.FAILED, error=ErrorInfo("down"), stream=status
        )
        self.jobs[ref] = outcome
        self._event(AttemptFinished(outcome))

    def _on_ping(self, request, writer):
        running = [ref for ref, outcome in self.jobs.items() if outcome is None]
        return replace(
            super()._on_ping(request, writer),
            streams=tuple(StreamInfo(*QUERIES[0], StreamState.RUNNING, **asdict(ref)) for ref in running),
            stream_jobs=tuple(StreamingAttempt(ref, StreamStatus(QUERIES, True, True)) for ref in running),
        )

    def _on_stop_query(self, request, writer):
        self.stopped.append(request.id)
        return Done()


@pytest.fixture
async def cluster(tmp_path, monkeypatch):
    monkeypatch.setattr(driver_watch, "PING_INTERVAL", 0.02)
    monkeypatch.setattr(restart_policy, "FIRST_BACKOFF", 60.0)
    made = FakeCluster(tmp_path, max_jobs=1)
    made.launcher._driver = StreamingDriver
    yield made
    await made.close()


@pytest.fixture
async def started(cluster):
    """A server, the streams of its context, and the ID of a streaming job."""
    server = await cluster.start("s1")
    context = await server.contexts.create("ctx", {})
    job = (await server.jobs.submit(submission("hold", sync=False))).job
    await until(lambda: cluster.store.jobs[job.id].spec.stream, "the job is recorded as a stream")
    return server, server.registry.controller(context.id).streams, job.id


def states(streams):
    return [(info.name, info.state) for info in streams.all()]


async def test_stopping_a_query_kills_its_job_so_that_no_failover_restarts_it(cluster, started):
    server, streams, job_id = started
    driver = cluster.driver()
    assert await streams.stop("unknown") is None
    assert (await streams.stop("q", "ann")).state is StreamState.STOPPED
    assert "q" in driver.stopped
    assert cluster.store.jobs[job_id].error.message.endswith("killed by ann")
    driver.kill()
    assert (await server.jobs.submit(submission("answer:1"))).job.result == "1"
    assert AttemptRef(job_id, 2) not in cluster.driver().started
    assert states(streams) == [("orders", StreamState.STOPPED)]


async def test_a_stream_in_its_backoff_says_so_holds_no_slot_and_can_be_stopped(cluster, started):
    server, streams, job_id = started
    cluster.driver().fail_batch(AttemptRef(job_id, 1))
    await until(lambda: streams.all()[0].error == "down", "the error is shown")
    assert states(streams) == [("orders", StreamState.RESTARTING)]
    jobs = server.registry.owned()[0].jobs
    assert (await jobs.poll(job_id, None, 0)).job.waiting.reason == "backoff"
    assert jobs.counts == (0, 1)
    assert (await server.jobs.submit(submission("answer:1"))).job.result == "1"
    await streams.stop("q")
    assert cluster.store.jobs[job_id].state is JobState.KILLED
    assert (jobs.counts, states(streams)) == ((0, 0), [("orders", StreamState.STOPPED)])
