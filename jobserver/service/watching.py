"""Serves the progress, events, output and large results of running and ended jobs, from any server.

Durable data comes from the database and the checkpoint store. Data that only the driver has is requested from the context's
owner; if that call fails, the database is reread and the next owner is called.
"""

from __future__ import annotations

import asyncio
import base64
import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TypeVar

import checkpoint.errors as checkpoint_errors
from checkpoint import layout
from checkpoint.domains import Stores, UnknownDomain
from checkpoint.files import FileStore
from checkpoint.segments import Segment, read_range, segments
from jobserver.model import JobRecord
from jobserver.model.affected_rows import counts_and_result
from jobserver.model.errors import NotFound, OwnerUnavailable, StoreUnavailable, Superseded
from jobserver.model.jobs.events import EventId, JobEvent, events_after
from jobserver.model.jobs.stored_results import StoredResult, stored_result
from jobserver.peers.requests import JobSnapshot, LookAt, UnstoredOutput
from jobserver.replicas.directory import ReplicaDirectory
from jobserver.service.owners import Owners
from jobserver.service.profiles import Profiles
from jobserver.service.wait_reasons import with_waiting
from jobserver.store.metadata import Metadata

REREAD_INTERVAL = 0.25
"""How long to wait for a change of owner before rereading the database, in seconds."""
HEARTBEAT = 10.0
"""An idle event stream sends a heartbeat after this many seconds."""
T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Output:
    """A snapshot of a job's output or result. `read(start, end)` yields the bytes in that range."""

    size: int
    read: Callable[[int, int], AsyncGenerator[bytes, None]]


class JobWatch:
    """Reads the progress, events, output and results of jobs."""

    def __init__(
        self, store: Metadata, stores: Stores, owners: Owners, replicas: ReplicaDirectory | None = None
    ) -> None:
        self._replicas = replicas
        self._store = store
        self._stores = stores
        self._owners = owners
        self.profiles = Profiles(store, owners, replicas)

    async def progress(self, job_id: str) -> JobSnapshot:
        """Returns the job with its current progress or, if the job has ended, its last progress. Raises NotFound."""
        seen = JobSnapshot(job := await self._job(job_id))
        if job.on_replica and self._replicas is not None:
            return JobSnapshot(job, await self._replicas.progress(job))
        if not job.state.final:
            try:
                found = await self._owners.call(LookAt(job.context_id, job_id, 0.0))
            except (OwnerUnavailable, Superseded):
                return seen
            seen = found or JobSnapshot(await self._job(job_id))
        return (
            JobSnapshot(seen.job, await self.profiles.last_progress(seen.job))
            if seen.job.state.final
            else seen
        )

    async def with_waiting(self, job: JobRecord) -> JobRecord:
        """Returns the job with `waiting` set to the reason why it has not started."""
        return await with_waiting(job, self._owners, self._store)

    async def events(self, job_id: str, last: EventId | None) -> AsyncGenerator[JobEvent | None, None]:
        """Yields the events after ID `last` until the job ends. While idle, yields None as a heartbeat. Raises NotFound."""
        seen = JobSnapshot(await self._job(job_id))
        while True:
            moves = await self._store.job_history(job_id)
            fresh = events_after(last, moves, seen.job, seen.progress)
            for event in fresh:
                last = event.id
                yield event
            if seen.job.state.final:
                return
            if not fresh:
                yield None
            seen = await self._next(seen.job, last)

    async def _next(self, job: JobRecord, last: EventId | None) -> JobSnapshot:
        """Waits up to `HEARTBEAT` seconds for the job to change. Returns the job and its progress, which may be unchanged."""
        try:
            found = await self._owners.call(LookAt(job.context_id, job.id, HEARTBEAT, str(last or "")))
        except (OwnerUnavailable, Superseded):
            found = None
        if found is None:
            await self._owners.change(REREAD_INTERVAL)
            return JobSnapshot(await self._job(job.id))
        return found

    async def output(self, job_id: str) -> Output:
        """Returns the job's output so far. Raises NotFound, StoreUnavailable."""
        job = await self._job(job_id)
        try:
            tails = [
                tail_of(fields) for fields in await self._owners.call(UnstoredOutput(job.context_id, job_id))
            ]
        except (OwnerUnavailable, Superseded):
            tails = []
        stored: dict[int, list[Segment]] = {}
        homes: dict[int, FileStore] = {}
        for files in await self._stores_of(
            job
        ):  # a former domain must not replace the log of a later attempt
            found = await self._call(partial(_stored_output, files, job_id))
            stored, homes = found | stored, dict.fromkeys(found, files) | homes
        whole = parts(stored, tails)

        async def read(start: int, end: int) -> AsyncGenerator[bytes, None]:
            for part in whole:
                if part.start < end and part.end > start:
                    async for data in self._part(job_id, part, stored, homes, start, end):
                        yield data

        return Output(whole[-1].end if whole else 0, read)

    async def result(self, job: JobRecord) -> Output:
        """Returns a finished job's result as JSON. Raises StoreUnavailable, or NotFound if there is no result."""
        stored = stored_result(job.result)
        if stored is not None:
            folder = layout.result_folder(job.id, job.attempt)
            for files in await self._stores_of(job):
                known = await self._call(partial(segments, files, folder))
                if known and known[-1].end == stored.size:
                    return Output(stored.size, partial(self._checked, files, folder, known, stored))
            raise NotFound(f"the result of job {job.id} was removed")
        if (text := counts_and_result(job)[1]) is None:
            raise NotFound(f"job {job.id} has no result: it is {job.state.value}")
        whole = text.encode("utf-8", "replace")

        async def read(start: int, end: int) -> AsyncGenerator[bytes, None]:
            yield whole[start:end]

        return Output(len(whole), read)

    async def _stores_of(self, job: JobRecord) -> list[FileStore]:
        """The stores that the job's context had while the job ran. Other domains could forge its files, so they are ignored."""
        domains = [job.domain]
        if (
            job.domain is None
            and self._stores.domains
            and (context := await self._store.context(job.context_id))
        ):
            domains = context.domains_between(job.started_at or job.submitted_at, job.ended_at)
        try:
            return [self._stores.of(domain).files for domain in domains]
        except UnknownDomain as error:
            raise StoreUnavailable(str(error)) from error

    async def _checked(
        self, files: FileStore, folder: str, known: list[Segment], stored: StoredResult, start: int, end: int
    ) -> AsyncGenerator[bytes, None]:
        """Reads a byte range of a stored result. If the range is the whole result, verifies the digest before the last chunk."""
        digest, held = hashlib.sha256(), b""
        async for data in self._range(files, folder, known, start, end):
            yield held
            digest.update(data)
            held = data
        if (start, end) == (0, stored.size) and digest.hexdigest() != stored.digest:
            raise StoreUnavailable("the stored result is damaged: checksum mismatch")
        yield held

    async def _part(
        self,
        job_id: str,
        part: Part,
        stored: dict[int, list[Segment]],
        homes: dict[int, FileStore],
        start: int,
        end: int,
    ) -> AsyncIterator[bytes]:
        begin, limit = max(start, part.start) - part.start, min(end, part.end) - part.start
        if part.data is not None:
            yield part.data[begin:limit]
            return
        folder = layout.log_folder(job_id, part.attempt)
        async for data in self._range(
            homes[part.attempt], folder, stored[part.attempt], part.at + begin, part.at + limit
        ):
            yield data

    async def _range(
        self, files: FileStore, folder: str, known: list[Segment], start: int, end: int
    ) -> AsyncIterator[bytes]:
        """Reads a byte range one segment at a time, to limit memory use."""
        for segment in known:
            if segment.start < end and segment.end > start:
                yield await self._call(partial(_piece, files, folder, segment, start, end))

    async def _job(self, job_id: str) -> JobRecord:
        job = await self._store.job(job_id)
        if job is None:
            raise NotFound(f"No such job ID {job_id}")
        return job

    async def _call(self, work: Callable[[], T]) -> T:
        try:
            return await asyncio.to_thread(work)
        except checkpoint_errors.Missing as error:
            raise NotFound(f"the job's output was removed: {error}") from error
        except checkpoint_errors.StoreUnavailable as error:
            raise StoreUnavailable(f"the checkpoint store is unavailable: {error}") from error


@dataclass(frozen=True, slots=True)
class Tail:
    """The end of an attempt's output, which the driver had not yet saved to the checkpoint store. It starts at byte `offset`."""

    attempt: int
    offset: int
    data: bytes


@dataclass(frozen=True, slots=True)
class Part:
    """A byte range of a job's output. If `data` is None, read the bytes from the attempt's stored output at offset `at`."""

    start: int
    end: int
    attempt: int
    at: int
    data: bytes | None = None


def _stored_output(files: FileStore, job_id: str) -> dict[int, list[Segment]]:
    attempts = [int(name) for name in files.names(layout.logs_folder(job_id)) if name.isdigit()]
    return {attempt: segments(files, layout.log_folder(job_id, attempt)) for attempt in attempts}


def _piece(files: FileStore, folder: str, segment: Segment, start: int, end: int) -> bytes:
    return b"".join(read_range(files, folder, [segment], start, end))


def tail_of(fields: Mapping[str, object]) -> Tail:
    """Parses a tail from the driver's response. Raises KeyError, ValueError."""
    return Tail(
        int(str(fields["attempt"])), int(str(fields["offset"])), base64.b64decode(str(fields["data"]))
    )


def parts(stored: Mapping[int, Sequence[Segment]], tails: Sequence[Tail]) -> list[Part]:
    """Combines the output of all attempts in order, from the checkpoint store (`stored`) and from the driver (`tails`).

    Fetch `tails` from the driver before reading `stored`. Otherwise, output that is stored between the two reads is missed.
    """
    by_attempt = {tail.attempt: tail for tail in tails}
    found: list[Part] = []
    for attempt in sorted({*stored, *by_attempt}):
        segments = stored.get(attempt, ())
        end = segments[-1].end if segments else 0
        begin = found[-1].end if found else 0
        if end:
            found.append(Part(begin, begin + end, attempt, 0))
        tail = by_attempt.get(attempt)
        if tail is not None and tail.offset <= end < tail.offset + len(tail.data):
            data = tail.data[end - tail.offset :]
            found.append(Part(begin + end, begin + end + len(data), attempt, end, data))
    return found
