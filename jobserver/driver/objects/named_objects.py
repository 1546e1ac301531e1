"""The named objects of a context, and the operations of jobs and operators on them. Does not depend on Spark.

* Only one caller at a time builds an object, and the others wait. Readers of an existing object never wait for its update.
* With `sync` durability, readers see a version only after its manifest is committed, and they read the written data.
* A version is committed and shown to readers in one step under the build lock, so memory and manifest always agree.
* A replaced version is retained while an attempt pins it (`pins.py`). Its files stay while a job can read them (`references.py`).
* After a failover, an object is loaded only when it is needed. An object with strategy `recipe` is rebuilt at that point.
* The reader of a stale materialized view gets its current rows instead (`derived.py`).
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import partial
from typing import Any

from checkpoint.contents import Keep
from checkpoint.errors import Damaged
from checkpoint.manifest import NamedObject, Progress
from checkpoint.records import readable
from jobserver.driver.objects.builds import Builds
from jobserver.driver.objects.change_times import change_times
from jobserver.driver.objects.lookup import Lookup
from jobserver.driver.objects.name_conflicts import NameConflicts
from jobserver.driver.objects.shown import shown_live, shown_record, shown_schema, shown_unreadable
from jobserver.driver.storage.cleanup import Cleanup
from jobserver.driver.storage.journal import Journal
from jobserver.driver.storage.late_writes import Lag
from jobserver.driver.storage.live_version import LiveVersion, ObjectStorage
from jobserver.driver.storage.options import ObjectOptions
from jobserver.driver.storage.origins import Recipe
from jobserver.driver.storage.readers import Readers
from jobserver.driver.storage.restoration import Restoration
from jobserver.driver.storage.seals import Seals
from jobserver.driver.storage.versions import BuildLock, Versions, has_outgrown_record
from jobserver.driver.storage.warming import WarmingSchedule
from jobserver.driver.tables.derived import DerivedFrames
from jobserver.driver.threads.jobthreads import RunningAttempt, attempt_of, current, running_attempts
from jobserver.driver.threads.unkillable import UnkillableThreads
from jobserver.model import AttemptRef

BUILD_LIMIT = 60.0
"""The default timeout for waiting for another caller's build, in seconds."""
Rebuild = Callable[["Registry", str, NamedObject, BuildLock], None]
"""A callback that starts rebuilding an object from its recipe in a new thread, and passes the build lock to that thread."""


class Registry:
    """All named objects of one context. `objects/assembly.py` creates its parts.

    * `journal` and `cleanup` are None if the driver has no checkpoint.
    * `removing` surrounds the removal of a name.
    * `sealers` are the threads for background commits.
    """

    def __init__(
        self,
        storage: ObjectStorage,
        journal: Journal | None,
        *,
        versions: Versions,
        seals: Seals,
        builds: Builds,
        lookup: Lookup,
        restoration: Restoration,
        derived: DerivedFrames,
        conflicts: NameConflicts,
        cleanup: Cleanup | None,
        pace: WarmingSchedule,
        removing: Callable[[str], AbstractContextManager[object]],
        sealers: UnkillableThreads,
        background: UnkillableThreads,
    ) -> None:
        self._storage, self._journal, self._cleanup = storage, journal, cleanup
        self._versions, self._seals, self._builds = versions, seals, builds
        self._lookup, self._restoration, self._pace = lookup, restoration, pace
        self._derived, self._removing = derived, removing
        self._sealers, self._background = sealers, background
        self.conflicts = conflicts
        self.commits_of, self.await_commits = versions.commits_of, versions.await_commits

    def catch_up(self, prepared: LiveVersion) -> None:
        """Frees a version that this driver loaded as a standby, if the version is outdated.

        If the committed version has segments, it is restored first, so that the segments that both versions share stay cached.
        """
        record = self.record(prepared.name)
        try:
            if record is not None and record.segments and self.live(prepared.name) is None:
                self._lookup.find(prepared.name, BUILD_LIMIT)
        finally:
            self._restoration.drop_if_replaced(prepared)

    # Reads by jobs

    def names(self) -> list[str]:
        with self._versions.lock:
            return self._versions.names()

    def get(self, name: str, timeout: float) -> Any:
        """Returns the object or None. Waits if the object's first build is running. Raises TimeoutError or ObjectDamaged."""
        live = self.find(name, timeout)
        return None if live is None else self._storage.hand_out(live)

    def find(self, name: str, timeout: float) -> LiveVersion | None:
        """Like `get`, but returns the `LiveVersion` instead of the value for a job."""
        live = self._derived.read(name, lambda: self._lookup.find(name, timeout))
        return live and self._versions.lend(live)

    def find_frame(self, lower_name: str) -> LiveVersion | None:
        """Find a named DataFrame by its lower-case name. Returns None if it does not exist or is still in its first build."""
        with self._versions.lock:
            name = self._versions.frame_spelt(lower_name) or lower_name
        return self._derived.read(name, lambda: self._lookup.find_frame(lower_name))

    def find_stored(self, lower_name: str) -> LiveVersion | None:
        """Like `find_frame`, but waits until the current rows of a materialized view are stored."""
        return self._derived.read_stored(lower_name, lambda: self._lookup.find_frame(lower_name))

    def find_without_refresh(self, lower_name: str) -> LiveVersion | None:
        """Like `find_frame`, but None for a stale materialized view."""
        live = self._lookup.find_frame(lower_name)
        return live if live is None or self._derived.is_current(live) else None

    def frame_in_memory(self, lower_name: str) -> LiveVersion | None:
        """Like `find_frame`, but None if the DataFrame would have to be restored or refreshed. Never waits."""
        with self._versions.lock:
            name = self._versions.frame_spelt(lower_name)
            live = None if name is None else self._versions.live(name)
            if live is None or not self._derived.is_current(live):
                return None
            self._versions.use(live, current())
            return live

    def is_updated_by(self, lower_name: str, attempt: RunningAttempt) -> bool:
        """Whether the attempt is building the next version of the DataFrame `lower_name`."""
        with self._versions.lock:
            build_lock = self._versions.build_locks.of(self._versions.frame_spelt(lower_name) or "")
        return build_lock is not None and build_lock.updating and attempt_of(build_lock.thread) is attempt

    def frames_at_hand(self, lower_names: Iterable[str]) -> list[LiveVersion] | None:
        """The DataFrames with these names, or None if any must be restored or refreshed. Does not mark them as in use."""
        versions = self._versions
        with versions.lock:
            names = [name for name in map(versions.frame_spelt, lower_names) if name is not None]
            found = [
                live
                for live in map(versions.live, names)
                if live is not None and self._derived.is_current(live)
            ]
        return found if len(found) == len(names) else None

    def count_use(self, used: Sequence[LiveVersion]) -> None:
        """Record that a hit in the result cache used these versions. Use counts decide the order of caching after a failover."""
        with self._versions.lock:
            for live in used:
                self._versions.use(live, None)
            noted = [live for live in used if has_outgrown_record(live)]
        if noted:
            self._sealers.submit(partial(self._seals.note_uses, noted))

    def frame_columns(self, lower_name: str) -> tuple[str, str | None] | None:
        """The exact name and the JSON schema of the DataFrame `lower_name`. Does not restore the DataFrame."""
        versions = self._versions
        versions.read_ahead(lower_name)
        with versions.lock:
            name = self._lookup.frame_name(lower_name)
            return None if name is None else (name, (versions.live(name) or versions.stored[name]).schema)

    def hold(self, path: str, ref: AttemptRef) -> None:
        """Protect a path in the context's folder from checkpoint cleanup while the attempt runs."""
        with self._versions.lock:
            self._versions.hold(path, ref)

    def released_by(self, ref: AttemptRef) -> None:
        """An attempt has ended: free the replaced versions that only this attempt still used."""
        self._pace.responded()
        with self._versions.lock:
            free, noted = self._versions.released_by(ref)
        for live in free:
            self._background.submit(partial(self._storage.discard, live))
        if noted:
            self._background.submit(partial(self._seals.note_uses, noted))

    # Changes by jobs

    def get_or_create(
        self,
        name: str,
        build: Callable[[], Any],
        options: ObjectOptions,
        timeout: float,
        recipe: Recipe | None = None,
    ) -> Any:
        """Return the object. If it does not exist, only one caller builds it. Raises TimeoutError or the build's error."""
        return self._storage.hand_out(self.find_or_create(name, build, options, timeout, recipe))

    def find_or_create(
        self,
        name: str,
        build: Callable[[], Any],
        options: ObjectOptions,
        timeout: float,
        recipe: Recipe | None = None,
    ) -> LiveVersion:
        """Like `get_or_create`, but returns the `LiveVersion` instead of the value for a job."""
        live = self._derived.read(name, lambda: self._lookup.find_or_lock_build(name, timeout))
        if isinstance(live, BuildLock):
            live = self._builds.build({name: build}, {name: options}, {name: live}, recipe=recipe)[0]
        return self._versions.lend(live)

    def update(
        self,
        name: str,
        build: Callable[[], Any],
        options: ObjectOptions,
        timeout: float,
        recipe: Recipe | None = None,
    ) -> Any:
        """Replace the object atomically. Raises TimeoutError if another update takes too long."""
        return self._storage.hand_out(self.replace(name, build, options, timeout, recipe))

    def replace(
        self,
        name: str,
        build: Callable[[], Any],
        options: ObjectOptions,
        timeout: float,
        recipe: Recipe | None = None,
    ) -> LiveVersion:
        """Like `update`, but returns the `LiveVersion` instead of the value for a job."""
        with self._versions.lock:
            build_lock = self._versions.build_locks.take(name, timeout)
        live = self._builds.build({name: build}, {name: options}, {name: build_lock}, recipe=recipe)[0]
        if options.expiry and (attempt := current()) and (warning := self._derived.retention_warning(name)):
            attempt.warn(warning)
        return live

    def update_together(
        self,
        builds: Mapping[str, Callable[[], Any]],
        progress: Mapping[str, Progress],
        recipe: Recipe | None = None,
    ) -> None:
        """Replace several objects and save progress in one manifest. The objects keep their storage levels."""
        taken: dict[str, BuildLock] = {}
        try:
            # All callers acquire build locks in sorted order, which prevents deadlocks.
            for name in sorted(builds):
                with self._versions.lock:
                    taken[name] = self._versions.build_locks.take(name, BUILD_LIMIT)
        except BaseException:
            for name in taken:
                self._versions.unlock_build(name)
            self._builds.abandon([], progress)
            raise
        options = {name: self._builds.options_for_commit(name) for name in taken}
        self._builds.build({name: builds[name] for name in taken}, options, taken, progress, recipe)

    def remove(self, name: str, free: bool, keep: Keep = Keep.TABLES) -> None:
        """Remove a name. With `free`, also free the object's cache once no attempt uses it. Raises WriteRefused."""
        with self._removing(name):
            self._remove(name, free, keep)

    def _remove(self, name: str, free: bool, keep: Keep) -> None:
        with self._versions.lock:
            if not self._versions.known(name):
                return
            self._versions.build_locks.take(name, BUILD_LIMIT)
        try:
            with self._derived.removing(name):
                self._seals.seal_removal(name, free, keep)
        finally:
            self._versions.unlock_build(name)

    def release_stream_lookups(self, wanted: Callable[[NamedObject], bool]) -> None:
        """Unpins the `wanted` replaced versions that Spark has looked up for streaming jobs, which may never end."""
        refs = _streaming_jobs()
        with self._versions.lock:
            free = self._versions.unpin_lookups(refs, wanted)
        for live in free:
            self._storage.discard(live)

    def readers_of(self, folders: set[str]) -> set[AttemptRef]:
        """The attempts that pin a version in these folders. The caller and streaming jobs do not count."""
        ignored = _streaming_jobs() | ({attempt.ref} if (attempt := current()) else set())
        with self._versions.lock:
            return self._versions.users_of(partial(_is_in, folders)) - ignored

    def erase(self, folders: set[str], readers: Readers) -> list[str]:
        """Frees the replaced versions that only the calling job or a stream pins, and then calls `Cleanup.erase`."""
        self.release_stream_lookups(partial(_is_in, folders))
        if attempt := current():
            with self._versions.lock:
                free = self._versions.unpin_replaced(attempt.ref)
            while free:  # no variable may keep a version, because that would keep its files
                self._storage.discard(free.pop())
        return self._cleanup.erase(folders, readers) if self._cleanup else []

    # Refresh, rollback and rebuild

    def is_sealed(self, name: str, limit: float) -> bool:
        """Wait at most `limit` seconds for the object's newest version to be committed. Returns False if it is still pending."""
        if self._waits_for_seal(name):
            self.flush(limit)
        return not self._waits_for_seal(name)

    def _waits_for_seal(self, name: str) -> bool:
        live = self.live(name)
        return bool(self._journal and live and live.options.kept and live.record is None)

    def refresh(self, name: str) -> BuildLock | None:
        """Start rebuilding an object from its recipe or its source files. Returns None if the object does not exist.

        The returned build lock is released when the rebuild ends. Raises TimeoutError if another caller is building the object,
        WriteRefused if expired rows would return, and RuntimeError if this driver cannot run recipes.
        """
        if (stored := self.record(name)) and stored.retention:
            readable(self._versions.stored)  # `check_return` must not read files under the lock
        with self._versions.lock:
            record = self._versions.stored.get(name)
            if record is None:
                return None
            if record.retention and self._versions.build_locks.is_free(name):
                self._derived.check_return(name)  # no row can expire from here until the rebuild ends
            build_lock = self._versions.build_locks.take(name, 0.0)
            # Refuse if a job has created a newer version that is not committed yet, because `record` is then outdated.
            if self._waits_for_seal(name):
                self._versions.build_locks.end(name)
                raise TimeoutError(f"a newer version of named object {name!r} has not been checkpointed yet")
        self._lookup.begin_rebuild(name, record, build_lock)
        return build_lock

    def put_back(self, record: NamedObject) -> None:
        """Roll an object back to an older version, in memory and in the manifest. Raises ObjectDamaged or WriteRefused."""
        with self._versions.lock:
            self._versions.build_locks.take(record.name, BUILD_LIMIT)
        try:
            with self._derived.rolling_back(record) as older:
                live = self._held_from_sweeps(older)
                self._seals.seal([live], {})
            # The manifest now protects the files. Do not release them if `seal` raises, because the commit may have succeeded.
            self._let_go(record)
        finally:
            self._versions.unlock_build(record.name)
        self._restoration.warm_later(live)

    def _held_from_sweeps(self, record: NamedObject) -> LiveVersion:
        if self._journal is not None:
            for folder in _folder_ids(record):
                self._journal.hold(folder)
        try:
            return self._storage.restore(record)
        except BaseException:
            self._let_go(record)
            raise

    def _let_go(self, record: NamedObject) -> None:
        if self._journal is not None:
            for folder in _folder_ids(record):
                self._journal.release(folder)

    def rebuild(
        self, record: NamedObject, build: Callable[[], Any], options: ObjectOptions, recipe: Recipe
    ) -> None:
        """Run a recipe's `build` and publish the result. The calling thread must hold the build lock."""
        self._builds.rebuild(record, build, options, recipe)

    def reread(self, record: NamedObject) -> None:
        """Create a new version by reading the object's source files again. The calling thread must hold the build lock."""
        self._builds.reread(record)

    def rebuild_ended(self, name: str, build_lock: BuildLock, error: Exception | None) -> None:
        """Release the build lock after a rebuild. If the rebuild failed, the waiting callers receive `error`."""
        with self._versions.lock:
            build_lock.error = error
            self._versions.build_locks.end(name, build_lock)

    def await_build(self, name: str, build_lock: BuildLock, limit: float) -> bool:
        """Wait at most `limit` seconds for a build lock to be released, and return whether it was."""
        build_locks, end = self._versions.build_locks, time.monotonic() + limit
        with self._versions.lock:
            try:
                while build_locks.of(name) is build_lock:
                    build_locks.wait(name, end)
            except TimeoutError:
                return False
            return True

    # Descriptions for clients

    def describe(self) -> list[dict[str, Any]]:
        """All objects as clients see them, sorted by name."""
        readable(self._versions.stored)  # may read files, which must not happen under the lock
        with self._versions.lock:
            return [self._shown(name) for name in self._versions.names()]

    def show(self, name: str, *, with_schema: bool = True) -> dict[str, Any] | None:
        """Describe one object for clients. Returns None if there is no such object."""
        self._versions.read_with_sources(name)
        with self._versions.lock:
            live, record = self._versions.live(name), self._versions.stored.get(name)
            if live is None and record is None:
                return None
            schema = live.schema if live is not None else record.schema if record is not None else None
            return {**self._shown(name), "schema": shown_schema(schema if with_schema else None)}

    def record(self, name: str) -> NamedObject | None:
        return self._versions.stored.get(name)

    def live(self, name: str) -> LiveVersion | None:
        with self._versions.lock:
            return self._versions.live(name)

    def being_built(self) -> list[str]:
        with self._versions.lock:
            return self._versions.build_locks.names()

    def damaged(self) -> dict[str, str]:
        """Maps the name of each object that is known to be damaged to the reason for the damage."""
        with self._versions.lock:
            return self._versions.all_damage()

    def change_times(self) -> dict[str, float]:
        """Maps the names of a limited number of objects to the Unix time of their last change. Cheap to compute."""
        with self._versions.lock:
            live, stored = self._versions.all_live(), self._versions.stored
        return change_times(live, stored)

    def summary(self) -> dict[str, Any]:
        """Statistics about all objects, as shown with their context. Cheap to compute."""
        lag, round_of_caches = self._seals.late.lag(), self._restoration.warming
        with self._versions.lock:
            return {
                "objects": self._versions.count(),
                "damaged": sorted({*self._versions.all_damage(), *self._restoration.unreadable()}),
                "behind": {"objects": lag.objects, "seconds": round(lag.seconds, 3)},
                "warming": {"done": round_of_caches.done, "of": round_of_caches.of},
            }

    @property
    def fills_caches(self) -> bool:
        """Whether a restored object is being cached. Stays true after a failure, so that a JVM crash can be blamed on caching."""
        return self._restoration.filling > 0

    def lag(self) -> Lag:
        return self._seals.late.lag()

    def flush(self, limit: float) -> bool:
        """Wait at most `limit` seconds for async objects to be committed, and return whether they were."""
        return self._seals.late.flush(limit)

    def rest(self, limit: float) -> bool:
        """Prepares the context for sleep: commits the queued async objects, then deletes obsolete checkpoint files.

        The regular cleanup runs only after many commits by one driver, so it might never run in a context that sleeps frequently.
        """
        sealed = self.flush(limit)
        if sealed and self._cleanup:
            self._cleanup.sweep()
            self._cleanup.catch_up()
        return sealed

    def _shown(self, name: str) -> dict[str, Any]:
        live, damage = self._versions.live(name), self._versions.damage(name)
        try:
            shown = (
                shown_record(self._versions.stored[name]) if live is None else shown_live(live, time.time())
            )
        except Damaged as error:
            return shown_unreadable(name, str(error))
        if live is not None and (trouble := self._seals.late.trouble(live)):
            shown["trouble"] = trouble
        if self._derived.is_stale(name):  # the stored rows are not those that a query returns
            shown["rows"] = None
        if damage is not None:
            shown |= {"state": "damaged", "damage": damage}
        return shown


def _folder_ids(record: NamedObject) -> list[str]:
    return [segment.id for segment in record.segments] or [record.version]


def _streaming_jobs() -> set[AttemptRef]:
    return {one.ref for one in running_attempts() if one.streams.checkpointed or one.streams.has_queries}


def _is_in(folders: set[str], record: NamedObject) -> bool:
    return any(path.rpartition("/")[0] in folders for path in record.paths)
