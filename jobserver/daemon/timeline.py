"""Writes the timeline: each server its own takeovers and its stop, the leader which servers have joined or were lost.

It is a chore, so no takeover waits for it. An entry is lost if its server dies before the database has taken it.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections import deque

from ha.coordination import Coordination, Link, ServerInfo
from jobserver.model import timeline
from jobserver.model.errors import JobServerError, OutcomeUnknown
from jobserver.model.history import Operation
from jobserver.store.metadata import Metadata

log = logging.getLogger(__name__)

EVERY = 0.5
"""Seconds between two looks for news. A look that finds none asks no store."""
AFTER_ERROR = 5.0
LAST_WORD = 2.0
"""Seconds that a server which stops waits for the database."""
MOST = 1000
"""Most entries that wait to be written, and most that the leader compares with the living servers."""


class TimelineWriter:
    """One for each server. Belongs to the event loop."""

    def __init__(self, me: ServerInfo, coordination: Coordination, store: Metadata) -> None:
        self._me = me
        self._coordination = coordination
        self._store = store
        self._waiting: deque[Operation] = deque(maxlen=MOST)
        self._compared: set[str] = set()  # incarnations with which the timeline is known to agree

    def add(self, entry: Operation) -> None:
        """The entry will be written soon."""
        self._waiting.append(timeline.with_drain(entry, self._coordination.servers))

    async def run(self) -> None:
        """Writes until it is cancelled."""
        while True:
            await asyncio.sleep(EVERY)
            try:
                await self.write()
            except JobServerError as error:
                log.warning("could not write the timeline, and will retry: %s", error.message)
                await asyncio.sleep(AFTER_ERROR)

    async def write(self) -> None:
        """Writes what is new. Raises StoreUnavailable, OutcomeUnknown; the next call then goes on."""
        await self._write_waiting()
        if self._coordination.leader == self._me.id and self._coordination.link is Link.CONNECTED:
            await self._compare_servers()
        else:
            self._compared = set()

    async def stop(self) -> None:
        """Writes that this server stops on purpose. Call it before others can see it go."""
        self.add(timeline.of_server(timeline.Kind.STOPPED, self._me, self._store.now()))
        try:
            await asyncio.wait_for(self._write_waiting(), LAST_WORD)
        except (JobServerError, TimeoutError):
            log.warning(
                "the database is not responding, so the timeline will show this server as lost instead of stopped"
            )

    async def _write_waiting(self) -> None:
        while self._waiting:
            with contextlib.suppress(OutcomeUnknown):  # a repetition could show one failover as two
                await self._store.audit.add(self._waiting[0])
            self._waiting.popleft()

    async def _compare_servers(self) -> None:
        living = dict(self._coordination.servers)
        incarnations = {server.incarnation for server in living.values()}
        if incarnations == self._compared:
            return
        at = self._store.now()  # before the read: a stop that the read misses must be the later entry
        entries = await self._store.audit.timeline(timeline.OF_SERVERS, MOST)
        for entry in timeline.missing(entries, living, at):
            await self._store.audit.add(entry)
        self._compared = incarnations
