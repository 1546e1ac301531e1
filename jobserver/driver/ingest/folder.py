"""The input files of a streaming table, on any file system of Hadoop (`InputListing.java`, `InputProbes.java`)."""

from __future__ import annotations

import fcntl
import json
import re
import signal
import sys
from base64 import b64decode, b64encode
from collections.abc import Collection, Mapping, Sequence
from functools import cached_property
from pathlib import Path
from posixpath import basename
from typing import Any

from py4j.protocol import Py4JJavaError
from pyspark.sql.types import StructType

from jobserver.driver.ingest import dialects, identity
from jobserver.driver.ingest.file_facts import (
    KEY_BYTES,
    SHORT_GAP,
    DamagedFile,
    Head,
    Scan,
    ScanRequest,
    Stat,
    Syntax,
    Track,
)
from jobserver.driver.ingest.source import Source
from jobserver.driver.jvm import java_classes
from jobserver.model.derived import StatementRefused
from jobserver.pyspark_compat import handles
from jobserver.tabular.errors import UnreadableFile

_ARCHIVE = re.compile(r"(?i)\.(zip|7z|rar|xz|lzma|lzo|tgz|tar(\.\w+)?)\Z")
_SIGNATURES = {
    ("gzip", ".gz"): re.compile(rb"\x1f\x8b\x08"),
    ("bzip2", ".bz2"): re.compile(rb"BZh[1-9]1AY&SY"),
    ("Zstandard", ".zst"): re.compile(rb"\x28\xb5\x2f\xfd"),
    ("LZ4", ".lz4"): re.compile(rb"\x04\x22\x4d\x18"),
}
_UNSUPPORTED = re.compile(rb"\xfd7zXZ\0|PK\x03\x04|\x89LZO\0|\x1f\x9d\x90|\xff\x06\0\0sNaPpY")
"""The signatures of xz, ZIP, lzop, compress and framed Snappy."""
_LOCAL_DISKS = ("ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "tmpfs", "overlay")
"""The file systems whose leases show every writer. Others may have writers on another machine."""
_PER_CALL = 250
"""Limits the JVM's memory for the heads of files."""


class Unlistable(Exception):
    """The folder is missing, or its file system has failed."""


class InputFolder:
    """Implements `file_facts.Folder`. Paths are qualified, but not percent-encoded. `schema` lacks the partition columns."""

    def __init__(self, session: Any, source: Source, schema: StructType, skipped: Collection[str]) -> None:
        self._session, self._source, self._schema = session, source, schema
        self._conf = handles.java_session(session).sessionState().newHadoopConf()
        self._path = handles.jvm(session).org.apache.hadoop.fs.Path
        self._skipped, root = set(map(self._qualified, skipped)), self._qualified(source.path)
        self.is_local, self.has_objects = root.startswith("file:"), root.startswith(("s3", "gs:"))
        self.is_divisible = source.format != "parquet" and not dialects.is_set(source, "wholeText")
        options = source.options
        if source.cleaning not in ("off", "delete", *(["archive"] if "sourceArchiveDir" in options else [])):
            raise StatementRefused(
                "The option cleanSource must be 'off', 'delete', or 'archive' with a sourceArchiveDir."
            )
        if not re.fullmatch(r"0*[1-9]\d*", options.get("maxFilesPerTrigger", "1")):
            raise StatementRefused("The option maxFilesPerTrigger must be a positive whole number.")
        if options.get("assumeComplete", "true").lower() not in ("true", "false"):
            raise StatementRefused("The option assumeComplete must be true or false.")
        self._archive = self._qualified(options["sourceArchiveDir"]) if source.cleaning == "archive" else None
        if self._archive and (root.startswith(self._archive + "/") or root == self._archive):
            raise StatementRefused("The option sourceArchiveDir must not contain the source's folder.")
        only, is_recursive = (
            options.get("pathGlobFilter"),
            options.get("recursiveFileLookup", "").lower() != "false",
        )
        self._temporary = tuple(one for one in identity.TEMPORARY if not (only or root).lower().endswith(one))
        self._listing = java_classes.new(
            session, "InputListing", self._conf, root, only, is_recursive, self._archive
        )
        self._probes = java_classes.new(session, "InputProbes", self._conf, source.format == "parquet")
        self._hidden: dict[str, Stat] = {}
        self._boundaries: dict[str, Sequence[int]] = {}

    def changes(self, paths: Collection[str] | None) -> dict[str, Stat | None]:
        """Raises Unlistable."""
        try:
            text = self._listing.changes() if paths is None else self._listing.changesOf(json.dumps([*paths]))
        except Py4JJavaError as error:
            cause = error.java_exception.toString().removeprefix("java.io.FileNotFoundException: ")
            raise Unlistable(f"The folder {self._source.path} cannot be listed: {cause}") from error
        changes = {}
        for path, found in json.loads(text).items():
            stat = found and Stat(*found)
            if stat is None:
                self._hidden.pop(path, None)
                self._boundaries.pop(path, None)
            if path.lower().endswith(self._temporary) or identity.is_download(path):
                self._hidden |= {path: stat} if stat else {}
            elif path not in self._skipped:
                changes[path] = stat
        return changes

    def is_hidden(self, stat: Stat) -> bool:
        """A deleted file's inode can be reused at once, which only prolongs the search for it."""
        return any(one.tag == stat.tag and (one.tag or one == stat) for one in self._hidden.values())

    def may_have_new_names(self) -> bool:
        """Whether a file may have been added, renamed or removed since the last listing. Only a hint, and cheap."""
        return not self.is_local or bool(self._listing.haveFoldersChanged())

    def read_by_spark(self, log_url: str, last: int, listed: Mapping[str, Stat]) -> dict[str, int]:
        """The files in the log of Spark's file source that may be among the listed ones, with their times in milliseconds."""
        hints = {name for path in listed for name in (basename(path), *identity.former_names(path))}
        hints |= {str(stat.modified // 10**6) for stat in listed.values()}
        return dict(json.loads(self._listing.readBySpark(log_url, last, json.dumps([*hints]))))

    def heads(self, paths: Collection[str], size: int = dialects.HEAD_BYTES) -> dict[str, Head | str]:
        return {
            path: one if isinstance(one, str) else self._head(*one)
            for path, one in self._run("head", [(path, size) for path in paths]).items()
        }

    def scans(self, requests: Mapping[str, ScanRequest]) -> dict[str, Scan | str]:
        plain = [
            (path, key, b64encode(end).decode(), [*offsets], leniency, self._boundaries.get(path))
            for path, (key, end, offsets, leniency) in requests.items()
        ]
        return {
            path: one if isinstance(one, str) else self._scan(path, one)
            for path, one in self._run("scan", plain).items()
        }

    def syntax(self, path: str, head: Head, is_complete: bool) -> Syntax | None:
        if self._source.format == "parquet":  # a parallel download can write the footer before other parts
            return Syntax("", b"") if is_complete or not self.has_writer(path) else None
        if _ARCHIVE.search(path) or _UNSUPPORTED.match(head.data):
            raise DamagedFile(
                path, "Archives and this compression format are not supported; use gzip, bzip2 or Zstandard"
            )
        try:
            found = dialects.detect(head.text, is_complete, self._source, self._schema)
        except UnreadableFile as error:
            if is_complete:
                raise DamagedFile(path, str(error)) from error
            return None
        return Syntax(found.text, found.terminator or b"") if found else None

    def remove(self, tracks: Collection[Track]) -> dict[str, str]:
        """Deletes or archives the files that are unchanged. Returns for each of those "" or an error."""
        results = self._run("remove", [(one.path, one.stat, self._archive) for one in tracks])
        return {path: error or "" for path, error in results.items()}

    def has_writer(self, path: str) -> bool | None:
        """Whether a process has this file open for writing, or None if that is unknown. Linux tells only the file's owner."""
        if path.startswith("hdfs:"):
            return False  # `remove` leaves open files
        if sys.platform != "linux" or not self._has_leases:
            return None
        try:
            with Path(path.removeprefix("file:")).open("rb") as file:  # closing it ends the lease
                fcntl.fcntl(
                    file, fcntl.F_SETSIG, signal.SIGURG
                )  # a new writer's SIGIO would end this process
                fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
        except OSError as error:
            return True if isinstance(error, BlockingIOError) else None
        return False

    @cached_property
    def _has_leases(self) -> bool:
        return self.is_local and self._listing.storeType() in _LOCAL_DISKS

    def _scan(self, path: str, fields: dict[str, Any]) -> Scan:
        marks = {int(at): mark for at, mark in fields["marks"].items()}
        scan = Scan(**fields)._replace(stat=Stat(*fields["stat"]), marks=marks)
        if scan.boundaries and scan.boundaries[0][0]:
            self._boundaries[path] = scan.boundaries[0]
        return scan

    def _head(
        self, stat: list[int], encoded: str, is_packed: bool, is_open: bool, hole: int, error: str | None
    ) -> Head | str:
        """A rotated log can consist of its header, which says nothing about its identity."""
        data, options, preamble = b64decode(encoded), self._source.options, 0
        for (name, suffix), signature in _SIGNATURES.items():
            if signature.match(data):
                cause = "twice" if is_packed else f"with {name}, but its name does not end with {suffix}"
                return f"it is compressed {cause}"
        if self._source.format == "access_log" and (found := re.match(rb"(#[^\r\n]*\r?\n)+", data)):
            preamble = found.end()
        elif self._source.format == "csv" and options.get("header", "").lower() != "false":
            line = data[: data.find(b"\n") + 1]
            names = {
                name.strip('\ufeff" \r\n') for name in re.split(r"[,;\t|]", line.decode(errors="replace"))
            }
            preamble = len(line) if names <= set(self._schema.names) else 0
        if error and len(data) <= preamble and not is_open:  # or the file would count as empty
            return error
        return Head(
            Stat(*stat),
            data,
            is_packed,
            is_open,
            preamble if len(data) < dialects.HEAD_BYTES else min(preamble, KEY_BYTES),
            hole,
            0 if self._source.format == "parquet" else max(0, data.find(bytes(SHORT_GAP))),
        )

    def _run(self, action: str, requests: Sequence[tuple[Any, ...]]) -> dict[str, Any]:
        results = []
        for start in range(0, len(requests), _PER_CALL):
            results += json.loads(self._probes.run(action, json.dumps(requests[start : start + _PER_CALL])))
        return {request[0]: one for request, one in zip(requests, results, strict=True) if one is not None}

    def _qualified(self, path: str) -> str:
        return str(self._path(path).getFileSystem(self._conf).makeQualified(self._path(path)).toString())
