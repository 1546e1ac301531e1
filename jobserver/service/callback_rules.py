"""Which addresses may be called when a job ends, and when a failed call is repeated. Pure.

The server can reach addresses that the client cannot, so the settings decide which ones are allowed.
"""

from __future__ import annotations

import ipaddress
import unicodedata
from urllib.parse import urlsplit

from yarl import URL

from jobserver.model.errors import BadRequest

FIRST_DELAY = 10.0
"""Seconds between the first try and the second. Each later wait is twice as long as the one before."""
LONGEST_DELAY = 3600.0
MAX_URL = 2_000


def check_url(url: str, *, private: bool) -> str:
    """The address, if its text is one that may be called. Raises BadRequest. Names of hosts are resolved later."""
    if len(url) > MAX_URL or not url.isprintable() or " " in url:
        raise BadRequest(
            f"callbackUrl must be a URL of at most {MAX_URL} printable characters, without spaces"
        )
    try:
        parts = URL(url)  # as the HTTP client reads it: this is the host that will be called
        host, port = parts.host, parts.port
        written = urlsplit(url).hostname
    except ValueError as error:
        raise BadRequest(f"callbackUrl is not a valid URL: {error}") from error
    if parts.scheme.lower() not in ("http", "https"):
        raise BadRequest("Callback Url has to be 'http'/'https'")
    if not host or port == 0:
        raise BadRequest("callbackUrl must have a host, and its port must not be 0")
    if not all(unicodedata.is_normalized("NFKC", each) for each in (host, written or "")):
        raise BadRequest(
            "the host of callbackUrl contains Unicode characters that are not normalized; use their NFKC form"
        )
    if is_address(host) and not may_connect(host, private=private):
        raise BadRequest(refusal(host, private=private))
    return url


def is_address(host: str) -> bool:
    """Whether the host is an IP address. Any other text is resolved when it is called, and checked then."""
    try:
        ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return False
    return True


def may_connect(address: str, *, private: bool) -> bool:
    """Whether a callback may connect to this IP address.

    Never to link-local addresses (clouds have their metadata service there), to multicast, or to 0.0.0.0. To loopback and
    private addresses only if the settings allow it.
    """
    found = ipaddress.ip_address(address.partition("%")[0])
    if isinstance(found, ipaddress.IPv6Address) and found.ipv4_mapped is not None:
        found = found.ipv4_mapped
    if found.is_link_local or found.is_multicast or found.is_unspecified:
        return False
    return private or found.is_global


def refusal(host: str, *, private: bool) -> str:
    """Why an address is not called."""
    rule = "" if private else "; private addresses require callbacks.private_addresses"
    return f"callbacks to {host} are not allowed{rule}"


def delay_after(tries: int) -> float:
    """Seconds to wait after so many failed tries."""
    return min(FIRST_DELAY * 2.0 ** min(tries - 1, 30), LONGEST_DELAY)
