"""The replica workload: clients that append to a table, and clients that query it and its view, in a context with replicas.

The checks of a scorecard fail in these cases:

* `linearizable`: the history of this drill is not linearizable, or a row from an earlier drill is lost or duplicated.
* `replicas`: no replica has answered a query, so the drill has not tested replicas.
"""

from __future__ import annotations

import time
from collections.abc import Hashable, Sequence
from dataclasses import replace

from jobserver.drills.checker import Operation, judged
from jobserver.drills.context import ATTEMPTS, Context
from jobserver.drills.jobs import LOG_ATTEMPTS, log_row
from jobserver.drills.linearizability import Append, Read, violations
from jobserver.drills.workload import Task
from jobserver.model.drills import Check
from jobserver.model.errors import ContextInitFailed

SETTINGS = {"replicas": "1"}
"""The default settings of the workload's contexts."""
REPLICA_START = 120.0
"""Additional seconds to wait for a new replica. It starts at a low CPU priority, so the drill's clients delay it."""
BURST = 5.0
"""Appends come in bursts of this many seconds, so that replicas read the view both while it is stale and while it is current."""
APPEND, TABLE_QUERY, VIEW_QUERY = "append", "table query", "view query"
INSERT = "insert"
"""An append by a SQL job, which takes effect once. Concurrent ones share commits."""
_QUERIES = {
    TABLE_QUERY: "select id, 1 as n from drill_log where id > :after",
    VIEW_QUERY: "select id, n from drill_log_counts where id > :after",
}
_CLIENTS = (APPEND, *[INSERT] * 4, TABLE_QUERY, TABLE_QUERY, VIEW_QUERY, VIEW_QUERY)


class AppendLog:
    """The table `drill_log` of one context. Methods raise the errors of `Cluster`."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._appends: dict[Hashable, Append] = {}
        self._last_read: list[Read] = []

    def create(self) -> None:
        """Creates the table and its materialized view, and waits for a replica. Raises ContextInitFailed."""
        created = self._context.run("create_log")
        if created.status != "FINISHED":
            raise ContextInitFailed(f"the drill's table and view could not be created: {created.result}")
        traces = self._context.traces
        self._context.cluster.until(
            "a replica", lambda: any(one["standby"] for one in traces().values()), REPLICA_START
        )

    def tasks(self) -> list[Task]:
        """The clients of one drill. Queries skip the rows of earlier drills, so that their results stay small."""
        query = {"context": self._context.name, "maxAttempts": ATTEMPTS}
        args = {"after": log_row(next(self._context.numbers), 0)}

        def task(kind: str) -> Task:
            if kind == APPEND:
                return replace(
                    self._context.task(APPEND), expected=lambda number: {"number": number}, burst=BURST
                )
            if kind == INSERT:
                return Task(kind, query, _insert, lambda _: {}, burst=BURST)
            return Task(kind, query, lambda _: {"sql": _QUERIES[kind], "args": args}, lambda _: {})

        return [task(kind) for kind in _CLIENTS]

    def check(self, history: Sequence[Operation]) -> list[Check]:
        """Checks the history of one drill, and a final read of the whole table on the active driver."""
        requests = [one for one in history if one.kind in (APPEND, INSERT)]
        appends = {row: append for one in requests for row, append in _appends_of(one).items()}
        self._appends |= appends
        began, job = time.monotonic(), self._context.run("read_log")
        if job.status != "FINISHED":
            return [judged("linearizable", "", [f"the table cannot be read: {job.result}"])]
        final = Read(f"the final read {job.id}", began, time.monotonic(), job.result)
        queries = answered(history)
        reads = [_read_of(one) for one in queries if not one.result["truncated"]]
        reads.append(Read(final.name, began, final.ended, [row for row in final.rows if row in appends]))
        failed = violations(appends, reads) + violations(self._appends, [*self._last_read, final])
        self._last_read = [final]
        unknown = [
            f"the result of {one} is truncated; increase --interval"
            for one in queries
            if one.result["truncated"]
        ]
        good = f"{len(requests)} appends and {len(queries)} queries are linearizable"
        return [judged("linearizable", good, list(dict.fromkeys(failed)), unknown), replicas(history)]


def answered(history: Sequence[Operation]) -> list[Operation]:
    """The successful queries of the table and of its view."""
    return [one for one in history if one.kind in _QUERIES and one.acknowledged]


def replicas(history: Sequence[Operation]) -> Check:
    """Checks that replicas have answered at least one query."""
    queries = answered(history)
    kinds = [one.kind for one in queries if one.replica]
    good = f"replicas answered {len(kinds)} of {len(queries)} queries, including {kinds.count(VIEW_QUERY)} on the view"
    return judged("replicas", good, [] if kinds else [f"no replica answered any of {len(queries)} queries"])


def _insert(number: int) -> dict[str, str]:
    return {"sql": f"insert into drill_log values ({log_row(number, 1)})"}


def _appends_of(request: Operation) -> dict[Hashable, Append]:
    """Each attempt of a Python job appends its own row. Only the last attempt's row is acknowledged."""
    last = (
        1 if request.kind == INSERT else request.result["attempt"] if request.acknowledged else LOG_ATTEMPTS
    )
    return {
        log_row(request.number, attempt): Append(request.begun, request.ended)
        if request.acknowledged and attempt == last
        else Append(request.begun)
        for attempt in range(1, last + 1)
    }


def _read_of(query: Operation) -> Read:
    name = f"{query} on {f'replica {query.replica}' if query.replica else 'the owner'}"
    rows = [row for row, count in query.result["rows"] for _ in range(count)]
    return Read(name, query.begun, query.ended, rows)
