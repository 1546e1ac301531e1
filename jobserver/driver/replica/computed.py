"""Computes the rows of stale materialized views in a replica's memory. Writes nothing, and does not depend on Spark.

The rows depend only on the records of one manifest. Each stored version of a view keeps its latest result, which is freed with
that version. A result has no record and never reaches the registry, so a replica that is activated refreshes the view as usual.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any
from weakref import WeakKeyDictionary, WeakValueDictionary

from checkpoint.base import Base
from checkpoint.manifest import NamedObject
from checkpoint.records import Definition, Position
from checkpoint.replicated import followed_by, is_at, is_stale, live_sources, replicated_frames
from jobserver.driver.objects import columns
from jobserver.driver.objects.derived import view_id
from jobserver.driver.objects.held import LiveVersion
from jobserver.driver.threads.jobthreads import RunningAttempt, add_alias, being_killed
from jobserver.driver.views.plans import Inputs, ViewEngine, ViewPlan, increment_of
from jobserver.driver.views.threads import holding, run
from jobserver.model import AttemptRef

Records = Mapping[str, NamedObject]
Catalog = Mapping[str, Any]
"""The result of `SavedCatalog.for_spark`."""
MAX_KEPT_BYTES = 128 * 2**20
"""The heap for the results of all views. Beyond it, the oldest ones are dropped, and computed again when a query needs them."""


@dataclass(frozen=True, slots=True)
class _Rows:
    """The current rows of a DataFrame. If they extend its stored rows, `added` is the DataFrame of those in memory."""

    held: LiveVersion
    position: Position
    size: int = 0
    added: Any = None


@dataclass(frozen=True, slots=True)
class _Result:
    """The rows of a view as of `manifest`, in which its sources have these positions."""

    manifest: str
    positions: Mapping[str, Position]
    rows: _Rows


@dataclass(slots=True)
class _Definition:
    """Only the holder of `lock` uses `plan`, which was analyzed with the definitions in `follows`."""

    lock: threading.Lock = field(default_factory=threading.Lock)
    plan: ViewPlan | None = None
    follows: Mapping[str, str] | None = None


class ComputedViews:
    """Thread-safe. `base` is the state of a confirmed manifest, and `pinned` has the versions of its `replicated_frames`."""

    def __init__(self, engine: ViewEngine) -> None:
        self._engine = engine
        self._lock = threading.Lock()
        self._turns: WeakValueDictionary[frozenset[str], threading.Lock] = WeakValueDictionary()
        self._definitions: dict[tuple[str, str | None], _Definition] = {}
        self._results: WeakKeyDictionary[LiveVersion, _Result] = WeakKeyDictionary()

    def turn(self, objects: Records, words: Collection[str]) -> AbstractContextManager[None]:
        """Queries of the same stale views take turns to pin a manifest, so that one computation serves all that are waiting."""
        frames = replicated_frames(objects, words).values()
        if not (stale := frozenset(record.name for record in frames if is_stale(objects, record.name))):
            return nullcontext()
        with self._lock:
            return holding(self._turns.setdefault(stale, threading.Lock()), being_killed)

    def current(self, base: Base, pinned: Inputs, word: str, oldest: str, catalog: Catalog) -> LiveVersion:
        """A version as of the manifest `oldest` or later. Raises ViewFailed, CheckpointError or InterruptedError."""
        result = self._results.get(pinned[word])
        return (
            result.rows if result and result.manifest >= oldest else self._rows(base, pinned, word, catalog)
        ).held

    def _rows(self, base: Base, pinned: Inputs, word: str, catalog: Catalog) -> _Rows:
        objects, stored = base.objects, pinned[word]
        record = objects[stored.name]
        unchanged = _Rows(stored, Position(record.lineage_id, record.rows))
        if not is_stale(objects, record.name):
            return unchanged
        sources, now = {}, {}
        for name, seen in live_sources(record).items():
            rows = sources[name.lower()] = self._rows(base, pinned, name.lower(), catalog)
            now[name] = seen if rows.held.record and is_at(objects[name], seen) else rows.position
        if now == live_sources(record):  # the views among its sources have gained no rows
            return unchanged
        result = self._results.get(stored)
        if result is None or result.positions != now:
            work = partial(
                self._compute, self._definition(objects, record), record, pinned, sources, now, catalog
            )
            rows = run(self._engine, record.name, work).result()
            self._keep(stored, result := _Result(base.name or "", now, rows))
        return result.rows

    def _keep(self, stored: LiveVersion, result: _Result) -> None:
        with self._lock:
            self._results.pop(stored, None)
            total = result.rows.size
            for other, older in reversed(list(self._results.items())):
                if (total := total + older.rows.size) > MAX_KEPT_BYTES:
                    del self._results[other]
            self._results[stored] = result

    def _definition(self, objects: Records, record: NamedObject) -> _Definition:
        with self._lock:
            self._definitions = {
                (name, identity): each
                for (name, identity), each in self._definitions.items()
                if name in objects and view_id(objects[name].definition) == identity
            }
            return self._definitions.setdefault((record.name, view_id(record.definition)), _Definition())

    def _compute(
        self,
        known: _Definition,
        record: NamedObject,
        pinned: Inputs,
        sources: Mapping[str, _Rows],
        now: Mapping[str, Position],
        catalog: Catalog,
        group: str,
        is_cancelled: Callable[[], bool],
    ) -> _Rows:
        assert record.definition is not None
        stored, inputs = pinned[record.name.lower()], {word: rows.held for word, rows in sources.items()}
        with holding(known.lock, is_cancelled):
            if (
                known.plan is None
                or known.follows != followed_by(record)
                or not _fits(known.plan, record, inputs)
            ):
                plan = self._analyze(record.definition, inputs, catalog, group)
                if not _fits(plan, record, inputs):
                    plan.close()
                    raise ValueError("its query no longer has the same sources and columns")
                known.plan, known.follows = plan, followed_by(record)
            if increment := increment_of(record.definition, now, known.plan.analysis):
                inputs[increment.source] = pinned[increment.source]
                increment = replace(increment, in_memory=sources[increment.source].added)
            result = known.plan.compute(inputs, increment, stored)
        held = LiveVersion(
            stored.name, stored.kind, stored.version, result.frame, stored.options, strategy="none", schema=stored.schema
        )  # fmt: skip
        if result.added is None or record.rows is None:
            return _Rows(held, Position(f"computed {held.serial}"), result.size)
        return _Rows(held, Position(record.lineage_id, record.rows + result.count), result.size, result.added)

    def _analyze(self, definition: Definition, inputs: Inputs, catalog: Catalog, group: str) -> ViewPlan:
        """Spark finds only the DataFrames of the attempt that has the thread's job group, so the analysis gets its own."""
        attempt = RunningAttempt(AttemptRef(group, 1), group, "")
        attempt.query.confine(inputs, definitions=catalog)
        add_alias(attempt, group)
        try:
            return self._engine.analyze(definition)
        finally:
            attempt.left = True


def _fits(plan: ViewPlan, view: NamedObject, inputs: Inputs) -> bool:
    """Whether a plan reads only `inputs`, and has the view's stored columns. A REFRESH can change both since the analysis."""
    found = plan.analysis
    return (
        found.other_input is None
        and found.obstacles.keys() == inputs.keys()
        and plan.accepts(inputs)
        and columns.difference(view.schema or "", found.schema) is None
    )
