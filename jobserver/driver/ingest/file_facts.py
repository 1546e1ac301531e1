"""What a streaming table can observe about its input files, and what it remembers. Pure.

Offsets and lengths refer to a file's decompressed content. A *mark* is a checksum of the first 64 KiB of the content and of the
64 KiB before an offset (`InputFile.java`). Two files with the same mark count as equal up to that offset.
"""

from __future__ import annotations

import zlib
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Literal, NamedTuple, Protocol

KEY_BYTES = 1024
MARKED_BYTES = 2 << 16
"""A mark covers all bytes up to this offset."""
UNMEASURED = "?"
"""The mark of a compressed file that release 0.4.0 has read."""

Key = tuple[int, int]
"""A length, and the CRC-32 of that many first bytes. It finds the candidates whose marks are worth comparing."""


class Stat(NamedTuple):
    """`modified` is in microseconds. `tag` hashes the inode or ETag: it shows that a file has changed, but identifies nothing."""

    size: int
    modified: int
    tag: int = 0


class Head(NamedTuple):
    """The first bytes of a file, of which `preamble` are a header. Only HDFS tells whether it `is_open` for writing."""

    stat: Stat
    data: bytes
    is_packed: bool = False
    is_open: bool = False
    preamble: int = 0

    def key(self, length: int = 0) -> Key:
        data = self.data[: length or self.preamble + KEY_BYTES]
        return len(data), zlib.crc32(data)

    def lines(self) -> str:
        """Short checksums of some of the first complete lines, which recognize a shorter copy."""
        lines = self.data.split(b"\n", 256)[:-1]
        return "".join(
            f"{zlib.crc32(line) & 0xFFFF:04x}" for line in (*lines[:4], *lines[7:32:8], *lines[63::64])
        )

    def is_start_of(self, scan: Scan) -> bool:
        """Whether a later scan saw the same file, with no growth that would have given it another key."""
        has_full_key = not self.is_packed and len(self.data) >= self.preamble + KEY_BYTES
        # The status of an open file on HDFS does not show growth.
        has_grown = self.is_open and not self.is_packed and scan.length != len(self.data)
        return (self.stat == scan.stat and not has_grown) or (has_full_key and self.stat.tag == scan.stat.tag)

    def may_copy(self, original: Head) -> bool:
        """In a mirror of a log folder, a copy can also be ahead of its original."""
        is_ahead = self.data.startswith(original.data) and b"\n" in original.data[original.preamble :]
        return is_ahead or original.data.startswith(self.data)

    def has_lines_of(self, track: Track) -> bool:
        """Whether the two agree in the lines that both have."""
        return (own := self.lines()).startswith(track.lines) or track.lines.startswith(own)


class Scan(NamedTuple):
    """`end` follows the last complete record. `marks` has `end`, `length`, and the requested offsets within the file."""

    stat: Stat
    length: int
    end: int
    marks: Mapping[int, str]


class Track(NamedTuple):
    """One file under all its successive names. The table has its content up to `offset`. The order of the fields is stored.

    * A `live` file has grown or is named like a log. It is `rotated` once it has moved.
    * A `missing` file is being searched for, and is `gone` if that has failed. `cleanSource` has removed a `cleaned` one.
    * `is_cut`: the last stored record had no terminator. `is_doubtful`: the table may lack bytes before `offset`.
    """

    path: str
    stat: Stat
    key: Key
    lines: str = ""
    length: int = 0
    offset: int = 0
    mark: str = ""
    role: Literal["delivered", "live", "rotated"] = "delivered"
    status: Literal["present", "missing", "gone", "cleaned"] = "present"
    is_cut: bool = False
    is_open: bool = False
    is_doubtful: bool = False

    @classmethod
    def of(cls, row: Sequence[Any]) -> Track:
        """Parses the stored JSON array."""
        return cls(row[0], Stat(*row[1]), tuple(row[2]), *row[3:])


class Syntax(NamedTuple):
    """How to parse a file. Without a `terminator`, it can only be read whole."""

    dialect: str
    terminator: bytes


class Piece(NamedTuple):
    """The content between the offsets of two states of a track."""

    number: int
    before: Track
    after: Track
    syntax: Syntax
    is_packed: bool


class DamagedFile(Exception):
    """The arguments are the path of a file that cannot be read, and the cause."""


class Folder(Protocol):
    """The input files, which may change during any call. A string in place of a result says why the file cannot be read."""

    has_objects: bool
    """Whether files appear whole and get a new time when they move, as on S3."""
    is_divisible: bool
    """Whether the format allows reading only the end of a file."""

    def changes(self, paths: Collection[str] | None) -> Mapping[str, Stat | None]:
        """Those of these files, or of all, that differ from their last reported state. None stands for a file that is gone."""

    def heads(self, paths: Collection[str]) -> Mapping[str, Head | str]:
        """Omits files that are gone."""

    def scans(self, requests: Mapping[str, tuple[Key, bytes, Collection[int]]]) -> Mapping[str, Scan | str]:
        """Takes the key, the terminator and the offsets to mark. Omits files that no longer have that key."""

    def syntax(self, path: str, head: Head, is_complete: bool) -> Syntax | None:
        """None if an incomplete file does not show it yet. Raises DamagedFile."""
