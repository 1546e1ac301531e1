"""Lets a driver yield the processors to other drivers of the machine, whose clients wait for answers.

A driver that waits for a context yields with all its processes (`Courtesy`). In a driver that is started for a context, only
the JVM's optimizing compiler yields, until a few seconds after the activation (`Optimizer`).

There are two means, and it depends on the system which of them works: the niceness of the processes, and the niceness of their
session, where Linux first divides the processors among sessions ("autogroup", see sched(7)).
"""

from __future__ import annotations

import contextlib
import errno
import logging
import os
import threading
import time
from pathlib import Path

PATIENCE = 20.0
"""Most seconds for which a driver yields during its start and warm-up.

On a very busy machine it would otherwise never be ready.
"""
_SESSION = Path("/proc/self/autogroup")
"""The file with the niceness of this process's session."""
_AGAIN = 0.1
"""Seconds between two tries to change the session's niceness. Without root, the kernel allows only one change in a while."""


class Courtesy:
    """Lets this process and all that it starts yield, from `begin` to `end`. Works only if this process leads its session."""

    def __init__(self) -> None:
        self._usual = os.getpriority(os.PRIO_PROCESS, 0)
        self._may_go_back = may_be_lowered()
        self._added = 0
        self._over = True
        self._changing = threading.Lock()
        self._patience = threading.Timer(PATIENCE, self._change, (0,))
        self._patience.daemon = True

    def begin(self) -> None:
        """Yield from now on. Stops after `PATIENCE` seconds, unless `resume` is called before.

        A driver that was started by hand does not yield: the other processes of its session would yield, too.
        """
        self._over = os.getsid(0) != os.getpid()
        self._change(YIELDING)
        self._patience.start()

    def resume(self) -> None:
        """Yield without a limit of time: nobody waits for this driver now."""
        self._patience.cancel()
        self._change(YIELDING)

    def share(self) -> None:
        """Yield less: somebody waits for this driver's work, but clients who wait for answers of others are more urgent."""
        self._patience.cancel()
        self._change(SHARING)

    def pause(self) -> None:
        """Stop yielding for now: somebody waits for this driver."""
        self._patience.cancel()
        self._change(0)

    def end(self) -> None:
        """Stop yielding for good."""
        self._patience.cancel()
        self._change(0, last=True)

    def leave(self) -> None:
        """Yield until this process ends, even after `end`: another driver has taken its place."""
        with self._changing:
            self._over = os.getsid(0) != os.getpid()
        self._change(YIELDING, last=True)

    def _change(self, added: int, *, last: bool = False) -> None:
        with self._changing:
            if self._over:
                return
            self._over = last
            if self._added == added:
                return
            before, self._added = self._added, added
            session_done = _set_session(added)
            if self._may_go_back:
                _set_group(0, self._niceness(added))
        rest = threading.Thread(
            target=self._change_rest, args=(before, added, session_done), name="courtesy", daemon=True
        )
        rest.start()

    def _change_rest(self, before: int, added: int, session_done: bool) -> None:
        """Change the rest, for which no first answer has to wait: Python workers and job processes, which have process
        groups of their own, and threads that were started during the first change.

        Process groups with another niceness have set it themselves, and keep it.
        """
        if self._may_go_back:
            for group in _own_groups():
                with self._changing, contextlib.suppress(OSError):  # the group has ended
                    ours = os.getpriority(os.PRIO_PGRP, group) == self._niceness(before)
                    if (ours or group == os.getpgrp()) and self._added == added:
                        _set_group(group, self._niceness(added))
        while not session_done:
            time.sleep(_AGAIN)  # the kernel does not say when it will allow it
            with self._changing:
                session_done = self._added != added or _set_session(added)

    def _niceness(self, added: int) -> int:
        return min(self._usual + added, LAST)


def _set_session(niceness: int) -> bool:
    """Set the session's niceness. Returns False if the kernel wants another try later."""
    try:
        _SESSION.write_text(str(niceness))
    except OSError as error:  # any other error means that this system has no such file, or forbids it
        return error.errno != errno.EAGAIN
    return True


def _set_group(group: int, niceness: int) -> None:
    """Set the niceness of all threads in a process group."""
    with contextlib.suppress(OSError):  # the group has ended
        os.setpriority(os.PRIO_PGRP, group, niceness)


def _own_groups() -> list[int]:
    """Process groups in this session and in those of its children: the template of job processes leads one of its own.

    Leaders come first, so that what they fork meanwhile has the new niceness.
    """
    processes = []
    for file in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # processes come and go
            _state, parent, group, session, *_ = (file / "stat").read_bytes().rpartition(b")")[2].split()
            processes.append((int(parent), int(group), int(session)))
    sessions = {os.getsid(0)} | {session for parent, _, session in processes if parent == os.getpid()}
    groups = {group for _, group, session in processes if session in sessions}
    return sorted(groups, key=lambda group: group not in sessions)


log = logging.getLogger(__name__)


YIELDS_FOR = 3.0
"""Seconds after the activation until the compiler stops yielding. A first small job has its answer by then."""
_NAME = b"C2 Compiler"
"""How the names of the optimizing compiler's threads begin in HotSpot."""


class Optimizer:
    """The threads of a JVM's optimizing compiler, which all exist soon after its start. `yields`: whether they yield at first.

    A JVM starts faster when they yield. But a context's first query is slower, as its loops run unoptimized until the compiler
    has come to them.
    """

    def __init__(self, pid: int, *, yields: bool) -> None:
        self._pid = pid
        self._yields = yields
        self._known: set[int] = set()

    def look(self) -> None:
        """Let compiler threads yield that are new since the last look."""
        if not self._yields:
            return
        with contextlib.suppress(OSError):  # the JVM may have ended
            for ident in self._threads():
                if ident not in self._known:
                    self._known.add(ident)
                    usual = os.getpriority(os.PRIO_PROCESS, ident)
                    os.setpriority(os.PRIO_PROCESS, ident, min(usual + YIELDING, LAST))

    def activated(self) -> None:
        """The driver is activated: stop the yielding in `YIELDS_FOR` seconds. Returns at once."""
        later = threading.Timer(YIELDS_FOR, self.compete)
        later.daemon = True
        later.start()

    def compete(self) -> None:
        """Stop the yielding now, if the system allows it."""
        try:
            usual = os.getpriority(os.PRIO_PROCESS, self._pid)
            for ident in self._threads():
                os.setpriority(os.PRIO_PROCESS, ident, usual)
        except OSError as error:  # not allowed, or the JVM has ended
            log.info("failed to restore the priority of the JVM's optimizing compiler: %s", error)

    def _threads(self) -> list[int]:
        found = []
        for thread in Path(f"/proc/{self._pid}/task").iterdir():
            with contextlib.suppress(OSError):  # other threads come and go
                if (thread / "comm").read_bytes().startswith(_NAME):
                    found.append(int(thread.name))
        return found


YIELDING = 10
"""Added to the niceness of a driver that yields.

It then gets about a tenth of a processor while others need it, and otherwise all.
"""
SHARING = 5
"""Added to the niceness of a driver that yields less. It then gets about a quarter of a processor while others need it."""
LAST = 19
"""The highest niceness there is."""


def may_be_lowered() -> bool:
    """Whether the system lets this process lower a niceness that it has raised: that takes CAP_SYS_NICE, or a limit ("nice").

    Found out by trying it on a new thread, because the right can come from many places.
    """
    found: list[bool] = []
    trial = threading.Thread(target=lambda: found.append(_tried()), name="niceness")
    trial.start()
    trial.join()
    return found == [True]


def _tried() -> bool:
    me = threading.get_native_id()
    usual = os.getpriority(os.PRIO_PROCESS, me)
    try:
        os.setpriority(os.PRIO_PROCESS, me, min(usual + 1, LAST))
        os.setpriority(os.PRIO_PROCESS, me, usual)
    except OSError:
        return False
    return True
