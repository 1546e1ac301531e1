"""Combines a driver's list of streaming queries with what the owner knows about earlier drivers and about jobs. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from datetime import datetime

from jobserver.model import JobRecord, JobState
from jobserver.model.streams import MAX_ENDED, StreamInfo, StreamState

LOST = "The query was lost with its driver, and no job restarts it"

Streams = dict[str, StreamInfo]
"""Queries by ID."""

_UNFINISHED = (StreamState.RUNNING, StreamState.RESTARTING)


def merge(
    known: Streams, reported: Iterable[StreamInfo], jobs: Mapping[str, JobRecord], now: datetime
) -> Streams:
    """Returns the context's queries after a report from its driver. `jobs` holds the context's unfinished jobs by ID."""
    streams = {info.id: _lost(info, now) for info in known.values()}
    for job in jobs.values():
        for info in _recorded(job).values():
            streams.setdefault(info.id, info)
    for info in reported:
        earlier = known.get(info.id)
        streams[info.id] = info if earlier is None else _continued(info, earlier)
    latest: dict[str | None, int] = {}
    for info in streams.values():
        latest[info.job_id] = max(info.attempt, latest.get(info.job_id, 0))
    # A query without a checkpoint location has a new ID in each attempt, so only the latest attempt of a job is listed.
    current = [info for info in streams.values() if info.attempt == latest[info.job_id]]
    return _trimmed([_with_job(info, jobs.get(info.job_id or "")) for info in current])


def with_tables(streams: Streams, tables: Iterable[StreamInfo], now: datetime) -> Streams:
    """Adds the problems of the existing streaming tables, and omits the ended streams of all others.

    A table with problems is listed even if it has no query, as after a restore.
    """
    by_id = {table.table_id: table for table in tables}
    listed = {
        key: replace(info, problems=by_id[info.table_id].problems) if info.table_id in by_id else info
        for key, info in streams.items()
        if key != info.table_id
        and (info.table_id is None or info.table_id in by_id or info.state in _UNFINISHED)
    }
    filled = {info.table_id for info in listed.values()}
    return listed | {
        table.id: replace(table, ended_at=streams.get(table.id, table).ended_at or now)
        for table in by_id.values()
        if table.has_problems and table.table_id not in filled
    }


def end_with_job(known: Streams, job: JobRecord, now: datetime) -> Streams:
    """Returns the streaming queries that end because `job` has ended, each marked as FAILED or STOPPED."""
    failed = job.state is JobState.ERROR and job.error is not None
    return {
        info.id: replace(
            info,
            state=StreamState.FAILED if failed else StreamState.STOPPED,
            error=job.error.message if failed and job.error else info.error,
            ended_at=info.ended_at or now,
        )
        for info in (_recorded(job) | known).values()
        if info.job_id == job.id
        and (
            info.state is StreamState.RESTARTING
            or (info.state is StreamState.RUNNING and job.state is not JobState.FINISHED)
        )
    }


def _recorded(job: JobRecord) -> Streams:
    """Returns the streaming queries in the job's spec. They get attempt number 0, so the driver's reports take precedence."""
    queries = () if job.spec.stream is None else job.spec.stream.queries
    return {
        query_id: StreamInfo(query_id, name, StreamState.RESTARTING, job.id) for query_id, name in queries
    }


def _lost(info: StreamInfo, now: datetime) -> StreamInfo:
    """Returns the state to assume for a known query if the driver no longer reports it."""
    if info.state not in _UNFINISHED:
        return info
    return replace(info, state=StreamState.FAILED, error=info.error or LOST, ended_at=info.ended_at or now)


def _continued(info: StreamInfo, earlier: StreamInfo) -> StreamInfo:
    """Returns `info`. If its run has not completed a batch yet, the last batch, sources and sink are copied from `earlier`."""
    if info.last_batch is not None:
        return info
    return replace(info, last_batch=earlier.last_batch, sources=earlier.sources, sink=earlier.sink)


def _with_job(info: StreamInfo, job: JobRecord | None) -> StreamInfo:
    """Marks a streaming query as RESTARTING if a later attempt of its job will start the query again."""
    if job is None or job.state.final or (job.state is JobState.RUNNING and job.attempt == info.attempt):
        return info
    error = job.error.message if job.error else None if info.error == LOST else info.error
    return replace(info, state=StreamState.RESTARTING, error=error)


def _trimmed(streams: list[StreamInfo]) -> Streams:
    """Drops the oldest ended queries. Failed queries are dropped last, so that many short queries cannot hide a failure."""
    ended = [info for info in streams if info.state not in _UNFINISHED]
    ended.sort(key=lambda info: (info.state is StreamState.FAILED, info.ended_at))
    dropped = {info.id for info in ended[:-MAX_ENDED]}
    return {info.id: info for info in streams if info.id not in dropped}
