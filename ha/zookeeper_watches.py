"""Watches servers, the leader and owners in ZooKeeper, and passes notifications from kazoo's threads to the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionClosedError, NoNodeError
from kazoo.recipe.watchers import ChildrenWatch, DataWatch
from kazoo.retry import KazooRetry

from ha.nodes import owner_of, server_of
from ha.picture import ClusterView


class Watches:
    """A set of watches that start and stop together. Each context in `contexts` has its own watch.

    A kazoo callback returns whether its watch should continue.
    """

    def __init__(
        self,
        client: KazooClient,
        retry: KazooRetry,
        root: str,
        seen: ClusterView,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self._client = client
        self._retry = retry
        self._root = root
        self._seen = seen
        self._loop = loop
        self._ended = False
        self._servers: set[str] = set()
        self.contexts: set[str] = set()

    def begin(self) -> None:
        """Sets the watches. Blocks on ZooKeeper, so do not call it from the event loop."""
        for folder, changed in (
            ("servers", self._on_servers),
            ("leader", self._on_candidates),
            ("contexts", self._on_contexts),
        ):
            ChildrenWatch(self._client, f"{self._root}/{folder}", partial(self._on_folder, changed))

    def end(self) -> None:
        """Stops the watches. Notifications that are still in flight are outdated and are dropped."""
        self._ended = True

    def _on_folder(self, changed: Callable[[list[str]], None], names: list[str]) -> bool:
        if self._ended:
            return False
        with suppress(ConnectionClosedError):  # kazoo would log a traceback when the server stops
            changed(names)
        return True

    def _on_servers(self, names: list[str]) -> None:
        new, self._servers = set(names) - self._servers, set(names)
        self._tell(self._seen.servers_left, frozenset(names))
        for name in new:
            DataWatch(self._client, f"{self._root}/servers/{name}", partial(self._on_server, name))

    def _on_server(self, name: str, data: bytes | None, _stat: Any) -> bool:
        if self._ended or name not in self._servers:
            return False
        if data:
            self._tell(self._seen.server_seen, server_of(data))
        return True

    def _on_candidates(self, names: list[str]) -> None:
        leader = None
        if names:
            try:
                # Retry until ZooKeeper responds, because kazoo calls this method again only if the leader candidates change.
                data, _ = self._retry.copy()(self._client.get, f"{self._root}/leader/{min(names)}")
                leader = data.decode()
            except NoNodeError:
                leader = None
        self._tell(self._seen.leader_seen, leader)

    def _on_contexts(self, names: list[str]) -> None:
        new, self.contexts = set(names) - self.contexts, set(names)
        self._tell(self._seen.contexts_left, frozenset(names))
        for name in new:
            DataWatch(self._client, f"{self._root}/contexts/{name}/owner", partial(self._on_owner, name))

    def _on_owner(self, context_id: str, data: bytes | None, _stat: Any) -> bool:
        if self._ended or context_id not in self.contexts:
            return False
        self._tell(self._seen.owner_seen, context_id, owner_of(context_id, data) if data else None)
        return True

    def _tell(self, news: Callable[..., None], *args: Any) -> None:
        def told() -> None:
            if not self._ended:
                news(*args)

        if not self._loop.is_closed():
            self._loop.call_soon_threadsafe(told)
