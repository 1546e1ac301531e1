"""An HttpFS server on the loopback address, with its files in a dictionary.

Like Hadoop's own, it ignores most options of WebHDFS.
"""

from __future__ import annotations

import http.server
import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from urllib.parse import parse_qsl, unquote, urlsplit

PREFIX = "/webhdfs/v1"
Answer = tuple[int, dict[str, object]]
"""Status and JSON; what it gives as "Location" is the header, too."""


@dataclass(frozen=True, slots=True)
class Call:
    """One request: `url` with its query, `path` in HDFS."""

    url: str
    path: str
    query: dict[str, str]
    body: bytes


class HttpFs:
    """The files by their absolute paths, and one method for each operation."""

    def __init__(self) -> None:
        self.files: dict[str, bytes] = {}
        self.url = ""
        self.connections = 0

    def create(self, call: Call) -> Answer:
        """A call without "data" is sent back to the same server, with it. `createflag` is not read."""
        if "data" not in call.query:
            return 307, {"Location": f"{call.url}&data=true"}
        if call.path in self.files and call.query.get("overwrite") == "false":
            return 500, _remote("FileAlreadyExistsException", f"{call.path} already exists")
        self.files[call.path] = call.body
        return 201, {"Location": self.url + PREFIX + call.path}

    def rename(self, call: Call) -> Answer:
        """`renameoptions` is not read, and a refusal is a bare "false"."""
        target = call.query["destination"]
        done = call.path in self.files and target not in self.files
        if done:
            self.files[target] = self.files.pop(call.path)
        return 200, {"boolean": done}

    def delete(self, call: Call) -> Answer:
        """Whether there was something to delete."""
        gone = [name for name in self.files if f"{name}/".startswith(f"{call.path}/")]
        for name in gone:
            del self.files[name]
        return 200, {"boolean": bool(gone)}

    def mkdirs(self, _: Call) -> Answer:
        """Folders are nothing of their own here."""
        return 200, {"boolean": True}

    def answer(self, call: Call) -> Answer:
        """What the operation of a call answers."""
        known = {"CREATE": self.create, "RENAME": self.rename, "DELETE": self.delete, "MKDIRS": self.mkdirs}
        return known[call.query["op"]](call)

    @contextmanager
    def serving(self) -> Iterator[str]:
        """Its URL, until the end of the block."""
        fs = self

        class Handler(http.server.BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def setup(self) -> None:
                fs.connections += 1
                super().setup()

            def _answer(self) -> None:
                body = self.rfile.read(int(self.headers.get("Content-Length") or 0))
                parts = urlsplit(self.path)
                path = unquote(parts.path).removeprefix(PREFIX)
                call = Call(fs.url + self.path, path, dict(parse_qsl(parts.query)), body)
                status, told = fs.answer(call)
                text = json.dumps(told).encode()
                self.send_response(status)
                if "Location" in told:
                    self.send_header("Location", str(told["Location"]))
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(text)))
                self.end_headers()
                self.wfile.write(text)

            do_PUT = do_DELETE = _answer

            def log_message(self, *_: object) -> None:
                pass

        with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
            thread = threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True)
            thread.start()
            self.url = f"http://127.0.0.1:{server.server_address[1]}"
            try:
                yield self.url
            finally:
                server.shutdown()
                thread.join()


def _remote(kind: str, message: str) -> dict[str, object]:
    return {"RemoteException": {"exception": kind, "message": message}}
