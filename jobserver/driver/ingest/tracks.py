"""The files of a streaming table as last listed, and their tracks, with the indexes that keep a poll cheap. Pure."""

from __future__ import annotations

import zlib
from collections import ChainMap
from collections.abc import Collection, Mapping
from itertools import pairwise
from posixpath import basename, dirname
from typing import Any, TypeVar

from jobserver.driver.ingest import identity
from jobserver.driver.ingest.file_facts import Head, Key, Stat, Track

MAX_NAMESAKES = 32
"""If more folders have a file of one name, a copy's original is sought only in its own folder and above."""
FORGOTTEN, MAX_PERIODS = 0, 32
"""The number of the stored record that has `Tracks.forgotten`, and the length of that list."""
K = TypeVar("K")
V = TypeVar("V")


class Tracks:
    """`all` has the tracks by number, and `at` the numbers of the present ones by path. `unsaved` lists changed numbers.

    `forgotten` has periods that include the modification times of all forgotten files. `saved` has the stored `records`.
    """

    def __init__(self, saved: Mapping[int, Any]) -> None:
        self.forgotten: list[tuple[int, int]] = [(first, last) for first, last in saved.get(FORGOTTEN, ())]
        self.all: dict[int, Track] = {}
        self.at: dict[str, int] = {}
        self.listed: dict[str, Stat] = {}
        self.unsaved: set[int] = set()
        self._by_key: dict[int, dict[int, set[int]]] = {}
        self._by_name: dict[str, set[str]] = {}
        self._last = max(saved, default=0)
        for number, row in saved.items():
            if number != FORGOTTEN:
                self.put(number, Track.of(row))
        self.unsaved.clear()

    @property
    def records(self) -> Mapping[int, Any]:
        return ChainMap[int, Any](self.all, {FORGOTTEN: self.forgotten}) if self.forgotten else self.all

    def new_number(self) -> int:
        self._last += 1
        return self._last

    def of(self, path: str) -> Track | None:
        return self.all.get(self.at.get(path, 0))

    def put(self, number: int, track: Track | None) -> None:
        if (old := self.all.get(number)) == track:
            return
        self.unsaved.add(number)
        if old is not None:
            del self.all[number]
            _discard(self._by_key[old.key[0]], old.key[1], number)
            if not self._by_key[old.key[0]]:
                del self._by_key[old.key[0]]
            if self.at.get(old.path) == number:
                del self.at[old.path]
        if track is not None:
            self.all[number] = track
            self._by_key.setdefault(track.key[0], {}).setdefault(track.key[1], set()).add(number)
            if track.status == "present":
                self.at[track.path] = number

    def forget(self, numbers: Collection[int]) -> None:
        """Removes these tracks, and merges their times into `forgotten`, which keeps only its widest gaps."""
        times = {self.all[number].stat.modified for number in numbers}
        periods = sorted([*self.forgotten, *((at, at) for at in times if not self.was_forgotten(at))])
        gaps = [(before[1], after[0]) for before, after in pairwise(periods)]
        widest = sorted(sorted(gaps, key=lambda gap: gap[0] - gap[1])[: MAX_PERIODS - 1])
        edges = [periods[0][0], *(edge for gap in widest for edge in gap), periods[-1][1]]
        self.forgotten = list(zip(edges[::2], edges[1::2], strict=True))
        self.unsaved.add(FORGOTTEN)
        for number in numbers:
            self.put(number, None)

    def was_forgotten(self, modified: int) -> bool:
        """Whether a file with this modification time may have been forgotten."""
        return any(first <= modified <= last for first, last in self.forgotten)

    def set_listed(self, path: str, stat: Stat | None) -> None:
        if stat is not None:
            self.listed[path] = stat
            self._by_name.setdefault(basename(path), set()).add(path)
        elif self.listed.pop(path, None):
            _discard(self._by_name, basename(path), path)

    def keys_in(self, head: Head) -> list[Key]:
        """The keys of the tracks with which this file begins."""
        return [
            (length, crc)
            for length, crcs in self._by_key.items()
            if length <= len(head.data) and (crc := zlib.crc32(head.data[:length])) in crcs
        ]

    def with_key(self, key: Key) -> set[int]:
        return self._by_key.get(key[0], {}).get(key[1], set())

    def originals(self, path: str) -> list[str]:
        """The listed files from which this one may be in the process of being copied, compressed, unpacked or moved."""
        found = [path + suffix for suffix in identity.PACKED[:2] if path + suffix in self.at]
        for name in (*identity.former_names(path), own := basename(path)):
            paths = self._by_name.get(name, ())
            if name != own and len(paths) <= MAX_NAMESAKES:
                found += paths
            elif len(paths) > 1:
                parts = dirname(path).split("/")
                above = ("/".join([*parts[: depth + 1], name]) for depth in range(len(parts)))
                found += [one for one in above if one != path and one in paths]
        return found


def _discard(index: dict[K, set[V]], key: K, value: V) -> None:
    index[key].discard(value)
    if not index[key]:
        del index[key]
