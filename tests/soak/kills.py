"""Decides which failures a killed dependency excuses: those that overlap its outage and name it (promise 8). Pure."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field

from jobserver.drills.checker import Operation

DATABASE, STORE = "kill-database", "kill-store"
_CAUSES = {
    DATABASE: re.compile("database (is unavailable|connection is clos|(read|write) timed out)"),
    STORE: re.compile("checkpoint store|HDFS|NameNode|Call From .* failed on|SafeMode"),
}
_DAMAGE = re.compile("checksum|damaged|FileNotFound", re.IGNORECASE)


@dataclass(slots=True)
class Kills:
    """`periods` holds the kind of each outage, and its monotonic start and end. The end is infinite while it lasts."""

    periods: list[tuple[str, float, float]] = field(default_factory=list)

    def excuse(self, error: str | None, begun: float, ended: float, *, is_query: bool = False) -> bool:
        """A query must not need the database (promise 23). It needs the store for files that are not loaded."""
        return not _DAMAGE.search(error or "") and any(
            begun <= end and start <= ended and _CAUSES[kind].search(error or "")
            for kind, start, end in self.periods
            if kind == STORE or not is_query
        )

    def others(self, history: Iterable[Operation], queries: Collection[str] | None = None) -> list[Operation]:
        """The operations without the excused failures. `queries` has the kinds that are SQL queries, which by default all are."""
        return [
            one
            for one in history
            if not self.excuse(
                one.error, one.begun, one.ended, is_query=queries is None or one.kind in queries
            )
        ]
