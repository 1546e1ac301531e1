"""Checks the addresses of the files that a session or batch names, before anything is started. Spark reads them later.

A server can look at files of its machine and at web addresses. Only Spark can read those of Hadoop's file systems.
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
from jobserver.model.code_names import SCHEMES, scheme_of
from jobserver.model.errors import BadRequest

DEFAULT_SYSTEM = "spark.hadoop.fs.defaultFS"
_CODE = tuple(kind.extension for kind in BinaryType)
WEB_TIMEOUT = 10.0
"""Seconds in which a web server must begin to answer."""


@dataclass(frozen=True, slots=True)
class FileRules:
    """`addresses`: whether files of this machine and of the web may be named at all.

    Of this machine's files only code may, and what is in `folders`: Spark would send the server's secrets to executors, too.
    """

    addresses: bool
    folders: tuple[Path, ...]

    def checked(self, name: str, default_system: str | None) -> str:
        """The whole address of a file; a bare path belongs to the default file system. Blocks. Raises BadRequest."""
        try:
            address = _whole(name, default_system)
            if urlsplit(address).scheme in SCHEMES:
                self._check(address)
        except (OSError, HTTPException, ValueError, ElementTree.ParseError) as error:
            raise BadRequest(f"{name[:300]} cannot be read: {error}") from error
        return address

    def _check(self, address: str) -> None:
        if not self.addresses:
            raise ValueError(
                "binaries.addresses of the settings allows only Hadoop's file systems, such as hdfs:"
            )
        parts = urlsplit(address)
        if parts.scheme not in ("file", "local"):
            urllib.request.urlopen(address, timeout=WEB_TIMEOUT).close()
            return
        path = unquote(parts.path)
        if parts.netloc or not path.startswith("/") or {"{", "\\", "["} & set(path):
            raise ValueError(
                "expected an address like file:///opt/jobs/daily.py, with no pattern but * and ?"
            )
        for found in glob.glob(path, include_hidden=True) or [path]:  # noqa: PTH207 - Path.glob takes no whole path
            self._check_file(Path(os.path.realpath(found)))

    def _check_file(self, file: Path) -> None:
        if file.suffix.lower() not in _CODE and not any(
            file.is_relative_to(one.resolve()) for one in self.folders
        ):
            raise ValueError(
                f"a file of the server's machine must be code ({', '.join(_CODE)}), or in one of binaries.local_folders "
                "of the settings"
            )
        if not file.is_file():
            raise ValueError(
                "there is no such file on this server; it must be on the machines of all servers"
            )
        file.open("rb").close()


def _whole(name: str, default_system: str | None) -> str:
    """Raises ValueError."""
    if (scheme := scheme_of(name)) is not None:
        return scheme + name[len(scheme) :].replace(" ", "%20")
    if not name.startswith("/"):
        raise ValueError("expected an address like hdfs:///jobs/daily.py, or a path that begins with /")
    system = urlsplit(default_system or _hadoops_default() or "file:///")
    return f"{system.scheme or 'file'}://{system.netloc}{quote(name, safe='/*#')}"


def _hadoops_default() -> str | None:
    """The default file system by Hadoop's settings on this machine, which drivers read, too."""
    folder = os.environ.get("HADOOP_CONF_DIR") or os.environ.get("YARN_CONF_DIR")
    if not folder or not (site := Path(folder, "core-site.xml")).is_file():
        return None
    return ElementTree.parse(site).findtext("property[name='fs.defaultFS']/value", "").strip()
