"""Lets a hot standby answer read-only queries on the DataFrames of a confirmed manifest. Does not depend on Spark.

The standby's state only ever advances to manifests that the owner or the checkpoint store has confirmed. A query may therefore
use a newer state than the one that was confirmed for it. Queries that have started continue if the standby is activated.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass
from functools import lru_cache, partial

from checkpoint.base import Base
from checkpoint.errors import CheckpointError
from checkpoint.follow import confirm, resume
from checkpoint.keys import Secret
from checkpoint.replicated import replicated_frames
from jobserver.driver.catalog.saved import KEY as CATALOG
from jobserver.driver.catalog.state_store import saved_names
from jobserver.driver.objects.held import LiveVersion
from jobserver.driver.objects.journal import ContextFolder
from jobserver.driver.orders import JobFailed
from jobserver.driver.replica.computed import ComputedViews
from jobserver.driver.standby.following import Standby
from jobserver.driver.threads.jobthreads import RunningAttempt
from jobserver.model import ErrorInfo
from jobserver.model.cells import SAVED
from jobserver.model.derived import ViewFailed
from jobserver.model.replicas import BEHIND
from sparkjobserver.api import ObjectDamaged


@dataclass(slots=True, eq=False)
class Replica:
    """Thread-safe. `keys` returns the cluster's current keys. `uses_spark` is true once Spark has executed a query."""

    standby: Standby
    folder: ContextFolder
    keys: Callable[[], Secret]
    views: ComputedViews
    uses_spark: bool = False

    def confirm_in_store(self, words: Collection[str]) -> str | None:
        """Returns the newest manifest, which has every acknowledged write. Raises CheckpointError.

        Returns None if the query cannot be answered from that manifest.
        """
        base = self.standby.advance(
            lambda known: confirm(self.folder.files, self.folder.context_id, known, self.keys())
        )
        return base.name if replicated_frames(base.objects, words) else None

    def pin(self, attempt: RunningAttempt, manifest: str, words: Collection[str]) -> dict[str, LiveVersion]:
        """Gives the attempt its DataFrames, as of `manifest` or later. Raises JobFailed."""
        try:
            base = self.standby.advance(partial(self._at_least, manifest))
            with self.views.turn(base.objects, words):
                base, pinned = self._pin_stored(attempt, words)
                found = {
                    word: self.views.current(base, pinned, word, manifest) for word in pinned if word in words
                }
        except CheckpointError as error:
            raise JobFailed(ErrorInfo("it could not read the checkpoint store", BEHIND)) from error
        except (ViewFailed, ObjectDamaged) as error:  # the job's log must not show hidden rows or sources
            raise JobFailed(ErrorInfo("it could not compute a view or restore a DataFrame")) from error
        attempt.query.confine(found, manifest)
        return found

    def _pin_stored(
        self, attempt: RunningAttempt, words: Collection[str]
    ) -> tuple[Base, dict[str, LiveVersion]]:
        base, found = self.standby.pin(words, attempt.ref)
        attempt.leaving.append(partial(self._ended, attempt, found))
        catalog = base.progress.get(SAVED + CATALOG)
        tables = _default_tables(self, catalog.inline) if catalog and catalog.inline else frozenset()
        if not found:
            raise JobFailed(
                ErrorInfo("it does not have the current version of the query's DataFrames", BEHIND)
            )
        if not tables.isdisjoint(found):  # on the owner, `default.NAME` would be that table
            raise JobFailed(ErrorInfo("a table of the catalog has the name of a DataFrame"))
        return base, found

    def _ended(self, attempt: RunningAttempt, pinned: dict[str, LiveVersion]) -> None:
        self.standby.unpin(pinned.values(), attempt.ref)
        if attempt.query.engine is not None and attempt.query.engine.spark:
            self.uses_spark = True

    def _at_least(self, manifest: str, known: Base) -> Base:
        if known.name is not None and known.name >= manifest:
            return known
        return resume(self.folder.files, self.folder.context_id, known, manifest, self.keys())


@lru_cache(maxsize=1)
def _default_tables(replica: Replica, entry: bytes) -> frozenset[str]:
    """The lower-case names of the tables and views in the schema `default` of a saved catalog."""
    names = (name.lower().partition(".") for _, name in saved_names(replica.folder, CATALOG, entry))
    return frozenset(table for schema, _, table in names if schema == "default")
