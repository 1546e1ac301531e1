"""Analyzes and computes materialized views with Spark (`ViewPlan.java`).

An aggregating view stores its state with its rows. If it has a row for each group, the state is in extra columns of the same
files, which the view's schema omits, so a refresh is one write. Otherwise, such as with HAVING, the state is in a subfolder that
Spark does not list.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any

from pyspark.sql import DataFrame

from checkpoint.manifest import NamedObject
from checkpoint.records import Definition, checksums_of
from checkpoint.replicated import MAX_COMPUTED_ROWS
from checkpoint.view_details import ViewDetails
from jobserver.driver.jvm import java_classes
from jobserver.driver.objects import build_settings, frames
from jobserver.driver.objects.held import LiveSegment, LiveVersion, PendingSegment
from jobserver.driver.objects.journal import ContextFolder
from jobserver.driver.spark import session_upkeep
from jobserver.driver.spark.root import Spark, cancel_group
from jobserver.driver.spark.sessions import plan_of
from jobserver.driver.spark.stored_rows import LOSSLESS_TIMES, concatenate, read_rows, write_rows
from jobserver.driver.views.plans import Analysis, Computed, Increment, Inputs, first_unseen
from jobserver.pyspark_compat import handles

SINGLE_TASK_BYTES = 8 * 2**20
"""An update that reads at most this many bytes of new rows and state runs as one task, without a shuffle."""
STATE_FOLDER = "_state"
_STATE = "STATE"
"""The input name of the stored state (`ViewState.STORED`)."""
_TASK_BYTES = 128 * 2**20
_ONE_TASK = {
    "spark.sql.adaptive.enabled": "false",
    "spark.sql.codegen.aggregate.map.twolevel.enabled": "false",
    "parquet.enable.dictionary": "false",
}
"""Features that cost a small update without joins more time than they save. All are on by default."""
_COLLECTING = {
    "spark.jobserver.maxCollectSize": "64m",
    "spark.sql.execution.topKSortFallbackThreshold": str(MAX_COMPUTED_ROWS),
}
"""Limits the heap that a replica uses for the rows of one view. A final top-k sort would collect them without that limit."""


@dataclass(frozen=True, slots=True)
class SparkViewEngine:
    """Implements `plans.ViewEngine`. `folder` is None if the context has no checkpoint, and so no views."""

    spark: Spark
    folder: ContextFolder | None
    restore_catalog: Callable[[], None] = lambda: None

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
            plan = SparkViewPlan(self, session, java, Analysis(**fields), row_per_group)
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
        lossless = {key: values[0] for key, values in LOSSLESS_TIMES.items()}  # saves a copy per write
        return build_settings.session_with(self.spark, {**definition.settings, **lossless})

    def _analyzed(self, session: Any, definition: Definition, assumed: dict[str, str] | None) -> Any:
        schema = ViewDetails.of(definition).current_schema
        return java_classes.new(
            self.spark.context, "ViewPlan", session, definition.query, schema, json.dumps(assumed)
        )

    def enter(self, group: str, pool: str | None) -> None:
        context = self.spark.java.scala_context
        context.setJobGroup(group, "refresh of a materialized view", True)
        context.setLocalProperty("spark.scheduler.pool", pool)

    def cancel(self, group: str) -> None:
        cancel_group(self.spark, group)


@dataclass(frozen=True, slots=True)
class SparkViewPlan:
    """Implements `plans.ViewPlan`. `session` has the view's settings, and `java` is its `ViewPlan` in the JVM."""

    engine: SparkViewEngine
    session: Any
    java: Any
    analysis: Analysis
    row_per_group: bool
    _schemas: dict[str, str | None] = field(default_factory=dict)

    def accepts(self, inputs: Inputs) -> bool:
        if any(self._schemas.setdefault(word, held.schema) != held.schema for word, held in inputs.items()):
            return False  # the JVM ignores metadata, such as the length of a CHAR column
        return all(self.java.accepts(word, plan_of(held.value)) for word, held in inputs.items())

    def write(self, pending: PendingSegment, inputs: Inputs, *, with_state: bool) -> None:
        rows = {word: held.value for word, held in inputs.items()}
        if not with_state:
            self._write(pending.url, self._bound(rows).all())
            return
        sizes = [held.record.size if held.record and held.segments else None for held in inputs.values()]
        is_small = len(sizes) == 1 and sizes[0] is not None and sizes[0] <= SINGLE_TASK_BYTES
        self._write_update(pending, inputs, self._bound(rows).update(None, is_small), is_small)

    def write_increment(
        self, pending: PendingSegment, inputs: Inputs, increment: Increment, view: NamedObject
    ) -> None:
        rows, is_small = self._increment(inputs, increment, view)
        self._write_update(pending, inputs, self._bound(rows).update(increment.source, is_small), is_small)

    def compute(self, inputs: Inputs, increment: Increment | None, view: LiveVersion) -> Computed:
        assert view.record is not None
        spark, is_small = self.engine.spark, False
        if increment is None:
            plan = self._bound({word: held.value for word, held in inputs.items()}).all()
        else:
            rows, is_small = self._increment(inputs, increment, view.record)
            plan = self._bound(rows).refreshed(increment.source, is_small)
        with self._setting(_COLLECTING | (_ONE_TASK if is_small and len(inputs) == 1 else {})):
            query = spark.java.rows_of(self.session, plan).limit(MAX_COMPUTED_ROWS + 1).queryExecution()
            local = self.java.collect(query, plan_of(view.value).schema())
        if (count := local.data().size()) > MAX_COMPUTED_ROWS:
            raise ValueError(f"it has more than {MAX_COMPUTED_ROWS} rows to keep in memory")
        frame = DataFrame(spark.java.rows_of(handles.java_session(spark.root), local), spark.root)
        size = self.java.heapSize(local)
        if increment is None or self.analysis.state is not None:
            return Computed(frame, count, size)
        return Computed(view.value.union(frame), count, size, frame)

    def close(self) -> None:
        if self.analysis.other_input is not None:
            session_upkeep.release(self.engine.spark, self.session)

    def _increment(
        self, inputs: Inputs, increment: Increment, view: NamedObject
    ) -> tuple[dict[str, DataFrame], bool]:
        """The inputs of an incremental update, and whether they are small enough for one task."""
        rows = {word: held.value for word, held in inputs.items()}
        source, new, size = inputs[increment.source], increment.in_memory, 0
        if new is None or (source.record and source.record.rows != increment.seen):
            stored, size = self._new_rows(source, increment.seen)
            new = stored if new is None else stored.union(new)
        rows[increment.source] = new
        if self.analysis.state is not None:
            prefix = "" if self.row_per_group else f"{STATE_FOLDER}/"
            files = [
                replace(entry, name=entry.name.removeprefix(prefix))
                for entry in view.files
                if entry.name.startswith(prefix)
            ]
            url = self._folder.url(f"{view.paths[0]}/{prefix}".rstrip("/"))
            rows[_STATE], size = self._state(url, checksums_of(files)), size + view.size
        return rows, size <= SINGLE_TASK_BYTES

    def _write_update(self, pending: PendingSegment, inputs: Inputs, update: Any, is_small: bool) -> None:
        is_final = self.analysis.state is None or self.row_per_group
        url = pending.url if is_final else f"{pending.url}/{STATE_FOLDER}"
        with self._setting(_ONE_TASK if is_small and len(inputs) == 1 else {}):
            self._write(url, update)
        if is_final:
            return
        rows = {word: held.value for word, held in inputs.items()} | {_STATE: self._state(url)}
        self._write(pending.url, self._bound(rows).fromState(), mode="append")

    @contextmanager
    def _setting(self, settings: Mapping[str, str]) -> Iterator[None]:
        conf = self.session.conf()
        usual = {key: conf.get(key, None) for key in settings}
        try:
            for key, value in settings.items():
                conf.set(key, value)
            yield
        finally:
            for key, old in usual.items():
                conf.unset(key) if old is None else conf.set(key, old)

    def _new_rows(self, source: LiveVersion, seen: int) -> tuple[DataFrame, int]:
        """The rows of `source` after the first `seen`, and the size of their segments in bytes."""
        assert source.record is not None
        first, skipped = first_unseen(source.record.segments, seen)
        segments, schema = source.segments[first:], plan_of(source.value).schema()

        def read(parts: Sequence[LiveSegment], task_bytes: int) -> DataFrame:
            location = f"{parts[0].url}+{len(parts)}+new"
            return concatenate(
                self.engine.spark.root, schema, location, [each.frame for each in parts], task_bytes
            )

        size = sum(each.size for each in segments)
        if not skipped:
            return read(segments, _TASK_BYTES), size
        # A single task reads the segment in its stored order, so the IDs count its rows from 0.
        rows = read(segments[:1], 2**60).where(f"monotonically_increasing_id() >= {skipped}")
        return rows.union(read(segments[1:], _TASK_BYTES)) if segments[1:] else rows, size

    def _state(self, url: str, checksums: str = "") -> DataFrame:
        return read_rows(self.engine.spark.root, self.java.stateSchema(), url, checksums)

    def _bound(self, rows: Mapping[str, DataFrame]) -> Any:
        for word, frame in rows.items():
            self.java.bind(word, plan_of(frame))
        return self.java

    def _write(self, url: str, plan: Any, mode: str = "overwrite") -> None:
        spark = self.engine.spark
        try:
            write_rows(
                DataFrame(spark.java.rows_of(self.session, plan), spark.root),
                url,
                only_attempt=True,
                mode=mode,
            )
        except Exception:
            self._folder.check()  # if the store is unavailable, raise its error instead of Spark's
            raise

    @property
    def _folder(self) -> ContextFolder:
        assert self.engine.folder is not None, "no folder is reserved without a checkpoint"
        return self.engine.folder
