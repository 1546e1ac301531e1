"""Executes the statements that create, change and drop stored tables, whichever client sent them (`TableEdit.java`)."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any

from pyspark.sql import DataFrame

from checkpoint.contents import Keep, Operation
from checkpoint.records import NamedObject, TableDetails
from checkpoint.streams.row_numbers import Offset, segments_before
from jobserver.driver.catalog import history
from jobserver.driver.catalog.entries import NO_DETAILS, details_of, entry
from jobserver.driver.catalog.saved import Catalog
from jobserver.driver.catalog.statements import Statements
from jobserver.driver.jvm import java_classes
from jobserver.driver.objects.named_objects import Registry
from jobserver.driver.objects.undo import Undo
from jobserver.driver.spark.root import Spark
from jobserver.driver.spark.sessions import plan_of
from jobserver.driver.spark.stored_rows import write_in_folders
from jobserver.driver.storage import columns
from jobserver.driver.storage.live_version import LiveVersion
from jobserver.driver.tables.commits import WriteRefused
from jobserver.driver.tables.tables import Alteration, IfExists, NewRows, Tables
from jobserver.driver.tables.write_options import NO_OPTIONS, WriteOptions
from jobserver.driver.threads.jobthreads import current
from jobserver.model import AttemptRef
from jobserver.model.layouts import EMPTY_PARTITIONS
from jobserver.pyspark_compat import handles


@dataclass(frozen=True, slots=True)
class TableEdits:
    """Thread-safe. Raises WriteRefused, and the errors of Spark and the checkpoint store."""

    spark: Spark
    registry: Registry
    tables: Tables
    catalog: Catalog
    undo: Undo | None
    check_views: Callable[[str, str], object]
    """Gets the name of a table and its new JSON schema, and raises if that would break a view."""
    statements: Statements

    def execute(
        self,
        name: str,
        edit: Any,
        once_for: Callable[[], AttemptRef | None],
        forget_lookups: Callable[[], None],
        identity: str | None,
        options: WriteOptions,
    ) -> None:
        """Applies the JVM's `TableEdit` to the object `name`. `once_for` returns the attempt whose retries must not repeat it.

        `identity` is that of the table which the statement was planned against.
        """
        given, tables = json.loads(edit.arguments()), self.tables
        match operation := Operation(given["operation"]):
            case Operation.CREATE:
                self._save_schema(given["schema"])
                job = attempt.ref.job_id if (attempt := current()) else "unknown"
                details = TableDetails(given["schema"], given["description"], job)
                tables.create(
                    name,
                    self._rows(edit),
                    _storable(given["columns"]),
                    details,
                    IfExists(given["if_exists"]),
                    options,
                )
            case Operation.DROP if cause := given.get("to_file_table"):
                self.registry.conflicts.convert(name, cause)
            case Operation.DROP if given["purge"] and self.undo:
                forget_lookups()
                if (left := self.undo.purge(name)) and (attempt := current()):
                    attempt.warn(f"The files of {name} will be deleted later, because {' and '.join(left)}.")
            case Operation.DROP:
                self.registry.remove(name, free=True, keep=Keep.DATAFRAMES)
            case Operation.RENAME:
                self._save_schema(given["schema"])
                with self.statements.renaming(name, given["name"]):
                    tables.rename(name, given["name"], given["schema"])
            case Operation.TRUNCATE:
                tables.truncate(name, self._rows(edit), given.get(EMPTY_PARTITIONS))
            case Operation.ALTER:
                self.statements.alter_columns(name, partial(self._alteration, edit))
            case _:
                tables.change_rows(
                    name,
                    operation,
                    partial(self._new_rows, edit, forget_lookups),
                    once_for(),
                    identity,
                    options,
                )

    def options_of(self, request: Any) -> WriteOptions:
        """The options of the JVM's `WriteRequest`."""

        def compute(live: LiveVersion, record: NamedObject) -> Alteration:
            return self._alteration(request.alteration(record.schema), live, record)

        if (text := request.options()) is None:
            return NO_OPTIONS
        return WriteOptions(**json.loads(text), evolve=partial(self.tables.evolve, compute))

    def execute_history(self, sql: str, call: Any, forget_lookups: Callable[[], None]) -> list[list[Any]]:
        """Executes one of the statements in `history.py`. `call` is the JVM's `DerivedStatements.Call`."""
        forget_lookups()
        optimize = partial(self._optimize, call, forget_lookups)
        return history.execute(self.undo, sql, call.session(), self._save_schema, optimize)

    def _optimize(
        self, call: Any, forget_lookups: Callable[[], None], name: str, condition: str | None
    ) -> list[int]:
        """Returns the numbers of removed and added files. Leaves the segments that a running stream has yet to read."""
        edit = call.optimization(name, condition)

        def compute(live: LiveVersion) -> NewRows:
            assert live.record is not None
            offsets = (
                Offset(**json.loads(each)) if each else None for each in json.loads(edit.streamOffsets())
            )
            edit.setSegments(segments_before(offsets, live.record))
            return self._new_rows(edit, forget_lookups, live)

        self.tables.change_rows(name, Operation.OPTIMIZE, compute, None)
        done = json.loads(edit.arguments())
        return [sum(map(len, done["files"].values())), done["added"]]

    def copy_to_file_table(
        self, live: LiveVersion, record: NamedObject, forget_tables: Callable[[], None]
    ) -> None:
        """Implements `RegistryHooks.copy_to_file_table`."""
        self.catalog.use()
        self.catalog.await_fence()  # a later driver may already have a file table in the folder that this overwrites
        session, described = handles.java_session(self.spark.root), entry(record, None)
        copy = java_classes.new(
            self.spark.context, "FileTableCopy", session, record.name, described, record.schema
        )
        write_in_folders(live.value, copy.location(), copy.folders(), copy.zone())
        copy.create()
        forget_tables()
        self.catalog.save()
        if (warning := copy.warning()) and (attempt := current()):
            attempt.warn(warning)

    def _save_schema(self, schema: str) -> None:
        """The table is durable at once, so its schema must not wait for the end of the job that has created it."""
        if schema != NO_DETAILS.schema:
            self.catalog.save()

    def _new_rows(self, edit: Any, forget_lookups: Callable[[], None], live: LiveVersion) -> NewRows:
        forget_lookups()
        edit.prepare(plan_of(live.value))
        return NewRows(
            self._rows(edit),
            json.loads(edit.arguments())["files"],
            partial(_inspect, edit),
            lambda: json.loads(edit.arguments()).get("counts"),
        )

    def _alteration(self, edit: Any, live: LiveVersion, record: NamedObject) -> Alteration:
        if is_streaming := record.definition is not None:  # `StreamingTables` checks the digits and the views
            edit.allowDoubles()
        edit.prepare(plan_of(live.value), record.schema, details_of(record).description)
        given = json.loads(edit.arguments())
        if not is_streaming and columns.difference(record.schema or "", given["columns"]):
            self.check_views(record.name, given["columns"])
        details = replace(details_of(record), description=given["description"])
        table = None if details == NO_DETAILS else details
        rewrites = given["rewrites"] or columns.lacks_unreadable_default(
            record.schema or "", given["columns"]
        )
        rows = self._rows(edit) if rewrites else None
        return Alteration(_storable(given["columns"]), table, rows, given["renamed"])

    def _rows(self, edit: Any) -> DataFrame | None:
        return None if (rows := edit.rows()) is None else DataFrame(rows, self.spark.root)


def _inspect(edit: Any, written: Any) -> list[Any] | None:
    edit.inspect(plan_of(written))
    empty: list[Any] | None = json.loads(edit.arguments()).get(EMPTY_PARTITIONS)
    return empty


def _storable(schema: str) -> str:
    try:
        columns.check_storable(schema, case_sensitive=False)
    except ValueError as error:
        raise WriteRefused(str(error)) from error
    return schema
