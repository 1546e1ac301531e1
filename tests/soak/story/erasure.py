"""Searches a team's checkpoint store for erased users, so that the test does not rely on what VACUUM reports."""

from __future__ import annotations

from collections.abc import Collection, Iterator

import pyarrow.parquet

from checkpoint.files import FileStore
from jobserver.drills.checker import judged
from jobserver.model.drills import Check

_MAGIC = b"PAR1"
"""The end of a complete Parquet file. A killed driver can leave an incomplete one, which no reader can open."""


def check(files: FileStore, erased: Collection[str], remaining: str) -> Check:
    """No Parquet file or index may have an `erased` user. The user `remaining` shows that the search works."""
    texts = dict(_contents(files))
    failed = [f"{path} has {user}" for path, text in texts.items() for user in erased if repr(user) in text]
    unknown = ["no user was erased"] * (not erased)
    unknown += [f"no file has {remaining}"] * (not any(repr(remaining) in text for text in texts.values()))
    return judged(
        "erased users", f"none of {len(erased)} is in {len(texts)} Parquet files and indexes", failed, unknown
    )


def _contents(files: FileStore) -> Iterator[tuple[str, str]]:
    paths = (f"{folder}/{name}" for folder in files.top() for name in files.tree(folder))
    for path in paths:
        if path.endswith(".parquet") and (data := files.read(path)).endswith(_MAGIC):
            yield path, repr(pyarrow.parquet.ParquetFile(pyarrow.BufferReader(data)).read().to_pydict())
        elif "/_index-" in path:
            yield path, files.read(path).decode(errors="replace").replace('"', "'")
