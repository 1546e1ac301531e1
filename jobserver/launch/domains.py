"""Sends requests to `jobserver driver`, which a domain's launch prefix runs as the domain's Unix user.

A request is one JSON object on stdin, and the reply is one line on stdout, because sudo closes all other descriptors and resets
the environment. `driver_main.py` lists the requests. A team's code controls everything that runs as its user, so a reply may be
late, huge or false. Never use it for anything outside its own domain.
"""

from __future__ import annotations

import concurrent.futures
import json
import logging
import os
import subprocess
import sysconfig
import threading
from collections.abc import Iterable, Mapping
from dataclasses import astuple, dataclass, field
from pathlib import Path
from typing import IO, Any

from checkpoint.stores.access import Keytab
from jobserver.local.processes import ProcessId
from jobserver.memory_files import memory_file
from jobserver.model.errors import LocalPartFailed

log = logging.getLogger(__name__)

REQUEST_TIMEOUT = 60.0
"""How long a request may take, in seconds."""
MAX_REPLY = 2**20
"""The maximum size of a reply, in bytes."""
_INHERITED = frozenset(
    """AWS_CA_BUNDLE AWS_DEFAULT_REGION AWS_REGION HADOOP_CONF_DIR JAVA_HOME KRB5_CONFIG LANG LC_ALL LC_CTYPE LD_LIBRARY_PATH
    OMP_NUM_THREADS PATH PYSPARK_PYTHON PYTHON PYTHONPATH REQUESTS_CA_BUNDLE SPARK_DIST_CLASSPATH SSL_CERT_DIR SSL_CERT_FILE TZ
    YARN_CONF_DIR""".split()  # noqa: SIM905 - a list would take a line for each name
)
"""The only variables that a domain inherits from the server. None of them holds a credential."""

Reply = dict[str, Any]


def program() -> Path:
    """The `jobserver` command of this installation, which a sudoers rule must name."""
    archive = Path(__file__).parents[3]
    is_archive = (archive / "VERSION").exists() and (archive / "bin" / "jobserver").exists()
    return (archive / "bin" if is_archive else Path(sysconfig.get_path("scripts"))) / "jobserver"


@dataclass(frozen=True, slots=True)
class Domain:
    """The identity of a domain's drivers. `prefix` is empty if they run in pods.

    `folder` is the path, below the home of the domain's user, of the drivers that this server starts.
    """

    name: str
    prefix: tuple[str, ...] = ()
    folder: str = "drivers"
    environment: Mapping[str, str] = field(default_factory=dict, repr=False)
    keytab: Keytab | None = None

    def spawn(
        self, request: Mapping[str, Any], out: int | IO[bytes], err: IO[bytes]
    ) -> subprocess.Popen[bytes]:
        """Starts a request without waiting for it. The server cannot signal the process. Raises LocalPartFailed."""
        if not self.prefix:
            raise LocalPartFailed(f"isolation.domains.{self.name}.launch is not set on this server")
        inherited = {name: value for name, value in os.environ.items() if name in _INHERITED}
        identity = {"environment": inherited | dict(self.environment), "server_uid": os.getuid()}
        command = [*self.prefix, str(program()), "driver"]
        try:
            with open(memory_file("request"), "w+b") as text:  # unlike a pipe, this never blocks  # noqa: PTH123
                text.write(json.dumps({**request, **identity, "folder": self.folder}).encode())
                text.seek(0)
                return subprocess.Popen(
                    command,
                    stdin=text,
                    stdout=out,
                    stderr=err,
                    cwd="/",
                    env=inherited,
                    start_new_session=True,
                )
        except OSError as error:
            raise LocalPartFailed(f"`{' '.join(command)}` cannot be started: {error}") from error

    def submit(
        self, request: Mapping[str, Any], timeout: float = REQUEST_TIMEOUT
    ) -> concurrent.futures.Future[Reply]:
        """Starts a request, whose kind is under the key `request`. The future ends within `timeout` seconds.

        The future raises LocalPartFailed if the prefix fails or the reply has the key `error`. Each request has its own thread,
        so that a domain that does not reply cannot use up a thread pool.
        """
        future = concurrent.futures.Future[Reply]()
        future.set_running_or_notify_cancel()
        out, err = (open(memory_file(name), "w+b") for name in ("reply", "errors"))  # noqa: PTH123, SIM115

        def wait(process: subprocess.Popen[bytes]) -> None:
            with out, err:
                try:
                    future.set_result(self._reply(process, out, err, timeout))
                except LocalPartFailed as error:
                    future.set_exception(error)
            process.wait()

        try:
            threading.Thread(target=wait, args=(self.spawn(request, out, err),), daemon=True).start()
        except LocalPartFailed as error:
            out.close()
            err.close()
            future.set_exception(error)
        return future

    def signal(
        self, processes: Iterable[ProcessId], number: int, *, group: bool = False
    ) -> concurrent.futures.Future[Reply]:
        """Sends a signal to each process in the background, and with `group` also to its process group. Logs a failure."""
        request = {
            "request": "signal",
            "processes": list(map(astuple, processes)),
            "number": number,
            "group": group,
        }
        future = self.submit(request)
        future.add_done_callback(_log_failed_signal)
        return future

    def _reply(
        self, process: subprocess.Popen[bytes], out: IO[bytes], err: IO[bytes], timeout: float
    ) -> Reply:
        try:
            code = process.wait(timeout)
        except subprocess.TimeoutExpired:
            raise LocalPartFailed(f"domain {self.name} did not reply within {timeout:g} s") from None
        if not (line := os.pread(out.fileno(), MAX_REPLY, 0)):
            why = os.pread(err.fileno(), 2000, 0).decode(errors="replace").strip()
            raise LocalPartFailed(f"`{' '.join(process.args)}` exited with code {code}: {why}")  # type: ignore[arg-type]
        reply = parse_reply(line)
        if "error" in reply:
            raise LocalPartFailed(f"domain {self.name}: {str(reply['error'])[:2000]}")
        return reply


def _log_failed_signal(done: concurrent.futures.Future[Reply]) -> None:
    if error := done.exception():
        log.error("could not signal a driver: %s", error)


def parse_reply(line: bytes) -> Reply:
    """Parses a line from a driver or a domain. Anything other than a JSON object becomes a reply with the key `error`."""
    try:
        reply = json.loads(line)
    except (ValueError, RecursionError):
        reply = None
    return reply if isinstance(reply, dict) else {"error": f"the reply is not a JSON object: {line[:200]!r}"}
