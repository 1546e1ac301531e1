"""What a write commits together with its rows: the version of its application, and new columns. Pure."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from checkpoint.contents import Changes
from checkpoint.records import DataSegment, NamedObject, TableDetails
from jobserver.driver.storage import columns
from jobserver.driver.storage.live_version import WrittenSegment
from jobserver.model.derived import StatementRefused

MAX_APPLICATIONS = 1000
"""How many values of `txnAppId` a table stores. Each of its commits repeats them. Forgetting one could store rows twice."""

Evolve = Callable[[NamedObject, Sequence[DataSegment], WrittenSegment, Changes], None]
"""`Tables.evolve` for one write."""


class AlreadyWritten(Exception):
    """The table has this or a later version of the write's application. Nothing was changed."""


@dataclass(frozen=True, slots=True)
class WriteOptions:
    """`application` and `version` are `txnAppId` and `txnVersion`. `schema` is the JSON schema of rows that have new columns."""

    application: str | None = None
    version: int = 0
    schema: str | None = None
    evolve: Evolve | None = None

    def versioned(self, record: NamedObject) -> NamedObject:
        """The record with the write's version. Raises AlreadyWritten or StatementRefused."""
        if self.application is None:
            return record
        details = record.table or TableDetails("default", "{}")
        stored = dict(details.transactions)
        if (last := stored.pop(self.application, -1)) >= self.version:
            raise AlreadyWritten(
                f"A write to {record.name} was skipped, because the txnAppId {self.application!r} has already "
                f"written txnVersion {last}."
            )
        if len(stored) >= MAX_APPLICATIONS:
            raise StatementRefused(
                f"{record.name} already has the versions of {MAX_APPLICATIONS} values of txnAppId, which is the limit. "
                "Reuse one of them with a greater txnVersion, or copy the rows to a new table."
            )
        kept = (*stored.items(), (self.application, self.version))
        return replace(record, table=replace(details, transactions=kept))

    def evolution_of(self, record: NamedObject) -> Evolve | None:
        """None unless the table still lacks some of the columns."""
        return (
            None if not self.schema or columns.is_part_of(self.schema, record.schema or "") else self.evolve
        )


NO_OPTIONS = WriteOptions()
