"""Opens the store that a checkpoint root names: a directory, or a folder in HDFS. HDFS's client is imported only when needed."""

from __future__ import annotations

from pathlib import Path
from urllib.parse import unquote, urlsplit

from checkpoint.files import FileStore
from checkpoint.stores.access import WEB_PORT, HdfsAccess
from checkpoint.stores.local import LocalFiles


class UnknownStore(ValueError):
    """The checkpoint root cannot be used; the text says what can."""


def is_hdfs(root: str) -> bool:
    """Whether a root is in HDFS."""
    return urlsplit(root).scheme == "hdfs"


def access_of(root: str) -> HdfsAccess:
    """The access for a root without other settings: the NameNode in it, at its usual port. Raises UnknownStore."""
    host = urlsplit(root).hostname
    if not host:
        raise UnknownStore(
            f"{root!r} does not specify a NameNode; use hdfs://host:port/path or set webhdfs.namenodes"
        )
    return HdfsAccess((f"http://{host}:{WEB_PORT}",))


def open_store(root: str, cluster: str, access: HdfsAccess | None = None) -> FileStore:
    """The store of a cluster below a path or URL; `access` is for HDFS only. Raises UnknownStore, StoreUnavailable."""
    if is_hdfs(root):
        from checkpoint.stores.hdfs import HdfsFiles

        return HdfsFiles(f"{root.rstrip('/')}/{cluster}", access or access_of(root))
    parts = urlsplit(root)
    if parts.scheme not in ("", "file"):
        raise UnknownStore(
            f"unsupported checkpoint location {root!r}; use a directory or hdfs://host:port/path"
        )
    return LocalFiles(Path(unquote(parts.path)) / cluster)
