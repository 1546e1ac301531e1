"""Crash detection: the interface for confirming that another server is dead, and its implementation for local servers.

`LocalCrashDetector` holds a pidfd for each server process on this machine. A pidfd becomes readable within a millisecond of the
process's exit. Servers on other machines are watched through persistent connections (`peers.py`).
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Mapping
from typing import Protocol

from ha import pidfds
from ha.coordination import ServerInfo
from ha.processes import start_ticks


class Died(Protocol):
    """The callback that a crash detector calls when it has confirmed that a server has crashed."""

    def __call__(self, server: ServerInfo, context_id: str | None = None, /) -> None:
        """Reports the crash. If `context_id` is set, the report applies only to that context, whose driver confirmed it."""


class CrashDetector(Protocol):
    """Watches servers. When a server's process exits, the detector reports the crash once."""

    def watch(self, servers: Mapping[str, ServerInfo]) -> None:
        """Starts watching the given servers, skipping any that this detector cannot watch."""

    def close(self) -> None:
        """Stops watching."""


CrashDetectorFactory = Callable[[ServerInfo, Died], CrashDetector]


class CombinedCrashDetector:
    """Combines several crash detectors. The same crash may therefore be reported more than once."""

    def __init__(self, *ways: CrashDetector) -> None:
        self._ways = ways

    def watch(self, servers: Mapping[str, ServerInfo]) -> None:
        for way in self._ways:
            way.watch(servers)

    def close(self) -> None:
        for way in self._ways:
            way.close()


class LocalCrashDetector:
    """Watches the processes of the other servers on this machine. Use it only from the event loop."""

    def __init__(self, me: ServerInfo, died: Died) -> None:
        self._me = me
        self._died = died
        self._watched: dict[tuple[str, str], int] = {}

    def watch(self, servers: Mapping[str, ServerInfo]) -> None:
        """See `CrashDetector`. A watched server stays watched until its process exits, even if `servers` omits it."""
        for info in servers.values():
            key = (info.id, info.incarnation)
            if info.host == self._me.host and info.id != self._me.id and key not in self._watched:
                self._watch(key, info)

    def close(self) -> None:
        for descriptor in self._watched.values():
            asyncio.get_running_loop().remove_reader(descriptor)
            os.close(descriptor)
        self._watched.clear()

    def _watch(self, key: tuple[str, str], info: ServerInfo) -> None:
        try:
            descriptor = pidfds.open_process(info.pid)
        except ProcessLookupError:
            self._died(info)
            return
        except OSError:
            return  # pidfd is unsupported or not permitted; fall back to ZooKeeper's session timeout
        if start_ticks(info.pid) != info.pid_started:
            os.close(descriptor)
            self._died(info)
            return
        self._watched[key] = descriptor
        asyncio.get_running_loop().add_reader(descriptor, self._ended, key, info)

    def _ended(self, key: tuple[str, str], info: ServerInfo) -> None:
        descriptor = self._watched.pop(key, None)
        if descriptor is None:
            return
        asyncio.get_running_loop().remove_reader(descriptor)
        os.close(descriptor)
        self._died(info)
