"""What an attempt has done with SQL queries and with streams. Only this module assigns these fields."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from jobserver.model.access.table_names import Tables, covers_object, qualified
from jobserver.model.contexts.accelerator import EngineUse
from jobserver.model.sql.definitions import VIEW


@dataclass(slots=True)
class QueryState:
    """Where an attempt's queries get their data and their results."""

    frames: dict[str, Any] | None = None
    """The DataFrame versions that all its queries read, by lower-case name. None if each query reads the newest version."""
    foreign_tables: dict[tuple[str, str, str], tuple[float, Any]] = field(default_factory=dict)
    """The versions of other contexts' tables that its statement has loaded, each with the time until which it is reused."""
    foreign_read: str = ""
    """The name of another context's table that it has loaded, if any."""
    granted: Tables | None = None
    """The tables of its `query` grant. None if it is not restricted, or runs on a replica."""
    on_replica: bool = False
    """It is a replica's query, and may read only `frames`."""
    manifest: str = ""
    """On a replica, `frames` are at least as new as this manifest."""
    definitions: Mapping[str, Any] = field(default_factory=dict)
    """On a replica, the schemas, views and functions that it may use (`SavedCatalog.for_spark`)."""
    replica_tables: Tables | None = None
    """On a replica, the tables and views that its text may name, in the form of a `query` grant."""
    keyed_versions: frozenset[int] = frozenset()
    """The serials of the versions in its key for the result cache."""
    has_read_others: bool = False
    """Spark has looked up a version that is not in `keyed_versions`, so its result must not be cached."""
    cached: bool = False
    """Its result came from the result cache."""
    shaped: bool = False
    """Its query ran with the plan of a repeated shape (`accelerator/shapes.py`), so Spark has no record of it."""
    planned_insert: bool = False
    """Its statement ran with the plan of an earlier INSERT (`queries/planned_inserts.py`)."""
    engine: EngineUse | None = None
    """Its use of the accelerator, which is stored in the job's record."""

    def record_grant(self, tables: Tables | None) -> None:
        self.granted = tables

    def record_foreign_read(self, table: str) -> None:
        self.foreign_read = table

    def forget_foreign_tables(self) -> None:
        self.foreign_tables = {}

    def pin(self, frames: Mapping[str, Any]) -> None:
        self.frames = dict(frames)

    def confine(
        self, frames: Mapping[str, Any], manifest: str = "", definitions: Mapping[str, Any] = {}
    ) -> None:
        self.frames, self.definitions, self.manifest, self.on_replica = (
            dict(frames),
            definitions,
            manifest,
            True,
        )

    def restrict(self, granted: Tables | None) -> None:
        """Sets `replica_tables` after `confine`. The grant of a view does not cover the tables that were pinned for it."""
        views = (key.removeprefix(VIEW) for key in self.definitions if key.startswith(VIEW))
        schemas = {name: name.rpartition(".")[0] or "default" for name in views}
        for name, live in (self.frames or {}).items():
            schemas[name] = live.record.table.schema if live.record and live.record.table else "default"
        self.replica_tables = tuple(
            sorted(qualified(*each) for each in schemas.items() if covers_object(granted, *each))
        )

    def record_cache_key(self, serials: frozenset[int]) -> None:
        """Call it before Spark analyzes the query."""
        self.keyed_versions, self.has_read_others = serials, False

    def record_lookup(self, serial: int) -> None:
        if serial not in self.keyed_versions:
            self.has_read_others = True

    def record_cache_hit(self) -> None:
        self.cached = True

    def record_shape(self, engine: EngineUse | None) -> None:
        self.engine, self.shaped = engine, True

    def record_planned_insert(self) -> None:
        self.planned_insert = True

    def record_engine(self, engine: EngineUse) -> None:
        self.engine = engine


@dataclass(slots=True)
class StreamUse:
    """The streams that an attempt has started."""

    in_session: bool = False
    """The attempt is a statement of a client session, which owns the streams instead."""
    checkpointed: bool = False
    """It runs a streaming query whose state is in the checkpoint."""
    has_queries: bool = False
    """It owns streaming queries that it has started."""
    has_dstreams: bool = False
    """It has started a StreamingContext. Unlike `has_queries`, this does not affect how the job is retried."""
    has_written: bool = False
    """One of its queries has written to a stored table. This can be known before `has_queries`."""
    table_id: str | None = None
    """The ID of the streaming table that it fills."""

    def record_write(self) -> None:
        self.has_written = True

    def record_checkpoint(self) -> None:
        self.checkpointed = True

    def record_start(self, *, dstreams: bool) -> bool:
        """Records the start of a query or a StreamingContext. Returns whether it is restarted with the job."""
        if dstreams:
            self.has_dstreams = not self.in_session
            return False
        self.has_queries = not self.in_session
        return self.has_queries
