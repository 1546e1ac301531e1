"""Anonymous files in memory. Python builds for old C libraries, such as conda's, lack `os.memfd_create`."""

from __future__ import annotations

import ctypes
import os

_LIBC = ctypes.CDLL(None, use_errno=True)
_MFD_CLOEXEC = 1


def memory_file(name: str) -> int:
    """Returns the descriptor of a new file, which child processes do not inherit. Raises OSError."""
    if (descriptor := _LIBC.memfd_create(name.encode(), _MFD_CLOEXEC)) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return int(descriptor)
