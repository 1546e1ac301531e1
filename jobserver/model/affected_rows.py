"""The numbers of rows that a SQL statement has written. Pure.

The driver puts them at the start of the stored result, so they last as long as it does. Servers show them beside the result.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from dataclasses import dataclass

from jobserver.model.jobs.operations import JDBC
from jobserver.model.records.jobs import JobRecord

_FIELDS = ("inserted", "updated", "deleted", "total")
_BITS = 64
_STORED = re.compile(r'\{"affectedRows":(\{[^{}]*\}),')


@dataclass(frozen=True, slots=True)
class AffectedRows:
    """`total` is the update count, which leaves out the rows that an overwrite has replaced. Only those can be unknown."""

    inserted: int = 0
    updated: int = 0
    deleted: int | None = 0
    total: int = 0

    @classmethod
    def written(cls, inserted: int, replaced: int | None = 0) -> AffectedRows:
        """The counts of an append or an overwrite."""
        return cls(inserted, 0, replaced, inserted)

    @classmethod
    def changed(
        cls, replaced: int, written: int, counts: Mapping[str, int] | None, *, overwrites: bool
    ) -> AffectedRows | None:
        """The counts of a change that replaces files with `replaced` rows by files with `written` rows.

        `counts` divides the latter into `kept`, `updated` and `inserted`. If it does not add up, as after a repeated
        evaluation, the result is None. An overwrite need not count if it keeps no rows.
        """
        if not replaced:
            return cls.written(written)
        if counts is None:
            return None
        kept, updated, inserted = (counts.get(kind, 0) for kind in ("kept", "updated", "inserted"))
        if overwrites and not kept:
            return cls.written(written, replaced)
        if (deleted := replaced - kept - updated) < 0 or kept + updated + inserted != written:
            return None
        return cls(inserted, updated, deleted, inserted if overwrites else inserted + updated + deleted)

    def packed(self) -> int:
        """One number, because the records of a manifest have room for no more. It is never 0, which older drivers store."""
        values = (getattr(self, name) for name in _FIELDS)
        return sum((each + 1) << (_BITS * at) for at, each in enumerate(values) if each is not None)

    @classmethod
    def unpacked(cls, number: int) -> AffectedRows | None:
        """The inverse of `packed`. Returns None for 0."""
        inserted, updated, deleted, total = ((number >> (_BITS * at)) % 2**_BITS - 1 for at in range(4))
        return cls(inserted, updated, None if deleted < 0 else deleted, total) if number else None


def with_counts(result: str, rows: AffectedRows | None) -> str:
    """Adds the counts to the JSON result of a statement, unless that has columns."""
    if rows is None or not result.startswith('{"schema":[],'):
        return result
    known = ",".join(f'"{name}":{count}' for name in _FIELDS if (count := getattr(rows, name)) is not None)
    return f'{{"affectedRows":{{{known}}},{result[1:]}'


def counts_and_result(job: JobRecord) -> tuple[dict[str, int] | None, str | None]:
    """Splits what `with_counts` has joined. The result of a user's code is never changed."""
    is_statement = job.spec.sql is not None or (job.spec.main_class == JDBC and not job.spec.binaries)
    if is_statement and job.result and (found := _STORED.match(job.result)):
        return json.loads(found[1]), "{" + job.result[found.end() :]
    return None, job.result
