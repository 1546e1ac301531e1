"""Describes the tables and views of the session catalog, for JDBC's metadata, `information_schema` and the web UI.

Stored tables and named DataFrames are described from their records, so no data is read and nothing is restored. `java` is a
session's `JdbcCatalog` in the JVM, which describes what Spark's own catalog has. Nothing here outlives a call, except parsed SQL.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any

from pyspark.errors import ParseException

from checkpoint.errors import Damaged
from checkpoint.records import NamedObject
from checkpoint.view_details import view_details
from jobserver.driver.catalog.entries import details_of
from jobserver.driver.masking import SECRETS
from jobserver.driver.objects.named_objects import Registry
from jobserver.model.access.table_names import SESSION_CATALOG, Tables, covers, covers_part_of
from jobserver.model.constraints import Constraints, constraints_in
from jobserver.model.derived import DerivedKind, Description
from jobserver.model.layouts import IDENTITY, Layout, layout_in
from jobserver.model.sql.names import object_name
from jobserver.model.streams import StreamInfo, StreamState

Row = dict[str, Any]
Wanted = Callable[[str, str], bool]
"""Gets a schema and a table's name, in lower case."""
_TABLE_SOURCE, _TABLE_SINK = "table ", "named DataFrame "
"""How a stream's progress describes a stored table (`TableSource.java`, `NamedRelation.java`)."""
_MAX_PARSED = 10_000


@dataclass
class Relation:
    """A table or a view. `type` is JDBC's, which is TABLE or VIEW, and `kind` is the manual's term. Times are ISO 8601.

    * `columns` are as in `JdbcCatalog.described`, and `checks` has the condition of each CHECK constraint by its name.
    * `search_path` has the catalog and the schema in which the names in `definition` are resolved.
    * `origin` describes the files or topics that a streaming table reads.
    """

    schema: str
    name: str
    type: str
    kind: str
    comment: str | None = None
    format: str | None = None
    layout: str | None = None
    rows: int | None = None
    bytes: int | None = None
    created_at: str | None = None
    changed_at: str | None = None
    columns: list[Row] = field(default_factory=list)
    checks: dict[str, str] = field(default_factory=dict)
    definition: str | None = None
    search_path: Sequence[str] = ()
    origin: str | None = None

    def shown(self, granted: Tables | None) -> Row:
        """The fields for a user. A definition may quote values that its view hides, so the level `query` does not get it."""
        definition = SECRETS.text(self.definition) if self.definition and granted is None else None
        shown = {**vars(self), "catalog": self.schema and SESSION_CATALOG, "definition": definition}
        del shown["search_path"], shown["origin"]
        return shown


class Inventory:
    """Thread-safe. `java` is that of the driver's own session. `describe` is `Statements.describe`."""

    def __init__(
        self,
        java: Callable[[], Any],
        registry: Registry,
        describe: Callable[[str], Description | None],
        streams: Callable[[], Iterable[StreamInfo]],
    ) -> None:
        self._java = lru_cache(1)(java)
        self._registry, self._describe, self._streams = registry, describe, streams
        self._names_in = lru_cache(_MAX_PARSED)(lambda query: json.loads(self._java().namesIn(query)))

    def schemas(self, granted: Tables | None) -> dict[str, str | None]:
        """The comment of each schema in which something is granted."""
        comments = json.loads(self._java().schemaComments()).items()
        return {name: text for name, text in comments if covers_part_of(granted, f"{SESSION_CATALOG}.{name}")}

    def granted(
        self, granted: Tables | None, warn: Callable[[str], None], *, columns: bool
    ) -> list[Relation]:
        """The relations of all schemas."""
        schemas = list(self.schemas(granted))
        return self.find(
            self._java(), schemas, lambda at, name: covers(granted, name, at), warn, columns=columns
        )

    def find(
        self, java: Any, schemas: Sequence[str], wanted: Wanted, warn: Callable[[str], None], *, columns: bool
    ) -> list[Relation]:
        """Sorted by schema and name. The empty schema has the session's temporary views. Raises Spark's errors."""
        found: dict[tuple[str, str], Relation] = {}
        for schema in schemas:
            if names := [name for name in json.loads(java.namesBelow(schema)) if wanted(schema, name)]:
                for entry in json.loads(java.entries(schema, json.dumps(names), columns)):
                    layout = Layout(tuple((IDENTITY, column) for column in entry.pop("partitions")))
                    found[schema, entry["name"]] = Relation(schema, **entry, layout=layout.clause() or None)
        listed = set(schemas)
        named = list(self._named(lambda schema, name: schema in listed and wanted(schema, name), warn))
        if columns:
            _add_columns(java, named)
        for relation, _, _ in named:  # a file table hides a named DataFrame, but not a stored table
            if relation.type == "TABLE" or (relation.schema, relation.name) not in found:
                found[relation.schema, relation.name] = relation
        return [found[key] for key in sorted(found)]

    def dependencies(
        self, relations: Sequence[Relation], granted: Tables | None, warn: Callable[[str], None]
    ) -> list[Row]:
        """Which of `relations`, and which streams, read what directly. With `granted`, both ends must be in `relations`."""
        ends = {
            (SESSION_CATALOG, one.schema, one.name): _end(one.kind, one.name, one.schema, SESSION_CATALOG)
            for one in relations
        }
        pairs: list[tuple[Row, Row]] = []
        for one in relations:
            dependent = ends[SESSION_CATALOG, one.schema, one.name]
            if one.origin and granted is None:
                pairs.append((dependent, _end("external", SECRETS.text(one.origin))))
            for key in sorted({_qualified(parts, one.search_path) for parts in self._names_read(one, warn)}):
                if key in ends or granted is None:
                    pairs.append((dependent, ends.get(key) or _end(None, *reversed(key))))
        if granted is None:
            pairs += self._stream_pairs({object_name(*key[1:]): end for key, end in ends.items()})
        return [{"dependent": dependent, "source": read} for dependent, read in pairs]

    def _names_read(self, one: Relation, warn: Callable[[str], None]) -> list[list[str]]:
        try:
            return list(self._names_in(one.definition)) if one.definition and one.search_path else []
        except ParseException:
            warn(f"The sources of {one.schema}.{one.name} are missing, because its SQL needs other settings.")
            return []

    def _stream_pairs(self, tables: dict[str, Row]) -> Iterator[tuple[Row, Row]]:
        for stream in self._streams():
            sink = tables.get((stream.sink or "").removeprefix(_TABLE_SINK))
            if stream.state is StreamState.RUNNING and not (sink and sink["kind"] == DerivedKind.TABLE):
                end = _end("stream", stream.label)
                reads = (tables.get(text.removeprefix(_TABLE_SOURCE)) for text in sorted(set(stream.sources)))
                yield from ((end, read) for read in reads if read)
                yield from [(sink, end)] if sink else ()

    def _named(
        self, wanted: Wanted, warn: Callable[[str], None]
    ) -> Iterator[tuple[Relation, str | None, Constraints]]:
        """Also yields the JSON schema and the constraints. Only a record tells whether a dot ends a schema's name."""
        for key in {name.lower() for name in self._registry.names()}:
            places = [("default", key), *([key.split(".", 1)] if "." in key else [])]
            if not any(is_wanted := [wanted(*place) for place in places]):
                continue
            try:
                known = self._registry.frame_columns(key)
                shown = known and self._registry.show(known[0], with_schema=False)
            except Damaged:
                table = f"The table {key}" if all(is_wanted) else "A table"  # it may not be granted
                warn(f"{table} is missing from the listing, because its record is damaged.")
                continue
            if known and shown:
                record = self._registry.record(known[0])
                derived = self._describe(known[0]) if record and record.definition else None
                relation = _relation(key, shown, record, derived)
                constraints = constraints_in(details_of(record).description)
                relation.checks = {check.name: check.condition for check in constraints.checks}
                if wanted(relation.schema, relation.name):
                    yield relation, known[1], constraints


def _relation(key: str, shown: Row, record: NamedObject | None, derived: Description | None) -> Relation:
    details, is_table = details_of(record), shown.get("is_table")
    stored, view = json.loads(details.description), view_details(record.definition if record else None)
    created = stored.get("createTime")
    return Relation(
        details.schema,
        key if details.schema == "default" else key.removeprefix(f"{details.schema}."),
        "TABLE" if is_table else "VIEW",
        derived.kind.value if derived else "stored table" if is_table else "named DataFrame",
        comment=stored.get("comment") or (derived.comment if derived else None),
        layout=(layout_in(details.description).clause() or None) if stored.get("properties") else None,
        rows=shown["rows"],
        bytes=shown["bytes"],
        created_at=created and datetime.fromtimestamp(created / 1000, UTC).isoformat(timespec="milliseconds"),
        changed_at=shown["changed_at"],
        definition=derived.query if derived else None,
        search_path=view.current_schema if view else (),
        origin=derived.origin if derived else None,
    )


def _add_columns(java: Any, named: Sequence[tuple[Relation, str | None, Constraints]]) -> None:
    """Only a NOT NULL constraint keeps a column from accepting nulls.

    Spark parses schemas slowly, so it describes only one of the fields that have the same type and metadata.
    """
    alike: dict[str, tuple[Row, list[Row]]] = {}
    for relation, schema, constraints in named:
        for each in json.loads(schema)["fields"] if schema else ():
            name, kind, metadata = each["name"], each["type"], each.get("metadata", {})
            column = {"name": name, "type": None, "nullable": (name,) not in constraints.not_null}
            if (comment := metadata.pop("comment", None)) is not None:
                column["comment"] = str(comment)
            relation.columns.append(column)
            key = kind if isinstance(kind, str) and not metadata else repr((kind, metadata))
            (alike.get(key) or alike.setdefault(key, (each, [])))[1].append(column)
    samples = json.dumps({"type": "struct", "fields": [each for each, _ in alike.values()]})
    for (_, columns), described in zip(alike.values(), json.loads(java.columnsIn(samples)), strict=True):
        del described["name"], described["nullable"]
        for column in columns:
            column.update(described)


def _qualified(parts: Sequence[str], search_path: Sequence[str]) -> tuple[str, str, str]:
    """The catalog or the other context, the schema and the table that a name in a definition means."""
    catalog, *schema, name = [*{1: search_path, 2: search_path[:1]}.get(len(parts), ()), *parts]
    if catalog.lower() != SESSION_CATALOG:
        return catalog, ".".join(schema), name
    place = ".".join(schema).lower()
    return SESSION_CATALOG, "default" if place == "global_temp" else place, name.lower()


def _end(kind: str | None, name: str, schema: str | None = None, catalog: str | None = None) -> Row:
    return {"catalog": catalog, "schema": schema, "name": name, "kind": kind}
