"""Chooses the version of a table that a number or a time stands for. Pure.

The history omits appends and expiries. So a version answers only for the times from its own last change of rows until it was
replaced, and no version answers for the times in between.

Releases up to 0.5.0 keep `changed_at` through an expiry or a rollback, so only `current_since` counts. Their writes remove it,
and their expiries begin another lineage than the one that it names.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from datetime import UTC, datetime
from itertools import takewhile

from checkpoint.history import DROP, PastVersion, number_of
from checkpoint.records import Kind, NamedObject
from jobserver.driver.storage.origins import origin_of
from jobserver.model.derived import StatementRefused


def by_number(current: NamedObject, history: Sequence[PastVersion], number: str) -> NamedObject:
    """`history` is newest first. Raises StatementRefused."""
    kept: dict[str, PastVersion | None] = {str(number_of(current.version)): None}
    kept |= {str(number_of(each.version)): each for each in history}
    if number not in kept:
        raise StatementRefused(
            f"{current.name} has no version {number[:40]}. Its versions are {', '.join(kept)}; see DESCRIBE HISTORY."
        )
    return past.record if (past := kept[number]) else current


def by_time(current: NamedObject, history: Sequence[PastVersion], at: float, now: float) -> NamedObject:
    """Like `by_number`, for a Unix time. `current` must have been current at `now` or later."""
    own = takewhile(lambda each: each.operation != DROP, history)  # the rest is that of dropped tables
    ends = [(current, now), *((each.record, each.at) for each in own)]
    periods = [(record, start, end) for record, end in ends if (start := _start_of(record)) is not None]
    # A version gets its time just before its commit. Until that commit, readers have seen the older version.
    for record, start, end in reversed(periods):
        if start <= at <= end:
            return record
    usable = "; ".join(
        f"from {_text(start)} to {_text(end)} (version {number_of(record.version)})"
        for record, start, end in periods
    )
    cause = "is in the future" if at > now else "is not in its history, which does not record appends"
    raise StatementRefused(
        f"{current.name} cannot be read or restored as of this time, because the time {cause}. "
        + (f"Use a time {usable}." if usable else "Use a version from DESCRIBE HISTORY.")
    )


def current_since(record: NamedObject, at: float) -> NamedObject:
    """Notes that a stored DataFrame has had these rows since `at`."""
    if record.kind is not Kind.DATAFRAME or not record.paths:
        return record
    origin = replace(origin_of(record.origin), current_since=(record.lineage_id, at))
    return replace(record, origin=origin.text())


def dated(record: NamedObject, at: float) -> NamedObject:
    """Like `current_since`, but keeps a time that is still valid, as after a compaction."""
    return current_since(record, at) if _start_of(record) is None else record


def _start_of(record: NamedObject) -> float | None:
    since = origin_of(record.origin).current_since
    return since[1] if since and since[0] == record.lineage_id else None


def _text(at: float) -> str:
    return datetime.fromtimestamp(at, UTC).isoformat(timespec="milliseconds")
