"""Builds named objects: a job or a rebuild produces a value, which is then written, committed and made visible to readers.

Each step runs in the builder's thread, which holds the build lock. If a build fails, all waiting callers receive its error.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

from checkpoint.manifest import NamedObject, Progress
from checkpoint.replicated import is_replicated
from jobserver.driver.storage.journal import Journal
from jobserver.driver.storage.live_version import LiveVersion, ObjectStorage, VersionRequest
from jobserver.driver.storage.options import DEFAULT_LEVEL, ObjectOptions
from jobserver.driver.storage.origins import Recipe, origin_of
from jobserver.driver.storage.records import live_version_of
from jobserver.driver.storage.retention import inherit
from jobserver.driver.storage.seals import Seals
from jobserver.driver.storage.versions import BuildLock, Versions
from jobserver.driver.tables.commits import WriteRefused, refuse_history, refuse_view
from jobserver.driver.threads.jobthreads import being_killed, current
from jobserver.driver.threads.unkillable import UnkillableThreads
from jobserver.model.constraints import Constraints, constraints_in


class Builds:
    """Builds new versions of named objects. `journal` is None if there is no checkpoint. `most` limits the number of objects."""

    def __init__(
        self,
        versions: Versions,
        storage: ObjectStorage,
        journal: Journal | None,
        seals: Seals,
        background: UnkillableThreads,
        most: int,
    ) -> None:
        self._versions = versions
        self._storage = storage
        self._journal = journal
        self._seals = seals
        self._background = background
        self._most = most
        self._counter = 0

    def build(
        self,
        builds: Mapping[str, Callable[[], Any]],
        options: Mapping[str, ObjectOptions],
        build_locks: Mapping[str, BuildLock],
        progress: Mapping[str, Progress] = {},
        recipe: Recipe | None = None,
    ) -> list[LiveVersion]:
        """Builds, commits and publishes new versions of objects. Releases the build locks, which the caller must hold."""
        try:
            return self._made_and_sealed(builds, options, progress, recipe)
        except Exception as error:
            # Pass the error to the waiting callers. If this job is being killed, a waiting caller builds the object instead.
            if not being_killed():
                with self._versions.lock:
                    for build_lock in build_locks.values():
                        build_lock.error = error
            raise
        finally:
            for name in builds:
                self._versions.unlock_build(name)

    def options_for_commit(self, name: str) -> ObjectOptions:
        """The options for an object that `env.commit` updates: the same storage level, and always a synchronous write."""
        live, record = self._versions.live(name), self._versions.stored.get(name)
        old = (
            live.options
            if live
            else live_version_of(record).options
            if record and record.storage_level
            else ObjectOptions()
        )
        level = old.storage_level
        force = level != "NONE" and (old.level_chosen or level != DEFAULT_LEVEL)
        return ObjectOptions(level, force, "sync", "materialize", level_chosen=old.level_chosen)

    def rebuild(
        self, record: NamedObject, build: Callable[[], Any], options: ObjectOptions, recipe: Recipe
    ) -> None:
        """Rebuilds an object by calling `build`, and publishes the result. The calling thread must hold the build lock.

        With strategy `recipe`, the store is not needed. With any other strategy, the result is first written and committed.
        """
        options = replace(options, strategy=record.strategy, durability="sync")
        if record.strategy != "recipe":
            live = self._made(record.name, build, options, recipe, rebuilt=True)
            self._seals.seal_rebuilt(live, lambda: self.abandon([live], {}))
            return
        with self._next_version(record.name) as version:
            making = VersionRequest(
                record.name, build(), options, version, write=True, recipe=recipe, rebuilt=True
            )
            live = self._storage.make(making)
            # For a recipe, `write` only creates a record. Take from it what describes this build's rows.
            built = live.record
            assert built is not None
            origin = replace(origin_of(record.origin), changed_at=live.made_at).text()
            live.record = replace(record, rows=built.rows, schema=built.schema, origin=origin)
            self._seals.show_rebuilt(live)

    def reread(self, record: NamedObject, *, rebuilt: bool = False) -> LiveVersion:
        """Creates a new version by reading the object's source files again. The calling thread must hold the build lock.

        `rebuilt=True` is for automatic refreshes. It marks the data as possibly different from the last acknowledged version.
        """
        with self._next_version(record.name) as version:
            live = self._storage.reread(record, version)
        if rebuilt and live.record is not None:
            live.origin, live.rebuilt = replace(origin_of(live.origin), rebuilt=True).text(), True
            origin = replace(origin_of(live.record.origin), rebuilt=True)
            live.record = replace(live.record, origin=origin.text())
        self._inherit(live)
        self._seals.seal_rebuilt(live, lambda: self.abandon([live], {}))
        return live

    def _made_and_sealed(
        self,
        builds: Mapping[str, Callable[[], Any]],
        options: Mapping[str, ObjectOptions],
        progress: Mapping[str, Progress],
        recipe: Recipe | None,
    ) -> list[LiveVersion]:
        made: list[LiveVersion] = []
        try:
            self.admit(builds)
            for name in builds:
                _refuse_derived(self._versions.stored.get(name))
                _refuse_constrained(self._versions.stored.get(name))
                refuse_history(name, self._versions.stored)
            for name, build in builds.items():
                made.append(self._made(name, build, options[name], recipe))
                with self._versions.lock:
                    self._versions.tell_apart(made[-1])
                _require_table(self._versions.stored.get(name), made[-1].record)
            self._seals.seal(made, progress)
            return made
        except BaseException:  # also clean up if the job's process has exited
            self.abandon(made, progress)
            raise

    def admit(self, names: Iterable[str]) -> None:
        """Raise ValueError if adding these objects would exceed the context's object limit. Concurrent builds are not counted."""
        with self._versions.lock:
            new, count = sum(not self._versions.known(name) for name in names), self._versions.count()
        if new and count + new > self._most:
            raise ValueError(
                f"the context has {count} named objects, and contexts.object_limit is {self._most}: destroy "
                "unused objects, or store many small values as the rows of one DataFrame"
            )

    def _made(
        self,
        name: str,
        build: Callable[[], Any],
        options: ObjectOptions,
        recipe: Recipe | None,
        *,
        rebuilt: bool = False,
    ) -> LiveVersion:
        if (previous := self._versions.stored.get(name)) is not None and previous.is_table:
            options = replace(options, durability="sync")
        write = (
            self._journal is not None
            and options.kept
            and (options.durability == "sync" or self._is_readable_elsewhere(name))
        )
        if options.kept and not write:
            self._seals.late.admit()
        with self._next_version(name) as version:
            value = build()
            if value is None:
                raise ValueError(
                    f"the build function of named object {name!r} returned None, which cannot be stored"
                )
            _check_recipe(name, options)
            live = self._storage.make(VersionRequest(name, value, options, version, write, recipe, rebuilt))
            self._inherit(live)
            return live

    def _is_readable_elsewhere(self, name: str) -> bool:
        """If so, even an async update is committed first. Its record then tells those readers to stop reading the DataFrame."""
        return is_replicated(self._versions.stored.get(name))

    def _inherit(self, live: LiveVersion) -> None:
        if live.record is not None:
            previous, own = self._versions.stored.get(live.name), live.options.retention is not None
            live.record = inherit(live.record, previous, sets_retention=own)

    def abandon(self, made: Iterable[LiveVersion], progress: Mapping[str, Progress]) -> None:
        """Free versions that were created but not committed, and allow checkpoint cleanup to remove their files."""
        for live in made:
            if self._versions.live(live.name) is not live:
                self._background.submit(partial(self._storage.discard, live))
                if self._journal:
                    self._journal.release(live.version)
        for saved in progress.values():
            if self._journal and saved.path is not None:
                self._journal.release(saved.path)

    @contextmanager
    def _next_version(self, name: str) -> Iterator[str]:
        """Yield a new version ID, and protect that version's files from checkpoint cleanup unless the `with` block fails.

        The files stay protected after the attempt ends, because they may still be written or committed in the background.
        """
        if self._journal is None:
            with self._versions.lock:
                self._counter += 1
                version = f"memory-{self._counter}"
            yield version
            return
        version = self._journal.next_version(name)
        try:
            yield version
        except BaseException:
            self._journal.release(version)
            raise


def _refuse_derived(record: NamedObject | None) -> None:
    """Raises WriteRefused if an update would discard the record's definition."""
    refuse_view(record)
    if record is not None and record.definition is not None:
        raise WriteRefused(
            f"{record.name} is a {record.definition.kind} and cannot be replaced; drop it first"
        )


def _refuse_constrained(record: NamedObject | None) -> None:
    """An update keeps the description, but checks no rows. UNDROP of a streaming table leaves a DataFrame with constraints."""
    if record is not None and record.table and constraints_in(record.table.description) != Constraints():
        raise WriteRefused(
            f"{record.name} cannot be replaced, because it has CHECK or NOT NULL constraints; "
            "use INSERT OVERWRITE, or drop them first"
        )


def _require_table(old: NamedObject | None, new: NamedObject | None) -> None:
    """Raises WriteRefused if an update would turn a table into something else."""
    if old is not None and old.is_table and (new is None or new.table is None):
        raise WriteRefused(
            f"{old.name} is a table, which only a DataFrame with strategy 'materialize' can replace; "
            "choose another name, or drop the table first"
        )


def _check_recipe(name: str, options: ObjectOptions) -> None:
    """A rebuild runs the job again without its user, so it has no grants in other contexts."""
    if options.strategy == "recipe" and (attempt := current()) and (table := attempt.query.foreign_read):
        raise ValueError(
            f"use strategy 'materialize' for {name!r}, because this job has read the table {table} of another "
            "context, which a rebuild from the recipe cannot do"
        )
