"""Decides which versions of the named DataFrames a query reads, and when it must wait for them. Does not import Spark.

A query sees every write that was acknowledged before it began, and every write that a replica has shown by then. So:

* On the active driver, it waits for the commits to its DataFrames that a replica may have seen.
* Without the database's fence, it runs only if the checkpoint store shows that no later epoch has begun.
* The result cache and planned shapes bypass Spark's lookups, so they never get the stored rows of a stale view.
* On a replica, it reads only the versions that were pinned for it, even if the replica is activated meanwhile.

The *candidate names* of a query are all words of its text that could name a table. One may be a column, so only a lookup by
Spark, or a planned shape that reads it, refreshes a view (`DerivedFrames.read`). Only this module asks the registry about commits
and stale views.
"""

from __future__ import annotations

import contextlib
import time
from collections import ChainMap
from collections.abc import Callable, Collection, Hashable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Protocol

from checkpoint.errors import CheckpointError
from checkpoint.records import NamedObject
from checkpoint.replicated import followed_by, is_refresh_due, replicated_frames, with_sources
from jobserver.driver.accelerator.shapes import Versions
from jobserver.driver.objects.named_objects import Registry
from jobserver.driver.orders import JobFailed, RunOrder
from jobserver.driver.queries.snapshots import age_warning, snapshots_among
from jobserver.driver.storage.journal import Journal
from jobserver.driver.storage.live_version import LiveVersion
from jobserver.driver.tables.derived import DerivedFrames
from jobserver.driver.threads.jobthreads import RunningAttempt, work_for
from jobserver.model import ErrorInfo, SqlQuery
from jobserver.model.access.table_names import covers_object
from jobserver.model.jobs.operations import ENDPOINTS, Operation, operation_of
from jobserver.model.replicas import BEHIND
from jobserver.model.sql.definitions import VIEW, FindDefinition, through_views
from jobserver.model.sql.derived_statements import is_derived
from jobserver.model.sql.effects import dropped_table
from jobserver.model.sql.history_statements import is_about_history
from jobserver.model.sql.names import MAX_CACHED_LENGTH, from_clauses, names_in, schema_in
from jobserver.pyspark_compat import handles

FindRecord = Callable[[str], NamedObject | None]
OnPinned = Callable[[FindRecord, FindDefinition], None]
"""Gets the state that a replica has pinned for a query."""


@dataclass(frozen=True, slots=True)
class QueryInputs:
    """The versions that a query reads, by lower-case name. On the active driver, Spark's lookups may add others.

    `stale` has the `_columns_of` the stale views among the candidate names. `compute` is as in `Versions`.
    """

    versions: Mapping[str, LiveVersion]
    allows_shape: bool = False
    stale: Mapping[str, Hashable] = field(default_factory=dict)
    compute: Callable[[str], Any] = lambda _: None

    @property
    def allows_result_cache(self) -> bool:
        """Whether the cache may have the result. A new result is stored only if Spark has added no version."""
        return bool(self.versions)

    @property
    def serials(self) -> frozenset[int]:
        """Identifies the versions in the keys of cached results."""
        return frozenset(version.serial for version in self.versions.values())

    @property
    def for_shape(self) -> Versions:
        """No plan outlives a version that is not in the checkpoint's files."""
        columns: dict[str, Hashable] = {
            name: _columns_of(each.record) if each.record and each.segments else each.serial
            for name, each in self.versions.items()
        }
        serials = {name: each.serial for name, each in self.versions.items()}
        return Versions(
            serials, frozenset({**columns, **self.stale}.items()), self.stale.keys(), self.compute
        )

    @property
    def are_in_files(self) -> bool:
        """Whether Spark reads all versions from the checkpoint's files."""
        return all(
            (version.strategy, version.options.durability) == ("materialize", "sync")
            for version in self.versions.values()
        )


@dataclass(frozen=True, slots=True)
class Confirmation:
    """A manifest with every write that a query must see. `is_readable` is true if a replica can answer the query from it."""

    manifest: str | None = None
    is_readable: bool = False
    is_refresh_due: bool = False


class InputSource(Protocol):
    """Supplies the inputs of queries. Call it in the attempt's thread, so that the versions stay until the attempt ends."""

    def admit(self, attempt: RunningAttempt, order: RunOrder) -> None:
        """Waits until a job may read. Call it first. Raises TimeoutError or JobFailed."""

    def for_job(self, attempt: RunningAttempt, query: SqlQuery, *, restore: bool) -> QueryInputs:
        """The inputs of a SQL job, which Spark's lookups then get too. Without `restore`, they may omit unrestored DataFrames."""

    def for_session(self, attempt: RunningAttempt, text: str, schema: str = "default") -> QueryInputs:
        """The inputs of a JDBC or Spark Connect query, except for Spark's lookups. Restores nothing. Raises TimeoutError."""


class ActiveInputs:
    """The `InputSource` of the active driver. Thread-safe. `shares_session` is true if all jobs have one Spark session."""

    def __init__(
        self, registry: Registry, derived: DerivedFrames, journal: Journal | None, *, shares_session: bool
    ) -> None:
        self._registry, self._derived = registry, derived
        self._journal = journal
        self._shares_session = shares_session

    def admit(self, attempt: RunningAttempt, order: RunOrder) -> None:
        if (query := _query_in(order)) is None:
            return
        attempt.query.record_grant(query.tables)
        if order.unrecorded:
            self._confirm_in_store()
        find = self._derived.sql_definitions.get
        if self._journal and self._journal.has_replicas:
            self._registry.await_commits(through_views(names_in(query.text, None, _schema_of(query)), find))
        if self._journal:
            _report_snapshots(attempt, query, self._journal.objects().get, find)

    def _confirm_in_store(self) -> None:
        with contextlib.suppress(CheckpointError):
            if self._journal and self._journal.is_current():
                return
        raise JobFailed(
            ErrorInfo("the checkpoint store has not confirmed that the driver is current", BEHIND)
        )

    def for_job(self, attempt: RunningAttempt, query: SqlQuery, *, restore: bool) -> QueryInputs:
        # In a shared session, other jobs could change what a query means. A statement about a view must not read that view.
        if self._shares_session or is_derived(query.text) or is_about_history(query.text):
            return QueryInputs({})
        if dropped_table(query.text):  # an input would keep the files that PURGE must delete
            return QueryInputs({})
        candidate_names = self._granted_names(query)
        find = self._registry.find_without_refresh if restore else self._registry.frame_in_memory
        versions = _versions_of(candidate_names, find)
        attempt.query.pin(versions)
        return self._with_stale_views(attempt, versions, candidate_names)

    def for_session(self, attempt: RunningAttempt, text: str, schema: str = "default") -> QueryInputs:
        candidate_names = names_in(text, None, schema)
        self._registry.await_commits(candidate_names)  # Spark Connect also looks up shapes without a job
        versions = _versions_of(candidate_names, self._registry.frame_in_memory)
        return self._with_stale_views(attempt, versions, candidate_names)

    def for_cache_lookup(self, query: SqlQuery) -> QueryInputs:
        """The inputs of a query that is not a job yet. Empty if it would have to wait, restore or refresh. Never blocks."""
        candidate_names = self._granted_names(query)
        if self._registry.commits_of(candidate_names):
            return QueryInputs({})
        found = self._registry.frames_at_hand(candidate_names) or ()
        if snapshots_among((version.name for version in found), self._registry.record):
            return QueryInputs({})  # only a job can report their age
        return QueryInputs({version.name.lower(): version for version in found})

    def count_cache_hit(self, inputs: QueryInputs) -> None:
        """Counts the result of `for_cache_lookup` as used."""
        self._registry.count_use(list(inputs.versions.values()))

    def for_spark(
        self, name: str, attempts: Sequence[RunningAttempt], seen: dict[str, LiveVersion], *, may_block: bool
    ) -> LiveVersion | None:
        """The version for a lookup by Spark. Without `may_block`, None if it would have to be restored or refreshed.

        `seen` collects the caller's versions, so that a query never gets two of one name. Spark does not identify the calling
        job, so each of `attempts` retains the version. The calling thread then works for the last of them.
        """
        if (version := seen.get(name)) is not None:
            return version
        find = self._registry.find_frame if may_block else self._registry.frame_in_memory
        version = None if attempts else find(name)
        for attempt in attempts:
            work_for(attempt)
            version = find(name)
        return None if version is None else seen.setdefault(name, version)

    def confirm(self, candidate_names: Collection[str], *, may_block: bool) -> Confirmation | None:
        """Confirms a manifest for a replica's query. None if that must wait for a commit, and `may_block` is false."""
        if self._journal is None or not self._journal.has_replicas:
            return Confirmation()
        candidate_names = through_views(candidate_names, self._derived.sql_definitions.get)
        if not may_block and self._registry.commits_of(candidate_names):
            return None
        self._registry.await_commits(candidate_names)
        frames = replicated_frames(objects := self._journal.objects(), candidate_names)
        is_readable = bool(frames) and self._are_definitions_saved(
            candidate_names, with_sources(frames, objects.get)
        )
        return Confirmation(self._journal.last_commit, is_readable, is_refresh_due(objects, frames.values()))

    def _are_definitions_saved(self, names: Collection[str], records: Sequence[NamedObject]) -> bool:
        """Whether the checkpoint has the current ordinary views among `names`, and the stored rows reflect theirs."""
        derived = self._derived
        keys = {VIEW + name for name in names}.union(*map(followed_by, records))
        return not any(derived.is_redefined(record.name) for record in records) and all(
            derived.sql_definitions.get(key) == derived.saved_sql_definitions.get(key) for key in keys
        )

    def _granted_names(self, query: SqlQuery) -> Collection[str]:
        """A quoted name with a dot is in the schema `default`, but may equal the object name of a table in another."""
        names = names_in(query.text, query.tables)
        if query.tables is None:
            return names
        schemas = {
            each.name: each.table.schema for each in map(self._registry.record, names) if each and each.table
        }
        return [name for name in names if covers_object(query.tables, name, schemas.get(name, "default"))]

    def _with_stale_views(
        self, attempt: RunningAttempt, versions: Mapping[str, LiveVersion], candidate_names: Collection[str]
    ) -> QueryInputs:
        """A view that has become stale since its version was found was current when the query began."""

        def compute(name: str) -> Any:
            pinned = {} if attempt.query.frames is None else attempt.query.frames
            if (version := self.for_spark(name, [attempt], pinned, may_block=True)) is None:
                return None
            attempt.query.record_lookup(version.serial)
            return handles.java_frame(version.value)

        names = [name for name in candidate_names if name not in versions and self._derived.is_stale(name)]
        stale = {name: _columns_of(record) for name in names if (record := self._registry.record(name))}
        return QueryInputs(versions, allows_shape=True, stale=stale, compute=compute)


class ReplicaInputs:
    """The `InputSource` of the queries that a driver has accepted as a replica. Thread-safe. `pin` is `Replica.pin`."""

    def __init__(self, pin: Callable[[RunningAttempt, str, Collection[str], OnPinned], object]) -> None:
        self._pin = pin

    def admit(self, attempt: RunningAttempt, order: RunOrder) -> None:
        query = _query_in(order)
        assert query is not None
        assert order.manifest is not None
        names = names_in(query.text, query.tables, _schema_of(query))
        self._pin(attempt, order.manifest, names, partial(_report_snapshots, attempt, query))
        attempt.query.restrict(query.tables)
        if not attempt.query.replica_tables:
            raise JobFailed(ErrorInfo("the query names no granted table"))

    def for_job(self, attempt: RunningAttempt, query: SqlQuery, *, restore: bool) -> QueryInputs:
        return self.for_session(attempt, query.text)

    def for_session(self, attempt: RunningAttempt, text: str, schema: str = "default") -> QueryInputs:
        versions = attempt.query.frames or {}
        # A view that was computed in memory has no record. Shapes get such rows only as `stale` views.
        return QueryInputs(versions, allows_shape=all(each.record is not None for each in versions.values()))


def confined_versions(attempts: Sequence[RunningAttempt]) -> Mapping[str, LiveVersion] | None:
    """The only versions that Spark's lookups may find for these attempts. None unless one is a replica's query.

    A session may run several queries. The version of the newest manifest is new enough for all of them.
    """
    queries = [attempt.query for attempt in attempts if attempt.query.on_replica]
    queries.sort(key=lambda query: query.manifest, reverse=True)
    return ChainMap(*(query.frames or {} for query in queries)) if queries else None


def confined_definition(attempts: Sequence[RunningAttempt], key: str) -> Any:
    """Like `confined_versions`, for a schema, an ordinary view or a function. None if no attempt has it."""
    queries = [attempt.query for attempt in attempts if key in attempt.query.definitions]
    return max(queries, key=lambda query: query.manifest).definitions[key] if queries else None


def _report_snapshots(
    attempt: RunningAttempt, query: SqlQuery | Operation, record: FindRecord, definition: FindDefinition
) -> None:
    """Uses the text, because the result cache and planned shapes bypass Spark's lookups."""

    def snapshots_in(text: str) -> list[NamedObject]:
        names = names_in(text, query.tables, _schema_of(query))
        return snapshots_among(sorted(through_views(names, definition, only_from=True)), record)

    if len(query.text) <= MAX_CACHED_LENGTH and snapshots_in(query.text):  # rules out most queries cheaply
        for snapshot in snapshots_in(from_clauses(query.text)):
            attempt.warn(age_warning(snapshot, query.tables, time.time()))


def _schema_of(query: SqlQuery | Operation) -> str:
    return schema_in(query.details.get("state") if isinstance(query, Operation) else None)


def _columns_of(record: NamedObject) -> Hashable:
    """A planned shape skips the check of grants, which also depends on the table's schema."""
    return record.schema, record.table and record.table.schema


def _versions_of(names: Collection[str], find: Callable[[str], LiveVersion | None]) -> dict[str, LiveVersion]:
    return {name: version for name in names if (version := find(name))}


def _query_in(order: RunOrder) -> SqlQuery | Operation | None:
    if order.sql is not None:
        return order.sql
    return None if order.binaries or order.main_class not in ENDPOINTS else operation_of(order.config)
