"""The store's WebHDFS calls. They raise the exceptions in `checkpoint.errors`. This is the only module that imports `hdfs`.

The `hdfs` client tries the NameNodes in turn, moving on after a standby response, a refused connection or a timeout. Later calls
start with the one that responded. If a call may have reached a NameNode but got no valid response, its outcome is unknown and it
raises `StoreUnavailable`.

An HttpFS server accepts the same calls but silently ignores the options that make writes durable and exclusive, so every write
checks that it is not talking to HttpFS.

Job servers also write and delete files but have no JVM, so they cannot use Spark's HDFS client. The public methods of `hdfs` pass
neither `createflag` nor `renameoptions`, so this module uses private ones (`_create`, `_rename`), and pyproject.toml pins the
package's minor version.
"""

from __future__ import annotations

import contextlib
import getpass
import itertools
import logging
import queue
import re
import ssl
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any, TypeVar
from urllib.parse import parse_qs, urlsplit

import hdfs
import requests
from hdfs.util import HdfsError
from urllib3.connection import HTTPSConnection
from urllib3.util import create_urllib3_context

from checkpoint.errors import (
    AlreadyExists,
    CheckpointError,
    Corrupt,
    LoginFailed,
    Missing,
    StoreFailure,
    StoreUnavailable,
)
from checkpoint.files import CHUNK_SIZE, digest_of_pieces
from checkpoint.stores.access import WEB_PORT, HdfsAccess
from checkpoint.stores.kerberos import Login, Negotiate, challenge

logging.getLogger("hdfs").setLevel(logging.WARNING)  # lower levels log every call
CONNECT_TIMEOUT = 3.0
"""The connect timeout, in seconds. After it expires, the client tries the next NameNode."""
CONNECTION_LIFETIME = 20.0
"""Seconds for which connections are reused. Hadoop closes a connection after 60 idle seconds, possibly just as a call starts."""
T = TypeVar("T")

_FAILURE_BY_EXCEPTION = {
    "SafeModeException": StoreFailure.SAFE_MODE,
    "NSQuotaExceededException": StoreFailure.FULL,
    "DSQuotaExceededException": StoreFailure.FULL,
    "QuotaExceededException": StoreFailure.FULL,
    "AccessControlException": StoreFailure.REFUSED,
    "SecurityException": StoreFailure.REFUSED,
    "InvalidToken": StoreFailure.REFUSED,
    "StandbyException": StoreFailure.AWAY,
    "RetriableException": StoreFailure.AWAY,
}
_NO_DATANODE = "Failed to find datanode"
"""The start of a NameNode's error message when there is no live DataNode. That error has no exception class of its own."""
_LOST_BLOCKS = ("BlockMissingException", "ChecksumException")
_CUT_SHORT = (requests.exceptions.ChunkedEncodingError, requests.exceptions.ContentDecodingError)


@dataclass(frozen=True, slots=True)
class Entry:
    """One entry of a folder. `size` is in bytes, and 0 for a folder."""

    name: str
    is_folder: bool
    size: int


class WebHdfs:
    """WebHDFS calls on absolute paths. Thread-safe. Every method may raise StoreUnavailable."""

    def __init__(self, access: HdfsAccess) -> None:
        """Creates the client without connecting. Raises StoreUnavailable if the authentication method needs a missing package."""
        self._client = _CLIENTS[access.auth](access)

    def read_into(self, path: str, file: IO[bytes]) -> None:
        """Streams the file into a local file. Raises Missing, and Corrupt if all replicas of a block are corrupt."""
        self._taken(path, lambda answer: file.writelines(answer.iter_content(CHUNK_SIZE)))

    def read_range(self, path: str, offset: int, length: int) -> bytes:
        """A part of the content. Raises the same errors as `read_into`."""
        return self._taken(path, lambda answer: answer.content, offset=offset, length=length)

    def digest(self, path: str) -> str:
        """The hex SHA-256 of the file. Raises the same errors as `read_into`."""
        return self._taken(path, lambda answer: digest_of_pieces(answer.iter_content(CHUNK_SIZE)))

    def _taken(self, path: str, take: Callable[[requests.Response], T], **options: int) -> T:
        try:
            answer = self._opened(path, **options)
            found: T = self._call(path, lambda: take(answer))
            return found
        except StoreUnavailable as error:
            # A truncated response can mean a corrupt block or a crashed DataNode, so ask the NameNode about corruption.
            if error.kind in _LOST_BLOCKS or isinstance(error.__cause__, _CUT_SHORT):
                self._prove_corrupt(path)
            raise

    def copy(self, source: str, target: str, *, private: bool = False) -> None:
        """Streams `source` into a new file, with the guarantees of `create`."""
        answer = self._opened(source)
        self.create(target, answer.iter_content(CHUNK_SIZE), private=private)

    def _opened(self, path: str, **options: int) -> Any:
        answer = self._call(path, lambda: self._client._open(path, **options))
        if "octet-stream" not in answer.headers.get("content-type", ""):
            # A proxy's error page must not be mistaken for the file, which would then look damaged.
            raise StoreUnavailable(
                f"{path}: received a web page instead of the file; the response did not come from HDFS"
            )
        return answer

    def create(
        self, path: str, data: bytes | Iterator[bytes], *, private: bool = False, block_size: int = 0
    ) -> None:
        """Creates the file and its parent folders. The content is on the DataNodes' disks when this returns.

        SYNC_BLOCK makes each DataNode fsync the file's blocks when they are closed. Raises AlreadyExists.
        """
        # Append an empty chunk, because a streamed body without any chunks would not be sent.
        body = data if isinstance(data, bytes) else itertools.chain(data, [b""])
        place = self._call(path, lambda: self._place(path, private, block_size))
        try:
            self._call(path, lambda: self._put(place, body))
        except Missing as error:
            raise StoreUnavailable(f"{path} was deleted while it was being written") from error

    def _place(self, path: str, private: bool, block_size: int) -> str:
        """Asks the NameNode to create a file, and returns the DataNode URL to which the content must be sent.

        Raises StoreUnavailable for an HttpFS server, which returns its own URL and would not fsync the content.
        """
        mode: dict[str, Any] = {"permission": "600"} if private else {}
        mode |= {"blocksize": block_size} if block_size else {}
        answer = self._client._create(
            path, overwrite=False, createflag="CREATE,SYNC_BLOCK", createparent=True, **mode
        )
        place: str = answer.headers["location"]
        if "data" in parse_qs(urlsplit(place).query):
            raise _no_namenode(path, answer)
        return place

    def _put(self, place: str, data: bytes | Iterator[bytes]) -> None:
        answer = self._client._request(method="PUT", url=place, data=data)
        if not answer.ok:
            raise _refusal(answer)

    def rename(self, source: str, target: str, *, overwrite: bool = False) -> None:
        """Renames a file. Raises AlreadyExists if the target exists (unless `overwrite`), and Missing if the source does not.

        With `renameoptions=NONE`, the NameNode rejects an existing target with an explicit error, and success is an empty
        response. Without the option, the NameNode would move the file into a target that is a folder, and would report every
        failure as a bare "false". A response of "true" or "false" therefore means that the server ignored the option.
        """
        answer = self._call(
            source,
            lambda: self._client._rename(
                source, destination=target, renameoptions="OVERWRITE" if overwrite else "NONE"
            ),
        )
        if answer.content:
            raise _no_namenode(source, answer)

    def remove(self, path: str) -> bool:
        """Deletes a file, or a folder recursively. Returns whether it existed."""
        return self._told(path, lambda: self._client._delete(path, recursive=True))

    def remove_empty(self, path: str) -> None:
        """Deletes a folder if it exists and is empty."""

        def remove() -> None:
            try:
                self._client._delete(path, recursive=False)
            except HdfsError as error:
                if error.exception != "PathIsNotEmptyDirectoryException":
                    raise

        self._call(path, remove)

    def make_folder(self, path: str) -> None:
        """Creates a folder and its parents, unless they exist."""
        if not self._told(path, lambda: self._client._mkdirs(path)):
            raise StoreUnavailable(f"{path}: HDFS failed to create the directory and reported no reason")

    def owner(self, path: str) -> str:
        """The user who owns the path. Raises Missing."""
        status = self._json(path, lambda: self._client._get_file_status(path))["FileStatus"]
        return str(status["owner"])

    def permit(self, path: str, users: Iterable[str]) -> None:
        """Grants these users full access to a folder and to everything that is created in it later.

        This uses HDFS ACLs, which new files and folders inherit regardless of the writer's umask. No other user gets access to
        those new files and folders.
        """
        entries = [f"{scope}user:{user}:rwx" for user in sorted(users) for scope in ("", "default:")]
        wanted = ",".join([*entries, "default:group::---", "default:other::---"])
        self._call(path, lambda: self._client._modify_acl_entries(path, aclspec=wanted))

    def entry(self, path: str) -> Entry:
        """The entry for a file or folder. Raises Missing."""
        return _entry(self._json(path, lambda: self._client._get_file_status(path))["FileStatus"])

    def entries(self, path: str) -> list[Entry]:
        """The sorted entries of a folder. Raises Missing if the path does not exist or is a file."""
        plain = self._json(path, lambda: self._client._list_status(path))["FileStatuses"]["FileStatus"]
        if len(plain) == 1 and not plain[0]["pathSuffix"]:
            raise Missing(f"{path} is a file")
        return sorted((_entry(item) for item in plain), key=lambda entry: entry.name)

    def _prove_corrupt(self, path: str) -> None:
        """Raises Corrupt if the NameNode reports that all replicas of one of the file's blocks are present and corrupt.

        A failed read is not enough, because the block may merely be on unavailable machines. HDFS learns about corrupt blocks
        only from the DataNodes' scanners. Until a scanner has found the damage, the file counts as temporarily unreadable.
        """
        replicas = self._json(path, lambda: self._client._get_file_status(path))["FileStatus"]["replication"]
        blocks = self._json(path, lambda: self._client._get_file_block_locations(path))["BlockLocations"]
        for block in blocks["BlockLocation"]:
            if block["corrupt"] and len(block["names"]) >= replicas:
                raise Corrupt(
                    f"{path}: HDFS reports that the block at offset {block['offset']} is corrupt in all {replicas} replicas"
                )

    def _told(self, path: str, call: Callable[[], Any]) -> bool:
        return self._call(path, lambda: call().json()["boolean"]) is True

    def _json(self, path: str, call: Callable[[], Any]) -> Any:
        return self._call(path, lambda: call().json())

    def _call(self, path: str, call: Callable[[], Any]) -> Any:
        try:
            return call()
        except HdfsError as error:
            raise _in_our_words(path, error) from error
        except (ValueError, KeyError, TypeError) as error:
            # The response did not come from WebHDFS, or a proxy in front of it is failing.
            raise StoreUnavailable(f"{path}: invalid WebHDFS response ({error!r})") from error
        except requests.RequestException as error:
            if untrusted := re.search(r"certificate verify failed: [^(]*", str(error)):
                raise StoreUnavailable(
                    f"the TLS certificate of HDFS was rejected ({untrusted[0].strip()}). For a private "
                    "certificate authority, set webhdfs.tls_ca"
                ) from error
            text = f"{path}: no response from HDFS ({_short(str(error))})"
            raise StoreUnavailable(text, StoreFailure.AWAY) from error


class _Client(hdfs.Client):  # type: ignore[misc]
    """The `hdfs` client with an additional call that lists the replicas of a file's blocks."""

    _get_file_block_locations = hdfs.client._Request("GET")


class _TlsConnection(HTTPSConnection):
    """Verifies certificates as Python did before 3.13, whose strict mode rejects a CA from a plain `openssl req -x509`."""

    def connect(self) -> None:
        self.ssl_context = create_urllib3_context()
        self.ssl_context.verify_flags &= ~ssl.VERIFY_X509_STRICT
        super().connect()


class _ClosingQueue(queue.Queue[Any]):
    """Closes each connection that is returned to it, and stays empty."""

    def put(self, item: Any, block: bool = True, timeout: float | None = None) -> None:
        if item:
            item.close()


def _close_connections(pool: Any) -> None:
    """Closes the connections of a discarded pool as soon as they are idle.

    urllib3 leaves that to the garbage collector, but errors refer to their pools. `pool.close()` could fail concurrent calls.
    """
    idle, pool.pool = pool.pool, _ClosingQueue()
    with contextlib.suppress(queue.Empty):
        while True:
            pool.pool.put(idle.get_nowait())


class _ExpiringConnections(requests.adapters.HTTPAdapter):
    """Closes old pooled connections, because a call fails if the server has closed its connection, and a retry is unsafe."""

    def __init__(self, ca: Path | None = None) -> None:
        """`ca` is the CA bundle. It is set on each request, because REQUESTS_CA_BUNDLE would override a session-wide setting."""
        super().__init__()
        self._ca = ca
        self._since = time.monotonic()
        self.poolmanager.pools.dispose_func = _close_connections

    def get_connection_with_tls_context(self, *args: Any, **kwargs: Any) -> Any:
        pool: Any = super().get_connection_with_tls_context(*args, **kwargs)
        if pool.scheme == "https":
            pool.ConnectionCls = _TlsConnection
        return pool

    def send(self, *args: Any, **kwargs: Any) -> requests.Response:
        if time.monotonic() - self._since > CONNECTION_LIFETIME:
            self.close()  # calls in progress keep their connections
            self._since = time.monotonic()
        if self._ca is not None:
            if not self._ca.exists():
                raise StoreUnavailable(f"webhdfs.tls_ca ({self._ca}) does not exist")
            kwargs["verify"] = str(self._ca)
        return super().send(*args, **kwargs)


def _refusal(answer: requests.Response) -> HdfsError:
    try:
        remote = answer.json()["RemoteException"]
        return HdfsError(str(remote["message"]).replace("%", "%%"), exception=remote["exception"])
    except (ValueError, KeyError, TypeError):
        return HdfsError(f"HTTP {answer.status_code}")


def _no_namenode(path: str, answer: requests.Response) -> StoreUnavailable:
    """Builds the error for a write that reached HttpFS instead of a NameNode. HttpFS cannot prevent overwriting a file."""
    asked = urlsplit(answer.url)
    return StoreUnavailable(
        f"{path}: {asked.netloc.rpartition('@')[2]} is not a NameNode. It appears to be an HttpFS server or "
        "a similar gateway, which cannot prevent a file from being overwritten. Set webhdfs.namenodes "
        f"to the NameNode addresses, such as http://namenode:{WEB_PORT}"
    )


def _in_our_words(path: str, error: HdfsError) -> CheckpointError:
    kind, text = error.exception or "", _short(str(error.message))
    # If a parent of the path is a file, HDFS raises ParentNotDirectoryException, or AccessControlException for non-superusers.
    below_file = kind == "AccessControlException" and text.endswith("(is not a directory)")
    if below_file or kind in ("FileNotFoundException", "ParentNotDirectoryException"):
        return Missing(f"{path} does not exist")
    if kind == "FileAlreadyExistsException":
        return AlreadyExists(f"{path}: {text}")
    if text.startswith(_NO_DATANODE):
        return StoreUnavailable(f"{path}: HDFS has no live DataNode: {text}", StoreFailure.AWAY, kind)
    trouble = _FAILURE_BY_EXCEPTION.get(kind, StoreFailure.OTHER)
    return StoreUnavailable(f"{path}: {_MEANING[trouble]}: {text}", trouble, kind)


_MEANING = {
    StoreFailure.AWAY: "no NameNode is active",
    StoreFailure.FULL: "HDFS is out of space or over quota",
    StoreFailure.SAFE_MODE: "HDFS is in safe mode and rejects writes",
    StoreFailure.REFUSED: "HDFS denied access",
    StoreFailure.OTHER: "HDFS returned an error",
}


def _short(text: str) -> str:
    """The first line of an error, without the stack trace that DataNodes append, and with any delegation token redacted."""
    return re.sub(r"(?<=delegation=)[^&\s]+", "…", text.strip().partition("\n")[0])[:300]


def _entry(plain: Mapping[str, Any]) -> Entry:
    return Entry(plain["pathSuffix"], plain["type"] == "DIRECTORY", plain["length"])


def _simple(access: HdfsAccess) -> Any:
    session = requests.Session()
    session.params = {"user.name": access.user or getpass.getuser()}
    session.hooks["response"].append(_reject_challenge)
    return _client(access, session)


def _token(access: HdfsAccess) -> Any:
    if access.token_file is None:
        raise StoreUnavailable(
            "webhdfs.token_file must be set when webhdfs.auth is 'token'", StoreFailure.REFUSED
        )
    proof = _TokenOf(access.token_file)
    proof.read()
    session = requests.Session()
    session.auth = proof
    return _client(access, session)


@dataclass(frozen=True, slots=True)
class _TokenOf:
    """Adds the delegation token from `file` to each request. It rereads the file each time, because tokens expire within days."""

    file: Path

    def read(self) -> str:
        """Reads the token. Raises StoreUnavailable."""
        try:
            token = self.file.read_text(encoding="utf-8-sig").strip()
        except (OSError, UnicodeDecodeError) as error:
            raise StoreUnavailable(f"the token file cannot be read: {error}", StoreFailure.REFUSED) from error
        if not token:
            raise StoreUnavailable(f"the token file {self.file} is empty", StoreFailure.REFUSED)
        return token

    def __call__(self, request: requests.PreparedRequest) -> requests.PreparedRequest:
        request.prepare_url(request.url, {"delegation": self.read()})
        return request


def _kerberos(access: HdfsAccess) -> Any:
    session = requests.Session()
    session.auth = Negotiate(Login(access.keytab).begin)
    return _client(access, session)


def _reject_challenge(response: requests.Response, **_: Any) -> None:
    if response.status_code == 401 and challenge(response) is not None:
        raise LoginFailed("HDFS requires Kerberos authentication. Set kerberos.principal and kerberos.keytab")


def _client(access: HdfsAccess, session: requests.Session) -> Any:
    timeout = (min(CONNECT_TIMEOUT, access.timeout), access.timeout)
    for scheme in ("http://", "https://"):
        session.mount(scheme, _ExpiringConnections(access.tls_ca))
    return _Client(_urls(access), session=session, timeout=timeout)


def _urls(access: HdfsAccess) -> str:
    return ";".join(access.namenodes)


_CLIENTS: Mapping[str, Callable[[HdfsAccess], Any]] = {
    "simple": _simple,
    "kerberos": _kerberos,
    "token": _token,
}
