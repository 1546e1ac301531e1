"""The representation of named objects in manifests. No I/O.

Each object is one line of JSON, which is parsed only on access. A context with ten thousand objects can therefore be changed and
sealed without parsing the untouched objects, and restored without even splitting the lines.
"""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, astuple, dataclass, field
from enum import StrEnum
from typing import Any, Protocol

from checkpoint import layout
from checkpoint.errors import Damaged

INLINE_LIMIT = 64 * 1024
"""The largest pickled value that is stored in the manifest itself, in bytes."""

_encode = json.JSONEncoder(sort_keys=True, separators=(",", ":")).encode
"""A shared encoder. With non-default options, `json.dumps` would create a new one for every call."""

_LIVE = b',"live":{'
"""Marks the JSON line of an object with segments, stream batches or a retention period. It cannot occur inside a string."""
_DERIVED = b'{"definition":{'
"""Begins the JSON line of an object with a definition, because the keys are sorted. It cannot occur inside a string."""
_TABLE = (
    b',"table":{"created_by":',
    b',"revised":{',
    b',"follows":{"',
    b',"history":"',
    b',{"position":"',
    b"'encrypted:v1:",
)
"""Mark the JSON line of an object with table details, revised segments, followed views, a history, positions or credentials."""
_UNLISTED = b',"unlisted":true}'
"""Marks the JSON line of an object with a segment whose files only its index lists."""
_TABLE_FILE = b'","with_file":"'
"""Marks the JSON line of an object with a table file."""
_WRITE_RULES = (
    rb"\"jobserver.partitionedBy\":",
    rb"\"partitions\":[\"",
    rb"\"partitions\": [\"",
    rb"\"checks\":[",
    rb"\"checks\": [",
)
"""Mark the JSON line of a table with partitions or CHECK constraints, as the JVM or Python writes it. Release 0.5.0 would replace
all rows in a dynamic overwrite, and store rows that violate a constraint.
"""
_TRANSACTIONS = b',"transactions":[["'
"""Marks the JSON line of a table with the versions of applications, which release 0.5.0 cannot parse."""

VIEW = "materialized view"
"""The `Definition.kind` of a materialized view."""


class Kind(StrEnum):
    """The kinds of named objects."""

    DATAFRAME = "dataframe"
    RDD = "rdd"
    BROADCAST = "broadcast"
    VALUE = "value"


@dataclass(frozen=True, slots=True)
class FileEntry:
    """A data file. `name` is relative to its object's folder, `size` is in bytes, and `sha256` is hex if it was computed."""

    name: str
    size: int
    sha256: str | None = None


@dataclass(frozen=True, slots=True)
class DataSegment:
    """An immutable folder of Parquet files, which holds consecutive rows of a DataFrame. `id` is the name of the folder.

    `size` is in bytes, `files` is the number of files, and `listing` is a digest of their names and sizes. `checksums` is the
    result of `checksums_of`. It is a single string, because every append rewrites the records of all segments.

    A segment gets a new, random `revision` when it loses files or its table gains a column. Its folder may then have files that
    `checksums` does not list, and its files may lack columns. After a rename, `home` is the name that the folder is under.

    `index` is the JSON of the `IndexEntry` for its index, if it has one. A segment with many files then has no `checksums`.
    """

    id: str
    rows: int
    size: int
    files: int
    listing: str
    checksums: str = ""
    revision: str = ""
    home: str = ""
    index: str = ""

    def path_in(self, name: str) -> str:
        """The folder of this segment of the DataFrame `name`, relative to the context's folder."""
        return layout.object_path(self.home or name, self.id)

    @property
    def key(self) -> str:
        """Identifies the files that a reader of this segment needs. A folder's plain ID stands for all of its files."""
        return f"{self.id}#{self.revision}" if self.revision else self.id

    @property
    def entries(self) -> tuple[FileEntry, ...]:
        """The segment's files. Empty if only its index lists them, or if release 0.3.0 wrote the segment or its record."""
        lines = (line.split(" ", 2) for line in self.checksums.splitlines())
        return tuple(FileEntry(name, int(size), sha256) for sha256, size, name in lines)


def checksums_of(files: Iterable[FileEntry]) -> str:
    """One line, `<sha256> <size> <name>`, for each file that Spark reads and that has a checksum."""
    read = (entry for entry in files if entry.sha256 and not entry.name.startswith("_"))
    return "".join(f"{entry.sha256} {entry.size} {entry.name}\n" for entry in read)


@dataclass(frozen=True, slots=True)
class StreamBatch:
    """A batch of a streaming query. `location` identifies where its offsets are stored. Spark assigns `query_id` and `number`.

    `position` names the state of the source after the batch, if the source keeps it in `streams/positions.py`.
    """

    location: str
    query_id: str
    number: int
    position: str = field(default="", compare=False)


@dataclass(frozen=True, slots=True)
class Retention:
    """A row expires once the time in its `column` is more than `seconds` in the past."""

    column: str
    seconds: float


@dataclass(frozen=True, slots=True)
class Position:
    """The first `rows` rows of a lineage (see `NamedObject`). `rows` is None for a version that is not stored in segments."""

    lineage: str
    rows: int | None = None


@dataclass(frozen=True, slots=True)
class Definition:
    """The query from which a materialized view or a streaming table gets its rows, and the session settings for that query.

    `details` is JSON whose meaning depends on `kind`; see `view_details.py`. `positions` has, for each named DataFrame that a
    view reads, the rows that the view reflects.
    """

    kind: str
    query: str
    settings: Mapping[str, str] = field(default_factory=dict, hash=False)
    details: Mapping[str, Any] = field(default_factory=dict, hash=False)
    positions: Mapping[str, Position] = field(default_factory=dict, hash=False)


@dataclass(frozen=True, slots=True)
class RowNumbers:
    """How streams count the rows of a table (`row_numbers.py`). `generation` grows whenever all rows are replaced.

    The other fields apply only to `lineage`: from `first` on, row n of `sequence` is at the position n - `removed`.
    """

    generation: int = 0
    sequence: str = ""
    lineage: str = ""
    first: int = 0
    removed: int = 0


@dataclass(frozen=True, slots=True)
class TableDetails:
    """What SQL has stated about a table. Outside the schema `default`, the table's object is named `SCHEMA.TABLE`.

    `description` is JSON with the comment, properties and statistics (`TableDescription.java`). `created_by` is a job's ID.
    `former_columns` maps earlier column names, in lower case, to the current ones, or to None for a dropped column.
    `transactions` has the last `txnVersion` of each `txnAppId`, in the order of their writes.
    """

    schema: str
    description: str
    created_by: str = ""
    former_columns: Mapping[str, str | None] = field(default_factory=dict, hash=False)
    numbers: RowNumbers = RowNumbers()
    transactions: tuple[tuple[str, int], ...] = ()


@dataclass(frozen=True, slots=True)
class NamedObject:
    """One version of a named object.

    `path` is relative to the context's folder. `inline` is a pickled value of at most INLINE_LIMIT bytes. `schema` is Spark's
    JSON schema, and `size` is the data size in bytes. `origin` is the driver's description of how to rebuild the object. `used`
    counts accesses on a logarithmic scale (0: never, n: at least 2 ** (n - 1) times).

    After an append, a DataFrame has `segments` (in row order) instead of `path`, `files` and `index`, which is as in
    `DataSegment`. `ancestors` lists recent earlier versions whose rows are a prefix of this version's rows. `batches` holds the
    last stored batch of each streaming query.

    Versions that differ only by appends and compaction share a lineage, which is named after the first of them. That first
    version usually has an empty `lineage`; use `lineage_id`. A lineage can branch, as after a failed commit or a rollback, but
    has not done so from the version `linear_since` to this one.
    """

    name: str
    kind: Kind
    version: str
    strategy: str
    durability: str
    storage_level: str = ""
    schema: str | None = None
    path: str | None = None
    inline: bytes | None = None
    files: tuple[FileEntry, ...] = ()
    rows: int | None = None
    size: int = 0
    origin: str | None = None
    used: int = 0
    segments: tuple[DataSegment, ...] = ()
    ancestors: tuple[str, ...] = ()
    batches: tuple[StreamBatch, ...] = ()
    retention: Retention | None = None
    lineage: str = ""
    definition: Definition | None = None
    table: TableDetails | None = None
    linear_since: str = ""
    index: str = ""

    @property
    def is_table(self) -> bool:
        """Whether SQL has created the DataFrame or moved it to a schema. Others have details only after ALTER TABLE."""
        return self.table is not None and (bool(self.table.created_by) or self.table.schema != "default")

    @property
    def lineage_id(self) -> str:
        return self.lineage or self.version

    @property
    def paths(self) -> tuple[str, ...]:
        """The folders with this version's data, relative to the context's folder."""
        if self.path is not None:
            return (self.path,)
        return tuple(segment.path_in(self.name) for segment in self.segments)

    def __post_init__(self) -> None:
        try:
            self.name.encode()
        except UnicodeEncodeError as error:
            # Reject lone surrogates, because JSON could join two of them into one character and so change the name.
            raise ValueError(f"{self.name!r} is not valid Unicode") from error
        if self.inline is not None and len(self.inline) > INLINE_LIMIT:
            raise ValueError(
                f"{self.name!r} has {len(self.inline)} bytes inline; at most {INLINE_LIMIT} are allowed"
            )


class StoredLine(Protocol):
    """A line that is in a metadata file. `size` is in bytes, and `is_derived` means that its record has a definition."""

    @property
    def size(self) -> int: ...

    @property
    def is_derived(self) -> bool: ...

    @property
    def is_loaded(self) -> bool: ...

    def read(self) -> bytes:
        """Raises Damaged or StoreUnavailable."""


class TableFile(Protocol):
    """The part of a large record that is in metadata files (`metadata/large_records.py`). Methods may read them."""

    @property
    def name(self) -> str: ...

    @property
    def files(self) -> Sequence[str]:
        """The names of all its files."""

    def segments_by_file(self) -> Mapping[str, tuple[DataSegment, ...]]: ...

    def completed(self, rest: NamedObject) -> NamedObject:
        """The whole record, given what its line has."""


OpenTableFile = Callable[[str], TableFile]


class Entry:
    """One version of an object in `Records`. Its JSON line and its record are each derived from the other on first use.

    If the line is stored in a metadata file or names one, that use may raise Damaged or StoreUnavailable. Thread-safe: two
    threads that derive the same value get equal results.
    """

    __slots__ = ("_line", "_parts", "_record", "name", "open_file")

    def __init__(
        self,
        name: str,
        line: bytes | StoredLine | None,
        record: NamedObject | None = None,
        open_file: OpenTableFile | None = None,
    ) -> None:
        self.name, self._line, self._record, self.open_file = name, line, record, open_file
        self._parts: tuple[NamedObject, TableFile | None] | None = None if record is None else (record, None)

    @classmethod
    def of_parts(
        cls, record: NamedObject, rest: NamedObject, file: TableFile, open_file: OpenTableFile
    ) -> Entry:
        """The entry of a record that consists of `file` and `rest`."""
        made = cls(record.name, line_of(rest, file.name), record, open_file)
        made._parts = rest, file
        return made

    @property
    def line(self) -> bytes:
        if not isinstance(line := self._line, bytes):
            self._line = line = line_of(self.record) if line is None else line.read()
        return line

    @property
    def parts(self) -> tuple[NamedObject, TableFile | None]:
        """What the line has of the record, and the table file with the rest, if any. Raises Damaged for a malformed line."""
        if self._parts is None:
            self._parts = _parsed(self.name, self.line, self.open_file)
        return self._parts

    @property
    def record(self) -> NamedObject:
        if self._record is None:
            rest, file = self.parts
            self._record = rest if file is None else file.completed(rest)
        return self._record

    @property
    def size(self) -> int:
        """The length of the line. Reads no file."""
        line = self._line
        return len(self.line) if line is None or isinstance(line, bytes) else line.size

    @property
    def is_derived(self) -> bool:
        """Whether the record has a definition. Reads no file, and parses nothing."""
        if (line := self._line) is None:
            return self.record.definition is not None
        return line.startswith(_DERIVED) if isinstance(line, bytes) else line.is_derived

    @property
    def is_loaded(self) -> bool:
        """Whether `record` needs to read no file."""
        line = self._line
        has_line = line is None or isinstance(line, bytes) or line.is_loaded
        return self._record is not None or (has_line and _TABLE_FILE not in self.line)


class Records(Mapping[str, NamedObject]):
    """An immutable mapping of a context's named objects, by name. Thread-safe.

    Each object is read and parsed on first access, which raises the errors of `Entry`. The names need no file.
    """

    __slots__ = ("_entries", "_make", "_some")

    def __init__(
        self, lines: Mapping[str, bytes] = {}, parsed: Mapping[str, NamedObject] | None = None
    ) -> None:
        """`lines` maps each name to its verified line of JSON (see `line_of`). `parsed` holds any objects already parsed."""
        known = parsed or {}
        self._entries: Mapping[str, Entry] | None = {
            name: Entry(name, line, known.get(name)) for name, line in lines.items()
        }
        self._make: Callable[[], Records] | None = None
        self._some = bool(lines)

    @classmethod
    def of_entries(cls, entries: Mapping[str, Entry]) -> Records:
        """Wraps a mapping that is no longer modified."""
        made = cls()
        made._entries, made._some = entries, bool(entries)
        return made

    @classmethod
    def later(cls, make: Callable[[], Records], *, some: bool) -> Records:
        """Creates a lazy mapping that calls `make` on first access. Pass `some=True` if it is known to be nonempty."""
        made = cls()
        made._entries, made._make, made._some = None, make, some
        return made

    @classmethod
    def of(cls, objects: Mapping[str, NamedObject]) -> Records:
        """Converts a mapping of objects to `Records`. An existing `Records` is returned unchanged."""
        if isinstance(objects, Records):
            return objects
        return cls.of_entries({name: Entry(name, None, item) for name, item in objects.items()})

    @property
    def entries(self) -> Mapping[str, Entry]:
        """If the mapping is lazy, loading it may raise Damaged."""
        # Read `_make` before `_entries`, because another thread may set `_entries` and clear `_make` between the two reads.
        make = self._make
        entries = self._entries
        if entries is None:
            assert make is not None
            self._entries = entries = make().entries
            self._make = None
        return entries

    @property
    def lines(self) -> Mapping[str, bytes]:
        """Maps each object's name to its JSON line. Reads all of them."""
        return {name: entry.line for name, entry in self.entries.items()}

    def changed(self, put: Iterable[NamedObject], removed: Iterable[str] = ()) -> Records:
        """Returns an updated copy: first adds or replaces the objects in `put`, then deletes the objects named in `removed`."""
        return self.merged(Records.of({item.name: item for item in put}), removed)

    def merged(self, newer: Records, removed: Iterable[str] = ()) -> Records:
        """Returns a merged copy: first adds or replaces the objects in `newer`, then deletes the objects named in `removed`."""
        gone = tuple(removed)
        if not gone and self._is_empty():
            return newer
        if not gone and newer._is_empty():
            return self
        if self._entries is None or newer._entries is None:
            some = not gone and (self._some or newer._some)
            return Records.later(lambda: self._joined(newer, gone), some=some)
        return self._joined(newer, gone)

    def _joined(self, newer: Records, removed: tuple[str, ...]) -> Records:
        # Copy whole dictionaries instead of looping in Python, because a context may have ten thousand objects.
        entries = {**self.entries, **newer.entries}
        for name in removed:
            entries.pop(name, None)
        return Records.of_entries(entries)

    def since(self, before: Records, names: Iterable[str] | None = None) -> tuple[Records, tuple[str, ...]]:
        """Returns the objects added or changed since the mapping `before`, and the names of deleted ones.

        Compares only the lines of `names`. Without that argument, it reads no line, and any other `Entry` counts as a change.
        """
        older, newer = before.entries, self.entries
        if names is None:
            names, changed = older, {name: one for name, one in newer.items() if older.get(name) is not one}
        else:
            put = (newer[name] for name in names if name in newer)
            changed = {
                one.name: one for one in put if one.name not in older or older[one.name].line != one.line
            }
        gone = tuple(sorted(name for name in names if name in older and name not in newer))
        return Records.of_entries(changed), gone

    def live_names(self) -> list[str]:
        """The names of the `readable` objects that have segments, stream batches or a retention period."""
        return [name for name, record in readable(self).items() if _is_live(record)]

    def table_names(self) -> list[str]:
        """The names of the `readable` objects that have table details."""
        return [name for name, record in readable(self).items() if record.table]

    def derived_names(self) -> list[str]:
        """The names of the objects that have a definition. Reads and parses no object."""
        return [name for name, entry in self.entries.items() if entry.is_derived]

    def is_loaded(self, name: str) -> bool:
        """Whether `get(name)` needs to read no file."""
        return name not in self.entries or self.entries[name].is_loaded

    def _is_empty(self) -> bool:
        """Whether the mapping is known to be empty. A lazy mapping that has not been loaded yet counts as not empty."""
        return self._entries is not None and not self._entries

    def __getitem__(self, name: str) -> NamedObject:
        return self.entries[name].record

    def __contains__(self, name: object) -> bool:
        return name in self.entries

    def __iter__(self) -> Iterator[str]:
        return iter(self.entries)

    def __len__(self) -> int:
        return len(self.entries)

    def __bool__(self) -> bool:
        return self._some or bool(self.entries)

    def __eq__(self, other: object) -> bool:
        if isinstance(other, Records):
            return self.lines == other.lines
        return super().__eq__(other)

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"Records({sorted(self)})"


def readable(
    objects: Mapping[str, NamedObject], names: Iterable[str] | None = None
) -> dict[str, NamedObject]:
    """All objects, or `names`, without damaged records, which only their own users need to notice. Raises StoreUnavailable."""
    found = {}
    for name in objects if names is None else names:
        with suppress(Damaged):
            found[name] = objects[name]
    return found


def loaded(objects: Mapping[str, NamedObject]) -> Iterator[NamedObject]:
    """Yields the objects whose records need no file to be read."""
    return (entry.record for entry in Records.of(objects).entries.values() if entry.is_loaded)


def line_of(item: NamedObject, table_file: str = "") -> bytes:
    """The object as one line of JSON, without a newline. Equal objects produce equal bytes."""
    more = {"live": _plain_live(item), "with_file": table_file} if table_file else {}
    return _encode(_plain(item) | more).encode("ascii")


def has_live_data(lines: bytes) -> bool:
    """Whether any object in these lines needs manifest format 4: it has segments, stream batches or a retention period."""
    return _LIVE in lines


def has_definition(lines: bytes) -> bool:
    """Whether any object in these lines needs manifest format 5."""
    return _DERIVED in lines


def has_table_data(lines: bytes) -> bool:
    """Whether any object in these lines needs manifest format 6."""
    return any(mark in lines for mark in _TABLE)


def has_unlisted_files(lines: bytes) -> bool:
    """Whether any object in these lines needs manifest format 7: it has unlisted files, a table file or write rules."""
    return any(mark in lines for mark in (_UNLISTED, _TABLE_FILE, *_WRITE_RULES, _TRANSACTIONS))


def text_of(data: bytes | None) -> str | None:
    """Encodes bytes as Base64, for use in JSON."""
    return None if data is None else base64.b64encode(data).decode("ascii")


def bytes_of(text: str | None) -> bytes | None:
    """The inverse of `text_of`. Raises ValueError."""
    return None if text is None else base64.b64decode(text, validate=True)


def _parsed(name: str, line: bytes, open_file: OpenTableFile | None) -> tuple[NamedObject, TableFile | None]:
    try:
        plain = dict(json.loads(line.decode()))
        file = open_file(plain.pop("with_file")) if open_file and "with_file" in plain else None
        item = _object(plain)
        if item.name != name:
            raise ValueError(f"the entry belongs to {item.name!r}")
    except (KeyError, TypeError, ValueError) as error:
        raise Damaged(name, "unknown", f"its manifest entry is malformed ({error})") from error
    return item, file


def _object(plain: Mapping[str, Any]) -> NamedObject:
    kind, inline, files = Kind(plain["kind"]), bytes_of(plain["inline"]), plain["files"]
    fields = {**plain, "kind": kind, "inline": inline, "files": tuple(FileEntry(*entry) for entry in files)}
    if (live := fields.pop("live", None)) is not None:
        checksums, revised, indexes = (live.get(key, {}) for key in ("checksums", "revised", "indexes"))
        rows = (
            [*row, checksums.get(row[0], ""), *revised.get(row[0], ("", "")), indexes.get(row[0], "")]
            for row in live["segments"]
        )
        fields |= {
            "segments": tuple(DataSegment(*row) for row in rows),
            "index": live.get("index", ""),
            "ancestors": tuple(live["ancestors"]),
            "batches": tuple(StreamBatch(*batch[:3], **dict(*batch[3:])) for batch in live["batches"]),
            "retention": None if live["retention"] is None else Retention(*live["retention"]),
            "lineage": live.get("lineage", ""),
            "linear_since": live.get("linear_since", ""),
        }
    if (definition := fields.get("definition")) is not None:
        positions = {name: Position(*each) for name, each in definition["positions"].items()}
        fields["definition"] = Definition(**{**definition, "positions": positions})
    if (table := fields.get("table")) is not None:
        numbers, transactions = RowNumbers(**table.get("numbers", {})), table.get("transactions", ())
        fields["table"] = TableDetails(
            **{**table, "numbers": numbers, "transactions": tuple(map(tuple, transactions))}
        )
    return NamedObject(**fields)


def _is_live(item: NamedObject) -> bool:
    return bool(item.segments or item.batches or item.retention or item.lineage or item.index)


def _plain(item: NamedObject) -> dict[str, Any]:
    return {
        "name": item.name,
        "kind": item.kind.value,
        "version": item.version,
        "strategy": item.strategy,
        "durability": item.durability,
        "storage_level": item.storage_level,
        "schema": item.schema,
        "path": item.path,
        "inline": text_of(item.inline),
        "files": [[entry.name, entry.size, entry.sha256] for entry in item.files],
        "rows": item.rows,
        "size": item.size,
        **({} if item.origin is None else {"origin": item.origin}),
        **({"used": item.used} if item.used else {}),
        **({"live": _plain_live(item)} if _is_live(item) else {}),
        **({"definition": _plain_definition(item.definition)} if item.definition else {}),
        **({"table": _plain_table(item.table)} if item.table else {}),
    }


def _plain_table(table: TableDetails) -> dict[str, Any]:
    # Release 0.5.0 rejects unknown keys here.
    return {key: value for key, value in asdict(table).items() if key != "transactions" or value}


def _plain_definition(definition: Definition) -> dict[str, Any]:
    return {
        "kind": definition.kind,
        "query": definition.query,
        "settings": dict(definition.settings),
        "details": dict(definition.details),
        "positions": {name: (each.lineage, each.rows) for name, each in definition.positions.items()},
    }


def _plain_live(item: NamedObject) -> dict[str, Any]:
    # Release 0.3.0 ignores unknown keys here, but rejects a segment with more than five values.
    checksums = {each.id: each.checksums for each in item.segments if each.checksums}
    revised = {each.id: (each.revision, each.home) for each in item.segments if each.revision or each.home}
    indexes = {each.id: each.index for each in item.segments if each.index}
    return {
        **({"index": item.index} if item.index else {}),
        **({"indexes": indexes} if indexes else {}),
        **({"unlisted": True} if indexes.keys() - checksums.keys() else {}),
        "segments": [(each.id, each.rows, each.size, each.files, each.listing) for each in item.segments],
        **({"checksums": checksums} if checksums else {}),
        **({"revised": revised} if revised else {}),
        **({"lineage": item.lineage} if item.lineage else {}),
        **({"linear_since": item.linear_since} if item.linear_since else {}),
        "ancestors": item.ancestors,
        "batches": [
            [*astuple(one)[:3], *([{"position": one.position}] if one.position else [])]
            for one in item.batches
        ],
        "retention": None if item.retention is None else astuple(item.retention),
    }
