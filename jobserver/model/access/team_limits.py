"""The limits of a team: their format in the users file, and the errors for requests that exceed them. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from enum import StrEnum
from typing import Any

from jobserver.model.contexts.launch_spec import heap_bytes
from jobserver.model.contexts.settings import HEAP, ContextSettings
from jobserver.model.errors import LimitReached
from jobserver.model.units import SIZE_FORM, bytes_of, size_text

CLAIM_LIFETIME = timedelta(seconds=1)
"""How long a team's next free slot is reserved for a queued job. Each start that the team's limit blocks renews this time."""
_LARGEST_COUNT = 2**31 - 1
_LARGEST_SIZE = 2**53


class Limit(StrEnum):
    """The kinds of team limits. Each enum value is a key in a team's `limits` section of the users file."""

    RUNNING_JOBS = "running_jobs"
    QUEUED_JOBS = "queued_jobs"
    SESSIONS = "sessions"
    CONTEXTS = "contexts"
    DRIVER_MEMORY = "driver_memory"


Amounts = Mapping[Limit, int]
"""An amount for each kind of limit: a number of jobs, sessions or contexts, or a size of driver memory in bytes."""

TO_RUN: Amounts = {Limit.RUNNING_JOBS: 1}
TO_WAIT: Amounts = {Limit.QUEUED_JOBS: 1}
TO_OPEN: Amounts = {Limit.SESSIONS: 1}

_OF_JOBS = (Limit.RUNNING_JOBS, Limit.QUEUED_JOBS)
_ADVICE = {
    Limit.QUEUED_JOBS: "Wait until some of the team's jobs have started",
    Limit.SESSIONS: "Close one of the team's sessions",
    Limit.CONTEXTS: "Delete one of the team's contexts",
    Limit.DRIVER_MEMORY: "Request less driver memory or delete one of the team's contexts",
}


@dataclass(slots=True)
class TeamLimits:
    """The current limits of all teams, as one server knows them.

    `source` returns the limits of a team. `default_heap` is the driver heap size, in bytes, for contexts that do not set one.
    """

    source: Callable[[str], Amounts] = lambda team: {}
    default_heap: int = 2**30

    def of(self, team: str | None) -> Amounts:
        """Returns the team's configured limits. If `team` is None, there are no limits."""
        return {} if team is None else self.source(team)

    def needs_of_context(self, memory: int | None) -> Amounts:
        """Returns the amounts that one context adds to its team's usage. `memory` is the result of `memory_of`."""
        return {Limit.CONTEXTS: 1, Limit.DRIVER_MEMORY: self.default_heap if memory is None else memory}

    def memory_of(self, settings: Mapping[str, Any]) -> int | None:
        """Returns the driver memory that a context's settings request: the heap plus the accelerator's memory, in bytes.

        Each replica counts as another driver. Returns None for one driver of the default size. Accelerator memory is counted only
        if set explicitly, as in a server's memory budget.
        """
        heap, parsed = requested_heap(settings), ContextSettings.stored(settings)
        if parsed.accelerator_memory is None and not parsed.replicas:
            return heap
        each = (heap or self.default_heap) + (parsed.accelerator_memory or 0)
        return min(each * (1 + parsed.replicas), _LARGEST_SIZE)

    def growth(self, before: Mapping[str, Any], after: Mapping[str, Any]) -> Amounts:
        """Returns what a change of a context's settings adds to its team's usage. Empty if it adds nothing."""
        added = (self.memory_of(after) or self.default_heap) - (self.memory_of(before) or self.default_heap)
        return {Limit.DRIVER_MEMORY: added} if added > 0 else {}

    def memory_of_session(self, settings: Mapping[str, Any], document: Mapping[str, Any]) -> int | None:
        """Like `memory_of`, but for a session. If a Livy batch runs a jar with its own heap setting, that heap size is used."""
        heap = ContextSettings.stored((document.get("application") or {}).get("settings", {})).heap
        return self.memory_of(settings if heap is None else {**settings, HEAP: heap})


def requested_heap(settings: Mapping[str, Any]) -> int | None:
    """Returns the heap size in stored context settings, in bytes, or None if they use the server's default."""
    heap = ContextSettings.stored(settings).heap
    return None if heap is None else min(heap_bytes(heap), _LARGEST_SIZE)


def parsed_limits(team: str, written: Mapping[str, Any], faults: list[str]) -> Amounts:
    """Returns the `limits` of a team in the users file, and appends a line to `faults` for each error."""
    limits = {}
    for key, value in written.items():
        if key not in tuple(Limit):
            faults.append(f"{_key(team, key)} is an unknown key; expected one of {', '.join(Limit)}.")
            continue
        try:
            limits[Limit(key)] = _amount(Limit(key), value)
        except ValueError as expected:
            faults.append(f"{_key(team, key)} is {value!r}; it must be {expected}.")
    return limits


def _amount(limit: Limit, value: object) -> int:
    if limit is Limit.DRIVER_MEMORY:
        if (size := bytes_of(value)) >= _LARGEST_SIZE:
            raise ValueError(f"{SIZE_FORM}, below {size_text(_LARGEST_SIZE)}")
        return size
    # Job limits must be at least 1. Even the limit on queued jobs cannot be 0, because a failover may briefly queue any job.
    least, text = int(limit in _OF_JOBS), str(value)
    if not (text.isascii() and text.isdigit() and len(text) <= 10 and least <= int(text) <= _LARGEST_COUNT):
        raise ValueError(f"a whole number from {least} to {_LARGEST_COUNT}")
    return int(text)


def exceeds(limits: Amounts, used: Amounts, needed: Amounts) -> bool:
    """Whether a request that adds `needed` would exceed a limit."""
    return any(used[limit] + needed[limit] > limits[limit] for limit in needed if limit in limits)


def rejection(team: str, limits: Amounts, used: Amounts, needed: Amounts) -> LimitReached:
    """Returns the error for a request that the database has rejected for exceeding a team limit.

    The usage (`used`) is read after the rejection, and may have dropped since. The error therefore names the fullest limit.
    """
    candidates = [one for one in needed if one in limits]
    if not candidates:
        return LimitReached(f"The limits of team {team} have just changed. Retry the request.", "", 1)
    limit = max(candidates, key=lambda one: (used[one] + needed[one]) / (limits[one] or 1e-9))
    retry_after = 1 if limit in _OF_JOBS else 5
    amount = str(limits[limit])
    if limit is Limit.DRIVER_MEMORY:
        amount = f"{size_text(limits[limit])} ({size_text(used[limit])} in use, {size_text(needed[limit])} requested)"
    return LimitReached(
        f"The request exceeds the limit {_key(team, limit)} of {amount}. {_ADVICE[limit]}, and retry in {retry_after} s.",
        limit.value,
        retry_after,
    )


def _key(team: str, limit: str) -> str:
    return f"teams.{team}.limits.{limit}"
