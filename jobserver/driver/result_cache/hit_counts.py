"""Counts how often queries got a reused answer. Thread-safe.

Spark does not see these. But a hot standby has to rehearse them (`standby/query_shapes.py`): it has no kept answers, and they
are the first that it will be asked.
"""

from __future__ import annotations

import threading
from collections import Counter, OrderedDict
from typing import Any

from jobserver.model import SqlQuery

QUICK = 10.0
"""Most seconds of the first run of a query that is worth a rehearsal. A first run takes several times as long as later ones."""
MOST = 256
"""Most queries whose plans are remembered, which takes memory of the JVM."""


class Repeats:
    """The plans of the queries that were asked last, and how often each was repeated."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._plans: OrderedDict[SqlQuery, Any] = OrderedDict()
        self._counts: Counter[SqlQuery] = Counter()

    def ran(self, query: SqlQuery, plan: Any) -> None:
        """Remember the analyzed plan of a query that Spark has run."""
        with self._lock:
            self._plans[query] = plan
            self._plans.move_to_end(query)
            if len(self._plans) > MOST:
                self._counts.pop(self._plans.popitem(last=False)[0], None)

    def reused(self, query: SqlQuery) -> None:
        """Count a reused answer."""
        with self._lock:
            if query in self._plans:
                self._plans.move_to_end(query)
                self._counts[query] += 1

    def take(self) -> list[tuple[Any, int]]:
        """Each plan whose answer was reused since the last call, and how often."""
        with self._lock:
            counts, self._counts = self._counts, Counter()
            return [(self._plans[query], count) for query, count in counts.items()]
