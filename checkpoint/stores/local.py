"""A checkpoint store in a local or network-mounted directory.

A new file is written under a hidden name, synced, and hard-linked to its final name, and then the folder is synced. The link
fails if the name exists, and readers never see a partial file. All other errors become `StoreUnavailable`.
"""

from __future__ import annotations

import errno
import hashlib
import os
import shutil
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO
from uuid import uuid4

from checkpoint import reserve
from checkpoint.errors import AlreadyExists, Missing, StoreFailure, StoreUnavailable, UnsafeStore
from checkpoint.files import CHUNK_SIZE, Content, below_root, opened, pieces
from checkpoint.privacy import is_private
from checkpoint.stores import nfs

WRITEBACK_BYTES = 8 * 2**20
"""A large file is sent to the disk in steps of this size, and dropped from the page cache. The disk then works while the file is
being copied, and a backup does not displace the cached data of queries."""
MAX_SYNCED_FOLDERS = 1000
"""The size at which the cache of synced folders is cleared. A limit is needed because each job with output adds a folder."""


class LocalFiles:
    """`FileStore` in a directory, which is created if necessary when the store is opened.

    Raises UnsafeStore if the mount can hide the writes of other machines, unless the caller only `reads_backups`.
    """

    def __init__(self, root: Path, *, reads_backups: bool = False) -> None:
        self._root = root.absolute()
        self._synced: set[str] = set()
        # Temporary files that are being written. `discard_unfinished` must skip them.
        self._writing: set[Path] = set()
        self._lock = threading.Lock()
        with _trouble(str(root)):
            self._root.mkdir(parents=True, exist_ok=True)
            self._nfs_options = nfs.mount_options(self._root)
        if "nocto" in (self._nfs_options or ()) and not reads_backups:
            raise UnsafeStore(
                f"{self._root} is on an NFS mount with the option nocto, which hides the writes of other machines, so "
                "acknowledged updates or backups could be lost; mount it without that option"
            )

    def read(self, path: str) -> bytes:
        target = self._current(path)
        with _trouble(path), self._missing(path):
            return target.read_bytes()

    def read_into(self, path: str, file: IO[bytes]) -> None:
        target = self._current(path)
        with _trouble(path), self._missing(path), target.open("rb") as stored:
            shutil.copyfileobj(stored, file, CHUNK_SIZE)

    def open(self, path: str) -> IO[bytes]:
        """Opens a file for reading. Raises the same errors as `read`."""
        target = self._current(path)
        with _trouble(path), self._missing(path):
            return target.open("rb")

    def digest(self, path: str) -> str:
        target = self._current(path)
        with _trouble(path), self._missing(path), target.open("rb") as file:
            return hashlib.file_digest(file, "sha256").hexdigest()

    def write_new(self, path: str, data: Content) -> None:
        self._publish(path, data, self._link)

    def replace(self, path: str, data: bytes) -> None:
        def rename(unfinished: Path, target: Path) -> None:
            self.size(path)  # the file may have been deleted during the sync
            unfinished.replace(target)
            _sync(target.parent)

        self.size(path)
        self._publish(path, data, rename)

    def _publish(self, path: str, data: Content, publish: Callable[[Path, Path], None]) -> None:
        target = self._at(path)
        unfinished = target.parent / f".{uuid4().hex}.unfinished"
        with _trouble(path):
            self._make_folder(target.parent)
            self._writing.add(unfinished)
            try:
                self._write(unfinished, data, 0o600 if is_private(path) else 0o666)
                publish(unfinished, target)
            finally:
                self._writing.discard(unfinished)
                # A failed unlink does not affect the outcome of the write, and `discard_unfinished` deletes the file later.
                with suppress(OSError):
                    unfinished.unlink()

    def names(self, folder: str) -> list[str]:
        target = self._current(folder)
        with _trouble(folder):
            try:
                return sorted(name for name in os.listdir(target) if not name.startswith("."))  # noqa: PTH208 - paths are slow
            except FileNotFoundError:
                self._check_root()
                return []

    def top(self) -> list[str]:
        with _trouble(str(self._root)):
            self._check_root()
            return sorted(entry.name for entry in self._root.iterdir() if not entry.name.startswith("."))

    def tree(self, folder: str) -> dict[str, int]:
        with _trouble(folder):
            found = dict(_walk(self._current(folder), ""))
            self._check_root()
        return found

    def copy(self, source: str, target: str) -> None:
        """See FileStore. Creates a hard link, which is safe because files are immutable."""
        origin, place = self._current(source), self._at(target)
        with _trouble(target), self._missing(source):
            origin.stat()
            self._make_folder(place.parent)
            self._link(origin, place)

    def size(self, path: str) -> int:
        target = self._current(path)
        with _trouble(path), self._missing(path):
            return target.stat().st_size

    def remove(self, path: str) -> None:
        target = self._current(path)
        with _trouble(path):
            self._forget(target)
            try:
                target.unlink()
            except FileNotFoundError:
                self._check_root()
            except (IsADirectoryError, PermissionError):
                _remove_tree(target)

    def remove_empty(self, folder: str) -> None:
        target = self._at(folder)
        with _trouble(folder):
            try:
                target.rmdir()
            except FileNotFoundError:
                self._check_root()
            except OSError as error:
                if error.errno not in (errno.ENOTEMPTY, errno.EEXIST):
                    raise
            else:
                self._forget(target)

    def seal_tree(self, folder: str) -> dict[str, int]:
        top = self._current(folder)
        found: dict[str, int] = {}
        with _trouble(folder), self._missing(folder):
            top.stat()
            for place, _, names in os.walk(top, onerror=_raise):
                for name in names:
                    _sync(Path(place) / name)
                    if not name.startswith("."):
                        entry = Path(place) / name
                        found[entry.relative_to(top).as_posix()] = entry.stat().st_size
                _sync(Path(place))
            self._sync_upwards(top)
        return found

    def share(self, folder: str, user: str) -> None:
        self._at(folder)

    def discard_unfinished(self, folder: str) -> None:
        target = self._at(folder)
        with _trouble(folder), suppress(FileNotFoundError):
            for entry in list(target.iterdir()):
                ours = entry in self._writing
                if entry.name.startswith(".") and entry.name.endswith(".unfinished") and not ours:
                    entry.unlink(missing_ok=True)

    def url(self, path: str) -> str:
        return f"file://{self._at(path)}"

    def _at(self, path: str) -> Path:
        return self._root / below_root(path)

    def _current(self, path: str) -> Path:
        """Like `_at`, for a path that another machine may just have created."""
        target = self._at(path)
        if self._nfs_options is not None:
            nfs.revalidate(target)
        return target

    def _check_root(self) -> None:
        """Raises StoreUnavailable if the root is missing, so that an unmounted store is not mistaken for an empty one."""
        if not self._root.is_dir():
            raise StoreUnavailable(
                f"the checkpoint root directory {self._root} does not exist", StoreFailure.AWAY
            )

    @contextmanager
    def _missing(self, path: str) -> Iterator[None]:
        try:
            yield
        except (FileNotFoundError, NotADirectoryError) as error:
            self._check_root()
            raise Missing(f"{path} does not exist") from error

    def _write(self, unfinished: Path, data: Content, mode: int) -> None:
        """Writes a temporary file. If the store is full and the caller may use the reserve, overwrites a reserved file."""
        try:
            _write_synced(unfinished, data, mode)
        except OSError as error:
            size = opened(data).seek(0, os.SEEK_END)
            if error.errno not in reserve.NO_SPACE or not reserve.take(self._root, unfinished, size):
                raise
            with unfinished.open("r+b") as file:
                shutil.copyfileobj(opened(data), file, CHUNK_SIZE)
                file.truncate()
                os.fsync(file.fileno())

    def _link(self, unfinished: Path, target: Path) -> None:
        try:
            os.link(unfinished, target)
        except FileExistsError:
            # Sync the existing file: AlreadyExists promises that it is durable, but its writer may have crashed before syncing.
            _sync(target)
            _sync(target.parent)
            raise
        _sync(target.parent)

    def _make_folder(self, folder: Path) -> None:
        """Creates the folder and its parents durably.

        An existing folder is synced too, once per process, because another process may have created it without syncing it.
        """
        self._check_root()
        if self._is_synced(folder):
            return
        has_parent = self._is_synced(folder.parent)
        folder.mkdir(parents=True, exist_ok=True)
        if has_parent:
            _sync(folder.parent)
        else:
            self._sync_upwards(folder)
        with self._lock:
            if len(self._synced) >= MAX_SYNCED_FOLDERS:
                self._synced.clear()
            self._synced |= {f"{folder}/", f"{folder.parent}/"}

    def _is_synced(self, folder: Path) -> bool:
        return f"{folder}/" in self._synced and folder.is_dir()

    def _sync_upwards(self, folder: Path) -> None:
        """Syncs all ancestors of the folder up to the root, so that its path is durable."""
        while folder != self._root:
            folder = folder.parent
            _sync(folder)

    def _forget(self, target: Path) -> None:
        prefix = f"{target}/"
        with self._lock:
            self._synced -= {known for known in self._synced if known.startswith(prefix)}


@contextmanager
def _trouble(path: str) -> Iterator[None]:
    try:
        yield
    except FileExistsError as error:
        raise AlreadyExists(f"{path} already exists") from error
    except OSError as error:
        name = errno.errorcode.get(error.errno or 0, "unknown error")
        trouble = _FAILURE_BY_ERRNO.get(name, StoreFailure.OTHER)
        raise StoreUnavailable(f"{path}: {error.strerror or error} ({name})", trouble) from error


_FAILURE_BY_ERRNO = {
    "ENOSPC": StoreFailure.FULL,
    "EDQUOT": StoreFailure.FULL,
    "EACCES": StoreFailure.REFUSED,
    "EPERM": StoreFailure.REFUSED,
    "EROFS": StoreFailure.REFUSED,
    "ETIMEDOUT": StoreFailure.AWAY,
    "ESTALE": StoreFailure.AWAY,
}


def _write_synced(path: Path, data: Content, mode: int) -> None:
    with open(path, "xb", opener=lambda name, flags: os.open(name, flags, mode)) as file:
        started = 0
        for piece in pieces(data):
            file.write(piece)
            if file.tell() - started >= WRITEBACK_BYTES:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                started = file.tell()
        file.flush()
        os.fsync(file.fileno())


def _sync(path: Path) -> None:
    handle = os.open(path, os.O_RDONLY)
    try:
        os.fsync(handle)
    finally:
        os.close(handle)


def _walk(folder: Path, prefix: str) -> Iterator[tuple[str, int]]:
    with suppress(FileNotFoundError):
        entries = list(os.scandir(folder))
        if prefix and not entries:
            yield prefix, 0
        for entry in entries:
            if entry.is_dir():
                yield from _walk(folder / entry.name, f"{prefix}{entry.name}/")
            else:
                with suppress(FileNotFoundError):
                    yield prefix + entry.name, entry.stat().st_size


def _remove_tree(target: Path) -> None:
    with suppress(FileNotFoundError):  # another process is deleting it too
        shutil.rmtree(target)


def _raise(error: OSError) -> None:
    raise error
