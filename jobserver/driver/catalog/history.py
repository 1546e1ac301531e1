"""Executes the statements of `model/sql/history_statements.py`, whichever client sent them (`DerivedStatements.java`)."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any

from checkpoint.appends import listed_segments_of
from checkpoint.history import PastVersion, number_of
from checkpoint.records import NamedObject
from jobserver.driver.catalog import time_travel
from jobserver.driver.catalog.entries import NO_DETAILS, details_of, entry
from jobserver.driver.catalog.requests import GetVersion
from jobserver.driver.objects.undo import Undo
from jobserver.driver.storage.origins import origin_of
from jobserver.driver.tables.commits import layout_of
from jobserver.driver.threads.jobthreads import current
from jobserver.model.derived import StatementRefused
from jobserver.model.field_ids import field_ids_of
from jobserver.model.layouts import CLUSTERS, IDENTITY, PARTITIONS
from jobserver.model.sql import unsupported
from jobserver.model.sql.history_statements import Verb, is_about_history, parse

_KIND = "HISTORY"
_COLUMNS = {
    Verb.DESCRIBE: "version bigint, replaced_by string, replaced_at string, expires_at string, rows bigint, bytes bigint",
    Verb.DETAIL: "format string, id string, name string, description string, location string, createdAt timestamp_ltz, "
    "lastModified timestamp_ltz, partitionColumns array<string>, clusteringColumns array<string>, numFiles bigint, "
    "sizeInBytes bigint, properties map<string, string>, version bigint, numRows bigint",
    Verb.SHOW: "namespace string, tableName string, dropped_at string, expires_at string, rows bigint, bytes bigint",
    Verb.VACUUM: "name string, erased boolean, reason string",
    Verb.OPTIMIZE: "name string, files_removed bigint, files_added bigint",
}


def outline(sql: str) -> list[str] | None:
    """What `Parser.historyCommand` expects, or `Parser.command` if Delta Lake has no such statement. None for other SQL."""
    if unsupported.is_transaction(sql):
        return [unsupported.NO_TRANSACTIONS]
    if kind := unsupported.clone_in(sql):
        return [_KIND, unsupported.NO_CLONES] if kind == "shallow clone" else [unsupported.NO_CLONES]
    if not is_about_history(sql):
        return None
    try:
        statement = parse(sql)
    except StatementRefused as refusal:
        return [_KIND, str(refusal)]
    columns = _COLUMNS.get(Verb.DESCRIBE if statement.is_dry_run else statement.verb, "")
    if statement.verb is Verb.SHOW:
        return ["SHOW TABLES DROPPED", "", columns]
    return [_KIND, columns, *statement.name]


def execute(
    undo: Undo | None,
    sql: str,
    session: Any,
    save_schema: Callable[[str], None],
    optimize: Callable[[str, str | None], list[int]],
) -> list[list[Any]]:
    """Returns the statement's rows. `session` is the caller's, in the JVM. Raises StatementRefused, or as `Undo` does."""
    if undo is None:
        raise StatementRefused("Tables have no history, because this context has no checkpoint store.")
    statement, catalog = parse(sql), session.catalog()
    if statement.verb is Verb.SHOW:
        return _dropped(undo, statement.name)[: statement.number]
    only_reads = statement.verb in (Verb.DESCRIBE, Verb.DETAIL) or statement.is_dry_run
    if not only_reads and (attempt := current()) and attempt.rebuilds is not None:
        return []  # the job's original run has executed the statement
    schema, name = _resolve(undo, statement.name, catalog)
    match statement.verb:
        case Verb.DESCRIBE:
            return _describe(undo, name)[: statement.number]
        case Verb.VACUUM if statement.is_dry_run:
            return [_past(undo, each) for each in undo.erasable(name, statement.retained_hours * 3600)]
        case Verb.VACUUM:
            left = undo.vacuum(name, statement.retained_hours * 3600)
            return [[name, not left, "; ".join(left) or None]]
        case Verb.DETAIL if record := undo.registry.record(name):
            return [_detail(undo, record)]
        case Verb.RESTORE | Verb.OPTIMIZE | Verb.DETAIL if undo.registry.record(name) is None:
            raise StatementRefused(f"{name} was dropped. Run UNDROP TABLE first.")
        case Verb.OPTIMIZE:
            return [[name, *optimize(name, statement.condition)]]
        case Verb.RESTORE if statement.time:
            wanted = GetVersion(name.lower(), str(_microseconds(statement.time, session)), is_time=True)
            undo.restore(name, number_of(time_travel.find(undo.registry, undo.journal, wanted).version))
        case Verb.RESTORE:
            undo.restore(name, statement.number or 0)
        case Verb.UNDROP:
            if not catalog.databaseExists(f"spark_catalog.`{schema}`"):
                raise StatementRefused(f"The schema {schema} no longer exists. Create it first.")
            if catalog.tableExists(schema, statement.name[-1]):
                raise StatementRefused(f"{name} already exists. Rename it first.")
            save_schema(schema)
            undo.undrop(name)
    return []


def _resolve(undo: Undo, parts: tuple[str, ...], catalog: Any) -> tuple[str, str]:
    """The schema and the object name of a stored table, which may have been dropped."""
    defaults = (catalog.currentCatalog().lower(), catalog.currentDatabase().lower())
    *catalogs, schema, table = defaults[: max(3 - len(parts), 0)] + parts
    name = table if schema == NO_DETAILS.schema else f"{schema}.{table}"
    name = (undo.registry.frame_columns(name) or [name])[0]
    record = undo.registry.record(name) or next((each.record for each in undo.history(name)), None)
    if catalogs != ["spark_catalog"] or record is None or details_of(record).schema != schema:
        raise StatementRefused(
            f"{'.'.join(parts)[:300]} is neither a stored table nor in the history. File tables have no history, "
            "and a dropped table leaves it when it is purged or expires. DESCRIBE EXTENDED describes any table."
        )
    return schema, name


def _describe(undo: Undo, name: str) -> list[list[Any]]:
    now = undo.registry.record(name)
    rows: list[list[Any]] = [[number_of(now.version), None, None, None, now.rows, now.size]] if now else []
    return rows + [_past(undo, each) for each in undo.history(name)]


def _past(undo: Undo, past: PastVersion) -> list[Any]:
    times = map(_time, (past.at, past.at + undo.journal.undo_period))
    return [number_of(past.version), past.operation, *times, past.record.rows, past.record.size]


def _dropped(undo: Undo, parts: tuple[str, ...]) -> list[list[Any]]:
    """`parts` is the name of a schema, which may have been dropped too, or empty for all schemas."""
    if parts[:-1] not in ((), ("spark_catalog",)):
        raise StatementRefused("Only the schemas of spark_catalog have dropped tables.")
    rows = [[*_sql_name(each.record, each.name), *_past(undo, each)[2:]] for each in undo.dropped()]
    return [row for row in rows if not parts or row[0] == parts[-1]]


def _sql_name(record: NamedObject, key: str) -> tuple[str, str]:
    schema = details_of(record).schema
    return schema, key if schema == NO_DETAILS.schema else key.removeprefix(f"{schema}.")


def _detail(undo: Undo, record: NamedObject) -> list[Any]:
    described, layout = json.loads(details_of(record).description), layout_of(record.table)
    properties, created = described.get("properties", {}), described.get("createTime")
    changed = origin_of(record.origin).changed_at
    return [
        "jobserver",
        field_ids_of(record).table_uuid,
        ".".join(("spark_catalog", *_sql_name(record, record.name.lower()))),
        described.get("comment"),
        json.loads(entry(record, undo.journal))["location"],
        created,
        changed and round(changed * 1000),
        [column if kind == IDENTITY else f"{kind}({column})" for kind, column in layout.partitions],
        layout.clusters,
        sum(each.files for each in listed_segments_of(replace(record, rows=0))),
        record.size,
        {key: value for key, value in properties.items() if key not in (PARTITIONS, CLUSTERS)},
        number_of(record.version),
        record.rows,
    ]


def _microseconds(expression: str, session: Any) -> int:
    """Evaluates a time with the session's time zone and variables."""
    found = session.sql(f"SELECT unix_micros(try_cast(({expression}) AS timestamp_ltz))").head()
    if found.isNullAt(0):
        raise StatementRefused(
            f"{expression[:200]} is not a time. Write it like '2027-01-31 09:30:00+01:00'."
        )
    return int(found.getLong(0))


def _time(at: float) -> str:
    return datetime.fromtimestamp(at, UTC).isoformat(timespec="seconds")
