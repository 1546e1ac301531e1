"""The manifest format. A manifest records a context's named objects and job progress in one file. No I/O.

A manifest is either full, or a delta that references its predecessor by name and digest. The file is JSON:

    {"format":3,"hmac":"<hex>","sha256":"<hex>","manifest":{…,"names":[…],"objects":[
    {…},
    {…}
    ]}}

The file ends with a newline. The keys of "manifest" are:

    context_id, epoch, seq    as in the file's path
    base                      name and digest of the preceding manifest
    full                      true for a complete listing (one in 16), false for a delta with `removed` and `forgotten`
    objects                   one line per object: kind, version, strategy, schema, and either files with their sizes and
                              digests or an inline value of up to 64 KiB. Format 4 adds the key "live", with an
                              object's segments, stream batches and retention period. Format 5 adds "definition", and
                              format 6 adds "table", and "revised" inside "live". That key can also hold the roots of indexes
                              (`index.py`), which release 0.5.0 ignores. Format 7 omits the files that an index lists, and
                              can leave most of a large record to the file in "with_file" (`metadata/large_records.py`)
    progress                  each job's saved progress, with its attempt
    appended                  the rows that each unfinished job has appended. Omitted if empty, and ignored by release 0.2.0
    created                   the tables that each unfinished job has created. Omitted if empty
    history, discarded        the entries of `history.py`, and the versions whose entries a delta removes. Omitted if empty
    receipts                  the entries of `receipts.py`, oldest first. Omitted if empty, and ignored by release 0.4.0
    snapshot                  in a full manifest of format 7, the root of a snapshot (`metadata/snapshots.py`). `objects`,
                              `removed`, `history` and `discarded` then have only the differences from it. Omitted if none

`names` lists the object names in line order, so a reader can parse only the lines that it needs. The text is split into lines
only when an object is first accessed, so a takeover verifies the file without parsing any object.

The SHA-256 covers the bytes of the "manifest" value, and the HMAC covers the format number and those bytes. No content is parsed
or unpickled until both match. An HMAC of only the digest would be cheaper, but older releases would reject such a manifest as
foreign.

The envelope (the JSON around the "manifest" value) must match byte for byte, so a change to any byte of the file is detected. The
envelope is the same in every format, so that a newer release's manifest can be distinguished from a damaged one.
"""

from __future__ import annotations

import hashlib
import hmac
import json
import re
from collections.abc import Mapping, Sequence
from dataclasses import astuple, dataclass, field, replace
from functools import partial
from typing import Any

from checkpoint import layout
from checkpoint.errors import Damaged, UnknownFormat, UnknownSecret
from checkpoint.history import History, PastVersion, extended, since, without
from checkpoint.keys import Secret, keyring
from checkpoint.metadata.files import MetadataFiles
from checkpoint.metadata.large_records import open_table_file
from checkpoint.metadata.snapshots import Snapshot, open_snapshot
from checkpoint.receipts import Receipt, Receipts
from checkpoint.records import (
    INLINE_LIMIT,
    Entry,
    FileEntry,
    Kind,
    NamedObject,
    OpenTableFile,
    Records,
    bytes_of,
    has_definition,
    has_live_data,
    has_table_data,
    has_unlisted_files,
    text_of,
)

__all__ = [
    "FORMAT",
    "INLINE_LIMIT",
    "LIVE_FORMAT",
    "Appended",
    "BaseRef",
    "Created",
    "FileEntry",
    "Kind",
    "Manifest",
    "NamedObject",
    "Progress",
    "decode",
    "digest_of",
    "encode",
    "format_of",
    "resigned_manifest",
]

FORMAT = 3
"""The manifest format that all releases can read. It is used unless the manifest needs `LIVE_FORMAT`."""
LIVE_FORMAT = 4
"""The format of a manifest in which an object has segments, stream batches or a retention period. Release 0.2.0 refuses it."""
DERIVED_FORMAT = 5
"""The format of a manifest with a materialized view or a streaming table. Release 0.3.0 refuses it."""

TABLE_FORMAT = 6
"""The format of a manifest with table details or revised segments. Release 0.4.0 refuses it."""
INDEX_FORMAT = 7
"""The format of a manifest with unlisted files (`index.py`), metadata files, partitions or checks. Release 0.5.0 refuses it."""

LATER_FORMATS = {
    INDEX_FORMAT: has_unlisted_files,
    TABLE_FORMAT: has_table_data,
    DERIVED_FORMAT: has_definition,
    LIVE_FORMAT: has_live_data,
}
"""For each format after `FORMAT`, newest first, whether the lines of some objects need it."""

_HEAD = re.compile(
    rb'\{"format":([1-9][0-9]{0,8}),"hmac":"([0-9a-f]{64})","sha256":"([0-9a-f]{64})","manifest":'
)
_text_of = json.JSONEncoder(separators=(",", ":")).encode
"""A shared encoder. With non-default separators, `json.dumps` would create a new one for every call."""
_DAMAGED_DIGITS = 8
"""A signature with at most this many wrong digits is damaged. With another key, about 60 of the 64 digits would differ."""
_END = b"}\n"
_NAMES = b',"names":['
_LINES_BEGIN = b',"objects":[\n'
_LINES_END = b"\n]}"


@dataclass(frozen=True, slots=True)
class Appended:
    """The total number of rows that one attempt of a job has appended to the named DataFrame `name`."""

    name: str
    attempt: int
    rows: int


@dataclass(frozen=True, slots=True)
class Created:
    """A table that one attempt of a job has created with `rows` rows, after the job last saved its progress.

    `mode` is Spark's save mode. While it is `replaceable`, a retry loses nothing by creating the table again.
    """

    name: str
    attempt: int
    mode: str
    rows: int = 0
    replaceable: bool = True


@dataclass(frozen=True, slots=True)
class Progress:
    """A job's saved progress: `inline` bytes, a `path` relative to the context's folder, or neither if nothing was saved.

    When a job attempt starts, it saves the previous attempt's progress again under its own `attempt` number. From then on, saves
    by older attempts are rejected. `appended` is committed with the job's appends, so that a retry does not repeat them.
    """

    attempt: int
    inline: bytes | None = None
    path: str | None = None
    size: int = 0
    sha256: str | None = None
    appended: tuple[Appended, ...] = ()
    created: tuple[Created, ...] = ()


@dataclass(frozen=True, slots=True)
class BaseRef:
    """A reference to another manifest, by its name and by the SHA-256 in its file's header."""

    name: str
    digest: str


@dataclass(frozen=True, slots=True)
class Manifest:
    """Either the complete contents (`full`), or the changes since `base`.

    Only deltas have `removed` (names of deleted objects) and `forgotten` (ids of jobs whose progress was discarded). Only a full
    manifest has a `snapshot`. Its `objects` and `history` include those of the snapshot, although its file does not.
    """

    context_id: str
    epoch: int
    seq: int
    base: BaseRef | None
    full: bool
    objects: Mapping[str, NamedObject] = field(default_factory=dict)
    removed: tuple[str, ...] = ()
    progress: Mapping[str, Progress] = field(default_factory=dict)
    forgotten: tuple[str, ...] = ()
    history: History = ()
    discarded: tuple[str, ...] = ()
    receipts: Receipts = field(default_factory=dict)
    snapshot: Snapshot | None = field(default=None, compare=False)

    @property
    def name(self) -> str:
        return layout.manifest_name(self.epoch, self.seq)


def format_of(lines: bytes) -> int:
    """The oldest manifest format that can hold the objects with these JSON lines."""
    return next((number for number, needs in LATER_FORMATS.items() if needs(lines)), FORMAT)


def encode(manifest: Manifest, secret: Secret) -> bytes:
    """Serializes and signs a manifest. Equal manifests produce equal bytes."""
    manifest = _without_snapshot(manifest)
    lines = Records.of(manifest.objects).lines
    names = sorted(lines)
    head = _text_of({**_plain(manifest), "names": names})[:-1] + ',"objects":[\n'
    objects = b",\n".join([lines[name] for name in names])
    body = head.encode("ascii") + objects + _LINES_END
    needs_7 = manifest.snapshot or any(each.prevents_rollback for each in manifest.history)
    number = INDEX_FORMAT if needs_7 else format_of(objects)
    return _envelope(
        number, _proof(number, body, keyring(secret).signing), hashlib.sha256(body).hexdigest(), body
    )


def decode(data: bytes, secret: Secret, name: str, metadata: MetadataFiles | None = None) -> Manifest:
    """Verifies and parses the manifest that is stored under `name`. Raises Damaged, Foreign or UnknownFormat.

    `metadata` reads the files that the manifest refers to. The root of a snapshot is read at once,
    which may raise StoreUnavailable.
    """
    head, _ = _verified(data, secret, name)
    number = int(head[1])
    if number not in (FORMAT, *LATER_FORMATS):
        raise UnknownFormat(
            f"manifest {name} has format {number}, but this version supports only formats {FORMAT} to {max(LATER_FORMATS)}"
        )
    manifest = _parsed(data, head.end(), name, metadata)
    if manifest.name != name:
        raise Damaged("manifest", name, f"its content belongs to manifest {manifest.name}")
    return manifest


def resigned_manifest(data: bytes, secret: Secret, name: str) -> bytes:
    """Verifies a manifest of any format, and returns it signed with the signing key. Its digest stays. Raises Damaged."""
    head, body = _verified(data, secret, name)
    number = int(head[1])
    return _envelope(number, _proof(number, body, keyring(secret).signing), head[3].decode(), bytes(body))


def _verified(data: bytes, secret: Secret, name: str) -> tuple[re.Match[bytes], memoryview]:
    """Checks a file's digest and signature, and returns its header and body. Raises Damaged or UnknownSecret."""
    head = _HEAD.match(data)
    if not head or not data.endswith(_END):
        raise Damaged("manifest", name, f"the file is truncated or is not a manifest ({len(data)} bytes)")
    number, proof, digest = int(head[1]), head[2].decode(), head[3].decode()
    body = memoryview(data)[head.end() : -len(_END)]  # avoids copying what may be megabytes
    if hashlib.sha256(body).hexdigest() != digest:
        raise Damaged("manifest", name, "its content does not match its digest")
    for key in keyring(secret).accepted:
        expected = _proof(number, body, key)
        if hmac.compare_digest(proof, expected):
            return head, body
        if sum(ours != theirs for ours, theirs in zip(expected, proof, strict=True)) <= _DAMAGED_DIGITS:
            raise Damaged("manifest", name, "its signature is corrupt")
    raise UnknownSecret(name)


def digest_of(data: bytes) -> str:
    """The SHA-256 in a manifest file's header, by which the next manifest refers to it. Raises ValueError for other data."""
    head = _HEAD.match(data)
    if not head or not data.endswith(_END):
        raise ValueError("the data is not a manifest")
    return head[3].decode()


def _envelope(number: int, proof: str, digest: str, body: bytes) -> bytes:
    head = f'{{"format":{number},"hmac":"{proof}","sha256":"{digest}","manifest":'
    return head.encode("ascii") + body + _END


def _proof(number: int, body: bytes | memoryview, secret: bytes) -> str:
    proof = hmac.new(secret, f"manifest {number}\n".encode(), hashlib.sha256)
    proof.update(body)
    return proof.hexdigest()


def _plain(manifest: Manifest) -> dict[str, Any]:
    jobs = sorted(job for job, saved in manifest.progress.items() if saved.appended)
    appended = {job: [astuple(each) for each in manifest.progress[job].appended] for job in jobs}
    created = {
        job: list(map(astuple, saved.created))
        for job, saved in sorted(manifest.progress.items())
        if saved.created
    }
    history = [
        (
            one.name,
            one.version,
            one.operation,
            one.at,
            one.stored_name,
            one.line,
            *[True] * one.has_table_file,
        )
        for one in manifest.history
    ]
    return {
        "context_id": manifest.context_id,
        "epoch": manifest.epoch,
        "seq": manifest.seq,
        "base": None if manifest.base is None else [manifest.base.name, manifest.base.digest],
        "full": manifest.full,
        "removed": list(manifest.removed),
        "progress": {job: _plain_progress(manifest.progress[job]) for job in sorted(manifest.progress)},
        "forgotten": list(manifest.forgotten),
        **({"appended": appended} if appended else {}),
        **({"history": history} if history else {}),
        **({"discarded": manifest.discarded} if manifest.discarded else {}),
        **({"created": created} if created else {}),
        **({"receipts": manifest.receipts} if manifest.receipts else {}),
        **({"snapshot": manifest.snapshot.name} if manifest.snapshot else {}),
    }


def _plain_progress(saved: Progress) -> dict[str, Any]:
    return {
        "attempt": saved.attempt,
        "inline": text_of(saved.inline),
        "path": saved.path,
        "size": saved.size,
        "sha256": saved.sha256,
    }


def _parsed(data: bytes, first: int, name: str, metadata: MetadataFiles | None) -> Manifest:
    """Parses the verified manifest body that starts at offset `first`. Raises Damaged."""
    try:
        # Searching for the delimiters is safe, because they contain unescaped quotes and so cannot occur inside a JSON string.
        names = data.index(_NAMES, first)
        lines = data.index(_LINES_BEGIN, names)
        listed = data[names + len(_NAMES) - 1 : lines]
        open_file = partial(open_table_file, metadata) if metadata else None
        objects = _records(data, lines + len(_LINES_BEGIN), listed, name, open_file)
        plain = json.loads(data[first:names].decode() + "}")
        manifest = _manifest(plain, objects, open_file)
        return _with_snapshot(manifest, plain["snapshot"], metadata) if "snapshot" in plain else manifest
    except (KeyError, TypeError, ValueError) as error:
        raise _wrong(name, error) from error


def _without_snapshot(manifest: Manifest) -> Manifest:
    """Leaves out what the manifest's snapshot has."""
    if (snapshot := manifest.snapshot) is None:
        return manifest
    objects, removed = Records.of(manifest.objects).since(snapshot.objects)
    history, discarded = since(snapshot.history, manifest.history)
    return replace(manifest, objects=objects, removed=removed, history=history, discarded=discarded)


def _with_snapshot(manifest: Manifest, root: str, metadata: MetadataFiles | None) -> Manifest:
    """The inverse of `_without_snapshot`."""
    if metadata is None:
        raise ValueError("its snapshot is not available")
    try:
        snapshot = open_snapshot(root, metadata)
    except Damaged as damage:
        raise Damaged("manifest", manifest.name, damage.why) from damage
    objects = snapshot.objects.merged(Records.of(manifest.objects), manifest.removed)
    history = extended(without(snapshot.history, manifest.discarded), manifest.history)
    return replace(manifest, objects=objects, removed=(), history=history, discarded=(), snapshot=snapshot)


def _wrong(name: str, error: Exception) -> Damaged:
    """The error for a correctly signed but malformed manifest. This indicates a driver bug, so the data cannot be trusted."""
    return Damaged("manifest", name, f"its content is malformed ({error})")


def _records(
    data: bytes, first: int, names: bytes, manifest: str, open_file: OpenTableFile | None
) -> Records:
    """Returns the named objects in `data`, one per line, starting at offset `first`. `names` is a JSON list of their names.

    Malformed lines raise Damaged only when an object is accessed.
    """

    def split() -> Records:
        try:
            if not data.endswith(_LINES_END + _END):
                raise ValueError("the object list is not terminated")
            text = data[first : -len(_LINES_END + _END)]
            lines = zip(json.loads(names.decode()), text.split(b",\n") if text else [], strict=True)
            return Records.of_entries({name: Entry(name, line, None, open_file) for name, line in lines})
        except (TypeError, ValueError) as error:
            raise _wrong(manifest, error) from error

    return Records.later(split, some=True) if names != b"[]" else split()


def _manifest(plain: dict[str, Any], objects: Records, open_file: OpenTableFile | None) -> Manifest:
    appended, created = plain.get("appended", {}), plain.get("created", {})
    manifest = Manifest(
        context_id=plain["context_id"],
        epoch=plain["epoch"],
        seq=plain["seq"],
        base=None if plain["base"] is None else BaseRef(*plain["base"]),
        full=plain["full"],
        objects=objects,
        removed=tuple(plain["removed"]),
        progress={
            job: _progress(saved, appended.get(job, []), created.get(job, []))
            for job, saved in plain["progress"].items()
        },
        forgotten=tuple(plain["forgotten"]),
        history=tuple(_past_version(each, open_file) for each in plain.get("history", ())),
        discarded=tuple(plain.get("discarded", ())),
        receipts={job: Receipt(*each) for job, each in plain.get("receipts", {}).items()},
    )
    if not manifest.full and manifest.base is None:
        raise ValueError("a delta manifest has no predecessor")
    return manifest


def _past_version(row: Sequence[Any], open_file: OpenTableFile | None) -> PastVersion:
    """A seventh value, `true`, marks a record with a table file."""
    name, version, operation, at, stored_name, line, *has_table_file = row
    return PastVersion(name, version, operation, at, stored_name, line, open_file if has_table_file else None)


def _progress(plain: dict[str, Any], appended: list[list[Any]], created: list[list[Any]]) -> Progress:
    fields = {**plain, "inline": bytes_of(plain["inline"])}
    return Progress(
        **fields,
        appended=tuple(Appended(*each) for each in appended),
        created=tuple(Created(*each) for each in created),
    )
