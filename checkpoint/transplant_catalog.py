"""Copies the saved catalog and the files of its tables for `transplant`. `driver/catalog/state_store.py` defines the saved state.

Names that contain an epoch are renumbered into epoch 0, so that nothing that the new context writes can collide with them.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Any

from checkpoint import layout, relocation
from checkpoint.errors import AlreadyExists, Corrupt, Damaged, Missing
from checkpoint.files import FileStore
from checkpoint.manifest import Progress
from checkpoint.sealing import persist, seal

_KEY = "cells.catalog"
_FOLDER = layout.cells_path("catalog")


def copy_catalog(
    files: FileStore, source: str, target: str, progress: Mapping[str, Progress], names: Iterator[str]
) -> tuple[dict[str, Progress], dict[str, str]]:
    """Returns the target's progress entries, and the new paths of the object folders that global views read. Raises Damaged.

    `names` yields unused versions. Damaged definitions are left out, so the driver reports them as it would for the source.
    """
    entries = {key: progress[key] for key in (_KEY, relocation.KEY) if key in progress}
    old, new = partial(layout.in_context, source), partial(layout.in_context, target)
    _copy_tree(files, old("warehouse"), new("warehouse"))  # includes the files that drivers have moved aside
    for path in relocation.placeholders(files, source):
        seal(files, new(path), b"")
    if _KEY not in entries:
        return entries, {}
    state = json.loads(entries[_KEY].inline or b"")
    versions = {version: next(names) for version in state["versions"]}
    renamed = {}
    for name in persist(partial(files.names, old("objects"))) if versions else ():
        for version in versions.keys() & persist(partial(files.names, old(f"objects/{name}"))):
            renamed[f"objects/{name}/{version}"] = f"objects/{name}/{versions[version]}"
    for before, after in renamed.items():
        _copy_tree(files, old(before), new(after))
    state |= _copy_definitions(files, old(_FOLDER), new(_FOLDER), state, names)
    entries[_KEY] = relocation.entry_of({**state, "versions": list(versions.values())})
    return entries, dict(sorted(renamed.items()))


def has_tables(files: FileStore, context_id: str, progress: Mapping[str, Progress]) -> bool:
    """Whether a catalog that `copy_catalog` has copied may have a table."""
    if _KEY not in progress:
        return False
    name = json.loads(progress[_KEY].inline or b"")["file"]
    try:
        index = json.loads(persist(partial(files.read, layout.in_context(context_id, f"{_FOLDER}/{name}"))))
    except Missing:  # the source's index is damaged
        return True
    return any(item["kind"] == "table" for item in index["saved"]["items"])


def _copy_definitions(
    files: FileStore, origin: str, place: str, state: Mapping[str, Any], names: Iterator[str]
) -> dict[str, str]:
    """Copies the index and its parts. Returns the new index's name and digest."""
    name, data = next(names), b""
    with suppress(Missing, Corrupt):
        data = persist(partial(files.read, f"{origin}/{state['file']}"))
    if hashlib.sha256(data).hexdigest() != state["digest"]:
        return {"file": name}
    index = json.loads(data)
    for part in index["parts"].values():
        if "file" in part:
            before, part["file"] = part["file"], next(names)
            with suppress(AlreadyExists, Missing, Corrupt):
                persist(partial(files.copy, f"{origin}/{before}", f"{place}/{part['file']}"))
    data = json.dumps(index).encode()
    seal(files, f"{place}/{name}", data)
    return {"file": name, "digest": hashlib.sha256(data).hexdigest()}


def _copy_tree(files: FileStore, origin: str, place: str) -> None:
    try:
        found = persist(partial(files.seal_tree, origin))
    except Missing:
        return
    for name in sorted(each for each in found if "/.spark-staging-" not in each):
        try:
            with suppress(AlreadyExists):
                persist(partial(files.copy, f"{origin}/{name}", f"{place}/{name}"))
        except (Missing, Corrupt) as error:
            raise Damaged(f"{origin}/{name}", "unknown", str(error)) from error
