"""The cookie that lets an open statement continue over HTTP while the database is unavailable. No I/O.

Each HTTP call can reach another server, so a server's copy of a fetch position may be outdated, and after an outage the
database's may be. The client therefore carries the position of its latest statement. A server uses its copy only if that
matches the cookie. Once rows were fetched without the database, the cookie is pinned: it keeps naming that statement until it is
closed, and a server without the copy refuses to fetch, instead of repeating rows.
"""

from __future__ import annotations

from dataclasses import dataclass

from jobserver.model.sessions import Entry

NAME = "jdbc_fetch"
USER_AGENT = "Java/THttpClient/HC"
"""Hive's JDBC driver, which has a cookie store for each connection, and never reuses a sequence number."""
_PINNED = "pinned."


@dataclass(slots=True)
class FetchCookie:
    """`value` is that of the request at first, and that of the response in the end."""

    value: str

    def matches(self, entry: Entry, *, is_retry: bool) -> bool:
        """Whether the client is at the entry's position. A retried fetch may still be at the previous one."""
        positions = (_position(entry, "next"), _position(entry, "last" if is_retry else "next"))
        return self.value.removeprefix(_PINNED) in positions

    def is_pinned_to(self, key: str) -> bool:
        return self.value.startswith(f"{_PINNED}{key}.")

    def advance(self, entry: Entry, *, pin: bool) -> None:
        if self.is_pinned_to(entry.key) or not self.value.startswith(_PINNED):
            self.value = _PINNED * pin + _position(entry, "next")

    def release(self, key: str) -> None:
        if self.is_pinned_to(key):
            self.value = "closed"


def _position(entry: Entry, field: str) -> str:
    """Includes the job once rows were fetched, because a query that ran again may have other rows."""
    _, row = entry.document.get(field, (0, 0))
    return f"{entry.key}.{row}.{entry.job_id}" if row else f"{entry.key}.0"
