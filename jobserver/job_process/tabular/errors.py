"""The error for a file that cannot be loaded."""

from __future__ import annotations


class UnreadableFile(Exception):
    """The file is malformed or ambiguous. The message names the place, and the option that resolves it if there is one."""


def quoted(value: str) -> str:
    """A value from the file, shortened and quoted for a message."""
    return repr(value if len(value) <= 60 else f"{value[:57]}...")
