"""The types of binaries: their content types, and the validation of uploaded content."""

from __future__ import annotations

import asyncio

from checkpoint.files import Content, opened
from jobserver.api.requests.bodies import LINE_ENDS, LONG_LINE, UTF_16
from jobserver.api.requests.limits import ApiLimits
from jobserver.model import BinaryType
from jobserver.model.archives import MAX_ENTRIES, MAX_PYTHON, MAX_PYTHON_FILES, MAX_UNPACKED, fault_of
from jobserver.model.errors import BadBinary

_TYPES = {
    "application/java-archive": BinaryType.JAR,
    "application/python-egg": BinaryType.EGG,
    "application/python-archive": BinaryType.EGG,
    "application/python-wheel": BinaryType.WHEEL,
    "application/zip": BinaryType.ZIP,
    "text/x-python": BinaryType.PYTHON,
    "application/x-python": BinaryType.PYTHON,
}
MEDIA_TYPES = tuple(_TYPES)
"""Content types that an upload may have."""
_ZIP_HEAD = b"PK\x03\x04"
_WRONG = "Binary is not of the right format"


def named_type(content_type: str | None) -> BinaryType | None:
    """Returns the binary type for a Content-Type header, or None. The header's parameters are ignored."""
    if content_type is None:
        return None
    return _TYPES.get(content_type.split(";", 1)[0].strip().lower())


async def check_bytes(kind: BinaryType, content: Content, limits: ApiLimits) -> None:
    """Raises BadBinary unless the content is valid for its type: an archive, or Python source that compiles.

    An archive must stay within the limits on its unpacked size, and must not contain paths that lead outside it.
    """
    if kind is not BinaryType.PYTHON:
        head = await asyncio.to_thread(opened(content).read, len(_ZIP_HEAD) + 1)
        if len(head) <= len(_ZIP_HEAD) or not head.startswith(_ZIP_HEAD):
            raise BadBinary(_WRONG)
        most = MAX_UNPACKED if kind is BinaryType.JAR else MAX_PYTHON
        files = MAX_ENTRIES if kind is BinaryType.JAR else MAX_PYTHON_FILES
        fault = await asyncio.to_thread(fault_of, content, most, files)
        if fault is not None:
            raise BadBinary(fault)
        return
    data = await asyncio.to_thread(opened(content).read, limits.max_python_source + 1)
    if len(data) > limits.max_python_source:
        raise BadBinary(f"A single Python file must not be larger than {limits.max_python_source} bytes")
    await asyncio.to_thread(check_source, data)


def check_source(data: bytes) -> None:
    """Raises BadBinary unless this server's Python can compile the source, using the encoding that the source declares."""
    fault = _fault_of_source(data)
    if fault is not None:
        hint = "" if b"\n" in data or len(data) < LONG_LINE else f". {LINE_ENDS}"
        raise BadBinary(f"{_WRONG}: {fault}{hint}")


def _fault_of_source(data: bytes) -> str | None:
    if data.startswith(UTF_16):
        return "the file is encoded in UTF-16; save it as UTF-8"
    try:
        code = compile(data, "<upload>", "exec", dont_inherit=True)
    except SyntaxError as error:
        return f"line {error.lineno}: {error.msg}" if error.lineno else error.msg
    except (ValueError, OverflowError) as error:  # the source contains null bytes
        return str(error)
    except (RecursionError, MemoryError):  # the compiler raises these for deeply nested code
        return "the code is nested too deeply"
    return None if code.co_names else "the file defines nothing"
