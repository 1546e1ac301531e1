"""The routes of Kyuubi's REST API that the benchmark uses, as its source has them. Listens on loopback."""

import json
import threading
import uuid
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

BUFFERED = 8192
"""Most bytes of an answer whose length Jersey, which serves Kyuubi's routes, tells ahead."""


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def serve(self):
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])) or "null")
        try:
            status, answer = (
                200,
                self._answer(self.path.partition("?")[0].removeprefix("/api/v1/").split("/"), body),
            )
        except KeyError as error:
            status, answer = 404, {"message": f"not found: {error}"}
        data = b"" if answer is None else json.dumps(answer).encode()
        self.send_response_only(status)
        if len(data) > BUFFERED:
            self.send_header("Transfer-Encoding", "chunked")
            data = b"%X\r\n%b\r\n0\r\n\r\n" % (len(data), data)
        else:
            self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    do_GET = do_POST = do_PUT = do_DELETE = serve

    def _answer(self, path, body):
        sessions, operations, new = self.server.sessions, self.server.operations, str(uuid.uuid4())
        match self.command, path, body:
            case "POST", ["sessions"], {"configs": configs}:
                sessions[new] = self.headers["Authorization"], configs
                return {"identifier": new}
            case "POST", ["sessions", session, "operations", "statement"], {"runAsync": False} if (
                session in sessions
            ):
                operations[new] = self.server.rows_of(body["statement"])
                return {"identifier": new}
            case "GET", ["operations", operation, "rowset"], None:
                rows = [{"fields": [{"value": value} for value in row]} for row in operations[operation]]
                return {"rows": rows, "rowCount": len(rows)}
            case "PUT", ["operations", operation], {"action": "close"}:
                del operations[operation]
            case "DELETE", ["sessions", session], None:
                del sessions[session]
            case _:
                raise KeyError(self.path)
        return None


@contextmanager
def fake_kyuubi(rows_of):
    """A server whose `sessions` and `operations` are the open ones. `rows_of` answers a statement."""
    with ThreadingHTTPServer(("127.0.0.1", 0), _Handler) as server:
        server.rows_of, server.sessions, server.operations = rows_of, {}, {}
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            yield server
        finally:
            server.shutdown()
