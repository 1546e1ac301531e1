"""A replica's lag and its share of the context's recent queries. Pure: `now` is a monotonic clock reading in seconds."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass
from typing import Any

WINDOW = 60
"""A query is recent for this many seconds."""
MAX_UNABLE = 15.0
"""A replica is reported after it has been unable to run queries for this many seconds."""
MAX_LAG = 60.0
"""A replica is reported if its lag exceeds this many seconds."""
MAX_COMMITS = 600
"""How many unread commits are remembered for one replica. The oldest ones are kept, because they determine the lag."""


@dataclass(frozen=True, slots=True)
class ReplicaStatus:
    """`queries` of the context's `total` recent queries were answered by the replica. `lag` is in seconds."""

    lag: float
    queries: int
    total: int

    @property
    def share(self) -> float:
        return self.queries / self.total if self.total else 0.0

    def shown(self) -> dict[str, Any]:
        return {"lag": round(self.lag, 1), "queries": self.queries, "share": round(self.share, 3)}


class RecentCount:
    """Counts the events of the last `WINDOW` whole seconds. Not thread-safe."""

    def __init__(self) -> None:
        self._seconds: dict[int, int] = {}

    def add(self, now: float) -> None:
        if (second := int(now)) not in self._seconds:
            self._seconds = {**self._recent(now), second: 0}
        self._seconds[second] += 1

    def count(self, now: float) -> int:
        return sum(self._recent(now).values())

    def _recent(self, now: float) -> dict[int, int]:
        return {second: count for second, count in self._seconds.items() if second > now - WINDOW}


class Lag:
    """The time since an observer first saw the oldest commit that a replica has not read. Later manifests have greater names."""

    def __init__(self) -> None:
        self.seconds = 0.0
        self._unread: deque[tuple[str, float]] = deque()

    def observe(self, committed: str | None, read: str | None, now: float) -> None:
        """Takes the newest manifests that the active driver and the replica have reported."""
        unread = self._unread
        if committed and len(unread) < MAX_COMMITS and (not unread or committed > unread[-1][0]):
            unread.append((committed, now))
        while unread and unread[0][0] <= (read or ""):
            unread.popleft()
        self.seconds = now - unread[0][1] if unread else 0.0
