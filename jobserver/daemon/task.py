"""`jobserver task`: a small supervisor process that keeps one server running. A cluster scheduler starts the supervisor.

Cluster schedulers signal their task's process tree, process group and session. The server, its drivers and Spark's processes run
outside all three, and share only the cgroup with the supervisor. A stop signal therefore reaches only the supervisor, which
forwards it to the server. If the server crashes, its drivers keep running, so that the next owner can adopt them.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Mapping, Sequence
from enum import StrEnum
from pathlib import Path

from ha import pidfds
from jobserver.model.hosts import with_port

log = logging.getLogger(__name__)

ENDS = 5
"""The supervisor exits if the server exits this many times within `PERIOD`. The cluster scheduler's backoff then applies."""
PERIOD = 60.0
"""The time window in which the server's exits are counted against `ENDS`, in seconds."""


class Next(StrEnum):
    """What the supervisor does when no server is running."""

    START = "start"
    GIVE_UP = "give up"
    END = "end"


def next_step(ends: Sequence[float], *, told: bool) -> Next:
    """Chooses the next step. `ends` lists the server's exit times (seconds, oldest first). `told` means a stop signal arrived."""
    if told:
        return Next.END
    too_often = len(ends) >= ENDS and ends[-1] - ends[-ENDS] < PERIOD
    return Next.GIVE_UP if too_often else Next.START


def completed(environ: Mapping[str, str], folder: Path) -> dict[str, str]:
    """Returns the server's environment variables: `environ`, plus defaults for variables that the cluster scheduler did not set.

    The settings file may refer to these variables. HOME defaults to the Mesos sandbox, or to `folder` if there is no sandbox.
    """
    host, port, sandbox = (environ.get(name) for name in ("HOST", "PORT0", "MESOS_SANDBOX"))
    known = {
        "SERVER_ID": host,
        "ADVERTISE": f"http://{with_port(host, port)}" if host and port else None,
        "DATA_DIR": f"{sandbox}/data" if sandbox else None,
        "HOME": sandbox or str(folder),
        "LC_ALL": "C.UTF-8",
    }
    return {name: value for name, value in known.items() if value} | dict(environ)


def run(config: Path) -> int:
    """Keeps a server running with the settings in `config`. Returns the exit code, which is 1 after too many server exits."""
    command = [sys.executable, "-m", "jobserver.cli.main", "serve", "--config", str(config)]
    return asyncio.run(keep(command, completed(os.environ, Path.cwd())))


async def keep(command: Sequence[str], environ: Mapping[str, str]) -> int:
    """Starts the server, and restarts it whenever it exits, until SIGTERM or SIGINT. Returns the exit code.

    `--parent-pipe FD` is appended to the command. The server reads EOF from that pipe when this process exits.
    """
    loop = asyncio.get_running_loop()
    server, told = -1, False
    ends: list[float] = []

    def end() -> None:
        nonlocal told
        told = True
        with contextlib.suppress(ProcessLookupError):
            pidfds.send_signal(server, signal.SIGTERM)

    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, end)
    loop.add_signal_handler(signal.SIGCHLD, _reap)
    theirs, _ours = os.pipe()  # the server reads EOF from this pipe when the supervisor exits
    while (step := next_step(ends, told=told)) is Next.START:
        server = _started([*command, "--parent-pipe", str(theirs)], environ, theirs)
        await _end_of(server)
        ends.append(loop.time())
        log.info("the server process has exited")
    if step is Next.GIVE_UP:
        log.error(
            "the server exited %d times within %g s and will not be restarted; see its log for the cause",
            ENDS,
            PERIOD,
        )
    return int(step is Next.GIVE_UP)


def _started(command: Sequence[str], environ: Mapping[str, str], kept: int) -> int:
    """Runs `command` outside the supervisor's process tree, and returns the pidfd of the new process. Raises OSError."""
    ours, theirs = socket.socketpair()

    def leave_the_tree() -> None:
        """Forks a second time. The intermediate process exits, so the command runs outside the supervisor's process tree."""
        if os.fork():
            os._exit(0)
        socket.send_fds(theirs, [b"."], [pidfds.open_process(os.getpid())])

    with ours, theirs:
        subprocess.Popen(
            command,
            env=environ,
            stdin=subprocess.DEVNULL,
            pass_fds=(kept,),
            start_new_session=True,
            preexec_fn=leave_the_tree,
        ).wait()
        return socket.recv_fds(ours, 1, 1)[1][0]


async def _end_of(process: int) -> None:
    """Waits for the process behind the pidfd `process` to exit, and closes the pidfd."""
    loop, ended = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(process, ended.set)
    await ended.wait()
    loop.remove_reader(process)
    os.close(process)


def _reap() -> None:
    """Reaps exited child processes. As PID 1 of a container, this process inherits all orphans."""
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
