"""Stores uploaded code under the SHA-256 of its bytes, so the same bytes are stored once."""

from __future__ import annotations

import hashlib

from checkpoint import layout
from checkpoint.errors import AlreadyExists, Damaged
from checkpoint.files import Content, FileStore, digest_of
from checkpoint.sealing import persist, seal


def put(files: FileStore, data: Content) -> str:
    """Stores the bytes durably and returns their digest (hex). If damaged bytes have that name, they are replaced."""
    digest = digest_of(data)
    try:
        seal(files, path(digest), data)
    except AlreadyExists:
        # only these bytes may have this name, so the file that has it is damaged
        files.remove(path(digest))
        seal(files, path(digest), data)
    return digest


def path(digest: str) -> str:
    """Where the bytes with that digest lie."""
    return layout.binary_path(digest)


def read(files: FileStore, digest: str) -> bytes:
    """The bytes with that digest. Raises Missing, and Damaged if the file holds other bytes."""
    data = persist(lambda: files.read(path(digest)))
    if hashlib.sha256(data).hexdigest() != digest:
        raise Damaged("binary", digest, "its content does not match its digest")
    return data
