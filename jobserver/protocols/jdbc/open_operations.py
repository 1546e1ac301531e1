"""Keeps the entries of open operations in this server's memory, so that they continue while the database is unavailable.

An operation that began during the outage exists only here. An earlier one is kept only if its client cannot move to another
server, because that server would find an outdated fetch position in the database, and repeat rows.
"""

from __future__ import annotations

from collections import OrderedDict
from dataclasses import dataclass

from jobserver.model.sessions import Entry
from jobserver.service.jobs import Submission

MAX_OPERATIONS = 1024
"""The least recently used operation is dropped first."""


@dataclass(slots=True)
class OpenOperation:
    """`is_local` means that the database's entry is missing or outdated. `request` can run the statement again."""

    entry: Entry
    request: Submission
    is_local: bool
    is_cancelled: bool = False


class OpenOperations:
    def __init__(self) -> None:
        self._kept: OrderedDict[tuple[str, str], OpenOperation] = OrderedDict()

    def add(self, operation: OpenOperation) -> None:
        self._kept[operation.entry.session_id, operation.entry.key] = operation
        if len(self._kept) > MAX_OPERATIONS:
            self._kept.popitem(last=False)

    def get(self, session_id: str, key: str) -> OpenOperation | None:
        if (operation := self._kept.get((session_id, key))) is not None:
            self._kept.move_to_end((session_id, key))
        return operation

    def forget(self, entry: Entry) -> None:
        self._kept.pop((entry.session_id, entry.key), None)
