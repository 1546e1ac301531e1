"""Ends a server whose event loop hangs.

Its ZooKeeper client runs in a thread of its own and would keep the session alive, so no other server would take over.
"""

from __future__ import annotations

import asyncio
import os
import sys
import threading
import time

EXIT_CODE = 70
"""Exit code of a server that was ended by its watchdog (EX_SOFTWARE)."""


class Watchdog:
    """A thread that ends the process when the event loop has hung for `timeout` seconds."""

    def __init__(self, timeout: float) -> None:
        self._timeout = timeout
        self._turned = time.monotonic()
        self._stopped = threading.Event()

    def start(self) -> None:
        """Call it in the event loop."""
        self._turn(asyncio.get_running_loop())
        threading.Thread(target=self._watch, name="watchdog", daemon=True).start()

    def stop(self) -> None:
        """Ends the watch."""
        self._stopped.set()

    def _turn(self, loop: asyncio.AbstractEventLoop) -> None:
        self._turned = time.monotonic()
        if not self._stopped.is_set():
            loop.call_later(self._timeout / 5, self._turn, loop)

    def _watch(self) -> None:
        """Ends the process only when the loop is late at two looks in a row.

        After a freeze of the whole process, the first look always finds it late.
        """
        doubted = False
        while not self._stopped.wait(self._timeout / 2):
            late = time.monotonic() - self._turned > self._timeout
            if late and doubted:
                sys.stderr.write(
                    f"the event loop has been blocked for {self._timeout:g} s; terminating the server\n"
                )
                sys.stderr.flush()
                os._exit(EXIT_CODE)
            doubted = late
