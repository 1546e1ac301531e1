"""How a job names its code: by the name of an upload, or by an address like `http://host/x.jar`. Pure."""

from __future__ import annotations

import re

SCHEMES = frozenset({"http", "https", "ftp", "file", "local"})
"""Schemes that existing clients use."""
_SCHEME = re.compile(r"([A-Za-z][A-Za-z0-9+.-]*):")


def scheme_of(name: str) -> str | None:
    """The scheme of an address, in lower case; None for the name of an upload."""
    found = _SCHEME.match(name) if ":" in name else None
    return None if found is None else found[1].lower()


def is_address(name: str) -> bool:
    """Whether it is an address that can be read."""
    return scheme_of(name) in SCHEMES
