"""Kerberos authentication of HTTP requests (SPNEGO, RFC 4559). The only module that imports `gssapi`, which is optional.

This module avoids `requests-kerberos`, which shares one security context between all threads and so breaks concurrent handshakes.
That package also only logs the reason for a failed login, instead of raising it.
"""

from __future__ import annotations

import base64
import re
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit
from uuid import uuid4

from checkpoint.errors import LoginFailed
from checkpoint.stores.access import Keytab

if TYPE_CHECKING:
    import requests  # every server imports this module, and `requests` would add 5 MB to each

RETRY_AFTER = 5.0
"""Seconds before a failed login is retried. Without this delay, every request would contact the KDC, and might wait for it."""
_CHALLENGE = re.compile(r"(?:^|,)\s*Negotiate\b *([^,\s]*)", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Handshake:
    """One authentication: the client's `token`, and a function that verifies the server's token or raises LoginFailed."""

    token: bytes
    verify: Callable[[bytes], None]


class Login:
    """The Kerberos identity of a client: a keytab, or the user's ticket cache if `keytab` is None. Thread-safe.

    With a keytab, tickets are kept in memory, and the Kerberos library replaces each ticket halfway through its lifetime.
    """

    def __init__(self, keytab: Keytab | None) -> None:
        """Does not contact the KDC. Raises LoginFailed if Kerberos support is not installed."""
        try:
            import gssapi
        except ImportError as error:
            raise LoginFailed(
                "webhdfs.auth is 'kerberos', but Kerberos support is not installed. Run: pip install 'hdfs[kerberos]' "
                "(it needs a C compiler and the package libkrb5-dev or krb5-devel)"
            ) from error
        self._gssapi: Any = gssapi
        self._keytab = keytab
        self._cache = f"MEMORY:{uuid4().hex}"
        # The lock is needed because a login empties the ticket cache before it stores the new ticket.
        self._lock = threading.Lock()
        self._failures: dict[str, tuple[float, str]] = {}

    def begin(self, host: str) -> Handshake:
        """Starts a handshake with the HTTP service on `host`. Raises LoginFailed."""
        with self._lock:
            until, reason = self._failures.get(host, (0.0, ""))
            if time.monotonic() < until:
                raise LoginFailed(reason)
            try:
                context = self._context(host)
                return Handshake(context.step(), lambda token: self._verify(context, host, token))
            except self._gssapi.exceptions.GSSError as error:
                reason = self._explain(host, error)
                self._failures[host] = (time.monotonic() + RETRY_AFTER, reason)
                raise LoginFailed(reason) from error

    def _context(self, host: str) -> Any:
        gssapi, identity = self._gssapi, {}
        if self._keytab is not None:
            identity = {
                "name": gssapi.Name(self._keytab.principal, gssapi.NameType.kerberos_principal),
                "store": {"client_keytab": f"FILE:{self._keytab.file}", "ccache": self._cache},
            }
        mechanism = gssapi.MechType.kerberos
        return gssapi.SecurityContext(
            name=gssapi.Name(f"HTTP@{host}", gssapi.NameType.hostbased_service),
            creds=gssapi.Credentials(usage="initiate", mechs=[mechanism], **identity),
            mech=mechanism,
            usage="initiate",
        )

    def _verify(self, context: Any, host: str, token: bytes) -> None:
        try:
            context.step(token)
        except self._gssapi.exceptions.GSSError as error:
            raise LoginFailed(f"{host} failed Kerberos mutual authentication: {_reason(error)}") from error

    def _explain(self, host: str, error: Any) -> str:
        if self._keytab is None:
            return (
                f"Kerberos authentication to {host} failed: {_reason(error)}. Set kerberos.principal and "
                "kerberos.keytab, or run kinit"
            )
        return (
            f"Kerberos authentication to {host} as {self._keytab.principal} with the keytab {self._keytab.file} "
            f"failed: {_reason(error)}"
        )


def _reason(error: Any) -> str:
    """The error text. Prefers the Kerberos library's message, because the GSSAPI message is usually "Unspecified GSS failure"."""
    code, is_major = (error.min_code, False) if error.min_code else (error.maj_code, True)
    return "; ".join(error.get_all_statuses(code, is_major))


def challenge(response: requests.Response) -> str | None:
    """The Base64 token of the response's Negotiate header, which may be empty. None if there is no such header."""
    found = _CHALLENGE.search(response.headers.get("WWW-Authenticate", ""))
    return None if found is None else found[1]


@dataclass(frozen=True, slots=True)
class Negotiate:
    """Kerberos authentication for a `requests` session. After a 401, resends the request with a token. Raises LoginFailed.

    Hadoop sets a cookie after a successful handshake, so most requests need no handshake.
    """

    begin: Callable[[str], Handshake]

    def __call__(self, request: requests.PreparedRequest) -> requests.PreparedRequest:
        request.hooks["response"].append(self._authenticate)
        return request

    def _authenticate(self, response: requests.Response, **options: Any) -> requests.Response:
        # Streamed bodies cannot be resent, but they go only to DataNodes, which use a token in the URL instead of Kerberos.
        repeatable = isinstance(response.request.body, bytes | str | None)
        if response.status_code != 401 or challenge(response) is None or not repeatable:
            return response
        _ = response.content  # reading the body returns the connection to the pool
        host = urlsplit(response.url).hostname or ""
        handshake = self.begin(host)
        request = response.request.copy()
        request.headers.pop("Cookie", None)
        request.headers["Authorization"] = f"Negotiate {base64.b64encode(handshake.token).decode()}"
        second = response.connection.send(request, **options)
        # HDFS reports missing permissions in JSON. A 401 or 403 without JSON means that Hadoop rejected the Kerberos ticket.
        if second.status_code in (401, 403) and "json" not in second.headers.get("Content-Type", ""):
            second.close()
            raise LoginFailed(
                f"{host} rejected the Kerberos ticket (HTTP {second.status_code}). Check the clocks of both "
                f"machines, and the server's key for HTTP/{host}"
            )
        if token := challenge(second):
            handshake.verify(base64.b64decode(token))
        return second
