"""Follows a context's manifests for its hot standby. Writes nothing."""

from __future__ import annotations

from checkpoint.base import Base, base_of, deltas_after, load, newest_good, read_manifest
from checkpoint.contents import applied
from checkpoint.epoch import list_manifests
from checkpoint.errors import Damaged
from checkpoint.files import FileStore


def follow(files: FileStore, context_id: str, known: Base, secret: bytes) -> Base:
    """The newest state that can be read now. `known` is the state that was read before, `Base(None)` at first.

    If the new deltas follow on the known state, only they are read. If a digest does not fit, or if one of them was swept or is
    damaged, the newest intact manifest is loaded with its predecessors.

    The manifests that are read here were sealed, but perhaps not acknowledged. So an activated standby starts from the pin of its
    epoch; having followed spares it most of that work.
    """
    names = list_manifests(files, context_id)
    new = [name for name in names if known.name is None or name > known.name]
    if not new:
        return known
    try:
        for name in new if known.name is not None else ():
            known = _advanced(files, context_id, known, name, secret)
        return known if known.name is not None else load(files, context_id, new[-1], secret)
    except Damaged:
        return newest_good(files, context_id, names, secret)


def resume(files: FileStore, context_id: str, known: Base, name: str, secret: bytes) -> Base:
    """Loads exactly this manifest, as `load` does, but reads no other if it follows on the known state. Raises as `load`."""
    if known.name == name:
        return known
    try:
        return _advanced(files, context_id, known, name, secret)
    except Damaged:  # or it does not follow: `load` tells which
        return load(files, context_id, name, secret)


def _advanced(files: FileStore, context_id: str, known: Base, name: str, secret: bytes) -> Base:
    """The state after one more manifest. Raises Damaged when it does not follow on what is known."""
    sealed = read_manifest(files, context_id, name, secret)
    manifest = sealed.manifest
    if not manifest.full and manifest.base not in (known.ref, known.same_as):
        raise Damaged("manifest", name, f"it is not a successor of {known.name}")
    return base_of(sealed, applied(known.contents, manifest), deltas_after(known, manifest))
