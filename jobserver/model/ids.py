"""Makes the ids of jobs, contexts and sessions."""

from __future__ import annotations

import time
import uuid

_TICK = 100_000
"""Nanoseconds. The first eight digits of ids count these, and begin anew every five days."""


def new_id() -> str:
    """An id that nobody else has or can guess: a UUID with 90 random bits, which begins with the time.

    So jobs that are written together lie on the same pages of the database. With wholly random ids each changes pages of its
    own, and in a large table writes take 50 % longer. Not a UUID of version 7: clients may check for version 4, and
    people tell jobs apart by their first digits.
    """
    return f"{time.time_ns() // _TICK % 2**32:08x}{str(uuid.uuid4())[8:]}"
