"""Decides which server receives a request, and when the request is retried. Pure.

If a server is busy or does not respond, the next one is tried until the retry timeout expires.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import BinaryIO

from jobserver.client.authentication import Credentials, Server, Token, server_of
from jobserver.client.messages import (
    LATER,
    UNSENT,
    Conversation,
    FileBody,
    Pause,
    Response,
    Send,
    checked,
    error_message,
)
from jobserver.model.errors import BadRequest, TimedOut, Unavailable

PAUSE = 0.2
"""Seconds to wait before trying the servers again, once all of them have failed."""
LONGEST_PAUSE = 2.0
CLOCK_SLACK = 0.1
"""How many seconds early a transport's timeout may expire."""
_TLS_ADVICE = (
    "The server must have TLS enabled and a certificate for that host name. Specify its CA bundle with --ca "
    "or JOBSERVER_CA, or with ca= in Python"
)


class Requester:
    """Sends each request to one server after another until one responds. `servers` is a list of URLs or a single URL.

    `now`: a monotonic clock in seconds. `patience`: the retry timeout of each request, in seconds.
    """

    def __init__(
        self,
        servers: Sequence[str],
        now: Callable[[], float],
        patience: float = 60.0,
        credentials: Credentials | Token | None = None,
        team: str | None = None,
    ) -> None:
        addresses = [servers] if isinstance(servers, str) else servers
        self._servers = [server_of(address, credentials) for address in addresses]
        if team:
            if not re.fullmatch(r"[!-~]+", team):
                raise BadRequest(f"{team!r} is not the name of a team")
            self._servers = [Server(each.url, {**each.headers, "X-Team": team}) for each in self._servers]
        if not self._servers:
            raise BadRequest("at least one server URL is required, such as http://127.0.0.1:8090")
        self._now = now
        self._patience = patience
        self._at = 0

    def request(
        self,
        method: str,
        path: str,
        body: bytes | FileBody = b"",
        headers: Mapping[str, str] | None = None,
        *,
        repeatable: bool = True,
        later: Collection[int] = LATER,
        wait: float = 0.0,
        into: BinaryIO | None = None,
        seconds: float | None = None,
    ) -> Conversation[Response]:
        """Sends a request, with retries, and returns the final response. Tries each server once before it can time out.

        A request whose response is lost is retried only if `repeatable` is set. The HTTP statuses in `later` also cause a retry.
        Each try's timeout is extended by `wait` seconds. If `into` is set, the response body is written to that file.
        If `seconds` is set, a request that gets no response is repeated for that long, and then raises TimedOut.
        Raises Refused or TimedOut for an error response, and Unavailable if no server responds in time.
        """
        # An upload may take longer than the retry timeout, so an upload's retry timeout starts only when its first try fails.
        deadline = None if isinstance(body, FileBody) else self._now() + self._patience
        trouble, asked = "no request was sent", 0
        distrusted: set[int] = set()
        end = math.inf if seconds is None else self._now() + seconds
        while True:
            server = self._servers[self._at]
            left = max(self._patience if deadline is None else deadline - self._now(), 1.0)
            sent = {**server.headers, **(headers or {})}
            timeout = wait + min(left, 30.0)
            if seconds is not None:
                expiry = min(self._now() + timeout, end)
                timeout = min(timeout, max(end - self._now(), 3.0))
            response = yield Send(server.url, method, path, body, sent, timeout, into)
            if response is None and seconds is not None and self._now() >= expiry - CLOCK_SLACK:
                if expiry == end:
                    raise TimedOut(
                        f"{method} {path} got no response within {seconds:g} s; it may still be running"
                    )
                deadline = None  # the server may be working on it, so the retry timeout starts again
            if response is not None and response.status not in (UNSENT.status, *later):
                return checked(response)
            if response is None and not repeatable:
                raise Unavailable(
                    f"{server.url} did not respond, so the outcome of {method} {path} is unknown"
                )
            if deadline is None:
                deadline = self._now() + self._patience
            heard = None if response is UNSENT else response
            trouble = f"{server.url} is not responding" if heard is None else error_message(heard)
            if heard is not None and heard.status == UNSENT.status:
                trouble = f"cannot establish a TLS connection to {server.url}: {trouble}. {_TLS_ADVICE}"
                distrusted.add(self._at)
                if len(distrusted) == len(self._servers):
                    raise Unavailable(trouble)
            self._at = (self._at + 1) % len(self._servers)
            asked += 1
            pause = _retry_after(response) if asked % len(self._servers) == 0 else 0.0
            if asked >= len(self._servers) and self._now() + pause >= deadline:
                raise Unavailable(
                    f"no server was available within {self._patience:g} s; last error: {trouble}"
                )
            if pause > 0:
                yield Pause(pause)


def _retry_after(response: Response | None) -> float:
    text = "" if response is None else response.headers.get("retry-after", "")
    return min(float(text), LONGEST_PAUSE) if text.isdecimal() else PAUSE
