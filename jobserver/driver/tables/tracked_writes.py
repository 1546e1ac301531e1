"""Lets a SQL statement that writes take effect once, however often its job is retried. Does not depend on Spark.

The manifest in which the statement changes a stored table also records `COMMITTED` for its job. A statement with any other target
records `STARTED` before it runs. Both records have the form of an append, so a driver of release 0.4.0 refuses the retry.
`COMMITTED` has the statement's row counts, so that a retry reports them too.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import TypeVar

from checkpoint.contents import Changes
from checkpoint.errors import StaleAttempt, StoreUnavailable
from checkpoint.manifest import Appended
from checkpoint.receipts import COMMITTED
from jobserver.driver.orders import JobFailed
from jobserver.driver.storage.journal import Journal
from jobserver.driver.threads.jobthreads import current
from jobserver.model import AttemptRef, ErrorInfo
from jobserver.model.affected_rows import AffectedRows

T = TypeVar("T")

STARTED = "(statement started)"
NOT_RETRIED = ErrorInfo(
    "The driver died while the statement was running. It is not retried, because it does not write to exactly one stored "
    "table. The statement may have written data; check its target before you submit it again",
    "jobserver.DriverDied",
)


class Target(Enum):
    """What Spark's analysis has shown a statement to change."""

    UNKNOWN = auto()
    STORED = auto()
    OTHER = auto()


@dataclass(slots=True)
class TrackedWrite:
    """One attempt of a statement. `may_repeat` is true if its user accepts that other targets are written twice.

    After `watch(True)`, the next command that the calling thread analyzes is passed to `admit`.
    """

    ref: AttemptRef
    journal: Journal | None
    may_repeat: bool
    watch: Callable[[bool], None]
    target: Target = Target.UNKNOWN
    pending: AffectedRows | None = None
    """The counts of the change that is about to be committed."""

    def run(self, execute: Callable[[], T], no_rows: Callable[[], T]) -> T:
        """Returns `no_rows()` if another attempt has committed, and otherwise `execute()`. Raises JobFailed."""
        if self._other_attempt(COMMITTED):
            return no_rows()
        if self._other_attempt(STARTED) and not self.may_repeat:
            raise JobFailed(NOT_RETRIED)
        self.watch(True)
        try:
            return execute()
        except Exception as error:
            # After a canceled move, the interrupted attempt runs in this driver too, and may have won the race.
            if self._other_attempt(COMMITTED):
                return no_rows()
            if self._is_refused:
                raise JobFailed(NOT_RETRIED) from error
            raise
        finally:
            if self.target is Target.UNKNOWN:
                self.watch(False)

    def admit(self, *, is_stored: bool) -> bool:
        """Returns whether the analyzed statement may run."""
        self.target = Target.STORED if is_stored else Target.OTHER
        if not (is_stored or self.may_repeat or self._is_refused) and self.journal is not None:
            # The record matters if the name means a stored table by the time of the retry.
            # Otherwise the retry is refused here, so a write to external storage need not fail with the checkpoint store.
            with contextlib.suppress(StoreUnavailable):
                self.journal.commit(self._with_record(Changes(), STARTED))
        return not self._is_refused

    def recorded(self, changes: Changes) -> Changes:
        """Adds the record to the commit with which the statement takes effect. Raises StaleAttempt.

        The caller holds the table's build lock, so two attempts cannot both pass the check.
        """
        if changes.operation is None or self.target is Target.OTHER:
            return changes
        if other := self._other_attempt(COMMITTED):
            raise StaleAttempt(self.ref.job_id, self.ref.attempt, other)
        return self._with_record(changes, COMMITTED if self.is_safe_to_retry else STARTED)

    def affected_rows(self) -> AffectedRows | None:
        """The counts of a statement that has succeeded, if they are known. One that changes no row may commit nothing."""
        for one in self.journal.appended_by(self.ref.job_id) if self.journal else ():
            if one.name == COMMITTED:
                return AffectedRows.unpacked(one.rows)
        return self.pending if self.is_safe_to_retry and self.pending == AffectedRows() else None

    @property
    def is_safe_to_retry(self) -> bool:
        return self.target is Target.STORED

    @property
    def _is_refused(self) -> bool:
        return self.target is Target.OTHER and self.ref.attempt > 1 and not self.may_repeat

    def _with_record(self, changes: Changes, kind: str) -> Changes:
        rows = self.pending.packed() if self.pending and kind == COMMITTED else 0
        return replace(changes, appended={self.ref.job_id: Appended(kind, self.ref.attempt, rows)})

    def _other_attempt(self, kind: str) -> int | None:
        records = self.journal.appended_by(self.ref.job_id) if self.journal else ()
        return next(
            (one.attempt for one in records if one.name == kind and one.attempt != self.ref.attempt), None
        )


def count_rows(rows: AffectedRows | None) -> None:
    """Gives the calling thread's statement the counts of its next commit."""
    if (attempt := current()) is not None and attempt.tracked is not None:
        attempt.tracked.pending = rows
