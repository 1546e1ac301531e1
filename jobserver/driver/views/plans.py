"""The analyzed definition of a materialized view, and the decisions about how to refresh it. Pure."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, Protocol

from checkpoint.index import ReadIndex
from checkpoint.manifest import NamedObject
from checkpoint.records import VIEW, DataSegment, Definition
from checkpoint.replicated import live_sources
from checkpoint.view_details import ViewDetails
from jobserver.driver.storage.live_version import LiveSegment, LiveVersion, PendingSegment
from jobserver.driver.storage.readers import Readers
from jobserver.driver.storage.versions import COMPUTED

Inputs = Mapping[str, LiveVersion]
"""The version of each source that a refresh reads, by the source's lower-case name."""


@dataclass(frozen=True, slots=True)
class Analysis:
    """What Spark found in a definition. Each reason completes the sentence "The query ...".

    * `schema`: the view's columns as JSON. `state`: those of its stored aggregation state, or None if it needs none.
    * `obstacles`: for each source, why its rows cannot be processed independently of each other, or None if they can.
    * `keys`: the number of grouping keys. `regroups`: whether they can select the groups to recompute.
    * `unmergeable`: an aggregate function that needs all rows of a group. `history`: the columns of the view's history.
    * `distinct_counts`: the number of counts for which the values of new rows must be looked up in the source.
    * `other_input`: what can change the result besides the sources. `tables`: the unqualified names of all tables.
    * `follows`: the digests of the ordinary views and SQL functions that it uses.
    """

    schema: str
    obstacles: Mapping[str, str | None]
    state: str | None = None
    other_input: str | None = None
    tables: Sequence[str] = ()
    follows: Mapping[str, str] = field(default_factory=dict)
    keys: int | None = None
    regroups: bool = False
    unmergeable: str | None = None
    history: str | None = None
    distinct_counts: int = 0

    def obstacle(self, source: str) -> str | None:
        """Why an append to `source` recomputes the whole view, or None if it does not."""
        if self.unmergeable and not self.regroups:
            return (
                self.obstacles[source]
                or f"uses {self.unmergeable} without a key that selects the affected groups"
            )
        return self.obstacles[source]


@dataclass(frozen=True, slots=True)
class Increment:
    """The rows of `source` that follow its first `seen` rows."""

    source: str
    seen: int


@dataclass(frozen=True, slots=True)
class Rewrite:
    """The files that each changed source has lost or gained."""

    files: Mapping[str, Sequence[DataSegment]]


Change = Increment | Rewrite


@dataclass(frozen=True, slots=True)
class Update:
    """Applies `change` to the `previous` result, or else to the stored `view`. Without a change, computes all rows."""

    inputs: Inputs
    change: Change | None = None
    view: NamedObject | None = None
    previous: Computed | None = None
    with_state: bool = False

    @property
    def only_adds_rows(self) -> bool:
        """Whether the stored rows stay."""
        is_replaced = self.previous is not None and self.previous.added is None
        return self.change is not None and not (self.with_state or is_replaced)


@dataclass(frozen=True, slots=True)
class Computed:
    """A DataFrame of all rows of a view. If only the rows that follow the stored ones were computed, they are `added`.

    `files` has the rows to store, by subfolder. If it is empty, `ViewPlan.write` must store them. `size` is the heap in bytes.
    """

    frame: Any = None
    size: int = 0
    added: Any = None
    state: Any = None
    files: Mapping[str, Any] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class ComputedVersion(LiveVersion):
    """A view's rows in memory, which have no record. They may consist of the version `extends` and the DataFrame `added`."""

    definition: Definition | None = None
    extends: LiveVersion | None = None
    added: Any = None

    @classmethod
    def of(cls, stored: LiveVersion, record: NamedObject, rows: Computed) -> ComputedVersion:
        version = cls(
            stored.name, stored.kind, "", rows.frame, stored.options, strategy="none", schema=stored.schema
        )
        version.version, version.definition = f"{COMPUTED}{version.serial}", record.definition
        if rows.added is not None:  # a reference to `stored` itself would keep this result forever
            version.extends, version.added = replace(stored, record=record), rows.added
        return version


class TooLarge(Exception):
    """The rows of a view fit neither into memory nor onto the local disks."""


class ViewPlan(Protocol):
    """Computes the rows of one view. One thread uses it at a time. Spark's and the store's errors propagate."""

    @property
    def analysis(self) -> Analysis: ...

    def accepts(self, inputs: Inputs) -> bool:
        """Whether the inputs still have the columns that were analyzed."""

    def write(self, pending: PendingSegment, update: Update) -> None:
        """Writes the rows to append if the update only adds rows, and otherwise all rows and their state."""

    def compute(self, update: Update, view: LiveVersion, stamp: str) -> Computed:
        """Like `write`, without the store. `versions_read` finds `stamp` in queries of the result. Raises TooLarge."""

    def load_state(self, view: NamedObject) -> Computed:
        """Only the stored state, if the view has one. Raises TooLarge."""

    def write_expired(
        self,
        pending: PendingSegment,
        inputs: Inputs,
        source: str,
        segments: Sequence[LiveSegment],
        keep_from: tuple[str, float],
    ) -> None:
        """Writes what the history must keep of the rows that `SegmentStorage.rewrite` omits from these segments of `source`."""

    def index_reader(self, path: str) -> ReadIndex:
        """Reads the index of a source's segment in this folder."""

    def close(self) -> None:
        """Frees the connections that a refresh has opened. Only a plan without `other_input` may be used again."""


class ViewEngine(Protocol):
    """The part of materialized views that uses Spark."""

    def environment(self, session: Any) -> tuple[dict[str, str], list[str]]:
        """The settings of a caller's session that a definition keeps, and its current catalog and schema."""

    def is_temporary(self, session: Any, name: str) -> bool:
        """Whether a temporary view hides the table `name` in a caller's session."""

    def analyze(self, definition: Definition) -> ViewPlan:
        """Raises Spark's errors, or ValueError if the result cannot be stored."""

    def write(self, pending: PendingSegment, rows: Computed) -> None:
        """Writes `rows.files`."""

    def write_empty(self, pending: PendingSegment) -> None:
        """Writes a segment without rows."""

    def enter(self, group: str, pool: str | None) -> None:
        """Puts the calling thread's Spark jobs into a job group and a scheduler pool."""

    def cancel(self, group: str) -> None:
        """Cancels the running Spark jobs of a group."""

    def erase(self, origins: set[str], release: Callable[[], None], readers: Readers) -> bool:
        """Deletes the temporary files of the views with these IDs or sources, as `LargeRows.erase` does."""


def mode_of(analysis: Analysis, inputs: Inputs, *, scheduled: bool) -> tuple[str, str]:
    """How a view is kept current (`incremental`, `groups`, `full` or `snapshot`), and the reason in whole sentences."""
    if scheduled:
        return "snapshot", "The view has a SCHEDULE clause, so only a refresh changes it."
    if analysis.other_input is not None:
        return "snapshot", f"The query {analysis.other_input}, so only a refresh changes the view."
    by_obstacle: dict[str | None, list[str]] = {}
    for source in sorted(analysis.obstacles):
        replaced = (
            None if _only_grows(inputs[source]) else f"reads {source}, whose rows each refresh replaces"
        )
        by_obstacle.setdefault(analysis.obstacle(source) or replaced, []).append(source)
    mode, sentences = "full", []
    if followed := " or ".join(by_obstacle.pop(None, [])):
        mode, how = "incremental", "are processed incrementally"
        if analysis.unmergeable:
            mode, how = (
                "groups",
                f"recompute the affected groups, because the query uses {analysis.unmergeable}",
            )
        sentences.append(f"Appends to {followed} {how}.")
    sentences += [
        f"An append to {' or '.join(sources)} recomputes the view, because the query {obstacle}."
        for obstacle, sources in by_obstacle.items()
    ]
    return mode, " ".join(sentences) or "The query reads no data."


def _only_grows(source: LiveVersion) -> bool:
    stored = source.record.definition if source.record else None
    view = source.definition if isinstance(source, ComputedVersion) else stored
    if view is None or view.kind != VIEW:
        return True
    return (details := ViewDetails.of(view)).mode == "incremental" and details.state is None


def sources_of(view: Definition, analysis: Analysis) -> list[str]:
    """The lower-case names of the DataFrames that a view reads. Its history comes first."""
    return [*filter(None, [ViewDetails.of(view).history]), *analysis.obstacles]


def history_schema(view: Definition, analysis: Analysis, sources: Mapping[str, NamedObject | None]) -> str:
    """The columns of a view's history. Raises ValueError if the view cannot have one."""
    details = ViewDetails.of(view)
    views = [
        lower_name
        for lower_name in analysis.obstacles
        if live_sources(sources[lower_name]) or lower_name == details.history
    ]
    if details.schedule is not None:
        why = "it has a SCHEDULE clause"
    elif views:
        why = f"it would shrink with {views[0]}. Define it on tables or ordinary views"
    elif analysis.history is None:
        why = f"its query {analysis.other_input or next(iter(analysis.obstacles.values()), 'reads no table')}"
    else:
        return analysis.history
    raise ValueError(f"The view cannot have its own retention, because {why}.")
