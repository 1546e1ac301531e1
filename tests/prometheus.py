"""A real Prometheus on the loopback address, and its `promtool`.

The programs are those on PATH, or those of Debian's package, which is unpacked into the project's cache on first use.
"""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from http.client import HTTPConnection, HTTPException
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

from jobserver.local.ports import LOOPBACK, free_ports
from jobserver.local.processes import end_children, start, wait_until
from tests.debian import unpacked

MONITORING = Path(__file__).parents[1] / "deploy" / "monitoring"
RULES = MONITORING / "alerts.yaml"


class PrometheusMissing(Exception):
    """Neither Prometheus nor apt is installed."""


def program(name: str) -> Path:
    """`prometheus` or `promtool`. Raises PrometheusMissing, or CalledProcessError if the installation fails."""
    if found := shutil.which(name):
        return Path(found)
    folder = unpacked("prometheus", "prometheus")
    if folder is None:
        raise PrometheusMissing(f"this test needs `{name}` on PATH, or `apt-get` to download it")
    return folder / "usr" / "bin" / name


def promtool(*arguments: str | Path, text: str = "") -> None:
    """Runs `promtool` with `text` as its input, and asserts that it succeeds."""
    done = subprocess.run(
        [program("promtool"), *arguments], input=text, capture_output=True, text=True, timeout=120
    )
    assert done.returncode == 0, done.stdout + done.stderr


class Prometheus:
    """The HTTP API of a running server."""

    def __init__(self, port: int) -> None:
        self._port = port

    def api(self, path: str, **parameters: Any) -> Any:
        """The `data` of a successful response."""
        status, body = self._get(f"/api/v1/{path}?{urlencode(parameters)}")
        assert status == 200, body
        return json.loads(body)["data"]

    def query(self, expression: str) -> list[dict[str, Any]]:
        """The series of an expression at this moment."""
        return self.api("query", query=expression)["result"]

    def value(self, expression: str) -> float | None:
        """The value of an expression that has at most one series."""
        [value] = [float(series["value"][1]) for series in self.query(expression)] or [None]
        return value

    def is_ready(self) -> bool:
        try:
            return self._get("/-/ready")[0] == 200
        except (OSError, HTTPException):
            return False

    def _get(self, path: str) -> tuple[int, bytes]:
        connection = HTTPConnection(LOOPBACK, self._port, timeout=30)
        try:
            connection.request("GET", path)
            response = connection.getresponse()
            return response.status, response.read()
        finally:
            connection.close()


@contextmanager
def scraping(folder: Path, targets: Sequence[str]) -> Iterator[Prometheus]:
    """A Prometheus with the project's alert rules that scrapes these `host:port` addresses every second."""
    config = {
        "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
        "rule_files": [str(RULES)],
        "scrape_configs": [{"job_name": "jobserver", "static_configs": [{"targets": list(targets)}]}],
    }
    (folder / "prometheus.yml").write_text(json.dumps(config))
    [port] = free_ports(1)
    command = [
        program("prometheus"),
        f"--web.listen-address={LOOPBACK}:{port}",
        f"--config.file={folder}/prometheus.yml",
        f"--storage.tsdb.path={folder}/data",
    ]
    child = start("Prometheus", command, log=folder / "prometheus.log", cwd=folder, env={"PATH": os.defpath})
    try:
        server = Prometheus(port)
        wait_until(lambda: not child.running or server.is_ready(), 60)
        assert server.is_ready(), f"Prometheus did not start: {child.last_words()}"
        yield server
    finally:
        end_children([child], grace=0)
