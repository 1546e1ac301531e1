"""Configures the C library's memory allocator for the driver's Python process."""

from __future__ import annotations

import ctypes

M_ARENA_MAX = -8
"""From glibc's `malloc.h`."""


def share_one_arena() -> None:
    """Makes all threads allocate from one arena. Call this before starting a thread. Child programs are not affected.

    By default, glibc creates up to eight arenas per core, and each keeps the memory that was freed in it. Python rebuilds large
    tables, such as that of interned strings, in whichever thread is running, so each arena grows by megabytes over time.
    """
    if mallopt := getattr(ctypes.CDLL(None), "mallopt", None):  # only glibc has and needs it
        mallopt(M_ARENA_MAX, 1)
