"""Descriptors of processes. Python builds for old kernels, such as conda's, lack the standard functions for them."""

from __future__ import annotations

import ctypes
import os

_LIBC = ctypes.CDLL(None, use_errno=True)
_SEND_SIGNAL, _OPEN = 424, 434
"""The numbers of the system calls, which x86-64 and Arm share."""


def open_process(pid: int) -> int:
    """Returns a descriptor that becomes readable when the process exits. Raises OSError, such as ProcessLookupError."""
    return _call(_OPEN, pid, 0)


def send_signal(descriptor: int, number: int) -> None:
    """Raises OSError, such as ProcessLookupError."""
    _call(_SEND_SIGNAL, descriptor, number, 0, 0)


def _call(*arguments: int) -> int:
    if (result := _LIBC.syscall(*map(ctypes.c_long, arguments))) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return int(result)
