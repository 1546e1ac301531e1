"""The port to a checkpoint store: small files written once, and folders that Spark fills.

Paths are relative to the store's root, with "/" between components; none is empty, "." or "..". Every implementation
keeps the promises of `tests/contract/test_file_store.py`.
"""

from __future__ import annotations

import hashlib
import io
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from pathlib import PurePosixPath
from typing import IO, Protocol

PIECE = 1024 * 1024
"""Bytes of a large file that are in memory at once."""
Content = bytes | IO[bytes]
"""What a file is to hold. Content too large for memory is a file of this machine that can seek."""


def opened(content: Content) -> IO[bytes]:
    """The content as a file, at its beginning."""
    if isinstance(content, bytes):
        return io.BytesIO(content)
    content.seek(0)
    return content


def below_root(path: str) -> PurePosixPath:
    """Checks the path. Raises ValueError if it leads out of the store's root."""
    parts = PurePosixPath(path).parts
    if not parts or path.startswith("/") or ".." in parts or "\0" in path:
        raise ValueError(f"path {path!r} is not inside the root of the checkpoint store")
    return PurePosixPath(*parts)


def digest_of(content: Content) -> str:
    """Its SHA-256 (hex)."""
    return digest_of_pieces(pieces(content))


def pieces(content: Content) -> Iterator[bytes]:
    """The content, a piece at a time."""
    return iter(partial(opened(content).read, PIECE), b"")


def digest_of_pieces(content: Iterable[bytes]) -> str:
    """SHA-256 (hex) of all pieces together."""
    found = hashlib.sha256()
    for piece in content:
        found.update(piece)
    return found.hexdigest()


class FileStore(Protocol):
    """Durable files whose names are taken only once. Every method may raise `StoreUnavailable`."""

    def read(self, path: str) -> bytes:
        """The whole content. Raises Missing, and Corrupt when the store knows that it has lost it."""

    def read_into(self, path: str, file: IO[bytes]) -> None:
        """Writes the content to a file of this machine, a piece at a time. Raises as `read`."""

    def digest(self, path: str) -> str:
        """SHA-256 (hex) of the content, of which only a piece is in memory at a time. Raises as `read`."""

    def write_new(self, path: str, data: Content) -> None:
        """Writes a new file, and makes its folders. It is durable when this returns; readers see all of it or nothing.

        Raises AlreadyExists if the name is taken, after making sure that the file there is durable. So a caller may repeat a
        write whose outcome is unknown, and rely on the file if it then reads its own bytes there.
        """

    def names(self, folder: str) -> list[str]:
        """Names of the finished files and folders in it, sorted; empty when the folder is absent.

        The list holds everything that any client had written before the call. The fence rests on this. Names that begin with "."
        are left out: unfinished writes, and checksums of Spark's local files.
        """

    def top(self) -> list[str]:
        """Names of the folders and files directly below the root, as `names` tells them."""

    def copy(self, source: str, target: str) -> None:
        """Copies a file of any length to a new name, with the promises of `write_new`.

        Raises Missing, AlreadyExists, and Corrupt.
        """

    def size(self, path: str) -> int:
        """Length in bytes. Raises Missing."""

    def remove(self, path: str) -> None:
        """Removes a file or a whole folder; no error when it is absent."""

    def remove_empty(self, folder: str) -> None:
        """Removes a folder if it is empty; no error if it is not, or if it is absent."""

    def seal_tree(self, folder: str) -> Mapping[str, int]:
        """Makes durable what others wrote below the folder. Returns each file's relative path and length.

        Raises Missing when there is no such folder.
        """

    def share(self, folder: str, user: str) -> None:
        """Makes the folder if it is absent, and lets another user of the store write in it through Spark.

        This client can read, seal and remove that user's files there like its own; nobody else can. In a directory of this
        machine Spark writes as the user of this process, so there is nothing to do.
        """

    def discard_unfinished(self, folder: str) -> None:
        """Removes the half-written files of dead writers from the folder. Only the folder's single writer may call it.

        Files that this client is writing at the moment stay. A write of another client may fail with StoreUnavailable.
        """

    def url(self, path: str) -> str:
        """The URL by which Spark reads or writes it: "file:///…", "hdfs://…" or "s3a://…". It is not percent-encoded."""
