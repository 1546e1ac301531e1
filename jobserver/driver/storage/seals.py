"""Commits named objects to the manifest ("seals" them) and shows them to readers ("publishes" them).

Both happen in one step under the objects' build locks, so that memory and manifest always agree. With `sync` durability, readers
see a version only after it is committed. An async version is committed later (`late_writes.py`).
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from checkpoint.contents import Changes, Keep, Operation
from checkpoint.errors import CheckpointError
from checkpoint.manifest import NamedObject, Progress
from jobserver.driver.storage.journal import Journal
from jobserver.driver.storage.late_writes import AsyncLimits, AsyncWriter
from jobserver.driver.storage.live_version import LiveVersion, ObjectStorage
from jobserver.driver.storage.retention import inherit
from jobserver.driver.storage.timeline import current_since
from jobserver.driver.storage.versions import Versions
from jobserver.driver.storage.warming import rank_of
from jobserver.driver.threads.jobthreads import RunningAttempt, being_killed, current

log = logging.getLogger(__name__)


class Seals:
    """Commits one context's named objects to the manifest, and makes them visible to readers.

    If the driver has no checkpoint, `journal` is None and nothing is committed. `self.late` is the queue of async writes.
    `expires` is called with the name of each committed DataFrame that has a retention period.
    """

    def __init__(
        self,
        versions: Versions,
        storage: ObjectStorage,
        journal: Journal | None,
        limits: AsyncLimits,
        expires: Callable[[str], None],
    ) -> None:
        self._versions = versions
        self._storage = storage
        self._journal = journal
        self._expires = expires
        self.late = AsyncWriter(
            limits, self.write_late, self._release, journal.check_store if journal else _no_store
        )

    # The next four methods require the caller to hold the objects' build locks. They propagate commit errors to the caller.

    def seal(self, made: list[LiveVersion], progress: Mapping[str, Progress]) -> None:
        """Commit new versions, together with progress, in one manifest, and publish them."""
        refuse_if_killed(", ".join(live.name for live in made) or "its progress")
        self._seal_and_publish(made, progress, current())

    def seal_removal(self, name: str, free: bool, keep: Keep) -> None:
        """Remove an object from the manifest and from memory. If `free` is true, also free its cache after its last use."""
        refuse_if_killed(name)
        if self._journal and name in self._versions.stored:
            self._journal.commit(Changes(remove=[name], operation=Operation.DROP, keep=keep))
        with self._versions.lock:
            self._versions.forget(name, free)
        self.late.drop(name)

    def seal_rebuilt(self, live: LiveVersion, failed: Callable[[], None]) -> None:
        """Commit and publish a rebuilt version. Calls the `failed` callback if the commit fails or its outcome is unknown."""
        try:
            self._seal_and_publish([live], {})
        except Exception:
            failed()
            raise

    def show_rebuilt(self, live: LiveVersion) -> None:
        """Publish a rebuilt version without changing its record."""
        with self._versions.lock:
            self._versions.publish([live])
        self.late.drop(live.name)
        self._release(live)

    # The next two methods run in the background.

    def note_uses(self, used: Sequence[LiveVersion]) -> None:
        """Write the usage counts of these versions to the manifest. Skips any object that is currently being built."""
        versions, noted = self._versions, list[tuple[LiveVersion, NamedObject]]()
        with versions.lock:
            for live in used:
                if versions.live(live.name) is not live or not versions.build_locks.is_free(live.name):
                    continue
                if live.record is not None and live.record.used != rank_of(live.uses):
                    versions.build_locks.begin(live.name)
                    # Start from the committed record, because a stream's batch number can change without a new version.
                    record = versions.stored.get(live.name, live.record)
                    noted.append((live, replace(record, rows=live.record.rows, used=rank_of(live.uses))))
        try:
            if self._journal and noted:
                self._journal.commit(Changes(put=[record for _, record in noted]))
                with versions.lock:
                    versions.keep(noted)
        except CheckpointError as error:
            log.warning(
                "failed to record the usage of named object %r (one of %d) in the manifest: %s",
                noted[0][0].name,
                len(noted),
                error,
            )
        finally:
            for live, _ in noted:
                versions.unlock_build(live.name)

    def write_late(self, live: LiveVersion) -> bool:
        """Write and commit a version of an async object, unless a newer version has replaced it.

        Returns False if the caller must retry later, because another version of the object is being built.
        """
        assert self._journal is not None
        versions = self._versions
        with versions.lock:
            if versions.live(live.name) is not live:
                return True
            if not versions.build_locks.is_free(live.name):
                return False  # do not write the files yet, because the commit would have to wait for the running build
        record = self._storage.write(live)
        with versions.lock:
            # Take the build lock, so that no other version can be committed before this one is checked and committed.
            if not versions.build_locks.is_free(live.name):
                return False
            versions.build_locks.begin(live.name)
        try:
            if versions.live(live.name) is not live:
                return True
            record = inherit(
                record, versions.stored.get(live.name), sets_retention=live.options.retention is not None
            )
            record = current_since(record, time.time())
            self._journal.commit(Changes(put=[record], keep=Keep.TABLES))
            with versions.lock:
                versions.keep([(live, record)])
            if record.retention is not None:
                self._expires(live.name)
        finally:
            versions.unlock_build(live.name)
        return True

    def _release(self, live: LiveVersion) -> None:
        """Allow checkpoint cleanup to remove this version's uncommitted files. Call this only after all writes have ended."""
        if self._journal:
            self._journal.release(live.version)

    def _seal_and_publish(
        self, made: list[LiveVersion], progress: Mapping[str, Progress], user: RunningAttempt | None = None
    ) -> None:
        """Commits the versions in `made` that have been written. Then publishes all of `made`, pinned for the attempt `user`."""
        for live in made:
            live.record = live.record and current_since(live.record, time.time())
        records = [live.record for live in made if live.record is not None]
        gone = [live.name for live in made if not live.options.kept and live.name in self._versions.stored]
        if self._journal and (records or progress or gone):
            self._journal.commit(Changes(put=records, remove=gone, progress=progress, keep=Keep.TABLES))
        with self._versions.lock:
            self._versions.publish(made, user)
        for record in records:
            if record.retention is not None:
                self._expires(record.name)
        for live in made:
            if self._journal and live.record is None and live.options.kept:
                self.late.add(live)
                continue
            self.late.drop(live.name)
            if not live.options.kept:
                self._release(live)


def refuse_if_killed(what: str) -> None:
    """Raises RuntimeError if this thread's job is being killed. Needed because job code can catch the kill and keep running."""
    if being_killed():
        raise RuntimeError(f"the job was killed before {what} could be checkpointed")


def _no_store() -> None:
    """A store health check that always passes, for a driver that has no checkpoint."""
