"""The versions of tables that destructive changes have replaced, and the limits on keeping them. No I/O.

The history is part of the manifest, so an entry is committed with its change. Releases up to 0.4.0 ignore and then lose it.
"""

from __future__ import annotations

import zlib
from base64 import b64decode, b64encode
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace

from checkpoint import layout
from checkpoint.files import inflated
from checkpoint.records import Entry, NamedObject, OpenTableFile, StoredLine, has_unlisted_files

MAX_VERSIONS = 10
"""The most entries for one name."""
SPACE_FACTOR, MIN_SPACE = 2, 64 * 2**20
"""The files that only a table's history uses may take this multiple of its largest version, or this many bytes."""
MAX_MANIFEST_BYTES = 512 * 1024
"""The size of all entries' records, except for the newest of each name."""
DROP = "DROP"


@dataclass(frozen=True)
class PastVersion:
    """A version that `operation` replaced at the Unix time `at`. `name` is in lower case, and follows the table's renames."""

    name: str
    version: str
    operation: str
    at: float
    stored_name: str
    source: str | StoredLine
    """The result of `packed`, or where it is stored."""
    open_file: OpenTableFile | None = field(default=None, compare=False, repr=False)
    """Set only if the record has a table file."""
    _entry: list[Entry] = field(default_factory=list, init=False, compare=False, repr=False)

    @classmethod
    def of(cls, replaced: Entry, operation: str, at: float) -> PastVersion:
        rest, file = replaced.parts
        open_file = replaced.open_file if file else None
        made = cls(
            rest.name.lower(), rest.version, operation, at, rest.name, packed(replaced.line), open_file
        )
        made._entry.append(replaced)
        return made

    @property
    def has_table_file(self) -> bool:
        return self.open_file is not None

    @property
    def prevents_rollback(self) -> bool:
        """Whether the entry needs manifest format 7. Release 0.5.0 would undrop a table without its checksums or write rules."""
        return self.has_table_file or has_unlisted_files(self.entry.line)

    @property
    def line(self) -> str:
        """The result of `packed`. Raises the errors of `Entry`."""
        return self.source if isinstance(self.source, str) else self.source.read().decode("ascii")

    @property
    def size(self) -> int:
        """The length of `line`. Reads no file."""
        return len(self.source) if isinstance(self.source, str) else self.source.size

    @property
    def entry(self) -> Entry:
        """Unpacked on first use, so that a takeover unpacks none. `cached_property` would hold a global lock meanwhile."""
        if not self._entry:
            self._entry.append(
                Entry(self.stored_name, inflated(b64decode(self.line)), open_file=self.open_file)
            )
        return self._entry[0]

    @property
    def record(self) -> NamedObject:
        return self.entry.record


History = tuple[PastVersion, ...]
"""The entries of each name are in the order of their changes."""


def packed(line: bytes) -> str:
    """Compresses a record's JSON line, because a takeover verifies and scans every byte of the history."""
    return b64encode(zlib.compress(line)).decode("ascii")


def number_of(version: str) -> int:
    """A version's ID as the integer that SQL uses. It never comes to mean another version, as a position in the history would."""
    epoch, counter = layout.parse_pair(version) or (0, 0)
    return epoch * 10**9 + counter


def without(history: History, versions: Sequence[str]) -> History:
    gone = set(versions)
    return tuple(each for each in history if each.version not in gone) if gone else history


def extended(history: History, entries: Sequence[PastVersion]) -> History:
    """Puts `entries` at the end, in place of any entries for the same versions."""
    return (*without(history, [each.version for each in entries]), *entries) if entries else history


def since(before: History, after: History) -> tuple[History, tuple[str, ...]]:
    """The entries that are new in `after`, and the versions that it lacks."""
    if before is after:
        return (), ()
    older = {each.version: each for each in before}
    added = tuple(each for each in after if older.pop(each.version, None) is not each)
    return added, tuple(older)


def renamed(history: History, name: str, new_name: str) -> History:
    """Moves a table's entries to its new name. Those of dropped tables stay, so that a rename makes room for UNDROP."""
    own: list[PastVersion] = []
    for each in history:
        if each.name == name.lower():
            own = [] if each.operation == DROP else [*own, replace(each, name=new_name.lower())]
    return extended(history, own)


def recorded(history: History, entry: PastVersion, current: NamedObject | None) -> History:
    """Adds an entry, which always stays, and removes older ones that exceed a limit. `current` has replaced the entry."""
    history = extended(history, [entry])
    own = [each for each in reversed(history) if each.name == entry.name]
    history = without(history, [each.version for each in own[_affordable(own, current) :]])
    return without(history, _excess(history))


def _excess(history: History) -> list[str]:
    """The versions to remove for `MAX_MANIFEST_BYTES`. The name that uses the most of it loses its oldest entry first."""
    newest = {each.name: each for each in history}
    older = [each for each in history if newest[each.name] is not each]
    sizes, gone = Counter[str](), []
    for each in older:
        sizes[each.name] += each.size
    while sizes.total() > MAX_MANIFEST_BYTES:
        ((name, _),) = sizes.most_common(1)
        oldest = older.pop(next(at for at, each in enumerate(older) if each.name == name))
        sizes[name] -= oldest.size
        gone.append(oldest.version)
    return gone


def _affordable(newest_first: Sequence[PastVersion], current: NamedObject | None) -> int:
    records = [each.record for each in newest_first[:MAX_VERSIONS]]
    spaces = _spaces([current, *records] if current else records)
    live = next(spaces) if current else 0
    limit = live + max(MIN_SPACE, SPACE_FACTOR * max(live, *(each.size for each in records)))
    return next((count for count, space in enumerate(spaces) if count and space > limit), len(records))


def _spaces(records: Sequence[NamedObject]) -> Iterator[int]:
    """Yields the bytes of the first record, of the first two, and so on. Shared files count once.

    If a segment lists no files, its largest revision is assumed to have the files of the others.
    """
    listed, folders = defaultdict[str, dict[str, int]](dict), Counter[str]()
    seen = set[int]()  # the versions of a large table share almost all of their `DataSegment` objects
    for record in records:
        new = [each for each in record.segments if id(each) not in seen]
        seen.update(map(id, new))
        parts = [(each.path_in(record.name), each.entries, each.size) for each in new]
        for path, files, size in parts if record.path is None else [(record.path, record.files, 0)]:
            listed[path] |= {file.name: file.size for file in files}
            folders[path] = max(folders[path], size, sum(listed[path].values()))
        yield folders.total()
