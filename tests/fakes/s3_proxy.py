"""An HTTP proxy in front of a real S3 server, which produces the responses that MinIO cannot be made to give."""

from __future__ import annotations

import http.client
import http.server
import re
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from urllib.parse import unquote

LOOPBACK = "127.0.0.1"


@dataclass
class Response:
    status: int
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)


Forward = Callable[[], Response]
Fault = Callable[[Forward], Response | None]
"""Handles one request, with or without forwarding it. None closes the connection without a response."""


def error(status: int, code: str) -> Fault:
    """Responds with an S3 error and does not forward the request."""
    return lambda _: Response(
        status, f"<Error><Code>{code}</Code><Message>injected</Message></Error>".encode()
    )


def lose_response(forward: Forward) -> None:
    """The server executes the request, but the client never learns that."""
    forward()


def ignore_precondition(forward: Forward) -> Response:
    """Reports success where the server has rejected a conditional write."""
    response = forward()
    return Response(200, b"<Result><ETag>x</ETag></Result>") if response.status == 412 else response


class S3Proxy(http.server.ThreadingHTTPServer):
    """`requests` lists every request as "METHOD /path?query"."""

    def __init__(self, upstream_port: int) -> None:
        super().__init__((LOOPBACK, 0), _Handler)
        self.upstream_port = upstream_port
        self.endpoint = f"http://{LOOPBACK}:{self.server_port}"
        self.requests: list[str] = []
        self.planned: list[tuple[str, Fault]] = []
        self.has_object_lock = False
        """If set, uploads need Content-MD5, as with a retention period on Amazon S3. MinIO does not require it."""
        self.archived: set[str] = set()
        """The keys that are listed with the storage class GLACIER, and cannot be read."""

    def inject(self, pattern: str, fault: Fault, times: int = 1) -> None:
        """Applies the fault to the next requests that match a regular expression."""
        self.planned += [(pattern, fault)] * times

    def count(self, pattern: str) -> int:
        return sum(bool(re.search(pattern, request)) for request in self.requests)

    def fault_for(self, request: str) -> Fault:
        self.requests.append(request)
        for index, (pattern, _) in enumerate(self.planned):
            if re.search(pattern, request):
                return self.planned.pop(index)[1]
        return lambda forward: forward()


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: S3Proxy

    def handle_request(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        fault = self.server.fault_for(f"{self.command} {self.path}")
        if self.server.has_object_lock and self.command == "PUT" and "Content-MD5" not in self.headers:
            fault = error(400, "InvalidRequest")
        if self.command == "GET" and self.path.split("/", 2)[-1] in self.server.archived:
            fault = error(403, "InvalidObjectState")
        response = fault(lambda: self._forward(body))
        if response is None:
            self.close_connection = True
            return
        self.send_response(response.status)
        for name, value in {"Content-Length": str(len(response.body)), **response.headers}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(response.body)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = handle_request

    def _forward(self, body: bytes) -> Response:
        """Keeps the Host header, which is signed."""
        with closing(http.client.HTTPConnection(LOOPBACK, self.server.upstream_port, timeout=30)) as upstream:
            upstream.request(self.command, self.path, body, dict(self.headers))
            response = upstream.getresponse()
            headers = {name: value for name, value in response.getheaders() if name != "Transfer-Encoding"}
            content = response.read()
        if self.server.archived and "list-type=2" in self.path:
            content = re.sub(rb"<Key>(.*?)</Key>.*?</StorageClass>", self._with_storage_class, content)
            headers["Content-Length"] = str(len(content))
        return Response(response.status, content, headers)

    def _with_storage_class(self, entry: re.Match[bytes]) -> bytes:
        is_archived = unquote(entry[1].decode()) in self.server.archived
        return entry[0].replace(b"STANDARD", b"GLACIER") if is_archived else entry[0]

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def proxied(upstream_port: int) -> Iterator[S3Proxy]:
    """A running proxy."""
    with S3Proxy(upstream_port) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield proxy
        finally:
            proxy.shutdown()
