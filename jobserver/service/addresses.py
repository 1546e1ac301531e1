"""Loads code from a URL, such as `cp=http://host/x.jar`, instead of from an upload.

The server that accepts the job reads the URL once and stores the code like an upload, so drivers and executors never access the
URL. `file:` and `local:` refer to files on that server.
"""

from __future__ import annotations

import asyncio
import time
import urllib.request
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from http.client import HTTPException, HTTPResponse
from io import BufferedReader
from pathlib import Path, PurePosixPath
from tempfile import TemporaryFile
from typing import IO
from urllib.parse import unquote, urlsplit

from checkpoint.files import Content
from jobserver.model import BinaryType
from jobserver.model.errors import JobLoadingFailed
from jobserver.model.jobs.code_names import scheme_of
from jobserver.model.secrets.redaction import Masker, Redaction
from jobserver.model.tls import system_trust

CHUNK_SIZE = 65_536
MEBIBYTE = 2**20

Fetch = Callable[[str], Awaitable[tuple[BinaryType, Content]]]
"""Returns the type and content of the code at a URL. If the content is a file, close it. Raises JobLoadingFailed, BadBinary."""
Check = Callable[[BinaryType, Content], Awaitable[None]]
"""Raises BadBinary if the content is not a valid binary of that type."""


def kind_of(address: str) -> BinaryType:
    """Derives the binary type from the file extension in the URL. Raises JobLoadingFailed."""
    ending = PurePosixPath(unquote(_path(address))).suffix.lower()
    for kind in BinaryType:
        if kind.extension == ending:
            return kind
    known = ", ".join(kind.extension for kind in BinaryType)
    raise _failed(address, f"the path must end in one of {known}")


def fetcher(*, most: int, seconds: float, check: Check, folder: Path | None = None) -> Fetch:
    """Returns a function that downloads code into `folder`. A download may have `most` bytes and take `seconds` per MiB."""

    async def fetch(address: str) -> tuple[BinaryType, Content]:
        kind = kind_of(address)
        with ExitStack() as failed:
            code = failed.enter_context(await asyncio.to_thread(_read, address, most, seconds, folder))
            await check(kind, code)
            failed.pop_all()
            return kind, code

    return fetch


async def refuse(address: str) -> tuple[BinaryType, Content]:
    """The `Fetch` for servers on which loading code from URLs is disabled. Always raises JobLoadingFailed."""
    raise _failed(
        address,
        "loading code from URLs is disabled (binaries.addresses); upload the file to /binaries instead",
    )


def _path(address: str) -> str:
    try:
        return urlsplit(address).path
    except ValueError as error:
        raise _failed(address, str(error)) from error


def _read(address: str, most: int, seconds: float, folder: Path | None) -> IO[bytes]:
    """Copies the code at the URL to a temporary file, because the content at the URL may change."""
    began = time.monotonic()
    try:
        with ExitStack() as failed, _opened(address, seconds) as source:
            copy = failed.enter_context(TemporaryFile(dir=folder))
            while piece := source.read1(CHUNK_SIZE):
                copy.write(piece)
                if copy.tell() > most:
                    raise _failed(address, f"the file is larger than {most} bytes (api.max_body)")
                if time.monotonic() - began > seconds * (1 + copy.tell() // MEBIBYTE):
                    raise _failed(address, "the download timed out")
            failed.pop_all()
            return copy
    except (OSError, HTTPException, ValueError) as error:
        raise _failed(address, str(error) or type(error).__name__) from error


def _opened(address: str, seconds: float) -> HTTPResponse | BufferedReader:
    if scheme_of(address) not in ("file", "local"):
        response: HTTPResponse = urllib.request.urlopen(address, timeout=seconds, context=system_trust())
        return response
    parts = urlsplit(address)
    path = Path(unquote(parts.path))
    if parts.netloc not in ("", "localhost") or not path.is_absolute():
        raise _failed(
            address, "a file URL must be an absolute path on this server, such as file:///opt/jobs/x.jar"
        )
    if not path.is_file():  # a directory, or a pipe, which could block forever
        raise _failed(address, "the file does not exist on this server")
    return path.open("rb")


def _failed(address: str, why: str) -> JobLoadingFailed:
    mask = Masker(rule := Redaction(), rule.secrets_in(address)).text
    return JobLoadingFailed(
        f"the code at {mask(address)[:300]} cannot be loaded: {mask(why)}", "java.io.IOException"
    )
