"""TLS contexts that reload their certificate files: each new connection uses the current contents of the files.

Open connections are unaffected. If the files are unusable, as when the key does not match, the previous certificates stay in use.
"""

from __future__ import annotations

import contextlib
import ssl
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path
from typing import Any, Self

from jobserver.model.reloading import Reloading

File = Path | str


class BadCertificates(OSError):
    """A certificate or key file cannot be used. The message names the files."""


def accepting(cert: File, key: File, protocols: Sequence[str] = ()) -> ssl.SSLContext:
    """Returns a server-side SSLContext. `protocols` are offered in the handshake (ALPN). Raises BadCertificates."""

    def read() -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(cert, key, password="")  # never prompt for a passphrase
        if protocols:
            context.set_alpn_protocols(protocols)
        return context

    return _ReloadingContext(read, (cert, key))


def connecting(
    ca: File | None, cert: File | None = None, key: File | None = None, *, checked: bool = True
) -> ssl.SSLContext:
    """Returns a client-side SSLContext. Raises BadCertificates.

    If `checked` is true, the server's certificate must match the host name and be issued by a CA in the file `ca` (by default, a
    CA that the system trusts). `cert` and `key` are the client's certificate and key, in case the server requests them.
    """

    def read() -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=ca)  # noqa: TID251 - this function replaces it
        accept_plain_authorities(context)
        if not checked:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        if cert is not None:
            context.load_cert_chain(cert, key, password="")
        return context

    return _ReloadingContext(read, (ca, cert, key))


def accept_plain_authorities(context: ssl.SSLContext) -> None:
    """Clears the strict flag of Python 3.13 and newer, which rejects the certificates that MySQL and many tutorials generate."""
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT


@cache
def system_trust() -> ssl.SSLContext:
    """A shared client-side SSLContext for the CAs that the system trusts. Use it instead of a library's stricter default."""
    return connecting(None)


def refusal(listener: ssl.SSLContext, caller: ssl.SSLContext, host: str) -> str | None:
    """Returns why the client would reject the server's certificate for this host, or None. The handshake runs in memory."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = caller.wrap_bio(back, there, server_hostname=host)
    server = listener.wrap_bio(there, back, server_side=True)
    try:
        for side in (client, server, client, server, client):
            with contextlib.suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLCertVerificationError as error:
        return error.verify_message.rstrip(".")
    return None


class _ReloadingContext(ssl.SSLContext):
    """An SSLContext that reloads its certificate files, and delegates each connection to the most recently loaded SSLContext.

    Libraries hold on to one SSLContext object. Reloading into that object would not work, because a CA cannot be removed from it.
    """

    def __new__(cls, *_: object) -> Self:
        return super().__new__(cls, ssl.PROTOCOL_TLS_CLIENT)

    def __init__(self, read: Callable[[], ssl.SSLContext], files: Sequence[File | None]) -> None:
        self._read = read
        self._files = [Path(file) for file in files if file is not None]
        self._names = ", ".join(map(str, self._files))
        self._current = Reloading("certificates", self._usable, self._files).current

    def wrap_socket(self, *args: Any, **kwargs: Any) -> ssl.SSLSocket:
        return self._current().wrap_socket(*args, **kwargs)

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        return self._current().wrap_bio(*args, **kwargs)

    def _usable(self) -> ssl.SSLContext:
        try:
            return self._read()
        except (OSError, ValueError) as error:
            raise BadCertificates(
                f"{error}; {self._names} must be readable and in PEM format, and the private "
                "key must match its certificate and have no passphrase"
            ) from error
