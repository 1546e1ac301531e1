"""The cluster as a drill reaches it: through any server, or through one by its id. Nothing here judges."""

from __future__ import annotations

import itertools
import time
from collections.abc import Callable, Mapping
from typing import Any, TypeVar
from urllib.parse import urlencode

from jobserver.client.core import Refused, Response, Send, checked
from jobserver.drills.workload import Exchange
from jobserver.model.errors import FaultRefused, TimedOut, Unavailable

T = TypeVar("T")
LOOK = 0.25
"""Seconds between two looks at something that is waited for."""
ANSWER = 15.0
"""Seconds that one server has to answer a question."""


class Cluster:
    """`picture`: an answer of GET /cluster. `patience`: seconds for which anything is waited for. Raises FaultRefused.

    `away`: servers that a fault has taken, which are asked only by their ids.
    """

    def __init__(self, picture: Mapping[str, Any], exchange: Exchange, patience: float) -> None:
        self.urls: dict[str, str] = {one["id"]: one["url"] for one in picture["servers"]}
        self.away: set[str] = set()
        self.exchange = exchange
        self.patience = patience
        self._turns = itertools.count()
        if len(self.urls) < 2:
            raise FaultRefused("Drills require at least two servers: one that fails and one that takes over.")
        for one in picture["servers"]:
            if trouble := trouble_of(one):
                raise FaultRefused(f"Drills require a healthy cluster, but {trouble}.")

    def send(
        self,
        server: str,
        method: str,
        path: str,
        body: bytes = b"",
        headers: Mapping[str, str] | None = None,
    ) -> Response:
        """Sends a request once. Raises Refused, TimedOut, Unavailable."""
        seconds = ANSWER if method == "GET" else self.patience
        response = self.exchange(Send(self.urls[server], method, path, body, headers or {}, seconds))
        if response is None or not response.status:
            raise Unavailable(
                f"server {server} at {self.urls[server]} did not respond to {method} {path} within {seconds:g} s"
            )
        return checked(response)

    def anybody(self) -> str:
        """The next server that is not away."""
        there = [server for server in self.urls if server not in self.away]
        return there[next(self._turns) % len(there)]

    def ask(
        self, method: str, path: str, body: bytes = b"", headers: Mapping[str, str] | None = None
    ) -> Response:
        """Sends a request that may be repeated, until a server answers it. Raises Refused, TimedOut."""
        return self.until(
            f"a response to {method} {path}", lambda: self.send(self.anybody(), method, path, body, headers)
        )

    def read(self, path: str, **query: Any) -> Any:
        """The JSON of a GET. Raises as `ask`."""
        return self.ask("GET", with_query(path, **query)).json()

    def find(self, path: str, **query: Any) -> Any:
        """The same; None if there is no such thing."""
        try:
            return self.read(path, **query)
        except Refused as refused:
            if refused.status != 404:
                raise
            return None

    def faults(self, server: str, context_id: str | None = None) -> Any:
        """What a server says of its faults, and sees of a context. Raises as `send`."""
        return self.send(server, "GET", with_query(f"/cluster/{server}/faults", context=context_id)).json()

    def servers(self) -> dict[str, Any]:
        """The servers by id, as one of them sees them. A server that was started again may have another address."""
        found = {one["id"]: one for one in self.read("/cluster")["servers"]}
        self.urls.update({server: one["url"] for server, one in found.items() if server in self.urls})
        return found

    def until(self, what: str, look: Callable[[], T | None], longer: float = 0.0) -> T:
        """Looks until something is found. Raises TimedOut, `longer` seconds after the usual patience."""
        deadline = time.monotonic() + self.patience + longer
        while True:
            trouble = ""
            try:
                if found := look():
                    return found
            except (Unavailable, TimedOut) as error:
                trouble = f" ({error.message})"
            if time.monotonic() > deadline:
                raise TimedOut(f"timed out after {self.patience + longer:g} s waiting for {what}{trouble}")
            time.sleep(LOOK)


def trouble_of(server: Mapping[str, Any]) -> str | None:
    """Why a server of GET /cluster is not fit for the next fault; None if it is."""
    if server["state"] != "alive":
        return f"server {server['id']} is {server['state']}"
    return next((one["text"] for one in server.get("unreachable", ()) if one["kind"] == "server"), None)


def with_query(path: str, /, **query: Any) -> str:
    """The path with those parameters that are not None."""
    given = {key: value for key, value in query.items() if value is not None}
    return f"{path}?{urlencode(given)}" if given else path
