"""Tracks which versions of a context's named objects are in memory, committed, being built or in use.

Readers, builds and commits share this state. The caller acquires `lock` and holds it across all steps that must be atomic.
The only I/O is the first read of a record in `stored` that the manifest has left to a metadata file.
"""

from __future__ import annotations

import threading
import time
from bisect import insort
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace

from checkpoint import layout
from checkpoint.errors import Damaged
from checkpoint.manifest import Kind, NamedObject
from checkpoint.records import Records
from checkpoint.replicated import live_sources, with_sources
from jobserver.driver.storage.live_version import LiveVersion
from jobserver.driver.storage.pins import Pins
from jobserver.driver.storage.stalled_commits import StalledCommits
from jobserver.driver.storage.warming import rank_of
from jobserver.driver.threads.jobthreads import RunningAttempt, current
from jobserver.model import AttemptRef

FORGOTTEN_KEPT = 8
"""How many objects an attempt may keep pinned after `forget` has removed them. The limit is applied at each fetch."""
COMPUTED = "computed-"
"""Begins the ID of the rows that a stale materialized view has in memory."""
COMMIT_TIMEOUT = 60.0
"""How long a reader waits for a commit that a replica may have seen, in seconds."""


class Versions:
    """The versions of all named objects. Callers hold `lock`, except for `unlock_build` or a single read of `live` or `stored`.

    * `changed`: a condition variable that is notified when a version or a build lock changes.
    * `stored`: the record of each name's committed version.
    * `damaged_folders`: by name, a message for each damaged data folder (`integrity.py`). It can be read without `lock`.
    * `prepared`: objects that a standby has restored in advance. They are used if their version is still the committed one.
    * `stalled`: decides which commits readers may ignore. None without a checkpoint.
    * `discard`: a callback that frees the cache of an unused version asynchronously.
    * `watch`: a callback for each unpinned version whose cache a job may still need. `unreferenced` later frees the version.
    """

    def __init__(
        self,
        stored: Records,
        prepared: Mapping[str, LiveVersion],
        discard: Callable[[LiveVersion], object],
        watch: Callable[[LiveVersion], object],
    ) -> None:
        self.lock = threading.RLock()
        self.changed = threading.Condition(self.lock)
        self.build_locks = BuildLocks(self.changed)
        self.stored = stored
        self.stalled: StalledCommits | None = None
        self._discard = discard
        self._watch = watch
        self._pins = Pins()
        self._live: dict[str, LiveVersion] = {
            name: live
            for name, live in prepared.items()
            if name in stored and stored[name].version == live.version
        }
        for name, live in self._live.items():
            # Stream batches and the retention period change without a new version. Keep a row count that only the standby has.
            record = stored[name]
            if record.rows is None and live.record is not None:
                record = replace(record, rows=live.record.rows)
            live.record = record
        self._spellings: dict[str, list[str]] | None = None
        self._damaged: dict[str, str] = {}
        self.damaged_folders: Mapping[str, Mapping[str, str]] = {}
        # Versions that were replaced or removed but are still pinned, oldest first. Their caches and files are retained.
        self._retired: list[LiveVersion] = []
        self._forgotten: set[LiveVersion] = set()
        self._watched: list[LiveVersion] = []
        self._paths: dict[AttemptRef, set[str]] = {}

    # Queries

    def live(self, name: str) -> LiveVersion | None:
        return self._live.get(name)

    def all_live(self) -> list[LiveVersion]:
        return list(self._live.values())

    def known(self, name: str) -> bool:
        return name in self._live or name in self.stored

    def names(self) -> list[str]:
        return sorted({*self._live, *self.stored})

    def count(self) -> int:
        """The number of named objects. Cheap to compute."""
        return len(self.stored) + sum(name not in self.stored for name in self._live)

    def tell_apart(self, made: LiveVersion) -> None:
        """Raises ValueError if a new DataFrame's name differs from another DataFrame's only in case, because SQL ignores case.

        DataFrames that are still being built count too. Updates are exempt, because older releases accepted conflicting names.
        """
        name, build_lock = made.name, self.build_locks.of(made.name)
        if made.kind != Kind.DATAFRAME or (self.known(name) and self._is_frame(name)):
            return
        if build_lock is not None:
            build_lock.makes_frame = True
        others = [other for other in self._spelt(name.lower()) if self._is_frame(other)]
        others += self.build_locks.making_frames(name.lower())
        if other := next((each for each in others if each != name), None):
            raise ValueError(
                f"the DataFrame name {name!r} conflicts with {other!r}, because SQL ignores case: choose another "
                "name, or use the existing one"
            )

    def read_ahead(self, lower_name: str) -> None:
        """Reads the records with this lower-case name. Call it without `lock`, so that a slow store delays no other reader."""
        with self.lock:
            names = list(self._spelt(lower_name))
        for name in names:
            self.stored.get(name)

    def read_with_sources(self, name: str) -> None:
        """Like `read_ahead`, for an exact name and for all that it reads as a view. Leaves damage to the users of a record."""
        with suppress(Damaged):
            with_sources([name], self.stored.get)

    def frame_spelt(self, lower_name: str) -> str | None:
        """The first DataFrame name whose lower-case form is `lower_name`. Does not parse the records of other names."""
        return next((name for name in self._spelt(lower_name) if self._is_frame(name)), None)

    def damage(self, name: str) -> str | None:
        """Why a name's committed data cannot be read, or None if no damage has been detected."""
        folders = self.damaged_folders.get(name, {})
        paths = self.stored[name].paths if folders and name in self.stored else ()
        return next((folders[path] for path in paths if path in folders), self._damaged.get(name))

    def all_damage(self) -> dict[str, str]:
        """Maps the name of each object that is known to be damaged to the reason why its data cannot be read."""
        return {name: why for name in (*self._damaged, *self.damaged_folders) if (why := self.damage(name))}

    # Commits that replicas can see. A replica may show such a version before it is published, so its readers here must wait.

    def begin_commit(self, names: Iterable[str]) -> None:
        """Takes `lock`. The caller holds the build locks of these names."""
        with self.lock:
            for name in names:
                if (build_lock := self.build_locks.of(name)) is not None:
                    build_lock.committing = not build_lock.is_hidden
                    build_lock.committing_since = time.monotonic()

    def hide_commit(self, name: str) -> None:
        """Lets readers ignore the caller's commit, because it only stores the rows that they would compute for a view."""
        if (build_lock := self.build_locks.of(name)) is not None:
            build_lock.is_hidden = True

    def commits_of(self, lower_names: Collection[str]) -> dict[str, BuildLock]:
        """Other threads' commits to the DataFrames with these lower-case names, or to their sources. Takes `lock`."""
        with self.lock:
            if not (committing := self.build_locks.committing()):
                return {}
            names = [name for lower_name in lower_names for name in self._spelt(lower_name)]
            stored = self.stored
        for name in names:
            names += live_sources(stored.get(name)).keys() - set(names)
        # A session's current schema may be unknown, so a name stands for its tables in all schemas.
        names += [name for name in committing if name.rpartition(".")[2] in lower_names]
        return {name: one for name, one in committing.items() if name in names or name.lower() in lower_names}

    def await_commits(self, lower_names: Collection[str]) -> None:
        """Waits until each version in `commits_of` is published, abandoned or known to be unseen. Raises TimeoutError."""
        if not self.commits_of(lower_names):  # also reads the records, which must not happen under the lock
            return
        end = time.monotonic() + COMMIT_TIMEOUT
        with self.lock:
            commits, stalled = self.commits_of(lower_names), self.stalled
            if not commits or stalled is None:
                return
            ticket = next(stalled.tickets)
            request_at = min(one.committing_since for one in commits.values()) + stalled.patience
            for name, one in commits.items():
                while one.committing and not stalled.is_unseen(ticket, name, self.stored.get(name)):
                    if (now := time.monotonic()) >= end:
                        raise TimeoutError(
                            f"the checkpoint store has not confirmed a write to {name!r} within {COMMIT_TIMEOUT:g} s, "
                            "and a replica may already have shown that write; retry when the store is available"
                        )
                    if now >= request_at:
                        stalled.request(ticket)
                        request_at = now + stalled.patience
                    self.changed.wait(min(end, request_at) - now)

    # Changes

    def use(self, live: LiveVersion, attempt: RunningAttempt | None) -> None:
        """Pin a version for an attempt. Removes the calling thread's pins on older versions of the name and on removed objects.

        Hold `lock` from the version's lookup until this call, or the version may be freed in between. An attempt that has already
        ended gets no pin, because that pin would never be removed.
        """
        live.uses, live.used_at = live.uses + 1, time.time()
        if attempt is None or attempt.left:
            return
        thread = threading.current_thread()
        self._pins.pin(live, attempt.ref, thread)
        pinned = [old for old in self._retired if attempt.ref in old.users]
        kept = [old for old in pinned if old in self._forgotten][-FORGOTTEN_KEPT:]
        for old in pinned:
            if old not in kept and (old.name == live.name or not self.known(old.name)):
                self._pins.unpin(old, attempt.ref, thread)
        if pinned:
            for old in self._take_unused():
                self._discard(old)

    def lend(self, live: LiveVersion) -> LiveVersion:
        """The version to hand to a job. For computed rows, a copy that is freed like a replaced version. Takes `lock`."""
        if is_computed(live):
            with self.lock:
                self.use(live := replace(live, users=set()), current())
                self._retire(live)
        return live

    def bring_in(self, live: LiveVersion) -> None:
        self._live[live.name] = live

    def damaged(self, name: str, text: str) -> bool:
        """Record that a name's committed data cannot be read. Returns whether this is the first report."""
        first, self._damaged[name] = name not in self._damaged, text
        return first

    def mark_folder(self, name: str, path: str, why: str | None) -> bool:
        """Records why a folder is damaged, or with None that it is not. Takes `lock`. Returns whether that is a change."""
        with self.lock:
            before = self.damaged_folders.get(name, {})
            if (path in before) == (why is not None):
                return False
            after = {folder: text for folder, text in {**before, path: why}.items() if text}
            self.damaged_folders = {
                key: each for key, each in {**self.damaged_folders, name: after}.items() if each
            }
            return True

    def sound(self, name: str) -> None:
        """Clear any recorded damage of a name, because its committed data was read successfully."""
        self._damaged.pop(name, None)

    def publish(self, made: Sequence[LiveVersion], user: RunningAttempt | None = None) -> None:
        """Makes the versions visible to readers, and pins them for the attempt `user`. Old versions are freed once unused.

        Changes `self.stored` in one step, because each change copies the mapping. 10,000 changes would hold the lock for 15 s.
        """
        records = [live.record for live in made if live.record is not None]
        unkept = [live.name for live in made if live.record is None and not live.options.kept]
        for live in made:
            if self._spellings is not None and not self.known(live.name):
                insort(self._spellings.setdefault(live.name.lower(), []), live.name)
        self.stored = self.stored.changed(records, unkept)
        for live in made:
            old = self._live.pop(live.name, None)
            self._live[live.name] = live
            self._damaged.pop(live.name, None)
            if (build_lock := self.build_locks.of(live.name)) is not None:
                build_lock.committing = False
            if old is not None:
                self._retire(old)
            if user is not None:
                self.use(live, user)
        self.changed.notify_all()

    def keep(self, sealed: Sequence[tuple[LiveVersion, NamedObject]]) -> None:
        """Record that these versions are now committed, with the given records."""
        self.stored = self.stored.changed(record for _, record in sealed)
        for live, record in sealed:
            live.record = record

    def forget(self, name: str, free: bool) -> None:
        """Removes an object, and frees its cache once no attempt pins it or still needs the cached rows.

        If `free` is true, a thread loses its pin at its next fetch. Otherwise, pins stay, up to the limit `FORGOTTEN_KEPT`.
        """
        self._spellings = None
        self.stored = self.stored.changed((), [name])
        self._damaged.pop(name, None)
        live = self._live.pop(name, None)
        if live is None:
            return
        if live.users and not free:
            self._forgotten.add(live)
        self._retire(live)

    # Usage tracking

    def hold(self, path: str, ref: AttemptRef) -> None:
        """Protect a path in the context's folder from checkpoint cleanup while the attempt runs.

        Only the attempt's latest progress path is protected. An older path stays while a DataFrame reads it (`references.py`).
        """
        attempt = current()
        if attempt is not None and attempt.left:
            return
        paths = self._paths.setdefault(ref, set())
        if layout.is_progress(path):
            paths -= {known for known in paths if layout.is_progress(known)}
        paths.add(path)

    def released_by(self, ref: AttemptRef) -> tuple[list[LiveVersion], list[LiveVersion]]:
        """Remove all pins and held paths of an attempt that has ended.

        Returns the versions that can now be freed, and those whose usage counts should be written to the manifest.
        """
        self._paths.pop(ref, None)
        pinned = self._pins.end(ref)
        noted = [live for live in pinned if self._live.get(live.name) is live and has_outgrown_record(live)]
        return self._take_unused(), noted

    def unpin_replaced(self, ref: AttemptRef) -> list[LiveVersion]:
        """Removes an attempt's pins on replaced versions that it can read from their files. Returns the versions to free."""
        for old in self._retired:
            if old.segments:
                self._pins.unpin(old, ref, None)
        return self._take_unused()

    def unpin_lookups(
        self, refs: set[AttemptRef], wanted: Callable[[NamedObject], bool]
    ) -> list[LiveVersion]:
        """Like `unpin_replaced` for the `wanted` versions, but the attempts' other running threads keep their pins."""
        for old in self._retired:
            if old.segments and old.record and wanted(old.record):
                for ref in refs & old.users:
                    self._pins.unpin(old, ref, threading.current_thread())
        return self._take_unused()

    def unreferenced(self, versions: set[str]) -> None:
        """Free the watched versions that have these IDs. Call this once no job holds a reference to them."""
        for live in self._watched:
            if live.version in versions:
                self._pins.unreferenced(live)
        for live in self._take_unused():
            self._discard(live)

    def _take_unused(self) -> list[LiveVersion]:
        """Remove and return the old versions that can be freed. Calls `watch` for unpinned ones that still need their cache."""
        unpinned = [live for live in self._retired if not live.users]
        self._retired = [live for live in self._retired if live.users]
        self._forgotten.difference_update(unpinned)
        for live in filter(self._pins.needs_cache, unpinned):
            self._watch(live)
        candidates = [*self._watched, *unpinned]
        self._watched = [live for live in candidates if self._pins.needs_cache(live)]
        return [live for live in candidates if not self._pins.needs_cache(live)]

    def users_of(self, wanted: Callable[[NamedObject], bool]) -> set[AttemptRef]:
        """The attempts that pin a current or replaced version whose record is `wanted`."""
        pinned = (live for live in self._in_memory() if live.users)
        return {ref for live in pinned if live.record and wanted(live.record) for ref in live.users}

    def _in_memory(self) -> list[LiveVersion]:
        return [*self._live.values(), *self._retired, *self._watched]

    def in_use(self) -> set[str]:
        """The versions and paths that checkpoint cleanup must not remove, whether or not they are committed."""
        in_use = {version for live in self._in_memory() for version in (live.version, *live.reads)}
        in_use.update(path for paths in self._paths.values() for path in paths)
        return in_use

    def unlock_build(self, name: str) -> None:
        """Release a name's build lock if the calling thread holds it. A lock that another thread holds is left alone."""
        with self.lock:
            self.build_locks.end(name)

    def _retire(self, old: LiveVersion) -> None:
        if old.users:
            self._retired.append(old)
        else:
            self._discard(old)

    def _spelt(self, lower_name: str) -> list[str]:
        """All names whose lower-case form is `lower_name`, sorted. Does not parse any records."""
        if self._spellings is None:
            self._spellings = {}
            for name in sorted({*self._live, *self.stored}):
                self._spellings.setdefault(name.lower(), []).append(name)
        return self._spellings.get(lower_name, [])

    def _is_frame(self, name: str) -> bool:
        live = self._live.get(name)
        return (self.stored[name].kind if live is None else live.kind) == Kind.DATAFRAME


def is_computed(live: LiveVersion) -> bool:
    return live.version.startswith(COMPUTED)


def has_outgrown_record(live: LiveVersion) -> bool:
    """Whether the manifest's usage count for this version is out of date. That count is rounded down to a power of two."""
    return live.record is not None and rank_of(live.uses) > live.record.used


@dataclass(slots=True, eq=False)
class BuildLock:
    """The exclusive right of one thread to build the next version of a name.

    * `thread`: the holder. A rebuild transfers the lock to the thread that runs the recipe.
    * `updating`: the build replaces an existing version, and may read it.
    * `makes_frame`: the build has produced a DataFrame, and the name did not previously refer to a DataFrame.
    * `committing`: the holder is committing a version that replicas can see, and has not published it yet.
    * `committing_since`: the monotonic time at which that commit began.
    * `error`: why the build failed. Waiting callers receive it.
    """

    thread: threading.Thread
    updating: bool = False
    makes_frame: bool = False
    committing: bool = False
    committing_since: float = 0.0
    is_hidden: bool = False
    error: Exception | None = None

    @property
    def mine(self) -> bool:
        """Whether the calling thread holds this lock."""
        return self.thread is threading.current_thread()


class BuildLocks:
    """The build locks that are held now, by name."""

    def __init__(self, changed: threading.Condition) -> None:
        self._changed = changed
        self._taken: dict[str, BuildLock] = {}
        self._waiting: dict[str, list[threading.Thread]] = {}

    def of(self, name: str) -> BuildLock | None:
        return self._taken.get(name)

    def names(self) -> list[str]:
        return list(self._taken)

    def committing(self) -> dict[str, BuildLock]:
        return {name: one for name, one in self._taken.items() if one.committing and not one.mine}

    def making_frames(self, lower_name: str) -> list[str]:
        """The names that equal `lower_name` when lower-cased, among new DataFrames that are built but not yet published."""
        return [
            name
            for name, build_lock in self._taken.items()
            if build_lock.makes_frame and name.lower() == lower_name
        ]

    def is_free(self, name: str) -> bool:
        """Whether no thread is building the name. Raises RuntimeError if the calling thread is building it."""
        build_lock = self._taken.get(name)
        if build_lock is not None and build_lock.mine:
            raise RuntimeError(f"the build function of {name!r} requests {name!r} itself")
        return build_lock is None

    def begin(self, name: str, *, updating: bool = False) -> BuildLock:
        """Give the calling thread a name's build lock. No other thread may be holding that lock."""
        build_lock = self._taken[name] = BuildLock(threading.current_thread(), updating)
        return build_lock

    def take(self, name: str, timeout: float) -> BuildLock:
        """Wait until no thread is building the name, then take its build lock for an update. Raises TimeoutError."""
        end = time.monotonic() + timeout
        self.await_turn(name, lambda: self.wait(name, end))
        return self.begin(name, updating=True)

    def await_turn(self, name: str, wait: Callable[[], None]) -> None:
        """Calls `wait` until the lock is free and all earlier callers have had it. A series of appends would starve them."""
        line, thread = self._waiting.setdefault(name, []), threading.current_thread()
        line.append(thread)
        try:
            # A kill can end a thread before it has left the line.
            while not (self.is_free(name) and next(each for each in line if each.is_alive()) is thread):
                wait()
        finally:
            line.remove(thread)
            if line:
                self._changed.notify_all()
            else:
                del self._waiting[name]

    def wait(self, name: str, end: float) -> None:
        """Wait for a version or a lock to change. `end` is a `time.monotonic` deadline. Raises TimeoutError if it has passed."""
        left = end - time.monotonic()
        if left <= 0:
            raise TimeoutError(f"timed out waiting for named object {name!r}; its build continues")
        self._changed.wait(min(left, threading.TIMEOUT_MAX))

    def end(self, name: str, build_lock: BuildLock | None = None) -> None:
        """Release `build_lock`. Without that argument, release the name's build lock only if the calling thread holds it."""
        taken = self._taken.get(name)
        if taken is not None and (taken is build_lock or (build_lock is None and taken.mine)):
            del self._taken[name]
            taken.committing = False
        self._changed.notify_all()


def shared_failure(name: str, error: Exception) -> Exception:
    """A new exception for a caller that waited for a failed build, because threads must not share a traceback."""
    failure = RuntimeError(f"the build of named object {name!r} failed: {error!r}")
    failure.__cause__ = error
    return failure
