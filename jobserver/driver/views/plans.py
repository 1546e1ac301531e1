"""The analyzed definition of a materialized view, and the decisions about how to refresh it. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from checkpoint.manifest import NamedObject
from checkpoint.records import DataSegment, Definition, Position
from checkpoint.view_details import ViewDetails
from jobserver.driver.objects.held import LiveVersion, PendingSegment

Inputs = Mapping[str, LiveVersion]
"""The version of each source that a refresh reads, by the source's lower-case name."""


@dataclass(frozen=True, slots=True)
class Analysis:
    """What Spark found in a definition. Each reason completes the sentence "The query ...".

    * `schema`: the view's columns as JSON. `state`: those of its stored aggregation state, or None if it needs none.
    * `obstacles`: for each source, why an append to it needs a recomputation, or None if it does not.
    * `other_input`: what can change the result besides the sources. `tables`: the unqualified names of all tables.
    * `follows`: the digests of the ordinary views and SQL functions that it uses.
    """

    schema: str
    obstacles: Mapping[str, str | None]
    state: str | None = None
    other_input: str | None = None
    tables: Sequence[str] = ()
    follows: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Increment:
    """The rows of `source` that follow its first `seen` rows, including a DataFrame of rows that a replica has `in_memory`."""

    source: str
    seen: int
    in_memory: Any = None


@dataclass(frozen=True, slots=True)
class Computed:
    """A DataFrame of all rows of a view, of which `count` are in memory and take `size` bytes.

    If those follow the stored rows, they are `added`.
    """

    frame: Any
    count: int
    size: int
    added: Any = None


class ViewPlan(Protocol):
    """Computes the rows of one view. One thread uses it at a time. Spark's and the store's errors propagate."""

    @property
    def analysis(self) -> Analysis: ...

    def accepts(self, inputs: Inputs) -> bool:
        """Whether the inputs still have the columns that were analyzed."""

    def write(self, pending: PendingSegment, inputs: Inputs, *, with_state: bool) -> None:
        """Writes all rows. Without `with_state`, runs the definition exactly as it was written."""

    def write_increment(
        self, pending: PendingSegment, inputs: Inputs, increment: Increment, view: NamedObject
    ) -> None:
        """Writes the rows to append to `view`. If the view has a state, writes all its rows and their state instead."""

    def compute(self, inputs: Inputs, increment: Increment | None, view: LiveVersion) -> Computed:
        """Applies `increment` to the stored `view` in memory, or else runs the definition. Fails if the rows are too large."""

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

    def enter(self, group: str, pool: str | None) -> None:
        """Puts the calling thread's Spark jobs into a job group and a scheduler pool."""

    def cancel(self, group: str) -> None:
        """Cancels the running Spark jobs of a group."""


def mode_of(analysis: Analysis, *, scheduled: bool) -> tuple[str, str]:
    """How a view is kept current (`incremental`, `full` or `snapshot`), and the reason in whole sentences."""
    if scheduled:
        return "snapshot", "The view has a SCHEDULE clause, so only a refresh changes it."
    if analysis.other_input is not None:
        return "snapshot", f"The query {analysis.other_input}, so only a refresh changes the view."
    by_obstacle: dict[str | None, list[str]] = {}
    for source, obstacle in sorted(analysis.obstacles.items()):
        by_obstacle.setdefault(obstacle, []).append(source)
    incremental = by_obstacle.pop(None, [])
    sentences = [f"Appends to {' or '.join(incremental)} are processed incrementally."] if incremental else []
    sentences += [
        f"An append to {' or '.join(sources)} recomputes the view, because the query {obstacle}."
        for obstacle, sources in by_obstacle.items()
    ]
    return "incremental" if incremental else "full", " ".join(sentences) or "The query reads no data."


def increment_of(before: Definition, now: Mapping[str, Position], analysis: Analysis) -> Increment | None:
    """The rows that bring a view from its stored positions to `now`, or None if it must be recomputed."""
    changed = [name for name, position in now.items() if before.positions.get(name) != position]
    if (
        len(changed) != 1
        or before.positions.keys() != now.keys()
        or ViewDetails.of(before).state != analysis.state
    ):
        return None
    (name,) = changed
    old, new = before.positions[name], now[name]
    if analysis.obstacles[name.lower()] is not None or old.lineage != new.lineage:
        return None
    if old.rows is None or new.rows is None or old.rows > new.rows:
        return None
    return Increment(name.lower(), old.rows)


def first_unseen(segments: Sequence[DataSegment], seen: int) -> tuple[int, int]:
    """The index of the segment with the first row after `seen` rows, and the number of rows before it in that segment.

    That number is 0 unless compaction has merged rows that a view has seen with rows that it has not.
    """
    for index, segment in enumerate(segments):
        if seen < segment.rows:
            return index, seen
        seen -= segment.rows
    raise ValueError("the source has no new rows")
