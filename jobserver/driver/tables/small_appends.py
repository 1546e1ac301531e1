"""Stores small appends without a Spark job. Those that wait for one DataFrame share a file and a commit. Does not import Spark.

One thread per DataFrame commits, and belongs to no job, so a kill affects only its own job's rows. Each job's record is in the
same manifest as its rows.

Compaction cannot merge a segment for each commit of a *burst*, a long series of commits. So each commit of a burst replaces the
last segment, the *tail*, with one that also has the new rows, until that is full.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import Future, wait
from dataclasses import dataclass, field

from checkpoint.appends import segments_of
from checkpoint.compaction import MIN_RUN
from checkpoint.contents import Changes, Operation
from checkpoint.errors import StaleAttempt
from checkpoint.records import NamedObject
from jobserver.driver.storage import columns
from jobserver.driver.storage.live_version import ObjectStorage, SmallRows
from jobserver.driver.storage.seals import refuse_if_killed
from jobserver.driver.tables.commits import (
    KILL_CHECK_INTERVAL,
    LOCK_TIMEOUT,
    Commits,
    WriteRefused,
    changed_now,
    refuse_view,
    require_table,
)
from jobserver.driver.tables.identity import identity_of
from jobserver.driver.tables.job_records import JobRecords
from jobserver.driver.tables.tracked_writes import count_rows
from jobserver.driver.threads.jobthreads import RunningAttempt, current
from jobserver.model import AttemptRef
from jobserver.model.affected_rows import AffectedRows

MAX_GROUP = 48
"""The most appends in one commit. Their file then stays below `FILE_ROWS`."""
TAIL_ROWS, TAIL_BYTES = 1000, 2**17
"""A tail with this many rows, or bytes in memory, is full."""
BURST_GAP = 1.0
"""A burst, and its thread, end after this many seconds without an append."""


@dataclass(frozen=True, slots=True, eq=False)
class _Append:
    rows: SmallRows
    target: NamedObject
    attempt: RunningAttempt | None
    once_for: AttemptRef | None
    is_stored: Future[bool] = field(default_factory=Future)

    @property
    def is_killed(self) -> bool:
        return self.attempt is not None and self.attempt.killing


@dataclass(slots=True)
class _Queue:
    """`tail` has the rows of the segment `tail_id`. Only the committing thread uses these and `commits`."""

    changed: threading.Condition
    waiting: deque[_Append] = field(default_factory=deque)
    commits: int = 0
    tail_id: str = ""
    tail: list[SmallRows] = field(default_factory=list)


class SmallAppends:
    """Thread-safe. `in_burst` gets the IDs of the segments that each commit of a burst starts from."""

    def __init__(
        self,
        storage: ObjectStorage,
        commits: Commits,
        job_records: JobRecords,
        in_burst: Callable[[Iterable[str]], None],
    ) -> None:
        self._storage = storage
        self._commits = commits
        self._job_records = job_records
        self._in_burst = in_burst
        self._lock = threading.Lock()
        self._queues: dict[str, _Queue] = {}

    def append(self, target: NamedObject, rows: SmallRows, once_for: AttemptRef | None = None) -> bool:
        """Durably adds rows with the columns of `target`, for the calling thread's job. Raises the errors of `Appends.commit`.

        Returns False, and changes nothing, if a Spark job must write the rows, for example because the columns have changed.
        """
        name, one, end = (
            target.name,
            _Append(rows, target, current(), once_for),
            time.monotonic() + LOCK_TIMEOUT,
        )
        count_rows(AffectedRows.written(rows.count))
        with self._lock:
            if (queue := self._queues.get(name)) is None:
                queue = _Queue(threading.Condition(self._lock))
                threading.Thread(target=self._run, args=(name, queue), name="appends", daemon=True).start()
                self._queues[name] = queue
            queue.waiting.append(one)
            queue.changed.notify()
        while not wait([one.is_stored], KILL_CHECK_INTERVAL).done:
            with self._lock:
                if (one.is_killed or time.monotonic() > end) and one in queue.waiting:
                    queue.waiting.remove(one)
                    refuse_if_killed(name)
                    raise TimeoutError(f"timed out waiting for an update of {name!r}; nothing was changed")
        return one.is_stored.result()

    def _run(self, name: str, queue: _Queue) -> None:
        while True:
            with self._lock:
                if not queue.changed.wait_for(lambda: queue.waiting, BURST_GAP):
                    del self._queues[name]
                    return
                first = queue.waiting[0]
            group: list[_Append] = []
            try:
                with self._commits.locked(name, LOCK_TIMEOUT) as record:
                    group = self._take(queue)
                    while undecided := [one for one in group if not one.is_stored.done()]:
                        self._commit(record, queue, undecided)
            except Exception as error:  # noqa: BLE001 - each caller raises it
                with self._lock:
                    if (
                        first in queue.waiting
                    ):  # the lock was refused, but may be granted to appends that came later
                        group.append(queue.waiting.popleft())
                for one in group:
                    if not one.is_stored.done():
                        one.is_stored.set_exception(error)

    def _take(self, queue: _Queue) -> list[_Append]:
        """A group has at most one append of each job, because that is checked against the job's committed records."""
        by_job: dict[object, _Append] = {}
        with self._lock:
            for one in list(queue.waiting)[:MAX_GROUP]:
                if by_job.setdefault(one.attempt.ref.job_id if one.attempt else one, one) is one:
                    queue.waiting.remove(one)
        return list(by_job.values())

    def _commit(self, record: NamedObject, queue: _Queue, group: list[_Append]) -> None:
        """Decides all appends, unless one of them is killed while their file is written."""
        refuse_view(record)
        accepted = {one: changes for one in group if (changes := self._admit(one, record))}
        if not accepted:
            return
        live, record = self._commits.loaded(record), self._commits.counted(record)
        kept, parts = segments_of(record), [one.rows for one in accepted]
        if is_burst := queue.commits > MIN_RUN:
            self._in_burst(each.id for each in kept)
            if kept[-1].key == queue.tail_id and live.segments[-1].is_tail:
                kept, parts = kept[:-1], queue.tail + parts
        pending = self._commits.begin(record.name)
        try:
            if (written := self._storage.segments.write_small(pending, parts)) is not None:
                if any(one.is_killed for one in accepted):
                    return
                written.live.is_short_lived = is_burst
                written.live.is_tail = (
                    written.segment.rows < TAIL_ROWS and sum(each.size for each in parts) < TAIL_BYTES
                )
                segments = (*kept, written.segment)
                self._commits.publish(
                    changed_now(record), segments, [written], extends=True, changes=_merged(accepted)
                )
                queue.commits, queue.tail_id, queue.tail = queue.commits + 1, pending.id, parts
        finally:
            self._commits.abort(pending)
        for one in accepted:
            one.is_stored.set_result(written is not None)

    def _admit(self, one: _Append, record: NamedObject) -> Changes | None:
        """The records of the append's job. None if the append does not join the commit, and has got its outcome."""
        try:
            if one.is_killed:
                raise RuntimeError(f"the job was killed before {record.name} could be checkpointed")
            if one.target.is_table:
                require_table(record)
            if identity_of(one.target) != identity_of(record) or (
                one.target.schema != record.schema
                and columns.difference(record.schema or "", one.target.schema or "")
            ):
                one.is_stored.set_result(False)
                return None
            changes = self._job_records.changes(Operation.INSERT, one.once_for, record.name, one.rows.count)
            return one.attempt.tracked.recorded(changes) if one.attempt and one.attempt.tracked else changes
        except (WriteRefused, StaleAttempt, RuntimeError) as error:
            one.is_stored.set_exception(error)
            return None


def _merged(group: dict[_Append, Changes]) -> Changes:
    """A shared commit has no author, because each of its jobs must treat it as someone else's write."""
    attempt, *others = (one.attempt for one in group)
    return Changes(
        appended={job: total for changes in group.values() for job, total in changes.appended.items()},
        operation=Operation.INSERT,
        author=attempt.ref.job_id if attempt and attempt.records_tables and not others else None,
    )
