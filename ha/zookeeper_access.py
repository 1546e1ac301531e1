"""How ZooKeeper is reached: sockets with or without TLS, the servers' login, and who may use their nodes."""

from __future__ import annotations

import ssl
from dataclasses import dataclass, field
from typing import Any

from kazoo.handlers.threading import SequentialThreadingHandler
from kazoo.security import OPEN_ACL_UNSAFE, make_digest_acl

USER = "jobserver"


@dataclass(frozen=True, slots=True)
class Access:
    """`password`: of the servers' digest login; empty: none. `required`: the cluster's nodes are only for those who have it."""

    tls: ssl.SSLContext | None = None
    password: str = field(default="", repr=False)
    required: bool = True

    @property
    def logins(self) -> list[tuple[str, str]]:
        """As kazoo takes them."""
        return [("digest", f"{USER}:{self.password}")] if self.password else []

    @property
    def acl(self) -> Any:
        """The access list of each node of the cluster."""
        if self.password and self.required:
            return [make_digest_acl(USER, self.password, all=True)]
        return OPEN_ACL_UNSAFE


class Sockets(SequentialThreadingHandler):  # type: ignore[misc]  # kazoo has no types
    """kazoo's threads, but an attempt to reach a host takes `limit` seconds at most, since a host without power never answers.

    kazoo's own TLS is not used: it trusts the system's authorities beside the given one. `trouble`: why TLS failed last.
    """

    def __init__(self, limit: float, tls: ssl.SSLContext | None) -> None:
        super().__init__()
        self._limit = limit
        self._tls = tls
        self.trouble: str | None = None

    def create_connection(self, *args: Any, timeout: float, hostname: str, **kwargs: Any) -> Any:
        """A connected socket. Raises OSError."""
        plain = super().create_connection(*args, timeout=min(timeout, self._limit), **kwargs)
        if self._tls is None:
            return plain
        try:
            return self._tls.wrap_socket(plain, server_hostname=hostname)
        except OSError as error:
            self.trouble = f"TLS handshake with {hostname} failed: {error}"
            raise

    def select(self, readers: list[Any], *others: Any) -> Any:
        """Counts decrypted bytes as readable. kazoo alone leaves the second answer in a TLS record unread until more arrives."""
        ready = [each for each in readers if isinstance(each, ssl.SSLSocket) and each.pending()]
        return (ready, [], []) if ready else super().select(readers, *others)
