"""Keeps the named objects API from replacing or dropping a table that SQL has created. Does not depend on Spark.

A job may name an object like a table, and often builds it from that table. Only a file table can exist beside such an object.
"""

from __future__ import annotations

from dataclasses import dataclass

from checkpoint.contents import Keep
from checkpoint.records import NamedObject
from jobserver.driver.storage.hooks import RegistryHooks
from jobserver.driver.storage.seals import Seals
from jobserver.driver.storage.versions import Versions
from jobserver.driver.tables.commits import Commits, WriteRefused
from jobserver.driver.tables.derived import DerivedFrames
from jobserver.driver.threads.jobthreads import current
from jobserver.model.constraints import constraints_in

_VERB = "used as the name of another object"


@dataclass(frozen=True, slots=True)
class NameConflicts:
    """Thread-safe."""

    versions: Versions
    commits: Commits
    derived: DerivedFrames
    seals: Seals
    hooks: RegistryHooks

    def vacated(self, name: str) -> str:
        """Returns `name`, after turning a table of that name into a file table. Raises the errors of `Appends.commit`."""
        if self._convert(lower_name := name.lower(), _VERB):
            _warn(
                f"The table {lower_name} is now a Parquet file table, because this job gave its name to a named object. "
                "To replace the rows of a table, use INSERT OVERWRITE."
            )
        return name

    def convert(self, name: str, cause: str) -> None:
        """Turns a table into a file table for a statement that needs its folders. Raises as `vacated` does."""
        if self._convert(name, "turned into a file table"):
            _warn(
                f"{name} is now a Parquet file table, which has no DELETE, UPDATE, MERGE or history, because {cause}."
            )

    def may_remove(self, name: str) -> bool:
        """False for a table. The calling job then gets a warning."""
        if record := self._table(name):
            _warn(f"{name} is a table, so it was not removed. Use DROP TABLE.")
        return record is None

    def _convert(self, name: str, verb: str) -> bool:
        """Returns False if there is no such table."""
        if self._table(name) is None:
            return False
        with self.commits.lock(name):
            if (record := self._table(name)) is None:
                return False
            if record.batches or record.definition or record.retention:
                raise WriteRefused(
                    f"{name} cannot be {verb}, because it is a table with a stream or a retention period"
                )
            if record.table and constraints_in(record.table.description).checks:
                raise WriteRefused(
                    f"{name} cannot be {verb}, because it is a table with CHECK constraints; drop them first"
                )
            with self.derived.removing(name, verb):
                pass  # refuses before the copy, during which no lock may hold up the refreshes of views
            self.hooks.copy_to_file_table(self.commits.loaded(record), record)
            with self.derived.removing(name, verb):
                self.seals.seal_removal(name, True, Keep.TABLES)
        return True

    def _table(self, name: str) -> NamedObject | None:
        record = self.versions.stored.get(name)
        return record if record is not None and record.is_table else None


def _warn(text: str) -> None:
    if attempt := current():
        attempt.warn(text)
