"""Debian's nginx and logrotate, unpacked into the project's cache, so that no system service starts. Loopback only."""

from __future__ import annotations

import contextlib
import grp
import gzip
import http.client
import os
import pwd
import re
import subprocess
import time
from collections.abc import Iterator, Mapping
from datetime import datetime
from email.utils import parsedate_to_datetime
from pathlib import Path

from jobserver.local.ports import LOOPBACK, busy_ports, free_ports
from jobserver.local.processes import end_children, start, wait_until
from tests.debian import unpacked

_DATED = ("olddir old", "dateext", "dateformat -%Y%m%d-%s")
ROTATIONS = {
    "compressed": ("compress", "delaycompress"),
    "truncated": ("copytruncate",),
    "moved": ("olddir old",),
    "dated_compressed": (*_DATED, "compress", "delaycompress"),
    "dated": _DATED,
    "gzipped": (),
}
"""The logrotate directives for the log of each site. nginx itself compresses the last one."""


def _program(name: str) -> list[str]:
    if (installed := Path("/usr/sbin", name)).exists():
        return [str(installed)]
    root = unpacked(name, name)
    assert root is not None, f"this test needs Debian's package {name}, or `apt-get` to download it"
    libraries = os.pathsep.join(map(str, root.glob("**/lib/*-linux-gnu")))
    return ["env", f"LD_LIBRARY_PATH={libraries}", str(root / "usr/sbin" / name)]


class Nginx:
    """Logs the requests for `/SITE` and its pages in `SITE/access.log` below `folder`."""

    def __init__(self, folder: Path, port: int) -> None:
        self.folder, self._port, self._rotated_at = folder, port, 0

    def request(self, site: str, number: int) -> None:
        self.get(f"/{site}?n={number}", {})

    def get(self, target: str, headers: Mapping[str, bytes]) -> datetime:
        """Returns the response's `Date`, which comes from the same cached clock as the time in the log.

        By then the request is logged: the only worker does that before it handles the next one.
        """
        dates = []
        with contextlib.closing(http.client.HTTPConnection(LOOPBACK, self._port, timeout=60)) as connection:
            for path in target, "/":
                connection.request("GET", path, headers=headers)
                response = connection.getresponse()
                assert response.read() == b"ok"
                dates.append(response.headers["Date"])
        return parsedate_to_datetime(dates[0])

    def rotate(self) -> None:
        wait_until(lambda: int(time.time()) > self._rotated_at, 5)  # a dated name has whole seconds
        command = [*_program("logrotate"), "--force", "--state", "logrotate.state", "logrotate.conf"]
        subprocess.run(command, cwd=self.folder, check=True, timeout=60)
        self._rotated_at = int(time.time() + 0.1)

    def logged(self, folder: str) -> list[str]:
        """The sorted query strings in all files below a folder."""
        return sorted(found for text in self._texts(folder) for found in re.findall(r"\?(n=\d+) ", text))

    def first_requests(self, folder: str) -> list[int]:
        """The number of the first request in each file below a folder."""
        return [int(found[1]) for text in self._texts(folder) if (found := re.search(r"\?n=(\d+)", text))]

    def _texts(self, folder: str) -> Iterator[str]:
        for one in (self.folder / folder).rglob("access.log*"):
            yield (gzip.decompress(one.read_bytes()) if ".gz" in one.name else one.read_bytes()).decode()


@contextlib.contextmanager
def nginx(folder: Path) -> Iterator[Nginx]:
    [port], locations, stanzas = free_ports(1), "", ""
    for site, directives in ROTATIONS.items():
        (folder / site / "old").mkdir(parents=True)
        (folder / site).chmod(0o755)  # logrotate refuses a folder that others can write
        log = folder / site / ("access.log.gz" if site == "gzipped" else "access.log")
        options = (
            " combined gzip buffer=16" if site == "gzipped" else ""
        )  # no line waits in so small a buffer
        locations += f"location /{site} {{ access_log {log}{options}; return 200 ok; }}\n"
        reopen = ("create", "postrotate", f"kill -USR1 $(cat {folder}/nginx.pid)", "endscript")
        lines = ("rotate 100", *directives, *(() if "copytruncate" in directives else reopen))
        stanzas += "\n".join([f"{log} {{", *lines, "}\n"])
    (folder / "logrotate.conf").write_text(stanzas)
    (folder / "logrotate.conf").chmod(0o644)
    temporary = " ".join(
        f"{kind}_temp_path tmp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    )
    (folder / "nginx.conf").write_text(
        f"user {pwd.getpwuid(os.getuid()).pw_name} {grp.getgrgid(os.getgid()).gr_name};\n"
        f"daemon off; pid nginx.pid; error_log stderr; events {{}}\nhttp {{ access_log off; {temporary}\n"
        f"server {{ listen {LOOPBACK}:{port}; location = / {{ return 200 ok; }}\n{locations} }} }}"
    )
    command = [*_program("nginx"), "-p", str(folder), "-c", "nginx.conf", "-e", "stderr"]
    child = start("nginx", command, log=folder / "nginx.log", cwd=folder, env=os.environ)
    try:
        wait_until(lambda: not child.running or (folder / "nginx.pid").exists(), 60)
        assert busy_ports([port]), child.last_words()
        yield Nginx(folder, port)
    finally:
        end_children([child], grace=10)
