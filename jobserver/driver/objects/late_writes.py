"""Writes async objects behind their readers' backs: every few seconds, and at once when a planned move asks for it.

* Only the newest version of a name waits. Its age counts from the first change that is not sealed; above a limit of age no more
  async updates are accepted.
* While the store is in trouble, all wait. An object whose own data cannot be written is given up after a few tries and says so:
  it holds up no other object, still counts as not sealed, and is tried again at long intervals.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum, auto

from checkpoint.errors import CheckpointError, StoreUnavailable
from jobserver.driver.objects.held import Held

log = logging.getLogger(__name__)

RETRY = 1.0
"""Seconds between two tries while the store is in trouble."""
TRIES = 3
"""Tries for an object that cannot be written although the store works."""
GIVEN_UP_RETRY = 30.0
"""Seconds between two tries of an object that was given up: the cause may pass, such as a full quota."""


@dataclass(frozen=True, slots=True)
class AsyncLimits:
    """In seconds. `interval`: the time between two writes; `max_lag`: async updates are refused when others wait longer."""

    interval: float = 5.0
    max_lag: float = 600.0


@dataclass(frozen=True, slots=True)
class Lag:
    """How far the checkpoint is behind: number of waiting objects, and seconds since the oldest change that is not sealed."""

    objects: int
    seconds: float


@dataclass(slots=True, eq=False)
class _Late:
    """An object that waits to be sealed. Times are those of the clock of `LateWrites`.

    * `since`: the time of its first change that is not sealed.
    * `queued`: the same, but begins anew with the first version after one that was given up.
    * `trouble`: why it was given up. `again`: when it is tried next; None: together with all others.
    """

    held: Held
    since: float
    queued: float
    tries: int = 0
    trouble: str | None = None
    again: float | None = None


class _End(Enum):
    """How a try to write an object ended."""

    DONE = auto()
    WAITS = auto()  # the name is being built, or this object's data could not be written
    STORE = auto()  # the store is in trouble


class LateWrites:
    """All async objects of a context that are not sealed yet, and the thread that writes them.

    * `write` writes and seals a version; it returns False if the version has to wait.
    * `settled` is called with each version that needs no more writing, because it is sealed or replaced.
    * `store_is_well` raises CheckpointError if the store is in trouble.
    """

    def __init__(
        self,
        limits: AsyncLimits,
        write: Callable[[Held], bool],
        settled: Callable[[Held], None],
        store_is_well: Callable[[], None],
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._limits = limits
        self._write = write
        self._settled = settled
        self._store_is_well = store_is_well
        self._clock = clock
        self._lock = threading.RLock()  # entered itself, not through the Condition: see `Versions.lock`
        self._changed = threading.Condition(self._lock)
        self._late: dict[str, _Late] = {}
        self._tried: _Late | None = None
        self._hurry = False
        self._thread: threading.Thread | None = None

    def admit(self) -> None:
        """Raise StoreUnavailable if other objects have waited too long already: no more async updates then."""
        with self._lock:
            waiting = [late for late in self._late.values() if late.trouble is None]
            seconds = max((self._clock() - late.queued for late in waiting), default=0.0)
        if seconds > self._limits.max_lag:
            raise StoreUnavailable(
                f"{len(waiting)} async objects have been waiting for the checkpoint store for {seconds:.0f} s "
                f"(limit {self._limits.max_lag:g} s); further async updates are rejected until they are written"
            )

    def add(self, held: Held) -> None:
        """Have a version written that readers already see. It replaces an older version that waits."""
        with self._lock:
            older, now = self._late.get(held.name), self._clock()
            since = older.since if older else now
            queued = older.queued if older and older.trouble is None else now
            self._late[held.name] = _Late(held, since, queued)
            self._settle(older)
            # called in a thread that belongs to no job, so the new one doesn't either
            if self._thread is None:
                self._thread = threading.Thread(target=self._run, name="late-writes", daemon=True)
                self._thread.start()
            self._changed.notify_all()

    def drop(self, name: str) -> None:
        """Stop writing the object of that name."""
        with self._lock:
            self._settle(self._late.pop(name, None))
            self._changed.notify_all()

    def _settle(self, late: _Late | None) -> None:
        """Call `settled`, unless the version is being tried: then the end of the try does it."""
        if late is not None and late is not self._tried:
            self._settled(late.held)

    def lag(self) -> Lag:
        """How much is not sealed now, including objects that were given up."""
        with self._lock:
            oldest = min((late.since for late in self._late.values()), default=None)
            return Lag(len(self._late), 0.0 if oldest is None else max(self._clock() - oldest, 0.0))

    def trouble(self, held: Held) -> str | None:
        """Why a version was given up; None if it is written or will be soon."""
        with self._lock:
            late = self._late.get(held.name)
            return late.trouble if late and late.held is held else None

    def flush(self, limit: float) -> bool:
        """Write all waiting objects now, for at most `limit` seconds, and tell whether all are sealed.

        Objects that were given up get one more try.
        """
        end = time.monotonic() + limit
        with self._lock:
            for late in self._late.values():
                late.again = None
            while any(late.again is None for late in self._late.values()):
                left = end - time.monotonic()
                if left <= 0:
                    return False
                self._hurry = True
                self._changed.notify_all()
                self._changed.wait(min(left, RETRY))
            return not self._late

    def _run(self) -> None:
        while True:
            ends = set[_End]()
            for late in self._due():
                ends.add(self._try(late))
                if _End.STORE in ends:
                    break  # the others would only meet the same trouble
            if ends - {_End.DONE}:
                time.sleep(RETRY)

    def _due(self) -> list[_Late]:
        """Wait until something is due. Returns all waiting objects, oldest first, then those given up that are due again."""
        with self._lock:
            while True:
                now, all_late = self._clock(), sorted(self._late.values(), key=lambda late: late.queued)
                waiting = [late for late in all_late if late.again is None]
                given_up = [late for late in all_late if late.again is not None and late.again <= now]
                if waiting and (self._hurry or waiting[0].queued + self._limits.interval <= now):
                    self._hurry = False
                    return waiting + given_up
                if given_up:
                    return given_up
                times = [late.again for late in all_late if late.again is not None]
                times += [late.queued + self._limits.interval for late in waiting[:1]]
                self._changed.wait(min(times) - now if times else None)

    def _try(self, late: _Late) -> _End:
        with self._lock:
            if self._late.get(late.held.name) is not late:
                return _End.DONE
            self._tried = late
        try:
            return self._tried_once(late)
        finally:
            with self._lock:
                self._tried = None
                if self._late.get(late.held.name) is not late:
                    self._settled(late.held)

    def _tried_once(self, late: _Late) -> _End:
        try:
            done = self._write(late.held)
        except StoreUnavailable as error:
            log.warning("named object %r is not checkpointed yet: %s", late.held.name, error)
            return _End.STORE
        except Exception as error:  # noqa: BLE001
            # Spark's failures have no common class: ask the store whether it is in trouble, or only this object is
            return self._judge(late, error)
        if not done:
            return _End.WAITS
        with self._lock:
            if self._late.get(late.held.name) is late:
                del self._late[late.held.name]
            self._changed.notify_all()
        return _End.DONE

    def _judge(self, late: _Late, error: Exception) -> _End:
        try:
            self._store_is_well()
        except CheckpointError:
            log.warning("named object %r is not checkpointed yet: %s", late.held.name, error)
            return _End.STORE
        late.tries += 1
        if late.tries >= TRIES:
            self._give_up(late, error)
        return _End.WAITS

    def _give_up(self, late: _Late, error: Exception) -> None:
        if late.trouble is None:
            text = "named object %r cannot be checkpointed and exists only in memory; retrying every %g s"
            log.error(text, late.held.name, GIVEN_UP_RETRY, exc_info=error)
        with self._lock:
            late.trouble = f"it cannot be written: {error}"[:500]
            late.again = self._clock() + GIVEN_UP_RETRY
            self._changed.notify_all()
