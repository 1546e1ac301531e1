"""Refuses a file that a job adds to the Spark application if it would replace another one, or if Spark would keep the older one.

Spark gives each task of every job all added files, in one folder. Not checked are files that JVM jobs add, and two files of one
name that are added at the same moment: there the later one replaces the earlier one.
"""

from __future__ import annotations

import filecmp
from collections.abc import Callable, Mapping
from pathlib import Path


class AddedFiles:
    """Knows the path from which each added name came. `folder` returns where Spark keeps added files on this machine."""

    def __init__(self, folder: Callable[[], str]) -> None:
        self._folder = folder
        self._paths: dict[str, str] = {}

    @property
    def names(self) -> set[str]:
        """Of all files that were added."""
        return set(self._paths)

    def check(self, paths: Mapping[str, str]) -> None:
        """Raises ValueError if one of the names in `paths` is taken by another file, or by an older state of this one."""
        for name, path in paths.items():
            first = self._paths.get(name)
            if first is None or self._is_the_same(name, first, path):
                continue
            if first == path:
                raise ValueError(
                    f"{path} has changed since a job of this context added it, and Spark would continue to use the "
                    "older file: add it under another name, or use another context"
                )
            raise ValueError(
                f"a file named {name} was already added to this context from {first}. All jobs share one "
                f"directory of added files, so {path} would replace it. Add it under another name, or use another "
                "context."
            )

    def note(self, paths: Mapping[str, str]) -> None:
        """The files at these paths were added, by name."""
        self._paths.update(paths)

    def _is_the_same(self, name: str, first: str, path: str) -> bool:
        """Whether `path` has the content of the file that has the name. Of files elsewhere only the path can tell."""
        kept, other = Path(self._folder()) / name, Path(path.removeprefix("file://").removeprefix("file:"))
        if kept.is_file() and other.is_file():
            return filecmp.cmp(kept, other, shallow=False)
        return first == path
