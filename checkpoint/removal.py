"""Keeps or removes the checkpoint of a context that has ended. Each step can be repeated after a failure.

The caller makes sure that the context has ended: SQL knows that, and this package does not.
"""

from __future__ import annotations

from contextlib import suppress

from checkpoint import layout
from checkpoint.errors import AlreadyExists
from checkpoint.fence import REMOVED, markers_in
from checkpoint.files import FileStore
from checkpoint.sealing import persist, seal


def keep(files: FileStore, context_id: str) -> None:
    """Notes durably that the checkpoint stays when its context has ended. May be repeated."""
    seal(files, layout.kept_path(context_id), b"")


def remove(files: FileStore, context_id: str) -> None:
    """Removes the checkpoint. While that lasts, its highest marker says so to every driver that still writes or reads it.

    Manifests are removed before the data that they name. So what is left after a failure is litter and never looks damaged.
    """
    with suppress(AlreadyExists):
        seal(files, layout.marker_path(context_id, REMOVED.epoch, REMOVED.token), b"")
    _remove_markers(files, context_id)
    for part in (layout.manifest_folder(context_id), layout.objects_folder(context_id)):
        _removed(files, part)
    _removed(files, layout.in_context(context_id, "").rstrip("/"))


def _remove_markers(files: FileStore, context_id: str) -> None:
    """Removes the markers of all epochs while REMOVED still exists.

    Only HDFS removes a folder atomically. Elsewhere an epoch's marker could outlast REMOVED, and its driver would acknowledge
    writes again.
    """
    for marker in markers_in(persist(lambda: files.names(layout.marker_folder(context_id)))):
        if marker != REMOVED:
            _removed(files, layout.marker_path(context_id, marker.epoch, marker.token))


def _removed(files: FileStore, folder: str) -> None:
    persist(lambda: files.remove(folder))
