"""Starts and kills driver processes.

A driver runs in its own Unix session and writes its output to files, so that it outlives the server. It reports its address in
one line on an inherited pipe. A driver is identified by its pid and start time, because a pid alone may have been reused.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import os
import secrets
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Protocol

from checkpoint.files import FileStore
from checkpoint.keys import Secret, keyring
from checkpoint.stores.access import HdfsAccess, Keytab
from checkpoint.stores.s3_access import S3Access
from ha.processes import start_ticks
from jobserver.launch.driver_folders import remove_local_files, save_final_log
from jobserver.model import DriverRecord
from jobserver.model.contexts.launch_spec import (
    LOCAL,
    LaunchSpec,
    launch_variables,
    with_tags,
    with_viewer,
    without_credentials,
)
from jobserver.model.contexts.memory import JOB_LIMIT_VARIABLE, NO_GUARD_VARIABLE
from jobserver.model.errors import ContextInitFailed
from jobserver.model.protocol import CONTEXT_WAITING_SIGNAL

log = logging.getLogger(__name__)

STARTS = 3
"""How many times to try starting a driver if it keeps exiting without an error message before it is ready."""
CLEARED_AFTER = 3.0
"""The delay before an exited driver's Spark files are removed, in seconds. Removing gigabytes immediately would slow down the
first queries of its replacement."""
CLEANUP_TRIES = 50
"""The number of tries, 0.1 s apart, to remove Spark's files while the JVM is exiting. Periodic cleanup removes leftover files."""


@dataclass(frozen=True, slots=True)
class LauncherSettings:
    """The settings that all drivers of a server share. Times are in seconds, and `folder` has one directory per driver.

    Drivers listen on `listen_host` and are reached at `host`. `machine_named` is true if `server.machine` is configured. With
    that setting, two servers can count as being on different machines even if they can see each other's processes.
    """

    folder: Path
    listen_host: str
    host: str
    java: str
    archive_dir: Path | None
    checkpoint_root: str
    hdfs: HdfsAccess | None
    cluster: str
    cluster_secret: Secret
    orphan_timeout: float
    result_limit: int
    job_log_limit: int
    rehearsal_rounds: int
    code_versions: int
    object_limit: int
    kill_grace: float
    async_interval: float
    async_max_lag: float
    start_timeout: float
    s3: S3Access | None = None
    load_limit: int = 2**30
    machine_named: bool = False
    tls_cert: Path | None = None
    tls_key: Path | None = None
    ports: str | None = None
    kerberos: Keytab | None = None
    job_memory: int | None = None
    guard_container: bool = True
    yarn_user: str | None = None


class Launcher(Protocol):
    """Starts and kills drivers."""

    async def start(self, spec: LaunchSpec, *, warm_up: bool) -> DriverRecord:
        """Starts a driver without a context, and waits until the driver is ready. Raises ContextInitFailed."""

    def kill(self, driver: DriverRecord) -> bool:
        """Kills the driver if this launcher can reach its process or pod, and returns whether it did."""

    def runs_here(self, driver: DriverRecord) -> bool:
        """Whether the process is running on this machine, regardless of which server started it."""

    def hurry(self) -> None:
        """Signals the starting drivers that a context is waiting, so that they stop yielding CPU time to other processes."""


class ClusterManager(Protocol):
    """A cluster manager whose applications can outlive their drivers, and must therefore be tracked."""

    def tags(self, driver_id: str) -> tuple[str, ...]:
        """Returns the tags for every application that the driver starts. Raises ContextInitFailed if the tags are unknown."""

    def starting(self, driver_id: str, spec: LaunchSpec) -> contextlib.AbstractContextManager[None]:
        """Records that the driver is starting, until the `with` block ends."""

    def diagnostics(self, driver_id: str) -> str | None:
        """Returns the reason why a starting driver is waiting for the cluster manager, or None if it is not waiting."""


class _EndedSilently(ContextInitFailed):
    """A driver exited before it was ready, without reporting an error."""


class ProcessLauncher:
    """Runs drivers as processes on this machine. When a driver exits, the tail of its log is saved in `files`."""

    def __init__(
        self, settings: LauncherSettings, yarn: ClusterManager | None = None, files: FileStore | None = None
    ) -> None:
        self._files = files
        self._settings = settings
        self._yarn = yarn
        self._starting: set[subprocess.Popen[bytes]] = set()

    async def start(self, spec: LaunchSpec, *, warm_up: bool) -> DriverRecord:
        """Starts a driver. Retries only if the driver exits without an error message, which suggests that it was killed."""
        for number in range(1, STARTS + 1):
            driver_id = secrets.token_hex(8)
            try:
                with self._yarn.starting(driver_id, spec) if self._yarn else contextlib.nullcontext():
                    return await self._start(driver_id, spec, warm_up)
            except _EndedSilently as error:
                why = error.message
                log.warning("driver start attempt %d of %d failed: %s", number, STARTS, why)
        raise ContextInitFailed(why)

    async def _start(self, driver_id: str, spec: LaunchSpec, warm_up: bool) -> DriverRecord:
        secret = secrets.token_hex(32)
        folder = self._settings.folder / driver_id
        config = folder / "config.json"
        content = driver_config(self._settings, spec, driver_id, secret, folder, warm_up)
        # add the YARN tags even if `spark.master` is not YARN, because a user's jar may start its own YARN application
        if self._yarn:
            viewable = with_viewer(content["spark_conf"], self._settings.yarn_user)
            content["spark_conf"] = with_tags(viewable, self._yarn.tags(driver_id))
        await asyncio.to_thread(write_config, config, content)
        ready_in, ready_out = os.pipe()
        try:
            process = _spawn(spec, folder, config, ready_out, self._settings)
        except OSError as error:
            os.close(ready_in)
            raise ContextInitFailed(
                f"the driver's Python interpreter {spec.python} cannot be started: {error}"
            ) from error
        finally:
            os.close(ready_out)
        self._reap(process, folder)
        self._starting.add(process)
        try:
            ready = await self._ready(ready_in, folder)
        except BaseException:
            _kill_group(process.pid)
            raise
        finally:
            self._starting.discard(process)
        return DriverRecord(
            driver_id=driver_id,
            host=ready["host"],
            port=ready["port"],
            pid=ready["pid"],
            pid_started=ready["pid_started"],
            secret=secret,
            epoch=0,
            jvm_pid=ready.get("jvm_pid"),
            application_id=ready.get("application_id"),
            ui_url=ready.get("ui_url"),
        )

    def kill(self, driver: DriverRecord) -> bool:
        if driver.host not in (self._settings.host, socket.gethostname()):
            return False
        if not _lives(driver):
            return False
        _kill_group(driver.pid)
        return True

    def runs_here(self, driver: DriverRecord) -> bool:
        """Whether the driver runs on this machine. If `server.machine` is set, the driver's folder must also exist here."""
        mine = not self._settings.machine_named or (self._settings.folder / driver.driver_id).exists()
        return mine and _lives(driver)

    def hurry(self) -> None:
        for process in self._starting:
            with contextlib.suppress(ProcessLookupError):
                process.send_signal(CONTEXT_WAITING_SIGNAL)

    def _reap(self, process: subprocess.Popen[bytes], folder: Path) -> None:
        """Starts a thread that reaps the driver (to avoid a zombie), saves the driver's log and removes Spark's local files."""

        def wait() -> None:
            process.wait()
            if self._files is not None:
                save_final_log(folder, self._files)
            time.sleep(CLEARED_AFTER)
            for _ in range(CLEANUP_TRIES):
                remove_local_files(self._settings.folder)
                if not (folder / LOCAL).exists():
                    return
                time.sleep(0.1)

        threading.Thread(target=wait, name=f"driver-{process.pid}", daemon=True).start()

    async def _ready(self, ready_in: int, folder: Path) -> dict[str, Any]:
        """Reads the driver's ready message. Raises ContextInitFailed if the driver exits, times out or reports an error."""
        try:
            async with asyncio.timeout(self._settings.start_timeout):
                line = await _read_line(ready_in)
        except TimeoutError as error:
            raise ContextInitFailed(await self._why_late(folder)) from error
        if not line:
            output = await asyncio.to_thread(tail, folder / "stderr")
            raise _EndedSilently(f"the driver exited before it was ready; its last output was: {output}")
        ready: dict[str, Any] = json.loads(line)
        if "error" in ready:
            # drop the stack trace, which is in the driver's own log
            why = str(ready["error"]).partition("\n\nJVM stacktrace:")[0]
            raise ContextInitFailed(f"the driver could not start: {why}")
        return ready

    async def _why_late(self, folder: Path) -> str:
        late = f"the driver was not ready within {self._settings.start_timeout:g} s"
        if self._yarn and (diagnostics := self._yarn.diagnostics(folder.name)):
            return f"{late}; its logs are in {folder}, and {diagnostics}"
        said = await asyncio.to_thread(_last_line, folder / "jvm.log")
        return f"{late}; its logs are in {folder}, and jvm.log ends with: {said}"


def driver_config(
    settings: LauncherSettings, spec: LaunchSpec, driver_id: str, secret: str, folder: Path, warm_up: bool
) -> dict[str, Any]:
    """The content of a driver's configuration file."""
    tls = {"tls_cert": settings.tls_cert, "tls_key": settings.tls_key}
    return {
        **{key: str(file.absolute()) for key, file in tls.items() if file is not None},
        "driver_id": driver_id,
        "secret": secret,
        "bind_host": settings.listen_host,
        "host": settings.host,
        **({"ports": settings.ports} if settings.ports else {}),
        "spark_conf": dict(spec.spark_conf),
        "java": {"executable": settings.java},
        "driver_memory": spec.driver_memory,
        "proxy_user": spec.proxy_user,
        "archive_dir": str(settings.archive_dir) if settings.archive_dir else None,
        "dir": str(folder),
        "checkpoint_root": settings.checkpoint_root,
        "hdfs": settings.hdfs.plain() if settings.hdfs else None,
        **({"s3": settings.s3.plain()} if settings.s3 else {}),
        **({"kerberos": settings.kerberos.plain()} if settings.kerberos else {}),
        "cluster": settings.cluster,
        "cluster_secret": keyring(settings.cluster_secret).signing.decode(),
        "orphan_timeout": settings.orphan_timeout,
        "result_limit": settings.result_limit,
        "load_limit": settings.load_limit,
        "job_log_limit": settings.job_log_limit,
        "rehearsal_rounds": settings.rehearsal_rounds,
        "code_versions": settings.code_versions,
        "object_limit": settings.object_limit,
        "kill_grace": settings.kill_grace,
        "async_interval": settings.async_interval,
        "async_max_lag": settings.async_max_lag,
        "warm_up": warm_up,
    }


def driver_variables(settings: LauncherSettings) -> dict[str, str]:
    """The environment variables that pass the memory settings to a driver."""
    return {
        "PYTHONMALLOC": "malloc",  # see `jobserver.driver.allocator`
        JOB_LIMIT_VARIABLE: str(settings.job_memory or ""),
        NO_GUARD_VARIABLE: "" if settings.guard_container else "1",
    }


def _lives(driver: DriverRecord) -> bool:
    return start_ticks(driver.pid) == driver.pid_started


def _spawn(
    spec: LaunchSpec, folder: Path, config: Path, ready_out: int, settings: LauncherSettings
) -> subprocess.Popen[bytes]:
    """Starts the process without asyncio, which may kill its subprocesses when the event loop closes.

    The signal `CONTEXT_WAITING_SIGNAL` is blocked in the new process until the driver is ready to handle it.
    """
    command = [spec.python or sys.executable, "-m", "jobserver.driver", "--config", str(config)]
    with (folder / "stdout").open("ab") as out, (folder / "stderr").open("ab") as err:
        before = signal.pthread_sigmask(signal.SIG_BLOCK, {CONTEXT_WAITING_SIGNAL})
        try:
            return subprocess.Popen(
                [*command, "--ready-fd", str(ready_out)],
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=err,
                cwd=folder,
                env={
                    **without_credentials(os.environ),
                    **launch_variables(dict(spec.spark_conf), os.environ),
                    **driver_variables(settings),
                },
                pass_fds=(ready_out,),
                start_new_session=True,
            )
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, before)


async def _read_line(pipe: int) -> bytes:
    """Reads the first line, or up to the end of file, and closes the pipe.

    Avoids uvloop's `connect_read_pipe`, which closes the descriptor twice. After a cancellation, the garbage collector does
    that much later, and so closes whichever connection or file has reused the number.
    """
    loop, readable, line = asyncio.get_running_loop(), asyncio.Event(), b""
    try:
        os.set_blocking(pipe, False)
        loop.add_reader(pipe, readable.set)
        while b"\n" not in line:
            await readable.wait()
            readable.clear()
            with contextlib.suppress(BlockingIOError):
                if not (part := os.read(pipe, 65536)):
                    break
                line += part
        return line.partition(b"\n")[0]
    finally:
        loop.remove_reader(pipe)
        os.close(pipe)


def write_config(path: Path, config: Mapping[str, Any]) -> None:
    """Writes the driver's configuration. It contains the driver's secret, so the file has mode 0600 from its creation."""
    path.parent.mkdir(parents=True, exist_ok=True)
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    with os.fdopen(descriptor, "w") as file:
        json.dump(config, file)


def tail(path: Path, limit: int = 2000) -> str:
    """Returns the last `limit` bytes of a log, or "(none)"."""
    text = path.read_bytes()[-limit:].decode(errors="replace") if path.exists() else ""
    return text.strip() or "(none)"


def _last_line(path: Path) -> str:
    """Returns the last line of the log, ignoring stack frames."""
    return [line for line in tail(path, 20_000).splitlines() if line[:1].strip()][-1][:500]


def _kill_group(pid: int) -> None:
    """Kills the driver first, and then its process group, which contains the JVM and the Python workers.

    If the group were killed first, the driver could see its job processes die and report those jobs as failed.
    """
    for end in (os.kill, os.killpg):
        try:
            end(pid, signal.SIGKILL)
        except ProcessLookupError:
            continue
