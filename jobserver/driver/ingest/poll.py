"""Identifies the changed files of a streaming table, and decides which of their bytes are read next. No I/O but the `Folder`'s.

No view of a folder is atomic, so the order of the observations matters. A file counts as new only if, *after* its head was read,
no original shows that it is a copy in progress, and *after that*, all tracks that begin alike are accounted for.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import islice
from posixpath import basename

from jobserver.driver.ingest import identity
from jobserver.driver.ingest.file_facts import (
    MARKED_BYTES,
    UNMEASURED,
    Head,
    Key,
    Piece,
    Scan,
    Syntax,
    Track,
)
from jobserver.driver.ingest.identity import Verdict
from jobserver.driver.ingest.tracker import LONG_QUIET, QUIET, SEARCH_LISTINGS, Tracker

MAX_CANDIDATES = 64


@dataclass(slots=True)
class _Look:
    """What one poll has seen of a file. `keys` is None unless the file was compared with other tracks than its path's."""

    head: Head
    keys: list[Key] | None = None
    is_held: bool = False
    candidates: set[int] = field(default_factory=set)
    syntax: Syntax | None = None


class Poll:
    """One round of a tracker, after `Tracker.observe`."""

    def __init__(self, tracker: Tracker) -> None:
        self._tracker, self._tracks, self._folder = tracker, tracker.tracks, tracker.folder
        self._pending, self._absent, self._now = tracker.pending, tracker.absent, tracker.now

    def run(self, wall_time: float) -> Collection[Piece]:
        """Examines the changed files, and advances their tracks. Raises DamagedFile."""
        looks = self._look(self._tracker.due())
        self._compare(looks)
        scans = self._scan(looks)
        pieces = [
            self._advance(*match, looks[match[0]], scans[match[0]]) for match in self._match(looks, scans)
        ]
        self._tracker.check_damage(wall_time)
        self._tracker.give_up()
        return [piece for piece in pieces if piece.after.offset > piece.before.offset]

    def _look(self, paths: Collection[str]) -> dict[str, _Look]:
        heads, looks = self._folder.heads(paths), {}
        for path in paths:
            head, pending, track = heads.get(path), self._pending[path], self._tracks.of(path)
            pending.due, pending.error, pending.is_empty = self._now, None, False
            pending.missed_in = (pending.missed_in or self._tracker.listings) if head is None else 0
            if head is None and self._tracker.listings > pending.missed_in + SEARCH_LISTINGS:
                head = "it is listed, but cannot be opened"
            if isinstance(head, str):
                pending.due, pending.error = self._now + 1, head
            elif head is not None:
                if track and track.offset >= track.key[0] and head.key(track.key[0]) != track.key:
                    self._tracker.displace(path)
                pending.is_empty = len(head.data) <= head.preamble
                if not pending.is_empty:
                    looks[path] = _Look(head)
                    continue
                self._tracker.displace(path)
                if not head.is_open:
                    del self._pending[path]
        return looks

    def _compare(self, looks: dict[str, _Look]) -> None:
        """Finds the originals and the candidate tracks of the untracked files. Adds the files that those tracks may have left."""
        tracks = self._tracks
        originals = {path: tracks.originals(path) for path in looks if path not in tracks.at}
        if not originals:
            return
        heads, keys = self._folder.heads({one for paths in originals.values() for one in paths}), set[Key]()
        for path, others in originals.items():
            look, pending = looks[path], self._pending[path]
            look.keys = tracks.keys_in(look.head)
            for other in others:
                look.keys += [track.key] if (track := tracks.of(other)) else []
                if isinstance(head := heads.get(other), Head) and look.head.may_copy(head):
                    pending.original, look.is_held = other, self._now - pending.since < LONG_QUIET
            keys.update(look.keys)
        if (
            alike := {tracks.all[number].path for key in keys for number in tracks.with_key(key)}
            & tracks.at.keys()
        ):
            self._tracker.refresh(alike if len(alike) <= MAX_CANDIDATES else None)
            looks |= self._look(sorted((alike & self._pending.keys()) - looks.keys()))
        for path in looks.keys() - self._pending.keys():
            del looks[path]
        self._find_candidates(looks, keys)
        for path in () if self._folder.has_objects else looks.keys() & originals.keys():
            self._hold_rewrite(path, looks[path])

    def _hold_rewrite(self, path: str, look: _Look) -> None:
        """An upload that overwrites a file may yet reach its old content."""
        head, tracks = look.head, self._tracks
        for old in map(tracks.all.__getitem__, look.candidates & self._tracker.missing):
            if (
                old.path == path
                and not head.is_packed
                and head.stat.size < old.offset
                and head.has_lines_of(old)
            ):
                look.is_held |= not self._is_quiet(path, old, head)

    def _find_candidates(self, looks: Mapping[str, _Look], keys: Collection[Key]) -> None:
        """Thousands of files can have the same header, so tracks with the file's time or a related name come first."""
        index = defaultdict[object, list[int]](list)
        for number in self._tracker.missing:
            index[self._tracks.all[number].path].append(number)
            index[basename(self._tracks.all[number].path)].append(number)
        for key in keys:
            absent = (number for number in self._tracks.with_key(key) if number in self._absent)
            for number in sorted(absent, key=self._absent.__getitem__):
                track = self._tracks.all[number]
                for hint in (track.stat.modified, identity.family(track.path), track.path, None):
                    index[key, hint].append(number)
        for path, look in looks.items() if index else ():
            hints = look.head.stat.modified, identity.family(path), path, None
            for entry in (
                path,
                *identity.former_names(path),
                *((key, hint) for key in look.keys or () for hint in hints),
            ):
                look.candidates.update(index.get(entry, ())[-MAX_CANDIDATES:])

    def _scan(self, looks: Mapping[str, _Look]) -> dict[str, Scan]:
        scans, requests = {}, {}
        for path, look in looks.items():
            head, own = look.head, self._tracks.of(path)
            known = [own] if own else [self._tracks.all[number] for number in look.candidates]
            for one in known if head.is_packed else ():  # a rename does not need another decompression
                is_same = one.stat.modified == head.stat.modified or (one is own and one.mark == UNMEASURED)
                if (
                    is_same
                    and (one.stat.size, one.key, one.offset) == (head.stat.size, head.key(), one.length)
                    and not head.is_open
                ):
                    scans[path] = Scan(head.stat, one.length, one.length, {one.length: one.mark})
            look.syntax = self._folder.syntax(path, head, head.is_packed or self._is_quiet(path, own, head))
            if path not in scans and (known or not look.is_held):
                terminator = look.syntax.terminator if look.syntax else b""
                requests[path] = head.key(len(head.data)), terminator, {one.offset for one in known}
        again = self._folder.heads(scans)  # or a file that is being renamed could appear under both names
        scans = {path: scan for path, scan in scans.items() if again.get(path) == looks[path].head}
        for path, scan in self._folder.scans(requests).items():
            if isinstance(scan, str):
                self._pending[path].due, self._pending[path].error = self._now + QUIET, scan
            elif looks[path].head.is_start_of(scan):
                scans[path] = scan
        return scans

    def _match(
        self, looks: Mapping[str, _Look], scans: Mapping[str, Scan]
    ) -> Iterator[tuple[str, int, Track]]:
        """Yields the path, the number and the track of each file whose identity is settled."""
        unsettled = {
            track.key for path in self._pending if path not in scans and (track := self._tracks.of(path))
        }
        strangers = [path for path in looks if path in scans and looks[path].keys is not None]
        for path, scan in scans.items():
            if own := self._tracks.of(path):
                has_key = own.offset or looks[path].head.key(own.key[0]) == own.key
                if has_key and scan.marks.get(own.offset) == own.mark:
                    yield path, self._tracks.at[path], self._rewritten(own, scan)
                else:
                    unsettled.add(own.key)
                    self._tracker.displace(path)
        strangers = [path for path in strangers if unsettled.isdisjoint(looks[path].keys or ())]
        ranked = (
            self._rank(number, path, looks[path], scans[path])
            for path in strangers
            for number in looks[path].candidates
        )
        for verdict, *_, number, path in sorted(ranked):
            if verdict is Verdict.NEW or path in self._tracks.at or number not in self._absent:
                continue
            if verdict is Verdict.PROBABLY_NEW:
                self._pending[path].original = self._tracks.all[number].path
            elif verdict is Verdict.SHORTER_COPY and looks[path].head.is_open:
                # The copy may be unfinished, and the table has all that it contains.
                looks[path].is_held = True
            elif verdict is Verdict.SAME or not looks[path].is_held:
                yield path, number, self._moved(number, path, scans[path], verdict)
        returned = []
        for path in strangers:
            if path not in self._tracks.at and not (look := looks[path]).is_held:
                returned += [path] if self._pending[path].may_be_forgotten else []
                if (other := self._pending[path].original or self._hard_link(look)) and self._is_stored(look):
                    self._tracker.doubt(
                        f"{path} ({scans[path].length} bytes) may repeat lines that were read from {other}. Both were stored."
                    )
                track = Track(path, look.head.stat, look.head.key())
                yield (
                    path,
                    self._tracks.new_number(),
                    track._replace(role="live") if identity.is_log_name(path) else track,
                )
        if returned:
            self._tracker.doubt(
                f"Files that may have been stored before: {len(returned)}, such as {returned[0]}. They have the modification "
                "times of removed files that the stream has forgotten. They were read from the start."
            )

    def _hard_link(self, look: _Look) -> str | None:
        if self._folder.has_objects or not look.head.stat.tag:
            return None
        alike = (one for key in (look.head.key(), *(look.keys or ())) for one in self._tracks.with_key(key))
        tracks = map(self._tracks.all.__getitem__, islice(alike, MAX_CANDIDATES))
        return next(
            (one.path for one in tracks if one.status == "present" and one.stat.tag == look.head.stat.tag),
            None,
        )

    def _is_stored(self, look: _Look) -> bool:
        """Whether the table probably has the first lines of this file from another one."""
        numbers = look.candidates.union(
            *(self._tracks.with_key(key) for key in (look.head.key(), *(look.keys or ())))
        )
        return any(look.head.has_lines_of(self._tracks.all[number]) for number in numbers)

    def _rank(self, number: int, path: str, look: _Look, scan: Scan) -> tuple[Verdict, int, bool, int, str]:
        track, pending = self._tracks.all[number], self._pending[path]
        delay = pending.listing - self._absent[number][0]
        is_related = basename(path) != basename(track.path) and identity.family(path) == identity.family(
            track.path
        )
        is_prompt = track.status == "missing" and (
            -1 <= delay <= SEARCH_LISTINGS or is_related or bool(pending.original)
        )
        verdict = identity.verdict(
            track, path, look.head, scan, is_prompt=is_prompt, has_objects=self._folder.has_objects
        )
        if delay < -1 and not is_prompt and track.status != "cleaned":  # the two have existed side by side
            verdict = Verdict.NEW
        return verdict, -track.offset, track.stat.modified != scan.stat.modified, number, path

    def _rewritten(self, track: Track, scan: Scan) -> Track:
        is_touched = scan.stat.modified > track.stat.modified and scan.length == track.length == track.offset
        # A write sets the time before the size, and closing a file on HDFS sets only the time.
        if not is_touched or track.is_open or (track.role != "delivered" and scan.stat.tag == track.stat.tag):
            return track
        self._tracker.doubt(
            f"{track.path} was modified at {scan.stat.modified // 10**6} (Unix time), but its "
            f"{scan.length} bytes appear to be the same. It was not read again."
        )
        return track._replace(is_doubtful=track.is_doubtful or track.length > MARKED_BYTES)

    def _moved(self, number: int, path: str, scan: Scan, verdict: Verdict) -> Track:
        track = self._tracks.all[number]
        del self._absent[number]
        self._tracker.missing.discard(number)
        if verdict is Verdict.PROBABLY_SAME:
            self._tracker.doubt(
                f"{path} begins with the {track.offset} bytes that were stored from {track.path}, which is gone. "
                f"They were not stored again."
            )
            track = track._replace(
                is_doubtful=track.is_doubtful or path != track.path or track.length > MARKED_BYTES
            )
        elif verdict is Verdict.SHORTER_COPY:
            track = track._replace(offset=scan.length, mark=scan.marks[scan.length], is_cut=False)
        if track.role == "live" and basename(path) != basename(track.path):
            track = track._replace(role="rotated")
        return track

    def _advance(self, path: str, number: int, before: Track, look: _Look, scan: Scan) -> Piece:
        head, pending, role = look.head, self._pending[path], before.role
        if scan.stat != self._tracks.listed[path] or 0 < before.length != scan.length:
            pending.since = self._now
        if 0 < before.length < scan.length and role == "delivered":
            role = "live" if path == before.path else "rotated"
        if scan.length < before.length > self._tracks.all[number].offset:
            self._tracker.lose(self._tracks.all[number], scan.length)
        after = Track(
            path, scan.stat, head.key(), head.lines(), scan.length, before.offset, before.mark, role,
            "present", before.is_cut, head.is_open, before.is_doubtful,
        )  # fmt: skip
        end = scan.length if self._is_quiet(path, after, head) else scan.end
        if look.syntax and end > max(before.offset, head.preamble):
            after = after._replace(offset=end, mark=scan.marks[end], is_cut=end != scan.end)
            if before.offset and not self._folder.is_divisible:
                self._tracker.doubt(
                    f"{path} grew after its {before.offset} bytes were stored. It was stored again."
                )
                before = before._replace(offset=0, mark="", is_cut=False)
            elif before.is_cut:
                self._tracker.doubt(
                    f"{path} grew after it had seemed complete. "
                    f"The record at byte {before.offset} may have been stored in two parts."
                )
        self._tracks.put(number, after)
        self._tracker.read_at[number], pending.original = self._now, None
        if after.offset < after.length or head.is_open:
            pending.due = self._now if head.is_open else pending.since + _quiet_time(after, head)
        else:
            del self._pending[path]
        return Piece(number, before, after, look.syntax or Syntax("", b""), head.is_packed)

    def _is_quiet(self, path: str, track: Track | None, head: Head) -> bool:
        return self._folder.has_objects or self._now >= self._pending[path].since + _quiet_time(track, head)


def _quiet_time(track: Track | None, head: Head) -> float:
    return LONG_QUIET if head.is_open or (track and track.role != "delivered") else QUIET
