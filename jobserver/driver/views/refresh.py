"""Computes and commits one version of a materialized view. Does not depend on Spark.

A refresh reads one version of each source, writes one segment, and commits it with the positions of those versions in one
manifest. A crash before that commit leaves only files that no manifest references.

If a faster method fails, the definition runs as it was written. Overflows therefore have Spark's own result or error.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection
from dataclasses import dataclass, replace
from functools import partial

from checkpoint.errors import CheckpointError
from checkpoint.manifest import NamedObject
from checkpoint.records import Definition
from checkpoint.replicated import followed_by
from checkpoint.view_details import ViewDetails
from jobserver.driver.objects import columns
from jobserver.driver.objects.held import PendingSegment
from jobserver.driver.objects.named_objects import Registry
from jobserver.driver.views.plans import Inputs, ViewEngine, ViewPlan, increment_of, mode_of

log = logging.getLogger(__name__)

MAX_ANALYSES = 4
"""How often a refresh analyzes its definition if the columns of a source change again after each analysis."""


@dataclass(slots=True)
class Refresh:
    """One refresh of the view `name`. `plan` may come from an earlier refresh, and is replaced if it no longer fits.

    `is_cancelled` tells whether the caller has stopped waiting. All methods raise Spark's errors and those of the commit.
    `before_read` gets the sources, and raises if waiting for them would never end.
    """

    registry: Registry
    engine: ViewEngine
    name: str
    definition: Definition
    plan: ViewPlan
    is_cancelled: Callable[[], bool]
    before_read: Callable[[Collection[str]], None]

    def create(self) -> None:
        """Computes and commits the first version of a definition."""
        derived = self.registry.derived
        rollbacks = derived.rollbacks
        inputs, after = self._read_sources()
        derived.check_sources(self.name, after)
        self._recompute(inputs, after, partial(derived.create, rollbacks=rollbacks))

    def recompute(self) -> None:
        """Computes all rows again. The columns may change. Does nothing if the view is replaced or dropped meanwhile."""
        self._recompute(*self._read_sources(), self._renew)

    def catch_up(self, view: NamedObject) -> None:
        """Applies the sources' changes to the committed `view`. Raises ValueError if its columns or sources would change."""
        inputs, after = self._read_sources()
        is_redefined = self.plan.analysis.follows != followed_by(view)
        if after.positions == self.definition.positions and not is_redefined:
            return
        if is_redefined and (other := self.plan.analysis.other_input):
            raise ValueError(
                f"its query now {other}. To make the view a snapshot, run REFRESH MATERIALIZED VIEW {self.name}"
            )
        if ViewDetails.of(after).mode == "snapshot" or (
            after.positions.keys() != self.definition.positions.keys() and not is_redefined
        ):
            raise ValueError(
                f"the names in its query no longer refer to the named DataFrames {', '.join(self.definition.positions)}. "
                f"To accept that, run REFRESH MATERIALIZED VIEW {self.name}"
            )
        analysis = self.plan.analysis
        # A reader has already resolved its query against the stored columns.
        if difference := columns.difference(view.schema or "", analysis.schema):
            raise ValueError(
                f"the columns of its query have changed: {difference}. To accept the new columns, run "
                f"REFRESH MATERIALIZED VIEW {self.name}"
            )
        increment = increment_of(self.definition, after.positions, analysis)
        if increment is None or is_redefined:
            self._recompute(inputs, after, self._renew)
            return
        with self.registry.derived.segment(self.name, analysis.schema) as pending:
            if self._succeeds(lambda: self.plan.write_increment(pending, inputs, increment, view)):
                self._renew(pending, _noted(after, "incremental"), extends=analysis.state is None)
                return
        self._recompute(inputs, after, self._renew)

    def close(self) -> None:
        self.plan.close()

    def _recompute(
        self, inputs: Inputs, after: Definition, commit: Callable[[PendingSegment, Definition], None]
    ) -> None:
        derived, schema, after = self.registry.derived, self.plan.analysis.schema, _noted(after, "full")
        if ViewDetails.of(after).state is not None:
            with derived.segment(self.name, schema) as pending:
                if self._succeeds(lambda: self.plan.write(pending, inputs, with_state=True)):
                    commit(pending, after)
                    return
        with derived.segment(self.name, schema) as pending:
            self.plan.write(pending, inputs, with_state=False)
            commit(pending, replace(ViewDetails.of(after), state=None).stored_in(after))

    def _renew(self, pending: PendingSegment, after: Definition, *, extends: bool = False) -> None:
        self.registry.derived.renew(pending, self.definition, after, extends=extends)

    def _succeeds(self, write: Callable[[], None]) -> bool:
        try:
            write()
        except Exception as error:
            # Spark's errors have no common class. The message is not logged, because it may quote hidden rows.
            if isinstance(error, CheckpointError) or self.is_cancelled():
                raise
            log.info("recomputing materialized view %r after a %s", self.name, type(error).__name__)
            return False
        return True

    def _read_sources(self) -> tuple[Inputs, Definition]:
        """The current versions of the sources, and the definition of a view that reflects them."""
        for _ in range(MAX_ANALYSES):
            self.before_read(self.plan.analysis.obstacles)
            found = {word: self.registry.find_frame(word) for word in self.plan.analysis.obstacles}
            inputs = {word: held for word, held in found.items() if held is not None}
            if len(inputs) == len(found) and self.plan.accepts(inputs):
                return inputs, self._reflecting(inputs)
            self.plan.close()
            self.plan = self.engine.analyze(self.definition)
        raise RuntimeError(f"the columns of the sources of {self.name} keep changing; try again")

    def _reflecting(self, inputs: Inputs) -> Definition:
        analysis, details = self.plan.analysis, ViewDetails.of(self.definition)
        if details.follows is None and analysis.follows:
            analysis = replace(
                analysis, other_input=f"uses the {min(analysis.follows)}, which can be replaced"
            )
        mode, reason = mode_of(analysis, scheduled=details.schedule is not None)
        if details.follows is not None:
            details = replace(details, follows={} if mode == "snapshot" else analysis.follows)
        state = analysis.state if mode == "incremental" else None
        return replace(
            replace(details, mode=mode, reason=reason, state=state).stored_in(self.definition),
            positions={
                held.name: self.registry.derived.position(held, self.definition.positions.get(held.name))
                for held in inputs.values()
            },
        )


def _noted(definition: Definition, method: str) -> Definition:
    return replace(ViewDetails.of(definition), last_refresh=method).stored_in(definition)
