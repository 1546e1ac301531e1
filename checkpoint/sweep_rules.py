"""Decides what stays of a context's checkpoint when its current writer sweeps it. Pure. These stay:

* the full manifest that the newest acknowledged one builds on, and the full one below it;
* all manifests that are newer than the older of these two: so if the newest is lost, its predecessor still loads with all its
  deltas. Of pins that nothing builds on, only the newest stay;
* all manifests that one of these builds on;
* all data that one of these manifests names;
* the highest marker.

A manifest that was sealed and not acknowledged is newer than the acknowledged one, so it stays, too: it may be the base of an
epoch that begins right now.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from checkpoint.contents import Contents, adds_nothing
from checkpoint.fence import Marker
from checkpoint.manifest import Manifest
from checkpoint.records import Records, versions

FULL_KEPT = 2
"""Full manifests that stay, each with the deltas that follow it."""


@dataclass(frozen=True, slots=True)
class Kept:
    """Manifests that stay, oldest first, and the ones to remove."""

    manifests: tuple[str, ...]
    removable: tuple[str, ...]


def keep_manifests(
    names: Iterable[str], acknowledged: str, read: Callable[[str], Manifest | None]
) -> Kept | None:
    """Decides which manifests stay. None until there are two full ones, as none can age out before.

    The first is the one that the acknowledged manifest builds on, the second the next intact full one below it. A full manifest
    between the acknowledged one and the first does not count: an older epoch may have sealed it too late, and it is nobody's
    base. Older manifests stay if one that stays builds on them.

    `read` returns a manifest, or None if it is damaged. It is called from the newest manifest downwards, no more often than
    needed.
    """
    ordered = sorted(names)
    fulls, line, reach = 0, acknowledged, acknowledged
    for index in reversed(range(len(ordered))):
        name = ordered[index]
        found = read(name)
        if found is not None and not found.full and found.base is not None:
            reach = min(reach, found.base.name)
        if fulls or name == line:
            fulls += found is not None and found.full
        if not fulls and name == line:
            line = found.base.name if found and found.base else ordered[max(index - 1, 0)]
        if fulls >= FULL_KEPT and name <= reach:
            return Kept(tuple(ordered[index:]), tuple(ordered[:index]))
    return None


def spent_pins(manifests: Sequence[Manifest], acknowledged: str) -> list[str]:
    """Pins on which none of these manifests builds: each waking without an update leaves one.

    The newest below the acknowledged manifest stays: if that is lost, the pin still hides what older epochs sealed too late.
    """
    bases = {one.base.name for one in manifests if one.base}
    pins = sorted(
        one.name for one in manifests if one.seq == 0 and adds_nothing(one) and one.name < acknowledged
    )
    return [name for name in pins[:-1] if name not in bases]


def named_paths(manifests: Iterable[Manifest], current: Contents) -> frozenset[str]:
    """Every path, relative to the context's folder, that the kept manifests or the current contents name."""
    contents = [*(Contents(manifest.objects, manifest.progress) for manifest in manifests), current]
    items = [item.path for item in versions(Records.of(one.objects) for one in contents)]
    saved = [item.path for one in contents for item in one.progress.values()]
    return frozenset(path for path in [*items, *saved] if path is not None)


def removable_markers(markers: Iterable[Marker], mine: Marker) -> tuple[Marker, ...]:
    """Markers of older epochs. Our own is the highest, or this writer could not sweep."""
    return tuple(sorted(marker for marker in markers if marker.epoch < mine.epoch))
