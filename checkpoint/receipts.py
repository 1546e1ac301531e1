"""Receipts record the last jobs that have written to a checkpoint, in case the database loses their rows. No I/O."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import islice
from typing import NamedTuple

COMMITTED = "(statement committed)"
"""The name in a job's record of appends with which its SQL statement takes effect."""
KEPT = 500
"""The number of receipts in a checkpoint. Each takes about 90 bytes of a full manifest."""


class Receipt(NamedTuple):
    """Shows that `attempt` of a job has run. `submitted` is the job's submission time, in Unix milliseconds.

    `key` is a digest of the job's idempotency key and request, or empty. `committed` means that the job is a SQL statement that
    has taken effect. `ended` means that the database has recorded the end of the job.
    """

    attempt: int
    submitted: int
    key: str = ""
    committed: bool = False
    ended: bool = False


Receipts = Mapping[str, Receipt]
"""Receipts by job ID, in the order of their last change."""


def with_receipts(before: Receipts, added: Receipts, ended: Iterable[str] = ()) -> Receipts:
    """Adds or replaces receipts, marks those of the jobs `ended`, and drops the oldest. Unchanged ones keep their identity."""
    changes = dict(added)
    for job in ended:
        if receipt := changes.get(job) or before.get(job):
            changes[job] = receipt._replace(ended=True)
    changes = {job: receipt for job, receipt in changes.items() if before.get(job) != receipt}
    return with_delta(before, changes)


def with_delta(before: Receipts, changes: Receipts) -> Receipts:
    """Applies the receipts of a delta manifest."""
    if not changes:
        return before
    after = dict(before)
    for job, receipt in changes.items():
        after.pop(job, None)
        after[job] = receipt
    for job in list(islice(after, max(0, len(after) - KEPT))):
        del after[job]
    return after


def added_since(before: Receipts, after: Receipts) -> Receipts:
    """The receipts of a delta manifest. They are the last ones, so the others need no comparison."""
    added = []
    for job in reversed(after.keys()):  # type: ignore[call-overload]  # all are dicts
        if before.get(job) is after[job]:
            break
        added.append(job)
    return {job: after[job] for job in reversed(added)}
