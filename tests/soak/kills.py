"""Decides which failures a killed dependency excuses: those that overlap its outage and name it (promise 8). Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from dataclasses import dataclass, field

from jobserver.drills.checker import Operation

_CAUSE = re.compile(
    "database is unavailable|checkpoint store|HDFS|NameNode|Call From .* failed on|SafeMode", re.IGNORECASE
)


@dataclass(slots=True)
class Kills:
    """`periods` holds the monotonic start and end of each outage. The end is infinite while it lasts."""

    periods: list[tuple[float, float]] = field(default_factory=list)

    def excuse(self, error: str | None, begun: float, ended: float) -> bool:
        overlaps = any(begun <= end and start <= ended for start, end in self.periods)
        return overlaps and bool(_CAUSE.search(error or ""))

    def others(self, history: Iterable[Operation]) -> list[Operation]:
        """The operations without the excused failures."""
        return [one for one in history if not self.excuse(one.error, one.begun, one.ended)]
