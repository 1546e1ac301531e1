"""Seals the data files of named objects before a manifest names them, and checks them before their first use."""

from __future__ import annotations

from checkpoint import layout
from checkpoint.errors import Corrupt, Damaged, Missing
from checkpoint.files import FileStore
from checkpoint.manifest import FileEntry, NamedObject
from checkpoint.sealing import persist


def seal_data(
    files: FileStore, context_id: str, path: str, *, digests: bool = False
) -> tuple[FileEntry, ...]:
    """Makes the files durable that Spark wrote below `path` (relative to the context's folder), and describes them.

    `digests`: also reads each file for its digest, so it is for small data. Raises Missing when nothing was written.
    """
    folder = layout.in_context(context_id, path)
    sizes = persist(lambda: files.seal_tree(folder))
    return tuple(
        FileEntry(name, size, _digest(files, f"{folder}/{name}") if digests else None)
        for name, size in sorted(sizes.items())
    )


def check_data(files: FileStore, context_id: str, item: NamedObject, manifest: str) -> None:
    """Compares the object's files with their entries in the manifest. Raises Damaged, which names the object.

    Compares the length of each file, and its content if its digest was sealed. Looks at no other object, so the others stay
    usable.
    """
    if item.path is None:
        return
    for entry in item.files:
        why = _fault(files, f"{layout.in_context(context_id, item.path)}/{entry.name}", entry)
        if why is not None:
            raise Damaged(item.name, manifest, f"version {item.version}, file {entry.name}: {why}")


def _fault(files: FileStore, path: str, entry: FileEntry) -> str | None:
    """The fault of one file, in words; None when the file is as it was sealed."""
    try:
        size = persist(lambda: files.size(path))
        if size != entry.size:
            return f"the file has {size} bytes instead of {entry.size}"
        if entry.sha256 is not None and _digest(files, path) != entry.sha256:
            return "checksum mismatch"
    except Missing:
        return "the file is missing"
    except Corrupt as error:
        return str(error)
    return None


def _digest(files: FileStore, path: str) -> str:
    return persist(lambda: files.digest(path))
