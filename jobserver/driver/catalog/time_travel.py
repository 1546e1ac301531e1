"""Finds and opens the version of a table for VERSION AS OF and TIMESTAMP AS OF (`TimeTravel.java`).

No attempt pins such a version. Its plan keeps its files for as long as the plan is reachable (`storage/references.py`).
"""

from __future__ import annotations

import time
from dataclasses import replace
from typing import Any

from checkpoint import layout
from checkpoint.appends import listed_segments_of
from checkpoint.data import check_data, without_damaged_indexes
from checkpoint.errors import Damaged
from checkpoint.history import PastVersion, number_of
from checkpoint.records import VIEW, NamedObject
from jobserver.driver.catalog.requests import GetVersion
from jobserver.driver.objects.named_objects import BUILD_LIMIT, Registry
from jobserver.driver.spark.root import Spark
from jobserver.driver.spark.sessions import plan_of
from jobserver.driver.spark.small_files import java_schema
from jobserver.driver.spark.stored_rows import concatenate, read_rows
from jobserver.driver.storage import timeline
from jobserver.driver.storage.journal import ContextFolder, Journal
from jobserver.model.derived import StatementRefused


def find(registry: Registry, journal: Journal | None, request: GetVersion) -> NamedObject:
    """Raises StatementRefused, or TimeoutError if the newest version is not committed in time."""
    name, now = (registry.frame_columns(request.name) or [request.name])[0], time.time()
    if not registry.is_sealed(name, BUILD_LIMIT):
        raise TimeoutError(f"the current version of {name!r} is not checkpointed yet")
    current = journal.objects().get(name) if journal else None
    if not (journal and current and current.paths) or (
        current.definition and current.definition.kind == VIEW
    ):
        raise StatementRefused(
            f"[UNSUPPORTED_FEATURE.TIME_TRAVEL] {name} has no history. Only stored tables, streaming tables and named "
            "DataFrames with the strategy materialize have one."
        )
    history = _history(journal, name)  # after `current`, so that a commit in between hides no version
    if request.is_time:
        return timeline.by_time(current, history, int(request.as_of) / 1e6, now)
    return timeline.by_number(current, history, request.as_of)


def plan(spark: Spark, registry: Registry, journal: Journal | None, request: GetVersion) -> Any:
    """The analyzed plan of a version. Raises as `find` does."""
    record = find(registry, journal, request)
    assert journal is not None
    while True:
        try:
            rows = _open(spark, journal.folder, record)
        except Damaged as damage:
            text = f"Version {number_of(record.version)} of {request.name} cannot be read: {damage.why}"
            raise StatementRefused(text) from damage
        # If the version is still kept, any cleanup that could delete its files will see the plan's references.
        opened, record = record, find(registry, journal, request)
        if record.version == opened.version:
            return plan_of(rows)


def _history(journal: Journal, name: str) -> list[PastVersion]:
    own = (each for each in reversed(journal.history()) if each.name == name.lower())
    return [each for each in own if not journal.has_expired(each)]


def _open(spark: Spark, folder: ContextFolder, record: NamedObject) -> Any:
    record = without_damaged_indexes(folder.files, folder.context_id, record)
    parts = dict(zip(record.paths, listed_segments_of(replace(record, rows=0)), strict=True))
    checked_by_tasks = {path for path, each in parts.items() if each.checksums or each.index}
    check_data(folder.files, folder.context_id, record, "", checked_by_tasks, contents=False)
    schema = java_schema(spark.root, record.schema)
    frames = [
        read_rows(spark.root, schema, folder.url(path), each.checksums, each.revision, each.index)
        for path, each in parts.items()
    ]
    location = folder.url(layout.object_path(record.name, record.version))
    return concatenate(spark.root, schema, location, frames) if record.segments else frames[0]
