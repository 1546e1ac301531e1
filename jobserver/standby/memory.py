"""Measures how much memory a new driver could use on this machine, or in this container."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

_CGROUP_FILES = {"": ("memory.max", "anon"), "memory": ("memory.limit_in_bytes", "total_rss")}
"""For cgroups v2 and v1, by controller: the file with the limit, and the entry of memory.stat that cannot be reclaimed."""


def available_memory(root: Path = Path("/")) -> int:
    """The bytes that the kernel reports as available, or fewer if a control group of this process limits them."""
    return min([_number(root / "proc/meminfo", "MemAvailable:") * 1024, *_below_limits(root)])


def _below_limits(root: Path) -> Iterator[int]:
    groups = root / "proc/self/cgroup"
    for line in groups.read_text().splitlines() if groups.exists() else ():
        _, controller, path = line.split(":", 2)
        if controller not in _CGROUP_FILES:
            continue
        limit, used = _CGROUP_FILES[controller]
        group = PurePosixPath(path.lstrip("/"))
        for each in (group, *group.parents):
            folder = root / "sys/fs/cgroup" / controller / each
            with contextlib.suppress(OSError, ValueError):  # the group is not visible, or its limit is "max"
                yield int((folder / limit).read_text()) - _number(folder / "memory.stat", used)


def _number(file: Path, key: str) -> int:
    found = re.search(rf"^{key}\s+(\d+)", file.read_text(), re.MULTILINE)
    if found is None:
        raise ValueError(f"{file} has no entry {key}")
    return int(found[1])
