"""Stores the rows that statements and streams write to named DataFrames (`NamedWrites.java`, `WriteRequest.java`)."""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from functools import cached_property
from typing import Any
from weakref import WeakValueDictionary

from py4j.protocol import Py4JJavaError
from pyspark.sql import DataFrame

from checkpoint import layout
from checkpoint.appends import StreamBatch
from checkpoint.copies import relocation
from checkpoint.errors import CheckpointError
from jobserver.driver.catalog import stream_rules
from jobserver.driver.catalog.entries import entry
from jobserver.driver.catalog.statements import Statements
from jobserver.driver.catalog.table_edits import TableEdits
from jobserver.driver.jobs.streaming import StreamingJobs
from jobserver.driver.jvm import java_classes
from jobserver.driver.objects.named_objects import Registry
from jobserver.driver.spark.root import Spark
from jobserver.driver.storage.journal import ContextFolder
from jobserver.driver.tables.appends import Appends
from jobserver.driver.tables.commits import LOCK_TIMEOUT, Commits, WriteRefused
from jobserver.driver.tables.former_columns import current_names
from jobserver.driver.tables.identity import identity_of
from jobserver.driver.tables.tables import Tables
from jobserver.driver.tables.tracked_writes import count_rows
from jobserver.driver.tables.write_options import AlreadyWritten, WriteOptions
from jobserver.driver.threads.jobthreads import RunningAttempt
from jobserver.model import AttemptRef
from jobserver.model.affected_rows import AffectedRows
from jobserver.model.derived import StatementRefused
from jobserver.model.sql.history_statements import is_about_history


class NamedWrites:
    """Serves the write requests of the JVM. `folder` is None if the context has no checkpoint."""

    def __init__(
        self,
        spark: Spark,
        registry: Registry,
        commits: Commits,
        appends: Appends,
        tables: Tables,
        folder: ContextFolder | None,
        streaming: StreamingJobs,
        statements: Statements,
        edits: TableEdits,
    ) -> None:
        self.statements = statements
        self._edits = edits
        self._spark = spark
        self._registry, self._commits, self._appends, self._tables = registry, commits, appends, tables
        self.folder = folder
        self._streaming = streaming
        self._streamers: WeakValueDictionary[str, RunningAttempt] = WeakValueDictionary()
        """The attempt that last started a stream, by checkpoint location."""

    @cached_property
    def _requests(self) -> Any:
        return java_classes.named(self._spark.context, "WriteRequest")

    def find(self, request_id: str) -> Any:
        """The JVM's `WriteRequest` with this ID, or None if the JVM thread that sent the request has stopped waiting for it."""
        return self._requests.find(request_id)

    def serve(self, request: Any, job: RunningAttempt | None, forget_lookups: Callable[[], None]) -> None:
        """Execute a write request. Passes WriteRefused and Spark's errors to the JVM thread that sent it. Raises other errors.

        `job` is None for a client session. Call this in a new thread, because the thread takes on the sender's Spark properties.
        After `forget_lookups`, the sender's lookups get the newest versions.
        """
        request.enter()
        try:
            self._execute(request, job, forget_lookups)
        except (WriteRefused, StatementRefused) as refusal:
            request.refuse(str(refusal))
        except Exception as error:
            # PySpark converts some Java exceptions. The sender gets the original, with its error class and causes.
            original = error if isinstance(error, Py4JJavaError) else error.__context__
            if not isinstance(original, Py4JJavaError) or isinstance(error, CheckpointError):
                raise
            request.fail(original.java_exception)

    def _execute(self, request: Any, job: RunningAttempt | None, forget_lookups: Callable[[], None]) -> None:
        if (call := request.statement()) is not None:
            tables = None if (granted := call.tables()) is None else tuple(granted.split(","))
            if (text := call.text()) is None:
                result = self.statements.show_create(request.name())
            elif is_about_history(text):
                result = self._edits.execute_history(text, call, forget_lookups)
            else:
                result = self.statements.execute(text, call.session(), tables)
            call.setRows(json.dumps([json.dumps(row) for row in result]))
            return
        lower_name, rows, sink = request.name(), request.rows(), request.sink()
        known = self._registry.frame_columns(lower_name)
        name = known[0] if known else lower_name
        if job is not None and job.rebuilds is not None:
            if sink is not None:
                raise WriteRefused(f"a job that rebuilds a named object cannot stream into {name}")
            if known and not self._tables.is_table(name):
                return  # the job's original run has stored these rows; a table may be a step of the recipe
        if job is not None and job.records_tables and self._in_stream():
            job.streams.record_write()
        if sink is None:
            self._write(name, request, rows, job, forget_lookups)
        elif sink.queryId() is None:
            self._for_table(name, sink, rows)  # checks the columns
            self._prepare_stream(name, sink, job)
        else:
            self._store_batch(name, request, sink, rows)
            self._registry.release_stream_lookups(lambda old: old.name == name)

    def _write(
        self,
        name: str,
        request: Any,
        rows: Any,
        job: RunningAttempt | None,
        forget_lookups: Callable[[], None],
    ) -> None:
        options = self._edits.options_of(request)

        def once_for() -> AttemptRef | None:
            return self._once_for(job, name) if job and options.application is None else None

        try:
            if (edit := request.edit()) is not None:
                self._edits.execute(name, edit, once_for, forget_lookups, request.identity(), options)
            else:
                frame, replace = DataFrame(rows, self._spark.root), request.replace()
                once = None if replace else once_for()
                self._append(
                    name, frame, options, replace=replace, once_for=once, identity=request.identity()
                )
        except AlreadyWritten as skipped:
            count_rows(AffectedRows())
            with self._commits.locked(name, LOCK_TIMEOUT) as record:
                self._commits.amend(record)  # the acknowledgement must still pass the fence
            request.warn(str(skipped))

    def _append(self, name: str, frame: DataFrame, options: WriteOptions, **details: Any) -> None:
        with self._tables.turn(name) if options.schema else nullcontext():
            self._appends.append(name, frame, options=options, **details)

    def _store_batch(self, name: str, request: Any, sink: Any, rows: Any) -> None:
        """Writes the batch again if ALTER TABLE commits first."""
        position = self._spark.context.getLocalProperty("jobserver.stream.position")  # see InputSource.java
        batch = StreamBatch(sink.key(), sink.queryId(), sink.batch(), position or "")
        if position is not None and batch in self._batches(name):
            return  # that source repeats a stored batch without its rows, which must not replace the query's state
        while True:
            identity, schema = identity_of(self._registry.record(name)), self._commits.writable_schema(name)
            try:
                frame = self._for_table(name, sink, rows)
                options = self._edits.options_of(request)
                self._append(name, frame, options, replace=request.replace(), batch=batch, identity=identity)
            except WriteRefused:
                if (identity_of(self._registry.record(name)), self._commits.writable_schema(name)) == (
                    identity,
                    schema,
                ):
                    raise
            else:
                return

    def _for_table(self, name: str, sink: Any, rows: Any) -> DataFrame:
        """A stream's rows with the current columns of its table."""
        record, given = self._registry.record(name), json.loads(rows.schema().json())["fields"]
        names, schema = [field["name"] for field in given], self._commits.writable_schema(name)
        if record is not None and record.table is not None:
            names, schema = current_names(record, names, adds=sink.mergesSchema()), record.schema or schema
        return DataFrame(sink.cast(rows, json.dumps(names), schema, entry(record, None)), self._spark.root)

    def _in_stream(self) -> bool:
        return self._spark.context.getLocalProperty("sql.streaming.queryId") is not None

    def _once_for(self, job: RunningAttempt, name: str) -> AttemptRef | None:
        """The attempt, if a retry must not repeat its append. Otherwise returns None, and warns if this is a retry."""
        # An append in `foreachBatch` runs in its query's thread. Spark may repeat it, and it must not prevent a restart.
        if job.appends_once and not self._in_stream():
            return job.ref
        if job.ref.attempt > 1 and not (job.tracked and job.tracked.is_safe_to_retry):
            job.warn(
                f"This job wrote to {name} after a retry. An earlier attempt may have written the same rows."
            )
        return None

    def _prepare_stream(self, name: str, sink: Any, job: RunningAttempt | None) -> None:
        """Give the sink its checkpoint location. Raises WriteRefused if that checkpoint does not match the stored rows."""
        folder, chosen = self.folder, sink.location()
        assert folder is not None, "only a context with a checkpoint has DataFrames that accept rows"
        default = stream_rules.default_location(name.lower(), sink.queryName(), self._batches(name))
        url = sink.qualified(chosen or folder.url_to_write(default))
        # A location in the context's folder is recorded as a relative path, which stays valid after `restore-from`.
        key = url.removeprefix(sink.qualified(folder.url("")) + "/")
        if layout.is_streaming(key) and (
            refusal := relocation.stream_refusal(folder.files, folder.path(key))
        ):
            raise WriteRefused(refusal)
        sink.setLocation(url, key)
        query_id = sink.savedQueryId()
        # A killed job is reported before its stream has stopped. Spark stops that run, and waits for it, before it starts ours.
        is_ending = (previous := self._streamers.get(key)) is not None and previous.killing
        if chosen is None and query_id is not None and not is_ending and sink.isRunning(query_id):
            raise WriteRefused(
                f"Another stream into the named DataFrame {name} is running with the same checkpoint location. "
                "Stop it first, or give each stream its own queryName."
            )
        # An earlier run may still be writing offsets, then rows, then a commit. Read in reverse to avoid a false mismatch.
        committed, stored, logged = (
            sink.lastBatchIn("commits"),
            self._batches(name),
            sink.lastBatchIn("offsets"),
        )
        saved = stream_rules.StreamCheckpoint(key, query_id, committed, logged)
        if refusal := stream_rules.start_refusal(name, stored, saved):
            raise WriteRefused(refusal)
        self._streamers.pop(key, None)
        if job is not None:
            self._streamers[key] = job
            self._streaming.add(job)

    def _batches(self, name: str) -> Sequence[StreamBatch]:
        record = self._registry.record(name)
        return () if record is None else record.batches
