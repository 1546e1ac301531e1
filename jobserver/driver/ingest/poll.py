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
    LONG_GAP,
    MARKED_BYTES,
    UNMEASURED,
    Head,
    Key,
    Leniency,
    Piece,
    Scan,
    ScanRequest,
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
    leniency: Leniency = Leniency.NONE
    lacks_start: bool = False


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
                pending.is_empty, pending.is_open = len(head.data) <= head.preamble, head.is_open
                if not pending.is_empty:
                    looks[path] = _Look(head)
                    continue
                self._tracker.displace(path)
                if head.hole and not head.data:
                    pending.block(0, self._now)
                    pending.due = self._next_look(path)
                elif not head.is_open:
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
            look.lacks_start = not look.keys and self._lacks_start(path, look.head)
            for other in others:
                look.keys += [track.key] if (track := tracks.of(other)) else []
                if isinstance(head := heads.get(other), Head) and look.head.may_copy(head):
                    pending.original, look.is_held = other, self._now - pending.since < LONG_QUIET
            if look.lacks_start:
                pending.block(-look.head.hole, self._now)  # before the content
                look.is_held |= pending.waited(self._now) < LONG_QUIET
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

    def _lacks_start(self, path: str, head: Head) -> bool:
        """Whether NUL bytes at the start are a gap, and not the result of `copytruncate`."""
        stem = identity.family(path).partition(".")[0]
        related = (one for one in self._tracks.all.values() if stem in one.path)
        return head.hole > 0 and not any(identity.explains_hole(one, path, head.hole) for one in related)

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
                    and not (head.is_open or one.is_open)
                ):
                    scans[path] = Scan(head.stat, one.length, one.length, {one.length: one.mark})
            is_complete = (head.is_packed and head.data.endswith(b"\n")) or self._is_quiet(path, own, head)
            look.syntax = self._folder.syntax(path, head, is_complete)
            if path not in scans and (known or not look.is_held):
                terminator = look.syntax.terminator if look.syntax else b""
                look.leniency = self._leniency(own) if own else Leniency.NONE
                key, offsets = head.key(head.gap or len(head.data)), {one.offset for one in known}
                requests[path] = ScanRequest(key, terminator, offsets, look.leniency)
        again = self._folder.heads(scans)  # or a file that is being renamed could appear under both names
        scans = {path: scan for path, scan in scans.items() if again.get(path) == looks[path].head}
        for path, scan in self._folder.scans(requests).items():
            if isinstance(scan, str):
                self._pending[path].due, self._pending[path].error = self._now + QUIET, scan
            elif looks[path].head.is_start_of(scan):
                scans[path] = scan
                if scan.error:
                    self._pending[path].due, self._pending[path].error = self._now + QUIET, scan.error
        return scans

    def _leniency(self, track: Track) -> Leniency:
        """A crash leaves gaps that are never filled. After one was reported, the others get less time."""
        waited = self._pending[track.path].waited(self._now)
        if waited >= (QUIET if track.is_doubtful else LONG_QUIET):
            return Leniency.PASS_ALL
        is_padding = track.is_doubtful or (waited >= QUIET and not self._folder.has_writer(track.path))
        return Leniency.PASS_SHORT if is_padding else Leniency.NONE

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
                # Without stored bytes, the key may be little more than a header.
                is_alike = looks[path].head.key(own.key[0]) == own.key and scan.stat.tag == own.stat.tag
                if (own.offset or is_alike) and scan.marks.get(own.offset) == own.mark:
                    yield path, self._tracks.at[path], self._rewritten(own, scan)
                else:
                    unsettled.add(own.key)
                    self._tracker.displace(path)
        strangers = [path for path in strangers if unsettled.isdisjoint(looks[path].keys or ())]
        strangers = [path for path in strangers if not self._may_catch_up(path, looks[path], scans[path])]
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
            elif not looks[path].is_held or (verdict is Verdict.SAME and self._tracks.all[number].offset):
                # A track without stored bytes would take any copy that begins alike.
                yield path, number, self._moved(number, path, scans[path], verdict)
        returned = []
        for path in strangers:
            if (
                path not in self._tracks.at
                and not (look := looks[path]).is_held
                and not self._must_wait(path, look)
            ):
                returned += [path] if self._pending[path].may_be_forgotten else []
                if (other := self._pending[path].original or self._hard_link(look)) and self._is_stored(look):
                    self._tracker.doubt(
                        f"{path} ({scans[path].length} bytes) may repeat lines that were read from {other}. Both were stored."
                    )
                if look.lacks_start:
                    self._report_gap(path, "at its start")
                track = Track(path, look.head.stat, look.head.key(), is_doubtful=look.lacks_start)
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

    def _must_wait(self, path: str, look: _Look) -> bool:
        """A new log waits for one listing of the folder, so that it is not stored before the last lines of the rotated one."""
        return any(
            (old := self._tracks.all[number]).path == path
            and old.role == "live"
            and self._absent[number][0] == self._tracker.listings
            for number in look.candidates & self._tracker.missing
        )

    def _may_catch_up(self, path: str, look: _Look, scan: Scan) -> bool:
        """An upload that overwrites a file, or a late copy of a rotated one, may yet reach the content that was stored."""
        for number in look.candidates:
            old = self._tracks.all[number]
            if scan.length >= old.length or not look.head.has_lines_of(old):
                continue
            is_late = (
                identity.is_successor(old, path)
                and scan.stat.modified > old.stat.modified
                and not old.is_open
            )
            is_rewrite = old.path == path and number in self._tracker.missing
            if scan.error or ((is_late or is_rewrite) and not self._is_quiet(path, old, look.head)):
                return True
        return False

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
        tracks = map(self._tracks.all.__getitem__, numbers)
        return any(look.head.has_lines_of(one) for one in tracks if one.offset or one.status == "present")

    def _rank(self, number: int, path: str, look: _Look, scan: Scan) -> tuple[Verdict, int, bool, int, str]:
        track, pending = self._tracks.all[number], self._pending[path]
        delay = pending.listing - self._absent[number][0]
        is_related = basename(path) != basename(track.path) and identity.family(path) == identity.family(
            track.path
        )
        is_prompt = track.status == "missing" and (
            -1 <= delay <= SEARCH_LISTINGS
            or is_related
            or bool(pending.original)
            or identity.is_successor(track, path)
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
        is_written = track.is_open or scan.is_unfinished
        if not is_touched or is_written or (track.role != "delivered" and scan.stat.tag == track.stat.tag):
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
        is_unfinished = scan.is_unfinished
        if scan.stat != self._tracks.listed[path] or 0 < before.length != scan.length:
            pending.since = self._now
        has_written = head.is_open or scan.stat != before.stat  # rather than that short gaps were passed
        if 0 < before.length < scan.length and role == "delivered" and has_written:
            role = "live" if path == before.path else "rotated"
        if scan.length < before.length > self._tracks.all[number].offset and not is_unfinished:
            self._tracker.lose(self._tracks.all[number], scan.length)
        after = Track(
            path, scan.stat, head.key(), head.lines(), scan.length, before.offset, before.mark, role,
            "present", before.is_cut, head.is_open or is_unfinished, before.is_doubtful,
        )  # fmt: skip
        # The search for gaps can have begun at the offset of another track. The next poll then repeats it.
        is_searched = scan.searched_from <= max(before.offset, head.gap or len(head.data))
        if not is_searched and (scan.is_blocked or head.gap):  # the length may include NUL bytes
            after = after._replace(length=before.length, is_open=True)
        is_overdue = look.leniency is Leniency.PASS_ALL and scan.gap == pending.blocked_at
        is_stuck = is_overdue and scan.is_blocked and scan.end <= (scan.gap or 0)
        end = (
            scan.length if is_stuck or (not is_unfinished and self._is_quiet(path, after, head)) else scan.end
        )
        # A preallocated log was compressed with its unused part. Compressed files are not searched for gaps.
        is_padded = (
            head.is_packed
            and not any(suffix in basename(before.path).lower() for suffix in identity.PACKED)
            and 0 < before.length <= scan.end <= scan.length - LONG_GAP
            and scan.length == before.stat.size
            and before.is_open
        )
        end = scan.end if is_padded else end
        if look.syntax and is_searched and end > max(before.offset, head.preamble):
            after = after._replace(offset=end, mark=scan.marks[end], is_cut=end != scan.end)
            before = self._continued(before, path)
        piece = Piece(number, before, after, look.syntax or Syntax("", b""), scan.boundaries)
        if look.leniency is Leniency.PASS_ALL and look.syntax:
            after = self._pass_gaps(after, scan, is_stuck)
        if is_padded:
            self._report_gap(path, f"from byte {scan.end}")
            after = after._replace(
                offset=scan.length, mark=scan.marks[scan.length], is_cut=False, is_doubtful=True
            )
        self._tracks.put(number, after)
        self._tracker.read_at[number], pending.original = self._now, None
        if is_stuck:  # measuring a gap is expensive, so the wait begins again
            pending.block(None, self._now)
        self._schedule(after, head, scan, is_searched)
        return piece

    def _pass_gaps(self, track: Track, scan: Scan, is_stuck: bool) -> Track:
        """Reports the short gaps that were read after waiting in vain, and skips the long one at which the scan `is_stuck`."""
        if scan.gap is not None and scan.gap < scan.length:
            self._report_gap(track.path, f"at byte {scan.gap}")
            track = track._replace(is_doubtful=True)
        if not (is_stuck and (end := scan.resume)):
            return track
        self._report_gap(track.path, f"in place of bytes {scan.length} to {end}")
        return track._replace(length=end, offset=end, mark=scan.marks[end], is_cut=False, is_doubtful=True)

    def _schedule(self, track: Track, head: Head, scan: Scan, is_searched: bool) -> None:
        pending = self._pending[track.path]
        if scan.gap is not None and scan.gap >= track.offset:
            pending.block(scan.gap, self._now)
        else:
            pending.block(scan.length if scan.is_unfinished else None, self._now)
        if head.is_open or not is_searched:
            pending.due = self._now
        elif scan.is_unfinished:
            pending.due = self._next_look(track.path)
        elif track.offset < track.length:
            pending.due = pending.since + _quiet_time(track, head)
        else:
            del self._pending[track.path]

    def _continued(self, before: Track, path: str) -> Track:
        """The state from which a file that has grown is read."""
        if before.offset and not self._folder.is_divisible:
            self._tracker.doubt(
                f"{path} grew after its {before.offset} bytes were stored. It was stored again."
            )
            return before._replace(offset=0, mark="", is_cut=False)
        if before.is_cut:
            self._tracker.doubt(
                f"{path} grew after it had seemed complete. "
                f"The record at byte {before.offset} may have been stored in two parts."
            )
        return before

    def _report_gap(self, path: str, place: str) -> None:
        self._tracker.doubt(
            f"{path} has NUL bytes {place} that were not overwritten in time. Any lines that belong there are missing."
        )

    def _next_look(self, path: str) -> float:
        """When to examine an unfinished file again. Writes through a memory mapping need not change its status."""
        return self._now + min((self._now - self._pending[path].since) / 4, QUIET)

    def _is_quiet(self, path: str, track: Track | None, head: Head) -> bool:
        return self._folder.has_objects or self._now >= self._pending[path].since + _quiet_time(track, head)


def _quiet_time(track: Track | None, head: Head) -> float:
    has_long_gap = head.text != head.data
    return LONG_QUIET if head.is_open or has_long_gap or (track and track.role != "delivered") else QUIET
