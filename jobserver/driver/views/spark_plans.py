"""Analyzes and computes materialized views with Spark (`ViewPlan.java`).

An aggregating view stores its state with its rows. If it has a row for each group, the state is in extra columns of the same
files, which the view's schema omits, so a refresh is one write. Otherwise, such as with HAVING, the state is in a subfolder that
Spark does not list.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial, reduce
from typing import Any, cast

from pyspark.sql import DataFrame
from pyspark.sql.types import StructType

from checkpoint.data import index_reader
from checkpoint.index import ReadIndex
from checkpoint.manifest import NamedObject
from checkpoint.records import DataSegment, Definition, checksums_of
from checkpoint.replicated import MAX_COMPUTED_ROWS
from checkpoint.view_details import ViewDetails
from jobserver.driver.accelerator.accelerator import Accelerator
from jobserver.driver.jvm import java_classes
from jobserver.driver.spark import session_upkeep
from jobserver.driver.spark.root import Spark, cancel_group
from jobserver.driver.spark.sessions import plan_of
from jobserver.driver.spark.stored_rows import FILE_SETTINGS, concatenate, read_rows, write_rows
from jobserver.driver.storage import build_settings, frames
from jobserver.driver.storage.journal import ContextFolder
from jobserver.driver.storage.live_version import LiveSegment, LiveVersion, PendingSegment
from jobserver.driver.storage.readers import Readers
from jobserver.driver.storage.retention import is_kept
from jobserver.driver.threads.jobthreads import RunningAttempt
from jobserver.driver.views.changes import first_unseen
from jobserver.driver.views.large_rows import LargeRows
from jobserver.driver.views.plans import (
    Analysis,
    Change,
    Computed,
    ComputedVersion,
    Increment,
    Inputs,
    Update,
    sources_of,
)
from jobserver.model import AttemptRef
from jobserver.pyspark_compat import handles

SMALL_BYTES = 8 * 2**20
"""New rows in files of up to this size are processed by one task, without a shuffle. Such a state is kept in memory."""
MAX_INLINE_VALUES = 2000
"""`MaxInlineValues` in `Translator.scala`."""
STATE_FOLDER = "_state"
_TASK_BYTES = 128 * 2**20


@dataclass(slots=True)
class SparkViewEngine:
    """Implements `plans.ViewEngine`. `folder` is None if the context has no checkpoint, and so no views."""

    spark: Spark
    folder: ContextFolder | None
    accelerator: Accelerator
    restore_catalog: Callable[[], None] = lambda: None
    large: LargeRows = field(init=False)

    def __post_init__(self) -> None:
        self.large = LargeRows(self.spark, self.accelerator)

    def environment(self, session: Any) -> tuple[dict[str, str], list[str]]:
        catalogs = session.sessionState().catalogManager()
        settings = build_settings.for_definition(self.spark, session)
        return settings, [catalogs.currentCatalog().name(), *catalogs.currentNamespace()]

    def is_temporary(self, session: Any, name: str) -> bool:
        found = session.sessionState().catalog().getRawTempView(name)
        return bool(
            found.isDefined() and not found.get().tableMeta().properties().contains("jobserver.named")
        )

    def analyze(self, definition: Definition) -> SparkViewPlan:
        session, plan = self._session(definition), None
        try:
            # A replaced ordinary view may read this view, so the analysis must not wait for the refresh of a source.
            java = self._analyzed(session, definition, {} if ViewDetails.of(definition).follows else None)
            frames.check_schema(self.spark, java.schema(), session)
            fields = json.loads(java.description())
            row_per_group = fields.pop("row_per_group")
            analysis = Analysis(**fields)
            plan = SparkViewPlan(
                self,
                session,
                java,
                analysis,
                frozenset({ViewDetails.of(definition).id, *sources_of(definition, analysis)}),
                row_per_group,
                java_classes.named(self.spark.context, "LocalRows"),
            )
            return plan
        finally:
            if plan is None or plan.analysis.other_input is None:  # no later step needs a catalog
                session_upkeep.release(self.spark, session)

    def columns(self, definition: Definition, assumed: dict[str, str]) -> str:
        """The JSON schema of a query, if some tables had the `assumed` schemas. Restores and refreshes no DataFrame."""
        session = self._session(definition)
        try:
            return str(self._analyzed(session, definition, assumed).schema().json())
        finally:
            session_upkeep.release(self.spark, session)

    def _session(self, definition: Definition) -> Any:
        self.restore_catalog()
        settings = {**definition.settings, **FILE_SETTINGS}  # saves a copy of the session per write
        return build_settings.session_with(self.spark, settings)

    def _analyzed(self, session: Any, definition: Definition, assumed: dict[str, str] | None) -> Any:
        details = ViewDetails.of(definition)
        return java_classes.new(
            self.spark.context, "ViewPlan", session, definition.query, details.current_schema, json.dumps(assumed),
            details.history,
        )  # fmt: skip

    def write(self, pending: PendingSegment, rows: Computed) -> None:
        local = java_classes.named(self.spark.context, "LocalRows")
        for subfolder, plan in rows.files.items():
            self.write_frame(pending, self.frame(local.inOneTask(plan)), subfolder)

    def write_empty(self, pending: PendingSegment) -> None:
        schema = StructType.fromJson(json.loads(pending.schema))
        self.write_frame(pending, self.spark.root.createDataFrame([], schema).limit(0))

    def write_frame(self, pending: PendingSegment, frame: DataFrame, subfolder: str = "") -> None:
        assert self.folder is not None, "no folder is reserved without a checkpoint"
        try:
            write_rows(frame, f"{pending.url}/{subfolder}".rstrip("/"), only_attempt=True, mode="append")
        except Exception:
            self.folder.check()  # if the store is unavailable, raise its error instead of Spark's
            raise

    def erase(self, origins: set[str], release: Callable[[], None], readers: Readers) -> bool:
        return self.large.erase(origins, release, readers)

    def frame(self, plan: Any, session: Any = None) -> DataFrame:
        root = self.spark.root
        return DataFrame(self.spark.java.rows_of(session or handles.java_session(root), plan), root)

    def enter(self, group: str, pool: str | None) -> None:
        context = self.spark.java.scala_context
        context.setJobGroup(group, "refresh of a materialized view", True)
        context.setLocalProperty("spark.scheduler.pool", pool)

    def cancel(self, group: str) -> None:
        cancel_group(self.spark, group)
        self.accelerator.cancel(RunningAttempt(AttemptRef(group, 1), group, ""))


@dataclass(slots=True)
class SparkViewPlan:
    """Implements `plans.ViewPlan`. `session` has the view's settings, `java` is its `ViewPlan`, and `local` is `LocalRows`."""

    engine: SparkViewEngine
    session: Any
    java: Any
    analysis: Analysis
    origins: frozenset[str]
    """The view's ID and the lower-case names of its sources."""
    row_per_group: bool
    local: Any
    _has_large_state: bool = False
    _schemas: dict[str, str | None] = field(default_factory=dict)

    def accepts(self, inputs: Inputs) -> bool:
        inputs = {lower_name: inputs[lower_name] for lower_name in self.analysis.obstacles}
        if any(
            self._schemas.setdefault(lower_name, live.schema) != live.schema
            for lower_name, live in inputs.items()
        ):
            return False  # the JVM ignores metadata, such as the length of a CHAR column
        return all(self.java.accepts(lower_name, plan_of(live.value)) for lower_name, live in inputs.items())

    def write(self, pending: PendingSegment, update: Update) -> None:
        rows = self.local.inOneTask(self._updated(update))
        if update.with_state and not self.row_per_group:
            self.engine.write_frame(pending, self.engine.frame(rows, self.session), STATE_FOLDER)
            rows = self._read_state(f"{pending.url}/{STATE_FOLDER}")
        if update.with_state:
            rows = self._bound(update.inputs).result(rows, self.row_per_group)
        self.engine.write_frame(pending, self.engine.frame(rows, self.session))

    def compute(self, update: Update, view: LiveVersion, stamp: str) -> Computed:
        rows, stored, state = self._updated(update), plan_of(view.value), None
        files: dict[str, Any] = {}
        is_large = _is_large(update.view)
        if update.only_adds_rows:
            rows = self._beside_files(self._hold(rows)) if is_large else self._hold(rows)
        elif not update.with_state:
            rows = self._hold(rows, is_large=is_large)
        elif self.row_per_group:
            rows = self._hold(self._bound(update.inputs).result(rows, True), is_large=is_large)
            state = self.local.trailing(rows, stored)
        else:
            state = files[STATE_FOLDER] = self._hold(rows, is_large=is_large or self._has_large_state)
            self._has_large_state = not self.local.isInMemory(state)
            rows = self._hold(self._bound(update.inputs).result(state, False), is_large=is_large)
        files[""] = rows
        size = self.local.heapSize(rows) * 2 + (self.local.heapSize(state) if state else 0)
        if state and not (self.engine.large.uses_files or self.local.isInMemory(state)):
            files = {}  # such a state refers to all earlier ones, until `write` and `load_state` replace it
        rows, added = self.local.leading(rows, stored), None
        if update.only_adds_rows:
            rows, added = self.local.union(stored, rows), self.engine.frame(rows)
        frame = self.engine.frame(self.local.marked(rows, f"{view.name}/{stamp}"))
        return Computed(frame, size, added, state, files)

    def load_state(self, view: NamedObject) -> Computed:
        if view.definition is None or ViewDetails.of(view.definition).state is None:
            return Computed()
        state = self._hold(self._stored_state(view), is_large=_is_large(view))
        return Computed(size=self.local.heapSize(state), state=state)

    def write_expired(
        self,
        pending: PendingSegment,
        inputs: Inputs,
        source: str,
        segments: Sequence[LiveSegment],
        keep_from: tuple[str, float],
    ) -> None:
        expired = self._read(inputs[source], segments).where(f"NOT {is_kept(*keep_from)}")
        rows = self._bound(inputs, {source: expired}).expired(source)
        self.engine.write_frame(pending, self.engine.frame(rows, self.session))

    def index_reader(self, path: str) -> ReadIndex:
        assert self.engine.folder is not None, "there are no views without a checkpoint"
        return index_reader(self.engine.folder.files, self.engine.folder.path(path))

    def close(self) -> None:
        if self.analysis.other_input is not None:
            session_upkeep.release(self.engine.spark, self.session)

    def _updated(self, update: Update) -> Any:
        """The plan of the new state if the update has one, and otherwise that of all rows or of the added ones."""
        inputs, change, previous = update.inputs, update.change, update.previous
        if change is None:
            return self._bound(inputs).groups() if update.with_state else self._bound(inputs).all()
        if not update.with_state:
            added = self._of_new_rows(self.java.added, inputs, cast(Increment, change), "added")
            return self.local.union(previous.files[""], added) if previous else added
        old = (previous or self.load_state(cast(NamedObject, update.view))).state
        fit: Callable[[Any], Any] = (lambda rows: rows) if self.local.isInMemory(old) else self._beside_files
        if isinstance(change, Increment) and not self.analysis.unmergeable:
            return self.java.merged(old, fit(self._added_groups(inputs, change)))
        keys = self._changed_keys(inputs, change)
        new = self._hold(self.java.affected(self._bound(inputs).groups(), keys, True))
        return self.local.union(self.java.affected(old, keys, False), fit(new))

    def _added_groups(self, inputs: Inputs, change: Increment) -> Any:
        """The state of the new rows, and the corrections of its distinct counts."""
        groups = added = self._of_new_rows(self.java.added, inputs, change, "added")
        for number in range(self.analysis.distinct_counts):
            repeats = self._of_new_rows(partial(self.java.repeats, number, added), inputs, change)
            groups = self.local.union(groups, repeats)
        return groups

    def _changed_keys(self, inputs: Inputs, change: Change) -> Any:
        if isinstance(change, Increment):
            return self._of_new_rows(self.java.keys, inputs, change, "keys")
        changed = {
            lower_name: self._files(inputs[lower_name], files) for lower_name, files in change.files.items()
        }
        found = (
            self._bound(inputs, changed).keys(lower_name, plan_of(rows))
            for lower_name, rows in changed.items()
        )
        return reduce(self.local.union, map(self._hold, found))

    def _of_new_rows(
        self, step: Callable[[str, Any], Any], inputs: Inputs, change: Increment, key: str | None = None
    ) -> Any:
        """The accelerator has a copy of the new rows, so it needs neither the checkpoint store nor an executor.

        `key` names a step whose plan is always the same.
        """
        source = inputs[change.source]
        if source.record is not None:
            new = self._bound(inputs).after(plan_of(source.value), change.seen)
            plan = self.java.optimized(step(change.source, new), key)
            if (rows := self.engine.accelerator.collect_after(plan)) is not None:
                return self.local.of(plan.schema(), rows)
        self._bound(inputs)
        return self._hold(step(change.source, plan_of(self._new_rows(source, change.seen))))

    def _hold(self, plan: Any, *, is_large: bool = False) -> Any:
        """Computes the rows of a plan, in memory if they fit."""
        rows = None if is_large else self.java.collect(plan, MAX_COMPUTED_ROWS)
        return rows or self.engine.large.hold(
            self.engine.frame(self.local.inOneTask(plan), self.session), self.origins
        )

    def _beside_files(self, rows: Any) -> Any:
        """The same rows, in a form that the accelerator can combine with others."""
        return self._hold(rows, is_large=True) if self.local.values(rows) > MAX_INLINE_VALUES else rows

    def _new_rows(self, source: LiveVersion, seen: int) -> DataFrame:
        """The rows of `source` after the first `seen`."""
        if isinstance(source, ComputedVersion) and source.extends:
            return self._new_rows(source.extends, seen).union(source.added)
        assert source.record is not None
        if source.record.rows == seen:
            return cast(DataFrame, source.value.limit(0))
        first, skipped = first_unseen(source.record.segments, seen)
        segments = source.segments[first:]
        if skipped:  # a single task reads the segment in its stored order, so the IDs count its rows from 0
            rows = self._read(source, segments[:1], 2**60).where(
                f"monotonically_increasing_id() >= {skipped}"
            )
            rows = rows.union(self._read(source, segments[1:])) if segments[1:] else rows
        else:
            rows = self._read(source, segments)
        return rows.coalesce(1) if sum(each.size for each in segments) <= SMALL_BYTES else rows

    def _read(
        self, source: LiveVersion, parts: Sequence[LiveSegment], task_bytes: int = _TASK_BYTES
    ) -> DataFrame:
        schema, location = plan_of(source.value).schema(), f"{parts[0].url}+{len(parts)}+new"
        return concatenate(
            self.engine.spark.root, schema, location, [each.frame for each in parts], task_bytes
        )

    def _files(self, source: LiveVersion, files: Sequence[DataSegment]) -> DataFrame:
        """Fails if a cleanup has deleted one of them. With a revision, only the listed files of a folder are read."""
        root, schema = self.engine.spark.root, plan_of(source.value).schema()
        parts = (
            read_rows(root, schema, self._url(each.path_in(source.name)), each.checksums, each.listing)
            for each in files
        )
        rows = reduce(lambda one, other: one.union(other), parts)
        return rows.coalesce(1) if sum(each.size for each in files) <= SMALL_BYTES else rows

    def _stored_state(self, view: NamedObject | None) -> Any:
        assert view is not None
        prefix = "" if self.row_per_group else f"{STATE_FOLDER}/"
        files = [
            replace(each, name=each.name.removeprefix(prefix))
            for each in view.files
            if each.name.startswith(prefix)
        ]
        return self._read_state(self._url(f"{view.paths[0]}/{prefix}".rstrip("/")), checksums_of(files))

    def _read_state(self, url: str, checksums: str = "") -> Any:
        """Has its own location, because the accelerator would take the view's folder for the view's columns."""
        root, schema = self.engine.spark.root, self.java.stateSchema()
        return plan_of(
            concatenate(root, schema, f"{url}+state", [read_rows(root, schema, url, checksums)], _TASK_BYTES)
        )

    def _bound(self, inputs: Inputs, instead: Mapping[str, DataFrame] = {}) -> Any:
        for lower_name, live in inputs.items():
            self.java.bind(lower_name, plan_of(instead.get(lower_name, live.value)))
        return self.java

    def _url(self, path: str) -> str:
        assert self.engine.folder is not None, "there are no views without a checkpoint"
        return self.engine.folder.url(path)


def _is_large(view: NamedObject | None) -> bool:
    """Whether an attempt to compute the view in memory would probably be wasted."""
    return view is not None and (view.size > SMALL_BYTES or (view.rows or 0) > MAX_COMPUTED_ROWS)
