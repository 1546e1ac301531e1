"""Validates the file URIs of a session or batch before anything is started. Spark reads the files later.

A server can check local files and web URLs. Only Spark can read files on Hadoop file systems.
"""

from __future__ import annotations

import glob
import os
import urllib.request
from dataclasses import dataclass
from http.client import HTTPException
from pathlib import Path
from urllib.parse import quote, unquote, urlsplit
from xml.etree import ElementTree

from jobserver.model import BinaryType
from jobserver.model.errors import BadRequest
from jobserver.model.jobs.code_names import SCHEMES, scheme_of
from jobserver.model.tls import system_trust

DEFAULT_SYSTEM = "spark.hadoop.fs.defaultFS"
_CODE = tuple(kind.extension for kind in BinaryType)
WEB_TIMEOUT = 10.0
"""Seconds within which a web server must start to respond."""


@dataclass(frozen=True, slots=True)
class FileRules:
    """Restricts the files that a request may use. Local files and web URLs are allowed only if the `addresses` flag is set.

    A local file must be a code file or be inside `folders`, so that a client cannot make Spark copy server secrets to executors.
    """

    addresses: bool
    folders: tuple[Path, ...]

    def checked(self, name: str, default_system: str | None) -> str:
        """Validates a file with blocking I/O, and returns its full URI. Bare paths are on `default_system`. Raises BadRequest."""
        try:
            address = _whole(name, default_system)
            if urlsplit(address).scheme in SCHEMES:
                self._check(address)
        except (OSError, HTTPException, ValueError, ElementTree.ParseError) as error:
            raise BadRequest(f"{name[:300]} cannot be read: {error}") from error
        return address

    def _check(self, address: str) -> None:
        if not self.addresses:
            raise ValueError("the binaries.addresses setting allows only Hadoop file systems, such as hdfs:")
        parts = urlsplit(address)
        if parts.scheme not in ("file", "local"):
            urllib.request.urlopen(address, timeout=WEB_TIMEOUT, context=system_trust()).close()
            return
        path = unquote(parts.path)
        if parts.netloc or not path.startswith("/") or {"{", "\\", "["} & set(path):
            raise ValueError(
                "expected a URI such as file:///opt/jobs/daily.py; the only supported wildcards are * and ?"
            )
        for found in glob.glob(path, include_hidden=True) or [path]:  # noqa: PTH207 - Path.glob takes no whole path
            self._check_file(Path(os.path.realpath(found)))

    def _check_file(self, file: Path) -> None:
        if file.suffix.lower() not in _CODE and not any(
            file.is_relative_to(one.resolve()) for one in self.folders
        ):
            raise ValueError(
                f"a local file must be code ({', '.join(_CODE)}) or be in a directory "
                "listed in the binaries.local_folders setting"
            )
        if not file.is_file():
            raise ValueError(
                "the file does not exist on this server; it must be present on the hosts of all servers"
            )
        file.open("rb").close()


def _whole(name: str, default_system: str | None) -> str:
    """Returns the full URI for a URI or an absolute path. Raises ValueError."""
    if (scheme := scheme_of(name)) is not None:
        return scheme + name[len(scheme) :].replace(" ", "%20")
    if not name.startswith("/"):
        raise ValueError("expected a URI such as hdfs:///jobs/daily.py, or an absolute path")
    system = urlsplit(default_system or _hadoops_default() or "file:///")
    return f"{system.scheme or 'file'}://{system.netloc}{quote(name, safe='/*#')}"


def _hadoops_default() -> str | None:
    """Returns the default file system from this machine's Hadoop configuration, which drivers also read."""
    folder = os.environ.get("HADOOP_CONF_DIR") or os.environ.get("YARN_CONF_DIR")
    if not folder or not (site := Path(folder, "core-site.xml")).is_file():
        return None
    return ElementTree.parse(site).findtext("property[name='fs.defaultFS']/value", "").strip()
