"""Checks the signatures of all signed files in the checkpoint store, and replaces those that an older secret has made.

The files are the manifests and warm-up queries in every context's folder, whatever the context's state, and the tokens. Only the
signature changes, so no fence is needed. A manifest that a cleanup deletes at the moment of its replacement may reappear. No
retained manifest builds on it, and the next cleanup deletes it again. The data keys are encrypted again in the same way.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from enum import Enum, auto
from functools import partial

from checkpoint import catalog, layout, queries
from checkpoint.encryption import key_paths, rewrapped_key
from checkpoint.epoch import list_manifests
from checkpoint.errors import Corrupt, Damaged, Missing, UnknownSecret
from checkpoint.files import FileStore
from checkpoint.keys import Keyring
from checkpoint.manifest import resigned_manifest
from checkpoint.sealing import persist
from jobserver.model.access.tokens import resigned_token, token_ids

THREADS = 8
Resign = Callable[[bytes, Keyring], bytes | None]


class Signature(Enum):
    CURRENT = auto()
    REPLACED = auto()
    OUTDATED = auto()  # by a key that is accepted, but no longer signs
    UNKNOWN = auto()  # by no accepted key
    IRRELEVANT = auto()  # the file is deleted or damaged, or is an unusable list of warm-up queries


def scan(files: FileStore, keys: Keyring, *, resign: bool) -> dict[str, Signature]:
    """Returns the state of each signed file by its path. It can be interrupted and repeated. Raises StoreUnavailable."""

    def check(path: str, resigned: Resign) -> Signature:
        try:
            data = persist(lambda: files.read(path))
            if (new := resigned(data, keys)) is None:
                return Signature.UNKNOWN
            if new == data:
                return Signature.CURRENT
            if resign:
                persist(partial(files.replace, path, new))
        except UnknownSecret:
            return Signature.UNKNOWN
        except (Missing, Corrupt, Damaged):
            return Signature.IRRELEVANT
        return Signature.REPLACED if resign else Signature.OUTDATED

    found = dict(_signed_files(files))
    with ThreadPoolExecutor(THREADS, "signatures") as pool:
        return dict(zip(found, pool.map(check, found, found.values()), strict=True))


def _signed_files(files: FileStore) -> Iterator[tuple[str, Resign]]:
    for context_id in catalog.contexts(files):
        for name in list_manifests(files, context_id):
            yield layout.manifest_path(context_id, name), partial(resigned_manifest, name=name)
        if newest := queries.newest_name(files, context_id):
            path = f"{layout.queries_folder(context_id)}/{newest}"
            yield path, partial(queries.resigned_queries, context_id=context_id, name=newest)
    for path in key_paths(files):
        yield path, rewrapped_key
    for name in token_ids(persist(lambda: files.names(layout.TOKENS))):
        yield f"{layout.TOKENS}/{name}", resigned_token
