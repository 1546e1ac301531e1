"""A test write that leaves nothing behind. It shows whether a database that refused writes takes them again. Statements only."""

from __future__ import annotations

from typing import Final

from sqlalchemy import String, Table, bindparam, delete, insert

from jobserver.store.engine.change import Change, Step, changed_one
from jobserver.store.engine.statement import Statement
from jobserver.store.tables import contexts, jobs

SIZE: Final = 1 << 20
"""Bytes of the test write. A small one would tell nothing: a full InnoDB still has single pages here and there."""
_NOBODY: Final = ""
"""The id of the rows. No context or job can have it."""


def probe() -> Change[bool]:
    """Inserts and deletes a job and its context in one transaction, so nobody sees them.

    It must be a job: each table keeps the room that it once had, so another one may take rows while jobs are refused.
    """
    steps = (_insertion(contexts), _insertion(jobs, spec="x" * SIZE), _deletion(jobs), _deletion(contexts))
    return Change(steps, changed_one)


def _insertion(table: Table, **given: str) -> Step:
    needed = [column for column in table.c if not column.nullable]
    row = {column.name: _NOBODY if isinstance(column.type, String) else 0 for column in needed}
    statement = Statement(insert(table).inline().values({name: bindparam(name) for name in row}))
    return Step(statement, {**row, **given})


def _deletion(table: Table) -> Step:
    return Step(Statement(delete(table).where(table.c.id == bindparam("probe"))), {"probe": _NOBODY})
