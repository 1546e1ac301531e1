"""Decides which of a manifest's DataFrames a replica may read. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from checkpoint.manifest import Kind, NamedObject
from checkpoint.records import VIEW, Position


def is_replicated(record: NamedObject | None) -> bool:
    """Whether the record has all rows of a DataFrame, and no query can see a newer version before that is committed."""
    if record is None:
        return False
    return (record.kind, record.strategy, record.durability) == (Kind.DATAFRAME, "materialize", "sync")


def replicated_frames(objects: Mapping[str, NamedObject], words: Collection[str]) -> dict[str, NamedObject]:
    """The DataFrames that these lower-case words name, by word. Empty if a replica cannot read one of them."""
    found: dict[str, NamedObject] = {}
    for name in [name for name in objects if name.lower() in words]:
        if objects[name].kind == Kind.DATAFRAME:
            if name.lower() in found or not _is_current(objects, name):
                return {}
            found[name.lower()] = objects[name]
    return found


def live_sources(record: NamedObject | None) -> Mapping[str, Position]:
    """The sources whose writes the readers of a materialized view must see. Empty for a snapshot and any other object."""
    definition = None if record is None else record.definition
    if definition is None or definition.kind != VIEW or definition.details["mode"] == "snapshot":
        return {}
    return definition.positions


def is_at(record: NamedObject, position: Position) -> bool:
    """Whether a view's position stands for all rows of this materialized source."""
    return record.lineage_id == position.lineage and (not record.segments or record.rows == position.rows)


def _is_current(objects: Mapping[str, NamedObject], name: str) -> bool:
    return is_replicated(objects.get(name)) and all(
        _is_current(objects, source) and is_at(objects[source], position)
        for source, position in live_sources(objects[name]).items()
    )
