"""Seals and publishes named objects as one step, under their build locks: so memory and manifest always agree.

With `sync`, readers see a version only after its manifest is sealed. An async version is sealed later (`late_writes.py`).
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from checkpoint.contents import Changes
from checkpoint.errors import CheckpointError
from checkpoint.manifest import NamedObject, Progress
from jobserver.driver.objects.held import Held, Shelf
from jobserver.driver.objects.journal import Journal
from jobserver.driver.objects.late_writes import AsyncLimits, LateWrites
from jobserver.driver.objects.versions import Versions
from jobserver.driver.objects.warming import rank_of
from jobserver.driver.threads.jobthreads import RunningAttempt, being_killed, current

log = logging.getLogger(__name__)


class Seals:
    """Seals one context's objects. `journal` is None when the driver has no checkpoint; then versions are only published.

    `late`: async objects that are not sealed yet.
    """

    def __init__(
        self,
        versions: Versions,
        shelf: Shelf,
        journal: Journal | None,
        limits: AsyncLimits,
    ) -> None:
        self._versions = versions
        self._shelf = shelf
        self._journal = journal
        self.late = LateWrites(
            limits, self.write_late, self._release, journal.check_store if journal else _no_store
        )

    # callers hold the build locks; each raises what its seal raises

    def seal(self, made: list[Held], progress: Mapping[str, Progress]) -> None:
        """Seal new versions, together with progress, in one manifest, and publish them."""
        refuse_if_killed(", ".join(held.name for held in made) or "its progress")
        self._seal_and_publish(made, progress, current())

    def seal_removal(self, name: str, free: bool) -> None:
        """Remove an object from the manifest and from memory. With `free`, free its cache once its last user is gone."""
        refuse_if_killed(name)
        if self._journal and name in self._versions.stored:
            self._journal.commit(Changes(remove=[name]))
        with self._versions.lock:
            self._versions.forget(name, free)
        self.late.drop(name)

    def seal_rebuilt(self, held: Held, failed: Callable[[], None]) -> None:
        """Seal and publish a rebuilt version. `failed` is called if it may not be sealed."""
        try:
            self._seal_and_publish([held], {})
        except Exception:
            failed()
            raise

    def show_rebuilt(self, held: Held) -> None:
        """Publish a rebuilt version whose record stays as it is."""
        with self._versions.lock:
            self._versions.publish([held])
        self.late.drop(held.name)
        self._release(held)

    # these run in the background

    def note_uses(self, used: Sequence[Held]) -> None:
        """Write into the manifest how much objects are used. Skips those that are being built: their next use will tell."""
        versions, noted = self._versions, list[tuple[Held, NamedObject]]()
        with versions.lock:
            for held in used:
                if versions.held(held.name) is not held or not versions.build_locks.is_free(held.name):
                    continue
                if held.record is not None and held.record.used != rank_of(held.uses):
                    versions.build_locks.begin(held.name)
                    noted.append((held, replace(held.record, used=rank_of(held.uses))))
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
            for held, _ in noted:
                versions.unlock_build(held.name)

    def write_late(self, held: Held) -> bool:
        """Write and seal an async object, unless it was replaced. Until then its older version stays the sealed one.

        Returns False if the object has to wait because the name is being built.
        """
        assert self._journal is not None
        versions = self._versions
        with versions.lock:
            if versions.held(held.name) is not held:
                return True
            if not versions.build_locks.is_free(held.name):
                return False  # checked before writing, too: the build may take long
        record = self._shelf.write(held)
        with versions.lock:
            # locked, so that no other version is sealed between this check and our seal
            if not versions.build_locks.is_free(held.name):
                return False
            versions.build_locks.begin(held.name)
        try:
            if versions.held(held.name) is not held:
                return True
            self._journal.commit(Changes(put=[record]))
            with versions.lock:
                versions.keep([(held, record)])
        finally:
            versions.unlock_build(held.name)
        return True

    def _release(self, held: Held) -> None:
        """Nobody writes files of this version any more: sweeps may remove those that are not sealed."""
        if self._journal:
            self._journal.release(held.version)

    def _seal_and_publish(
        self, made: list[Held], progress: Mapping[str, Progress], user: RunningAttempt | None = None
    ) -> None:
        """Seal what has a record, then publish all versions. `user`: the attempt that uses them first."""
        records = [held.record for held in made if held.record is not None]
        gone = [held.name for held in made if not held.options.kept and held.name in self._versions.stored]
        if self._journal and (records or progress or gone):
            self._journal.commit(Changes(put=records, remove=gone, progress=progress))
        with self._versions.lock:
            self._versions.publish(made, user)
        for held in made:
            if self._journal and held.record is None and held.options.kept:
                self.late.add(held)
                continue
            self.late.drop(held.name)
            if not held.options.kept:
                self._release(held)


def refuse_if_killed(what: str) -> None:
    """Raises RuntimeError if the calling thread's job is being killed: its code may have caught that, and gone on."""
    if being_killed():
        raise RuntimeError(f"the job was killed before {what} could be checkpointed")


def _no_store() -> None:
    """The health check where there is no checkpoint: nothing to check."""
