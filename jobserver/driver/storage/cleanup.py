"""Runs the checkpoint cleanups of a context, including those that no further commit would trigger. Does not depend on Spark.

A timer runs while there is a history, while a dropped object still has files, or while a cleanup is postponed because of
a backup, a lease, a store error or a burst of small appends.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from datetime import UTC, datetime

from checkpoint import leases
from checkpoint.cleanup.dropped import dropped_folders, folders_of
from checkpoint.cleanup.holds import POSTPONED, is_held
from checkpoint.cleanup.leased import Reader, keys_of
from checkpoint.errors import CheckpointError
from checkpoint.manifest import NamedObject
from checkpoint.records import readable
from jobserver.driver.storage.journal import Journal
from jobserver.driver.storage.readers import Readers
from jobserver.driver.storage.references import References
from jobserver.driver.storage.versions import Versions

log = logging.getLogger(__name__)

DELAY = 10.0
"""Seconds from a drop to its cleanup, and between two attempts of a postponed cleanup."""
MIN_DROPPED_BYTES = 64 * 1024
"""Less dropped data than this waits for a regular cleanup. Freeing it early costs two manifests and all older versions."""
FIRST_COLLECTIONS, COLLECT_EVERY = 4, 30
"""While dropped data stays referenced, the first attempts all collect garbage, and then only one in `COLLECT_EVERY` does."""
ERASE_PAUSES = (0.0, 0.0, 0.2, 0.4, 0.8, 1.6)
"""The seconds before each garbage collection of an erasure. Background work may still refer to a version after its last job has
ended, and only a collection shows when it no longer does."""
_STILL_READ = "a running job or a session still refers to an older version"
_UNREAD = ""
"""A key that stands for the files of a postponed erasure that no job reads."""


Scheduler = Callable[[float, Callable[[], None]], None]
"""Runs a function after a number of seconds."""


def start_timer(seconds: float, function: Callable[[], None]) -> None:
    timer = threading.Timer(seconds, function)
    timer.name, timer.daemon = "cleanup", True
    timer.start()


class Cleanup:
    """Deletes the obsolete files of one context. Thread-safe. Store errors are logged, and the cleanup is retried.

    `forget_outdated_plans` is as in `RegistryHooks`.
    """

    def __init__(
        self,
        journal: Journal,
        versions: Versions,
        references: References,
        later: Scheduler,
        forget_outdated_plans: Callable[[set[int]], None],
    ) -> None:
        self._later = later
        self._journal = journal
        self._versions = versions
        self._references = references
        self._forget_outdated_plans = forget_outdated_plans
        self._lock = threading.Lock()
        self._scheduled = False
        self._new_drops: list[dict[str, int]] = []
        self._burst: set[str] = set()
        self._earlier_burst: set[str] = set()  # what `_burst` was until the timer last ran
        # The following fields are guarded by `_running`.
        self._running = threading.RLock()
        self._postponed = False
        self._held = False
        self._revertible: list[str] = []
        self._dropped: dict[str, int] = {}
        self._erasing: set[str] = set()
        self._unerased: list[set[str]] = []  # the folders of each erasure that a reader has delayed
        self._unpinned: set[str] = set()
        self._earlier_leases: set[str] | None = None
        self._attempts = 0

    def after_drop(self, records: Sequence[NamedObject] | None = None) -> None:
        """Schedules the cleanup of dropped objects. A new driver passes None, because its predecessor may have left some."""
        if records is None or records:
            with self._lock:
                self._new_drops.append(_folders(records or ()))
        self._schedule()

    def note_burst(self, segments: Iterable[str]) -> None:
        """Keeps these segments for at least `DELAY`. A burst makes them obsolete faster than a replica can read them."""
        with self._lock:
            self._burst.update(segments)
        self._schedule()

    def after_commits(self) -> None:
        """Runs the regular cleanup that is due. During a burst, that is left to the timer."""
        if not self._burst:
            self.sweep()

    def sweep(self) -> None:
        """Runs a regular cleanup, which retains recent manifests and their data."""
        with self._running:
            try:
                if self._postponed or self._journal.needs_sweep():
                    self._postponed = self._backup_runs()
                    if not self._postponed:
                        pinned = self._pinned()
                        with self._lock:
                            pinned |= self._burst | self._earlier_burst
                        self._journal.sweep(pinned | self._references.files_to_keep(pinned))
                        self._postponed = self._backup_runs()
            except CheckpointError as error:
                self._postpone(error)
            if self._postponed:
                self._schedule()

    def catch_up(self) -> None:
        """Runs a postponed cleanup, and frees the space of dropped objects."""
        with self._running:
            if self._postponed:
                self.sweep()
            try:
                self._shorten_history()
                self._outlast_leases()
                self._find_dropped()
                if self._dropped and not self._backup_runs() and not self._may_need_revert():
                    self._free_dropped()
            except CheckpointError as error:
                self._postpone(error)
            if self._postponed or self._dropped or self._earlier_leases or self._journal.history():
                self._schedule()

    def erase(self, folders: Iterable[str], readers: Readers) -> list[str]:
        """Deletes all obsolete files now. Returns why some remain below `folders`, for the timer. Raises CheckpointError.

        A table that is in use may replace folders at any moment, so those that are wholly needed at the call are not reported.
        """
        # A reader of a replaced part of a folder keeps the whole folder, including the files that were obsolete before.
        given, spared = set(folders), {key for key in self._needed() if "#" not in key}
        ids, reasons = self._ids_in(given), []
        for _ in readers.attempts():
            if _STILL_READ not in (reasons := self._erase(given, ids, spared)):
                break
        return reasons

    def _erase(self, given: set[str], ids: set[str], spared: set[str]) -> list[str]:
        with self._running:
            # Once a renamed table has lost its history, only the earlier erasure knows its former folders.
            below = given.union(*(each for each in self._unerased if each & given))
            ids = (ids | self._ids_in(below - given)) - spared
            self._forget_plans()
            for pause in ERASE_PAUSES:  # one collection may only release the owner of a cache
                if not (unpinned := self._still_read(ids) - self._pinned()):
                    break
                time.sleep(pause)
                self._references.collect_if_referenced(unpinned, urgent=True)
            left = self._still_read(ids)
            self._unerased = [each for each in self._unerased if not each & given] + [below]
            may_revert = self._may_need_revert()
            readers = dict(self._journal.leased.readers())  # one may expire during the purge
            kept = self._in_use()

            def in_use() -> set[str]:
                kept.update(now := self._in_use())
                return now

            is_purged = not may_revert and self._journal.purge(in_use, below)
            left |= _among(kept, ids) - self._needed()  # a part may have been replaced just before the purge
            reasons = [_STILL_READ] if left else []
            readers |= self._journal.leased.readers()
            older = self._with_other_rows(readers.values())
            if leased := _among(keys_of(older), ids) - self._needed():
                reasons.append(_about_readers([each for each in older if keys_of([each]) & leased]))
                left |= leased
            if not left:
                self._unerased.pop()
            if may_revert:
                reasons.append("a damaged object may need its older versions")
            if self._backup_runs() or not (is_purged or may_revert):  # the backup may just have ended
                reasons.append("a backup is running")
            if reasons:
                keys = {*left, _UNREAD} if self._held or not is_purged else left
                self._erasing |= keys
                self._schedule()
            return reasons

    def _ids_in(self, folders: set[str]) -> set[str]:
        store = self._journal.folder
        return {name for folder in folders for name in store.files.names(store.path(folder))}

    def _still_read(self, ids: set[str]) -> set[str]:
        return _among(self._in_use(), ids) - self._needed()

    def _needed(self) -> set[str]:
        past = (each.record for each in self._journal.history())
        return set(_folders([*self._journal.objects().values(), *past]))

    def _shorten_history(self) -> None:
        """Discards the expired entries or, if the store is full, all entries."""
        journal, store = self._journal, self._journal.folder
        if history := journal.history():
            store.look_for_space()
        is_full = store.was_full.is_set()
        if gone := [each.version for each in history if is_full or journal.has_expired(each)]:
            journal.discard(gone)
            if is_full:
                log.warning("discarded the history of all tables, because the checkpoint store is full")
        if is_full:
            store.was_full.clear()

    def _find_dropped(self) -> None:
        with self._lock:
            drops = list(self._new_drops)
        if drops:
            for folders in (*drops, dropped_folders(self._journal.manifests(), self._journal.objects())):
                self._dropped |= folders
            with self._lock:
                del self._new_drops[: len(drops)]
        if self._dropped or self._erasing:
            found, needed = self._dropped | dict.fromkeys(self._erasing, MIN_DROPPED_BYTES), self._needed()
            self._dropped = {key: size for key, size in found.items() if key not in needed}
            self._erasing -= needed
        if sum(self._dropped.values()) < MIN_DROPPED_BYTES:
            self._dropped = {}

    def _forget_plans(self) -> None:
        with self._versions.lock:
            current = {live.serial for live in self._versions.all_live()}
        self._forget_outdated_plans(current)

    def _free_dropped(self) -> None:
        self._forget_plans()
        unpinned = self._dropped.keys() - self._pinned() - self._leased()
        self._attempts = self._attempts + 1 if unpinned <= self._unpinned else 1
        self._unpinned = unpinned
        if self._attempts <= FIRST_COLLECTIONS or self._attempts % COLLECT_EVERY == 0:
            self._references.collect_if_referenced(unpinned)
        if unused := unpinned - self._in_use():
            self._journal.purge(self._in_use)
            if not self._backup_runs():  # a backup that began meanwhile may have prevented the deletion
                unused -= self._leased()
                self._dropped = {key: size for key, size in self._dropped.items() if key not in unused}
                self._erasing -= unused
                if not self._erasing:
                    self._unerased.clear()

    def _may_need_revert(self) -> bool:
        """Whether a damaged object has older versions. A purge would delete them, and they may be its only remedy."""
        current = self._journal.objects()
        with self._versions.lock:
            damaged = [name for name in self._versions.all_damage() if name in current]
        names = [name for name in damaged if name in self._revertible or self._journal.older_versions(name)]
        if names and names != self._revertible:
            log.warning(
                "dropped data is kept until these damaged objects are repaired, reverted or dropped: %s",
                ", ".join(names),
            )
        self._revertible = names
        return bool(names)

    def _in_use(self) -> set[str]:
        # Read the pins first, so that a version that is unpinned in between is in at least one set.
        return self._pinned() | self._references.referenced()

    def _with_other_rows(self, readers: Collection[Reader]) -> list[Reader]:
        objects = self._journal.objects()
        current = readable(objects, {each.table.name for each in readers} & objects.keys())
        return [each for each in readers if not each.has_only_rows_of(current.get(each.table.name))]

    def _outlast_leases(self) -> None:
        """Runs a cleanup whenever leases from before this driver have expired. One of them may have delayed an erasure."""
        if self._earlier_leases is None:
            self._earlier_leases = set(
                leases.names(self._journal.folder.files, self._journal.folder.context_id)
            )
        if self._earlier_leases and (gone := self._earlier_leases - self._journal.leased.readers().keys()):
            self._earlier_leases -= gone
            self._postponed = True
            self.sweep()

    def _leased(self) -> set[str]:
        return keys_of(self._journal.leased.readers().values())

    def _pinned(self) -> set[str]:
        with self._versions.lock:
            return self._versions.in_use()

    def _backup_runs(self) -> bool:
        was_held, self._held = self._held, is_held(self._journal.folder.files)
        if self._held and not was_held:
            log.info(POSTPONED)
        return self._held

    def _postpone(self, error: CheckpointError) -> None:
        log.warning("the cleanup of old checkpoints was postponed: %s", error)
        self._postponed = True

    def _schedule(self) -> None:
        with self._lock:
            if not self._scheduled:
                self._scheduled = True
                self._later(DELAY, self._on_timer)

    def _on_timer(self) -> None:
        with self._lock:
            self._scheduled = False
            had_burst = bool(self._burst or self._earlier_burst)
            self._earlier_burst, self._burst = self._burst, set()
        if had_burst:
            self._schedule()
            with self._running:
                self._postponed = True
        self.catch_up()


def _among(keys: set[str], ids: set[str]) -> set[str]:
    return {key for key in keys if key.partition("#")[0] in ids}


def _about_readers(readers: Sequence[Reader]) -> str:
    users = ", ".join(sorted({each.user for each in readers}))
    until = datetime.fromtimestamp(max(each.expires for each in readers), UTC).isoformat()
    return f"readers outside this context ({users}) have a lease on an older version until {until}"


def _folders(records: Iterable[NamedObject]) -> dict[str, int]:
    return {key: size for one in records for key, size in folders_of(one).items()}
