"""Records of the past: which states a job had, and what operators did. Values only."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final

from jobserver.model import JobState

NOBODY: Final = ""
"""The principal of what has happened by itself: entries of the timeline."""


@dataclass(frozen=True, slots=True)
class JobMove:
    """A job came to `state` in its attempt `attempt`; `server` wrote it.

    `epoch`: that of the owner who wrote it; None if no owner was needed (when the job was accepted, or ended with its
    context). `reason`: one sentence, if there is one.
    """

    attempt: int
    state: JobState
    at: datetime
    server: str
    epoch: int | None = None
    reason: str | None = None

    @property
    def order(self) -> tuple[int, int]:
        """A key that sorts the moves of one job. It follows the order of states: the clocks of two servers may differ."""
        return self.attempt, _STEP[self.state]


_STEP: Final = {
    JobState.QUEUED: 0,
    JobState.RUNNING: 1,
    JobState.RESTARTING: 2,
    JobState.FINISHED: 3,
    JobState.ERROR: 3,
    JobState.KILLED: 3,
}


@dataclass(frozen=True, slots=True)
class Operation:
    """Something that was done to the cluster: `principal` had `server` do `action` (switchover, drain, kill, …) on `target`."""

    at: datetime
    principal: str
    action: str
    target: str
    detail: Mapping[str, Any] = field(default_factory=dict)
    server: str = ""
