"""Progress of a job: what the job reports, and what it saves for a later attempt.

A value comes as a pickle, which the driver never opens; a DataFrame is written as files. The checkpoint refuses what a superseded
attempt saves.
"""

from __future__ import annotations

import hashlib
import pickle
import struct
from collections.abc import Callable
from typing import Any, Protocol

from checkpoint.contents import Changes
from checkpoint.errors import Corrupt, Missing
from checkpoint.manifest import INLINE_LIMIT
from checkpoint.manifest import Progress as SavedProgress
from checkpoint.sealing import persist
from jobserver.driver.objects.journal import Journal
from jobserver.driver.objects.seals import refuse_if_killed
from jobserver.driver.progress import SavedFrame
from jobserver.model import AttemptRef
from sparkjobserver.api import ObjectDamaged, Progress

_LENGTH = struct.Struct(">I")


class Values(Protocol):
    """Turns what jobs save into bytes and DataFrames into files, and back: the part that knows Spark."""

    def packed(self, value: Any) -> bytes:
        """The bytes of a value, which is not needed any more."""

    def unpacked(self, payload: bytes) -> Any:
        """The value with these bytes, to hand it to a job."""

    def is_frame(self, value: Any) -> bool:
        """Whether the value is a DataFrame."""

    def write_frame(self, frame: Any, path: str) -> SavedFrame:
        """Write a DataFrame durably below a path of the context's folder."""

    def read_frame(self, saved: SavedFrame, path: str) -> Any:
        """The DataFrame, for the calling job. Raises ObjectDamaged."""


class JobProgress(Progress):
    """See the base class. `in_use` is called with each path that the attempt may read, so that no sweep removes it."""

    def __init__(
        self,
        ref: AttemptRef,
        journal: Journal | None,
        tell: Callable[[float | None, str], None],
        values: Values,
        in_use: Callable[[str], None],
    ) -> None:
        self._ref = ref
        self._journal = journal
        self._tell = tell
        self._values = values
        self._in_use = in_use

    def report(self, fraction: float | None, message: str = "") -> None:
        """See the base class."""
        known = None if fraction is None else min(max(float(fraction), 0.0), 1.0)
        self._tell(known, str(message))

    def save(self, value: Any) -> None:
        """See the base class."""
        self._commit(Changes(progress={self._ref.job_id: self.saved(value)}))

    def load(self, default: Any = None) -> Any:
        """See the base class. First records that this attempt has begun: from then on, older attempts cannot save any more.

        This attempt starts from whatever they saved before that.
        """
        journal, ref = self._needed_journal(), self._ref
        known = journal.progress_of(ref.job_id)
        if known.attempt < ref.attempt if known else ref.attempt > 1:
            self._commit(Changes(begun={ref.job_id: ref.attempt}))
            known = journal.progress_of(ref.job_id)
            if known is not None and known.path is not None:
                self._in_use(known.path)
        if known is None or (known.inline is None and known.path is None):
            return default
        return self._value(known)

    def _value(self, known: SavedProgress) -> Any:
        data = self._bytes(known)
        if known.inline is None or known.path is None:
            return self._values.unpacked(data)
        # only of a DataFrame the manifest has both: its files, and our own record of them
        (length,) = _LENGTH.unpack_from(data)
        self._in_use(known.path)
        return self._values.read_frame(pickle.loads(data[_LENGTH.size + length :]), known.path)

    def _bytes(self, known: SavedProgress) -> bytes:
        """The saved bytes, checked: the manifest protects those that it contains, and has a digest of those in a file."""
        if known.inline is not None:
            return known.inline
        folder, damaged = (
            self._needed_journal().folder,
            f"the saved progress of job {self._ref.job_id} is damaged",
        )
        try:
            data = persist(lambda: folder.files.read(folder.path(known.path or "")))
        except (Missing, Corrupt) as error:
            raise ObjectDamaged(f"{damaged}: {error}") from error
        if _digest(data) != known.sha256:
            raise ObjectDamaged(f"{damaged}: its bytes have changed")
        return data

    def saved(self, value: Any) -> SavedProgress:
        """The value in the form that the checkpoint keeps. Writes the files of a DataFrame or a big value now."""
        if self._values.is_frame(value):
            return self._written(lambda path: self._saved_frame(value, path))
        data = self._values.packed(value)
        if len(data) > INLINE_LIMIT:
            return self._written(lambda path: self._saved_file(data, path))
        return SavedProgress(self._ref.attempt, inline=data, size=len(data), sha256=_digest(data))

    def _saved_frame(self, value: Any, path: str) -> SavedProgress:
        frame = self._values.write_frame(value, path)
        data = _LENGTH.pack(2) + b"{}" + pickle.dumps(frame)
        size = sum(entry.size for entry in frame.files)
        return SavedProgress(self._ref.attempt, data, path, size, _digest(data))

    def _saved_file(self, data: bytes, path: str) -> SavedProgress:
        folder = self._needed_journal().folder
        folder.files.write_new(folder.path(path), data)
        return SavedProgress(self._ref.attempt, path=path, size=len(data), sha256=_digest(data))

    def _written(self, write: Callable[[str], SavedProgress]) -> SavedProgress:
        """Call `write` with a new path. If that fails, sweeps may remove the files there."""
        journal = self._needed_journal()
        path = journal.next_progress_path(self._ref.job_id, self._ref.attempt)
        try:
            return write(path)
        except BaseException:
            journal.release(path)
            raise

    def _commit(self, changes: Changes) -> None:
        journal = self._needed_journal()
        try:
            refuse_if_killed("its progress")
            journal.commit(changes)
        except Exception:
            for saved in changes.progress.values():
                if saved.path is not None:
                    journal.release(saved.path)
            raise

    def _needed_journal(self) -> Journal:
        if self._journal is None:
            raise RuntimeError("progress cannot be saved: this context has no checkpoint")
        return self._journal


def _digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()
