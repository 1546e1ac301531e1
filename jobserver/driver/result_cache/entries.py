"""The driver's cache of SQL results. Also tracks the queries that are still running. Thread-safe; does not use Spark.

The cache key includes the versions of the named DataFrames that a query reads. An update therefore needs no invalidation:
later queries have a different key.
"""

from __future__ import annotations

import sys
import threading
from collections import OrderedDict
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from itertools import chain
from typing import Any

from jobserver.driver.threads.jobthreads import RunningAttempt
from jobserver.model import ResultFormat, SqlQuery
from jobserver.model.contexts.result_cache import MAX_CACHE_LOOKUP_LENGTH
from jobserver.results.frames import Columns, Produced

ENTRY_SIZE_DIVISOR = 8
"""One result may use at most 1/`ENTRY_SIZE_DIVISOR` of the cache's memory, so that it cannot evict all other results."""
OVERHEAD = 512
"""The number of bytes added to the size of each entry, on top of the size of its rows and its query."""
KILL_CHECK_INTERVAL = 0.05
"""How often a job that waits for another job checks whether either of them has been killed, in seconds."""


@dataclass(frozen=True, slots=True)
class CacheKey:
    """Everything that a query's result depends on. `versions` has the `LiveVersion.serial` of each DataFrame in the query.

    `scope` identifies the user and the state of a JDBC connection. It is empty for a SQL job, whose result has another format.
    """

    query: SqlQuery
    form: ResultFormat
    versions: frozenset[int]
    scope: str = ""

    @property
    def slot(self) -> Hashable:
        """Equal for keys that differ only in their versions. The cache keeps one result for each slot."""
        return self.query, self.form, self.scope


@dataclass(slots=True)
class _Entry:
    """A cached result. `rows` is JSON text or binary data. For binary data, `shown` is the description that clients see."""

    key: CacheKey
    rows: str | bytes
    shown: str = ""
    size: int = field(init=False)

    def __post_init__(self) -> None:
        texts = self.rows, self.shown, self.key.query.text, self.key.query.args, self.key.scope
        self.size = OVERHEAD + sum(map(sys.getsizeof, texts))

    def produced(self) -> Produced:
        if isinstance(self.rows, str):
            return self.rows
        return Columns(self.key.form, iter([self.rows]), lambda: self.shown)


@dataclass(slots=True, eq=False)
class _Run:
    """A running query. Identical queries wait for its result. `entry` stays None if the run fails or the result is too large."""

    attempt: RunningAttempt
    ended: threading.Event = field(default_factory=threading.Event)
    entry: _Entry | None = None


class ResultCache:
    """Holds up to `memory` bytes of results and evicts the least recently used one first."""

    def __init__(self, memory: int) -> None:
        self._memory = memory
        self._lock = threading.Lock()
        self._entries: OrderedDict[Hashable, _Entry] = OrderedDict()
        # Keyed by pool too, so that an interactive job never waits for a job with a lower priority.
        self._runs: dict[tuple[CacheKey, str], _Run] = {}
        self._bytes = 0
        self._reused = 0

    def summary(self) -> dict[str, int]:
        """The number of cache hits, the number of entries, and their size in bytes."""
        return {"reused": self._reused, "kept": len(self._entries), "bytes": self._bytes}

    def contains(self, key: CacheKey, attempt: RunningAttempt) -> bool:
        """Whether the result is cached or being computed. In either case, the query is known to be valid and cacheable."""
        with self._lock:
            return self._find(key) is not None or (key, attempt.pool) in self._runs

    def lookup(self, key: CacheKey) -> str | None:
        """Return the cached result if it is JSON and small enough, or else None. Does not wait for a running query."""
        with self._lock:
            entry = self._find(key)
            if entry is None or not isinstance(entry.rows, str) or len(entry.rows) > MAX_CACHE_LOOKUP_LENGTH:
                return None
            self._reused += 1
            return entry.rows

    def get_or_compute(
        self,
        key: CacheKey,
        attempt: RunningAttempt,
        make: Callable[[], Produced],
        matches_key: Callable[[], bool] = lambda: True,
    ) -> Produced:
        """Returns the cached result, or waits for an identical running query, or else calls `make()`. Records a hit.

        A new result is shared only if `matches_key()` is true once it is complete.

        If the running query is killed, one waiting attempt reruns it and shares the result. If the running query fails, each
        waiting attempt calls `make()`, whose errors propagate. Raises InterruptedError if this attempt is killed while waiting.
        """
        while True:
            found = self._entry_or_run(key, attempt)
            if isinstance(found, _Entry):
                return self._hit(found, attempt)
            if found.attempt is attempt:
                return self._run(key, found, make, matches_key)
            _wait(found, attempt)
            if found.entry is not None:
                return self._hit(found.entry, attempt)
            if not found.attempt.killing:
                return make()

    def _entry_or_run(self, key: CacheKey, attempt: RunningAttempt) -> _Entry | _Run:
        with self._lock:
            if entry := self._find(key):
                return entry
            run = self._runs.get((key, attempt.pool))
            if run is None or run.attempt.killing:
                run = self._runs[key, attempt.pool] = _Run(attempt)
            return run

    def _hit(self, entry: _Entry, attempt: RunningAttempt) -> Produced:
        with self._lock:
            self._reused += 1
        attempt.query.record_cache_hit()
        return entry.produced()

    def _run(
        self, key: CacheKey, run: _Run, make: Callable[[], Produced], matches_key: Callable[[], bool]
    ) -> Produced:
        try:
            made = _gathered(key, make(), self._memory // ENTRY_SIZE_DIVISOR)
            if not isinstance(made, _Entry):
                return made
            if matches_key() and not run.attempt.killing:  # the result of a killed attempt may be incomplete
                run.entry = made
            return made.produced()
        finally:
            with self._lock:
                if run.entry is not None:
                    self._keep(run.entry)
                if self._runs.get((key, run.attempt.pool)) is run:
                    del self._runs[key, run.attempt.pool]
            run.ended.set()

    # Callers of the following methods hold the lock.

    def _find(self, key: CacheKey) -> _Entry | None:
        entry = self._entries.get(key.slot)
        if entry is None or entry.key.versions != key.versions:
            return None
        self._entries.move_to_end(key.slot)
        return entry

    def _keep(self, entry: _Entry) -> None:
        """Cache a result. It replaces any result that the same query produced from other versions of its DataFrames."""
        slot = entry.key.slot
        if older := self._entries.pop(slot, None):
            self._bytes -= older.size
        if entry.size <= self._memory // ENTRY_SIZE_DIVISOR:
            self._entries[slot] = entry
            self._bytes += entry.size
        while self._bytes > self._memory:
            self._bytes -= self._entries.popitem(last=False)[1].size


def _wait(run: _Run, attempt: RunningAttempt) -> None:
    """Wait until the running query ends or is killed. Raises InterruptedError if the waiting attempt is killed."""
    while not (run.ended.wait(KILL_CHECK_INTERVAL) or run.attempt.killing or attempt.killing):
        pass
    if attempt.killing:
        raise InterruptedError("the job was killed while it waited for the result of an identical query")


def _gathered(key: CacheKey, produced: Produced, most: int) -> _Entry | Produced:
    """Collect a result's pieces into a cache entry. If the result exceeds the byte limit (`most`), return it as a stream."""
    if isinstance(produced, str):
        return _Entry(key, produced)
    rest: Any = produced.pieces if isinstance(produced, Columns) else produced
    head, length = [], 0
    for piece in rest:
        head.append(piece)
        length += len(piece)
        if length > most:
            pieces = chain(head, rest)
            return (
                Columns(produced.format, pieces, produced.shown) if isinstance(produced, Columns) else pieces
            )
    if isinstance(produced, Columns):
        return _Entry(key, b"".join(head), produced.shown())
    return _Entry(key, "".join(head))
