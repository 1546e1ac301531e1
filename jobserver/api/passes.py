"""Passes, with which the page goes on at another server when its own has died. Pure.

To the other servers the page is of a foreign origin. They cannot trust it by its address: people reach a server under many
names, and the port of a dead one may be another program's by now. So the page asks its own server for a pass, which only a page
that may change things gets. A pass holds for one origin and a limited time. It is no login.
"""

from __future__ import annotations

import hmac
import ipaddress
from collections.abc import Iterable
from datetime import datetime, timedelta

from yarl import URL

HEADER = "X-Page-Pass"
LIFE = timedelta(hours=24)


def issue(secret: bytes, origin: str, now: datetime) -> str:
    """A pass for pages of this origin."""
    return _signed(secret, origin, str(int((now + LIFE).timestamp())))


def holds(secret: bytes, origin: str, shown: str, now: datetime) -> bool:
    """Whether `shown` was issued for this origin with this secret, and has not ended."""
    end = shown.partition(".")[0]
    if not (shown.isascii() and origin.isascii()):
        return False
    return hmac.compare_digest(shown, _signed(secret, origin, end)) and now.timestamp() < int(end)


def _signed(secret: bytes, origin: str, end: str) -> str:
    key = hmac.digest(secret, b"passes of the page", "sha256")
    return f"{end}.{hmac.digest(key, f'{end} {origin}'.encode(), 'sha256').hex()}"


def reaches_directly(address: str, advertised: Iterable[str]) -> bool:
    """Whether a browser that asks at `address` sees the servers as they see each other.

    Behind a proxy or a tunnel it does not. There their addresses may lead to other programs, which must not get a login.
    """
    return _way(address) in {_way(url) for url in advertised}


def _way(address: str) -> tuple[str, int | None, bool]:
    url = URL(address)
    try:
        local = ipaddress.ip_address(url.host or "").is_loopback
    except ValueError:
        local = url.host == "localhost"
    return url.scheme, url.port, local
