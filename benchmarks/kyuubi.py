"""A session on an Apache Kyuubi server, over its REST API (v1), with the same kind of connection as our own servers get.

With `KYUUBI_URL=http://localhost:10099` (`http://user:password@…` for a login) the clients of `make bench BENCH=queries` ask that
server the same statements in turns, and the table gets a column for it. They open eight sessions there, cache a million rows as a
temporary view, and close the sessions at the end. For a fair comparison run its engine on the same machine, with `local[2]` and
the same Spark. This client follows Kyuubi's source, and is tested against a fake of that API only.
"""

from __future__ import annotations

import base64
import json
import time
from collections.abc import Mapping
from typing import Any
from urllib.parse import unquote, urlsplit

from benchmarks.cluster import Refused
from benchmarks.connection import Connection, http_request

ROWS = 100
"""Most rows that are fetched of an answer."""


class KyuubiSession:
    """`url`: http://host:port, perhaps with user:password@. `settings`: of the session. Raises Refused, OSError, EOFError."""

    def __init__(self, url: str, settings: Mapping[str, str]) -> None:
        address = urlsplit(url)
        if address.scheme != "http" or not address.hostname:
            raise Refused(
                "KYUUBI_URL must be the address of Kyuubi's REST API, such as http://localhost:10099"
            )
        self._headers = {"Content_Type": "application/json"}
        if address.username:
            login = unquote(f"{address.username}:{address.password or ''}")
            self._headers["Authorization"] = f"Basic {base64.b64encode(login.encode()).decode()}"
        self._connection = Connection(url)
        self._session = self._call("POST", "sessions", {"configs": dict(settings)})["identifier"]

    def ask(self, text: str) -> tuple[float, list[list[Any]]]:
        """The seconds until the rows of a statement are here, and these. Nothing is polled, and closing does not count."""
        begin = time.perf_counter()
        statement = {"statement": text, "runAsync": False, "queryTimeout": 0}
        operation = self._call("POST", f"sessions/{self._session}/operations/statement", statement)[
            "identifier"
        ]
        found = self._call("GET", f"operations/{operation}/rowset?maxrows={ROWS}&fetchorientation=FETCH_NEXT")
        seconds = time.perf_counter() - begin
        self._call("PUT", f"operations/{operation}", {"action": "close"})
        return seconds, [[field["value"] for field in row["fields"]] for row in found["rows"]]

    def close(self) -> None:
        """Ends the session."""
        try:
            self._call("DELETE", f"sessions/{self._session}")
        finally:
            self._connection.close()

    def _call(self, method: str, path: str, body: object = None) -> Any:
        data = b"" if body is None else json.dumps(body).encode()
        status, answer = self._connection.ask(http_request(method, f"/api/v1/{path}", data, **self._headers))
        if status != 200:
            raise Refused(f"Kyuubi: {method} {path}: {status}: {answer[:500].decode(errors='replace')}")
        return json.loads(answer) if answer else None
