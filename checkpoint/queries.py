"""Notes of the queries that a context's driver is asked, for hot standbys to rehearse.

    <context>/queries/<epoch>-<seq>      a proof that this cluster wrote it there, a line end, and the note

Nothing depends on these notes, so they pass no fence. The notes of a superseded driver have lower names than those of the next
one, and are read only until that one has written a note.
"""

from __future__ import annotations

import contextlib
import hashlib
import hmac

from checkpoint import layout
from checkpoint.errors import AlreadyExists, Foreign
from checkpoint.files import FileStore


def note(files: FileStore, context_id: str, epoch: int, seq: int, data: bytes, secret: bytes) -> None:
    """Writes a note and removes all lower ones. Raises StoreUnavailable."""
    name, folder = layout.pair(epoch, seq), layout.queries_folder(context_id)
    with contextlib.suppress(AlreadyExists):  # an earlier try wrote it, whose outcome was unknown
        files.write_new(f"{folder}/{name}", _proof(context_id, name, data, secret) + b"\n" + data)
    for other in files.names(folder):
        if other < name:
            files.remove(f"{folder}/{other}")


def newest_name(files: FileStore, context_id: str) -> str | None:
    """The name of the highest note, if there is any. Raises StoreUnavailable."""
    names = [name for name in files.names(layout.queries_folder(context_id)) if layout.parse_pair(name)]
    return max(names, default=None)


def read(files: FileStore, context_id: str, name: str, secret: bytes) -> bytes:
    """The note of that name. Raises Missing, Foreign and StoreUnavailable."""
    data = files.read(f"{layout.queries_folder(context_id)}/{name}")
    proof, _, body = data.partition(b"\n")
    if not hmac.compare_digest(proof, _proof(context_id, name, body, secret)):
        raise Foreign(
            "saved warm-up query", name, "its signature does not match its name and this cluster's secret"
        )
    return body


def _proof(context_id: str, name: str, data: bytes, secret: bytes) -> bytes:
    return (
        hmac.new(secret, f"queries {context_id} {name}\n".encode() + data, hashlib.sha256)
        .hexdigest()
        .encode()
    )
