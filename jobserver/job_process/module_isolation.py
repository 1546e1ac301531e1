"""Gives a job's modules precedence over modules of the same name that the process has already imported."""

from __future__ import annotations

import importlib
import os
import sys
from importlib.machinery import PathFinder
from pathlib import Path

from sparkjobserver.tasks import is_in

_COMPILED = (".so", ".pyd")
_OURS = "sparkjobserver"
"""Uploads may bring the API of the old server: this server's own is used in its place."""


def put_first(folder: Path, *, anew: bool = False) -> bool:
    """Put a folder first on the import path, and forget modules from elsewhere whose names are taken in it.

    Returns False if that cannot be done, because such a module is compiled: Python loads it once in a process. `anew`: this
    process has begun with the folder on its path, so what was loaded from elsewhere nevertheless has to stay.
    """
    names = {entry.name.partition(".")[0] for entry in os.scandir(folder)} - {
        _OURS,
        *sys.builtin_module_names,
    }
    found = {name for name in names if _comes_first(name, folder)}
    others = {
        name: module
        for name, module in sys.modules.items()
        if name.partition(".")[0] in found and not is_in(module, folder.name)
    }
    compiled = {
        name.partition(".")[0]
        for name, module in others.items()
        if str(getattr(module, "__file__", None)).endswith(_COMPILED)
    }
    if (compiled or has_late_numpy([str(folder)])) and not anew:
        return False
    for name in others:
        if name.partition(".")[0] not in compiled:
            del sys.modules[name]
    if str(folder) not in sys.path:
        sys.path.insert(0, str(folder))
    importlib.invalidate_caches()
    if found.isdisjoint(sys.stdlib_module_names):  # a job's `types.py` would keep any Python from starting
        _pass_on(folder)
    return True


def has_late_numpy(folders: list[str]) -> bool:
    """Whether they bring a numpy after pyarrow was loaded without one. It looks only once, and would crash on its arrays."""
    without = "pyarrow" in sys.modules and "numpy" not in sys.modules
    return without and PathFinder.find_spec("numpy", folders) is not None


def _pass_on(folder: Path) -> None:
    """Let the Pythons that a job starts, such as joblib's workers, find its code."""
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [str(folder), os.environ.get("PYTHONPATH")]))


def _comes_first(name: str, folder: Path) -> bool:
    """Whether an import finds this name in the folder.

    Not if that has only data of this name, or a folder without `__init__.py`, and a package elsewhere has one.
    """
    found = PathFinder.find_spec(name, [str(folder)])
    elsewhere = getattr(sys.modules.get(name), "__file__", None)
    return found is not None and (found.origin is not None or elsewhere is None)
