"""A load balancer for HTTP that stays with one server until that refuses a connection, and makes the faults that a test orders.

It never repeats a request that a server may have taken: when a server dies with one, the client's connection is closed.
"""

import contextlib
import http.client
import http.server
import re
import threading
from dataclasses import dataclass, field
from enum import Enum, auto

OF_ONE_CONNECTION = {"connection", "keep-alive", "transfer-encoding", "content-length", "expect"}


class Fault(Enum):
    REFUSED = auto()  # 503, and no server hears of the request
    FAILED = auto()  # 500, after a server has answered
    CLOSED = auto()  # the connection is closed, after a server has answered
    HELD = auto()  # the server's answer comes late


@dataclass
class Order:
    """A fault that waits for its request. `met` is set when it has struck; set `released` to end a hold early."""

    fault: Fault
    request: str
    seconds: float
    met: threading.Event = field(default_factory=threading.Event)
    released: threading.Event = field(default_factory=threading.Event)


class Balancer(http.server.ThreadingHTTPServer):
    """`servers`: their URLs by id. `current` is the id of the one that is asked first; a test may set it."""

    request_queue_size = 128

    def __init__(self, servers):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.host, self.port = self.server_address
        self.url = f"http://{self.host}:{self.port}"
        self.current = next(iter(servers))
        self.requests = []
        """All that came, like `GET /sessions/1`."""
        self._servers = servers
        self._orders = []
        self._lock = threading.Lock()

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.05,)).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def inject(self, fault, request="", seconds=20.0):
        """Orders a fault, once, for the next request that matches a pattern like `POST .*/statements`."""
        self._orders.append(order := Order(fault, request, seconds))
        return order

    def order_for(self, request):
        with self._lock:
            self.requests.append(request)
            for order in self._orders:
                if re.search(order.request, request):
                    self._orders.remove(order)
                    return order
        return None

    def connect(self):
        """A connection to the first server that takes one; None if none does."""
        for server in dict.fromkeys([self.current, *self._servers]):
            connection = http.client.HTTPConnection(self._servers[server].removeprefix("http://"))
            with contextlib.suppress(ConnectionError):
                connection.connect()
                self.current = server
                return connection
        return None


class _Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def forward(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        order = self.server.order_for(f"{self.command} {self.path}")
        fault = order and order.fault
        connection = None if fault is Fault.REFUSED else self.server.connect()
        answer = self.ask(connection, body) if connection else (503, [], b"no server is available")
        if order:
            order.met.set()
        if fault is Fault.HELD:
            order.released.wait(order.seconds)
        if fault is Fault.CLOSED or answer is None:
            self.close_connection = True
        elif fault is Fault.FAILED:
            self.answer(500, [], b"the balancer has failed")
        else:
            self.answer(*answer)

    do_GET = do_POST = do_PUT = do_DELETE = forward

    def ask(self, connection, body):
        with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
            connection.request(self.command, self.path, body, dict(_passed_on(self.headers)))
            response = connection.getresponse()
            return response.status, _passed_on(response.headers), response.read()
        return None

    def answer(self, status, headers, body):
        self.send_response_only(status)
        for name, value in [*headers, ("Content-Length", len(body))]:
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def handle(self):
        with contextlib.suppress(ConnectionError):  # the client has gone
            super().handle()


def _passed_on(headers):
    return [(name, value) for name, value in headers.items() if name.lower() not in OF_ONE_CONNECTION]
