"""A folder in memory for a `Tracker`, and a stream that stores its lines."""

import itertools
import json
import zlib
from dataclasses import dataclass

from jobserver.driver.ingest.file_facts import Head, Scan, Stat, Syntax
from jobserver.driver.ingest.poll import Poll
from jobserver.driver.ingest.tracker import Tracker


@dataclass
class File:
    """`data` is the decompressed content."""

    data: bytes
    modified: int
    inode: int
    is_whole: bool = True


def mark(data):
    return f"{zlib.crc32(data):x}" if data else ""


class Folder:
    """Calls `meanwhile` between any two observations, so that none of them is atomic."""

    has_objects, is_divisible = False, True

    def __init__(self):
        self.files, self.known, self.ticks, self.meanwhile = {}, {}, itertools.count(1), lambda: None

    def put(self, path, data=b""):
        self.files[path] = File(data, next(self.ticks), next(self.ticks))
        return self.files[path]

    def write(self, file, data):
        file.data, file.modified = data, next(self.ticks)

    def append(self, path, data):
        self.write(self.files[path], self.files[path].data + data)

    def rename(self, old, new):
        self.files[new] = self.files.pop(old)

    def stat(self, path):
        self.meanwhile()
        file = self.files.get(path)
        return file and Stat(len(file.data), file.modified, file.inode)

    def changes(self, paths):
        found = {path: self.stat(path) for path in sorted(self.files if paths is None else paths)}
        if paths is None:
            found = dict.fromkeys(self.known) | found
        changed = {path: stat for path, stat in found.items() if stat != self.known.get(path)}
        self.known |= changed
        return changed

    def heads(self, paths):
        return {
            path: Head(stat, self.files[path].data, path.endswith(".gz"), False, self.preamble(path))
            for path in sorted(paths)
            if (stat := self.stat(path))
        }

    def preamble(self, path):
        data = self.files[path].data
        return data.find(b"\n") + 1 if data.startswith(b"#") and self.files[path].is_whole else 0

    def scans(self, requests):
        found = {}
        for path, (key, _, offsets) in requests.items():
            if (stat := self.stat(path)) and Head(stat, data := self.files[path].data).key(key[0]) == key:
                end = len(data) if path.endswith(".gz") else data.rfind(b"\n") + 1
                marks = {at: mark(data[:at]) for at in (*offsets, end, len(data)) if at <= len(data)}
                found[path] = Scan(stat, len(data), end, marks) if self.files[path].is_whole else "truncated"
        return found

    def syntax(self, path, head, is_complete):
        return Syntax("", b"\n")


class HdfsFolder(Folder):
    """Logs stay open. As on HDFS, their status then has no length and the time of their creation or truncation."""

    def write(self, file, data):
        file.data, file.modified = data, file.modified if data else next(self.ticks)

    def is_open(self, path):
        return not path.endswith(".gz") and "part-" not in path

    def stat(self, path):
        stat = super().stat(path)
        return stat and Stat(0 if self.is_open(path) else stat.size, stat.modified)

    def heads(self, paths):
        return {path: one._replace(is_open=self.is_open(path)) for path, one in super().heads(paths).items()}


class Stream:
    """Does what the `Follower` and the executors do."""

    def __init__(self, folder, limit=1000):
        self.folder, self.limit, self.now = folder, limit, 0.0
        self.saved, self.lines, self.notices = "[]", [], []
        self.crash()

    def crash(self):
        self.folder.known = {}
        self.tracker = Tracker(self.folder, dict(json.loads(self.saved)), self.limit, self.now)

    def poll(self, *, fully=True, commits=True):
        tracker, lines = self.tracker, []
        tracker.shrink()
        tracker.observe(self.now, fully=fully or tracker.wants_listing)
        pieces = Poll(tracker).run(0)
        self.notices += tracker.notices
        tracker.notices.clear()
        for _, before, after, *_ in pieces:
            data = self.folder.files[after.path].data[: after.offset] if self.folder.stat(after.path) else b""
            if mark(data) != after.mark:
                return tracker.undo(pieces)
            lines += data[before.offset :].splitlines()
        if not commits:
            return self.crash()
        self.lines += lines
        self.saved = json.dumps([*tracker.tracks.records.items()])
        tracker.tracks.unsaved.clear()
        return None

    def run(self, seconds=1.0, polls=6):
        for _ in range(polls):
            self.poll()
            self.now += seconds / polls
        return sorted(self.lines)
