"""Chooses the version of a table that a number or a time stands for. Pure.

The history omits appends and expiries. So a version answers only for the times from its own last change of rows until it was
replaced, and no version answers for the times in between.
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
    """Notes that a stored DataFrame has had these rows only since `at`, which is after its last write."""
    if record.kind is not Kind.DATAFRAME or not record.paths:
        return record
    return replace(record, origin=replace(origin_of(record.origin), current_since=at).text())


def _start_of(record: NamedObject) -> float | None:
    origin = origin_of(record.origin)
    return max(filter(None, (origin.changed_at, origin.current_since)), default=None)


def _text(at: float) -> str:
    return datetime.fromtimestamp(at, UTC).isoformat(timespec="milliseconds")
