"""Keeps the files that JDBC and Spark Connect clients write to relative paths, and warns about those of other jobs.

A relative path starts at the driver's folder, which the next driver does not have. So a client's output moves to the context's
folder in the checkpoint store, and every driver links to it. The output of a job with code stays where it is, because that code
may treat it as an ordinary folder: `shutil.rmtree`, for example, refuses a link.
"""

from __future__ import annotations

import os
import shutil
import stat
import uuid
from functools import partial
from pathlib import Path

from checkpoint import layout
from jobserver.driver.catalog.requests import BeforeRelativeWrite
from jobserver.driver.orders import JobFailed
from jobserver.driver.storage.journal import Journal
from jobserver.driver.threads.jobthreads import RunningAttempt
from jobserver.job_process.relative_paths import ADVICE, warning_for
from jobserver.model import ErrorInfo


class RelativePaths:
    """The relative paths of a driver whose working directory is `folder`. Only a local checkpoint store can keep their files."""

    def __init__(self, folder: Path, journal: Journal | None) -> None:
        self._folder = folder.resolve()
        self._journal = journal
        url = journal.folder.url(layout.RELATIVE_FILES) if journal else ""
        self._kept = Path(url.removeprefix("file://")).resolve() if url.startswith("file://") else None
        if self._kept is not None and _is_folder(self._kept):
            _link_entries(self._folder, self._kept)

    def before_write(self, attempt: RunningAttempt, write: BeforeRelativeWrite) -> None:
        """Arranges for the output to be kept before the attempt succeeds, or else warns."""
        output = Path(os.path.normpath(self._folder / write.path))
        if self._kept is not None and self._folder in output.parents:
            kept = self._kept / output.relative_to(self._folder)
            if output.parent.resolve().is_relative_to(self._kept) or (
                write.is_stream and output.is_symlink()
            ):
                return
            # A job that overwrites kept files must replace them, or the next driver would show the older ones.
            if not write.is_stream and (write.is_client or _mode_of(kept)):
                attempt.before_success.append(partial(self._keep, output, kept))
                return
        attempt.warn(warning_for(write.path))

    def _keep(self, output: Path, kept: Path) -> None:
        """Replaces `kept` with `output`, and `output` with a link. Raises JobFailed."""
        assert self._journal is not None
        if output.resolve() == kept or not _is_folder(output):
            return
        hidden = f".{uuid.uuid4().hex}"
        new, old, local = (
            kept.with_name(f"{hidden}.tmp"),
            kept.with_name(f"{hidden}-old.tmp"),
            output.with_name(hidden),
        )
        try:
            shutil.copytree(output, new, copy_function=_link_or_copy, ignore_dangling_symlinks=True)
            self._journal.await_fence()
            if _mode_of(kept):
                kept.rename(old)
            new.rename(kept)
            output.rename(local)
            output.symlink_to(kept)
        except OSError as error:
            shutil.rmtree(new, ignore_errors=True)
            text = (
                f"The files were written, but could not be moved to the checkpoint store: {error}. {ADVICE}"
            )
            raise JobFailed(ErrorInfo(text, "NotSaved")) from error
        for replaced in (old, local):
            shutil.rmtree(replaced, ignore_errors=True)


def _mode_of(path: Path) -> int:
    """0 if there is no such file. Raises OSError, whereas since Python 3.14, `Path.exists` takes any error for absence."""
    try:
        return path.stat().st_mode
    except (FileNotFoundError, NotADirectoryError):
        return 0


def _is_folder(path: Path) -> bool:
    return stat.S_ISDIR(_mode_of(path))


def _link_entries(folder: Path, kept: Path) -> None:
    for entry in kept.iterdir():
        if not os.path.lexists(link := folder / entry.name):
            link.symlink_to(entry)
        elif _is_folder(link) and _is_folder(entry) and not link.is_symlink():
            _link_entries(link, entry)


def _link_or_copy(source: str, target: str) -> None:
    try:
        os.link(source, target)
    except OSError:  # another file system
        shutil.copy2(source, target)
