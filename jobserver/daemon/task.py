"""`jobserver task`: the small process that a scheduler starts, and that keeps one server running.

Schedulers signal the tree, the group and the session of what they started. The server, its drivers and Spark's processes are in
none of these, but in the same control group: so an order to end reaches this process alone, which passes it on to the server,
and a server that crashes leaves its drivers to the next owner.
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

log = logging.getLogger(__name__)

ENDS = 5
"""A server that has ended as often within `PERIOD` is not started again: the scheduler waits longer from time to time."""
PERIOD = 60.0
"""Seconds."""


class Next(StrEnum):
    """What follows when no server runs."""

    START = "start"
    GIVE_UP = "give up"
    END = "end"


def next_step(ends: Sequence[float], *, told: bool) -> Next:
    """Decides it. `ends`: when the server has ended, in seconds, the last one last; `told`: this process shall end."""
    if told:
        return Next.END
    too_often = len(ends) >= ENDS and ends[-1] - ends[-ENDS] < PERIOD
    return Next.GIVE_UP if too_often else Next.START


def completed(environ: Mapping[str, str], folder: Path) -> dict[str, str]:
    """The environment for a server, with what schedulers leave out and settings files ask for. What is set stays.

    `folder`: the home where none is known.
    """
    host, port, sandbox = (environ.get(name) for name in ("HOST", "PORT0", "MESOS_SANDBOX"))
    known = {
        "SERVER_ID": host,
        "ADVERTISE": f"http://{host}:{port}" if host and port else None,
        "DATA_DIR": f"{sandbox}/data" if sandbox else None,
        "HOME": sandbox or str(folder),
        "LC_ALL": "C.UTF-8",
    }
    return {name: value for name, value in known.items() if value} | dict(environ)


def run(config: Path) -> int:
    """Keeps a server running with the settings of a file. Returns the exit code: 1 when it was given up."""
    command = [sys.executable, "-m", "jobserver.cli.main", "serve", "--config", str(config)]
    return asyncio.run(keep(command, completed(os.environ, Path.cwd())))


async def keep(command: Sequence[str], environ: Mapping[str, str]) -> int:
    """Starts the server, and starts it again whenever it ends, until SIGTERM or SIGINT. Returns the exit code.

    The command gets `--parent-pipe` and a descriptor, from which the server reads the end of this process.
    """
    loop = asyncio.get_running_loop()
    server, told = -1, False
    ends: list[float] = []

    def end() -> None:
        nonlocal told
        told = True
        with contextlib.suppress(ProcessLookupError):
            signal.pidfd_send_signal(server, signal.SIGTERM)

    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, end)
    loop.add_signal_handler(signal.SIGCHLD, _reap)
    theirs, _ours = os.pipe()  # ours is closed by the end of this process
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
    """Starts a process that is no descendant of this one, and returns a descriptor of it (a pidfd). Raises OSError."""
    ours, theirs = socket.socketpair()

    def leave_the_tree() -> None:
        """In the new process: it ends at once, and the command runs in a child of it."""
        if os.fork():
            os._exit(0)
        socket.send_fds(theirs, [b"."], [os.pidfd_open(os.getpid())])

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
    """Returns when the process of a descriptor has ended, and closes the descriptor."""
    loop, ended = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(process, ended.set)
    await ended.wait()
    loop.remove_reader(process)
    os.close(process)


def _reap() -> None:
    """Collects the exit codes of ended processes: process 1 of a container gets all whose parents have ended."""
    with contextlib.suppress(ChildProcessError):
        while os.waitpid(-1, os.WNOHANG)[0]:
            pass
