"""The cookie that lets an open query continue over HTTP while the database is unavailable. No I/O.

Each HTTP call can reach another server, so a server's copy of a fetch position may be outdated, and after an outage the
database's may be. The cookie names the connection's last query for as long as all its calls reach the server that started it,
and only then is that server's copy used. Once rows were fetched from the copy alone, the cookie is pinned: it keeps naming the
query until that is closed, and other servers refuse to fetch, instead of repeating rows.
"""

from __future__ import annotations

from dataclasses import dataclass

NAME = "jdbc_fetch"
USER_AGENT = "Java/THttpClient/HC"
"""Thrift's Java client, which never reuses a sequence number. Hive's JDBC driver gives it a cookie store per connection."""
_PINNED, _NONE = "pinned.", "none"


@dataclass(slots=True)
class FetchCookie:
    """`value` is that of the request at first, and that of the response in the end.

    A `key` identifies an operation, and a `token` one copy of it: a retried ExecuteStatement can leave copies on two servers.
    """

    value: str

    def names(self, key: str, token: str) -> bool:
        return self.value.removeprefix(_PINNED) == f"{key}.{token}"

    def is_pinned_to(self, key: str) -> bool:
        return self.value.startswith(f"{_PINNED}{key}.")

    def started(self, key: str, token: str) -> None:
        if not self.value.startswith(_PINNED):
            self.value = f"{key}.{token}"

    def pin(self, key: str, token: str) -> None:
        self.value = f"{_PINNED}{key}.{token}"

    def moved(self, key: str) -> None:
        """Notes that a call has reached a server without the copy that the cookie names."""
        if self.value.startswith(f"{key}."):
            self.value = _NONE

    def closed(self, key: str) -> None:
        if self.value.removeprefix(_PINNED).startswith(f"{key}."):
            self.value = _NONE
