"""Creates, shows and deletes contexts. Every server can do this, regardless of which one owns the context."""

from __future__ import annotations

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

from ha.clock import now, seconds_left
from ha.coordination import Coordination, OwnerNode, ServerInfo
from ha.placement import place
from jobserver.model import (
    ContextRecord,
    ContextState,
    FenceRow,
)
from jobserver.model.access.grants import Kind
from jobserver.model.contexts.changes import START_ASLEEP, changed
from jobserver.model.contexts.memory import SHORTAGE, check_fits, shortage
from jobserver.model.contexts.setting_rules import SettingRules
from jobserver.model.contexts.settings import STORED_PARTITIONS, ContextSettings, for_storage
from jobserver.model.errors import (
    BadRequest,
    ContextInitFailed,
    JobServerError,
    MemoryUnavailable,
    NotFound,
    OwnerUnavailable,
    Superseded,
    TimedOut,
)
from jobserver.model.ids import new_id
from jobserver.owner.registry import ContextRegistry, OwnerMoved
from jobserver.peers.requests import Claim, Incarnation, Stop
from jobserver.service.domains.team_domains import Domains
from jobserver.service.kept_checkpoints import KeptCheckpoints, restore_source
from jobserver.service.owners import Owners
from jobserver.service.predefined import PredefinedContexts
from jobserver.standby.readiness import Picture, Readiness
from jobserver.store.metadata import Metadata


@dataclass(frozen=True, slots=True)
class ContextView:
    """A context's record, together with its state in ZooKeeper and its standbys.

    `epoch` is 0 until the context gets its first owner. `owner` is None while ownership changes, and after the context has ended.
    `standbys` lists the standby servers and their standby drivers. `trouble` explains why the context cannot run tasks.
    """

    record: ContextRecord
    epoch: int
    owner: str | None
    standbys: tuple[Picture, ...] = ()
    trouble: str | None = None


log = logging.getLogger(__name__)

INCUMBENT_TIMEOUT = 1.0
"""If ZooKeeper lists no owner, the owner recorded in the database has this many seconds to confirm that it is alive."""
RETRY = 0.1
"""The interval for polling the database and the owners while a context starts or moves, in seconds."""


class Contexts:
    """Creates, shows and deletes contexts. `defaults` and `predefined` come from the server settings. Timeouts are in seconds.

    `sized` gives a context without a master the cores of a server, or of this one if it is given None.
    """

    def __init__(
        self,
        store: Metadata,
        registry: ContextRegistry,
        coordination: Coordination,
        owners: Owners,
        *,
        defaults: Mapping[str, Any],
        predefined: Mapping[str, Mapping[str, Any]],
        creation_timeout: float,
        deletion_timeout: float,
        check: Callable[[Mapping[str, Any]], None],
        check_code: Callable[[Mapping[str, Any]], Awaitable[None]],
        readiness: Readiness,
        kept: KeptCheckpoints,
        need_of: Callable[[ContextRecord], int],
        sized: Callable[[ContextRecord, ServerInfo | None], ContextRecord],
        rules: SettingRules,
        domains: Domains,
        new_id: Callable[[], str] = new_id,
    ) -> None:
        self._store = store
        self._registry = registry
        self._coordination = coordination
        self._owners = owners
        self._defaults = {STORED_PARTITIONS: True, **defaults}
        self._creation_timeout = creation_timeout
        self._deletion_timeout = deletion_timeout
        self._check = check
        self._check_code = check_code
        self._kept = kept
        self._need_of = need_of
        self._sized = sized
        self._predefined = predefined
        self._rules = rules
        self._domains = domains
        self.readiness = readiness
        self._new_id = new_id
        self._starting: set[asyncio.Task[None]] = set()
        self.predefined = PredefinedContexts(predefined, store, self._create_predefined)

    # Reading

    async def names(self) -> list[str]:
        """Returns the names of the contexts in RUNNING, RESTARTING or STOPPING, newest first."""
        return [context.name for context in await self._store.listed_contexts()]

    async def view(self, name: str) -> ContextView:
        """Returns the newest context with this name, even if it has ended. Raises NotFound."""
        context = await self._store.latest_context(name)
        if context is None:
            raise NotFound(f"can't find context with name {name}")
        (view,) = await self._views([context])
        return view

    async def living(self) -> list[ContextView]:
        """Returns a `ContextView` of every context that has not ended."""
        return await self._views(await self._store.active_contexts())

    async def _views(self, contexts: Sequence[ContextRecord]) -> list[ContextView]:
        standbys = await self.readiness.of(contexts)
        fences = await self._store.fences([context.id for context in contexts])
        return [self._view(context, fences.get(context.id), standbys[context.id]) for context in contexts]

    def _view(
        self, context: ContextRecord, fence: FenceRow | None, standbys: tuple[Picture, ...]
    ) -> ContextView:
        owner = None if context.state.final else agreed_owner(fence, self._registry.owner(context.id))
        info = self._coordination.servers.get(owner or "")
        troubles = {one.context_id: one.sentence for one in info.starved} if info else {}
        trouble = context.checkpoint_loss or troubles.get(context.id) or self._shortage(context)
        return ContextView(context, fence.epoch if fence else 0, owner, standbys, trouble)

    def _shortage(self, context: ContextRecord) -> str | None:
        """Why the context waits for memory; None if it does not."""
        for info in self._coordination.servers.values():
            if info.memory and context.id in info.memory.waiting:
                return shortage(context.name, self._need_of(context), info.id, info.memory)
        return None

    # Creating

    async def create(
        self, name: str, settings: Mapping[str, Any], team: str | None = None, creator: str | None = None
    ) -> ContextRecord:
        """Creates a context and awaits its start. Raises BadRequest, ContextExists, ContextInitFailed, TimedOut, Unavailable."""
        await self._check_code({**self._defaults, **settings})
        await self._kept.check_source(settings)
        context = await self.insert(name, settings, team, creator, adhoc=False)
        try:
            await self._start(context, now() + self._creation_timeout)
        except ContextInitFailed as error:
            if error.message.startswith(SHORTAGE):
                raise MemoryUnavailable(error.message) from error
            raise
        except TimedOut as error:
            if why := self._shortage(context):
                await self.stop(context.id)
                raise MemoryUnavailable(why) from error
            starved = [one for info in self._coordination.servers.values() for one in info.starved]
            causes = [one.sentence for one in starved if one.context_id == context.id]
            raise TimedOut("; ".join([error.message, *causes[:1]])) from error
        return await self._store.context(context.id) or context

    async def _create_predefined(self, name: str, settings: Mapping[str, Any]) -> ContextRecord:
        """With isolation, an assigned context must return to its team's domain, because everybody can use the default one."""
        rows = await self._store.ownership.find(Kind.CONTEXT, [name]) if self._domains.stores.domains else {}
        return await self.create(name, settings, rows[name].ownership.team if rows else None)

    async def insert(
        self,
        name: str,
        settings: Mapping[str, Any],
        team: str | None = None,
        creator: str | None = None,
        *,
        adhoc: bool,
    ) -> ContextRecord:
        """Inserts the row of a new context, which has no owner yet. Raises BadRequest, ContextExists, LimitReached."""
        if settings != self._predefined.get(name):
            self._rules.check(settings)
        context = await self._of_team(
            replace(self._record(name, settings, adhoc=adhoc), creator=creator), team
        )
        source = restore_source(context.settings)
        await self._store.create_context(context, restored_from=source.context_id if source else None)
        return context

    def check_adhoc(self, settings: Mapping[str, Any]) -> None:
        """Validates the settings of an ad hoc context without creating it. Raises BadRequest."""
        self._rules.check(settings)
        restore_source(self._record("ad-hoc", settings, adhoc=True).settings)

    async def checked(
        self, name: str, settings: Mapping[str, Any], team: str | None, *, adhoc: bool
    ) -> ContextRecord:
        """Validates the settings of a session's own context. Returns a record for the caller to insert. Raises BadRequest."""
        context = self._record(name, settings, adhoc=adhoc)
        if restore_source(context.settings):
            raise BadRequest(
                "a context created for a session cannot be restored from a checkpoint; "
                "create the context first, then open the session in it"
            )
        await self._check_code(context.settings)
        return await self._of_team(context, team)

    async def _of_team(self, context: ContextRecord, team: str | None) -> ContextRecord:
        """Gives a new context its team, the team's domain, and its cores. Raises MoveRefused."""
        await self._domains.admit(domain := self._domains.of_team(team))
        return self._with_cores(replace(context, team=team, domain=domain))

    async def with_changes(self, context: ContextRecord, changes: Mapping[str, Any]) -> ContextRecord:
        """Validates a change of settings as `create` would. Returns the changed record. Raises BadRequest, ContextInitFailed."""
        self._rules.check(changes)
        after = replace(context, settings=changed(context.settings, changes, self._defaults))
        if ContextSettings.stored(context.settings).master:  # if the change unsets it, choose the cores again
            after = self._with_cores(after)
        self._check({**after.settings, START_ASLEEP: False})  # a change always starts a driver
        if context.name not in self._predefined and self._need_of(after) > self._need_of(context):
            check_fits(self._need_of(after), self._coordination.servers)
        await self._check_code({key: after.settings.get(key) for key in changes})
        return after

    def _record(self, name: str, settings: Mapping[str, Any], *, adhoc: bool) -> ContextRecord:
        settings = for_storage(self._defaults, settings)
        self._check(settings)
        context = ContextRecord(
            id=self._new_id(),
            name=name,
            settings=settings,
            state=ContextState.STARTED,
            adhoc=adhoc,
            started_at=self._store.now(),
        )
        # Predefined contexts skip the memory check, because the operator chose their size.
        if name not in self._predefined:
            check_fits(self._need_of(context), self._coordination.servers)
        return context

    def _with_cores(self, context: ContextRecord) -> ContextRecord:
        """Sizes the context for its owner, or for the server that will be asked first to own it, whose warm drivers then fit."""
        servers, owners = self._coordination.servers, self._coordination.owners
        candidates = place(context.id, servers, owners.values(), self._need_of(context))
        if (owner := owners.get(context.id)) and owner.server in servers:
            candidates = [owner.server]
        return self._sized(context, servers[candidates[0]] if candidates else None)

    def start_in_background(self, context: ContextRecord) -> None:
        """Starts the context of an ad hoc job or a session without waiting. A failed start is reported by that job or session."""
        self._begin(self._start_quietly(context))

    def _begin(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(work)
        self._starting.add(task)
        task.add_done_callback(self._starting.discard)

    async def claim_unowned(self, older_than: float) -> None:
        """Assigns owners to active contexts that have none. Only the leader calls this."""
        for context in await self._store.active_contexts():
            age = (self._store.now() - context.started_at).total_seconds()
            if age >= older_than and self._registry.owner(context.id) is None:
                log.warning("context %s (%s) has no owner; assigning one", context.name, context.id)
                self._begin(self._give_away(context))

    async def _give_away(self, context: ContextRecord) -> None:
        """Assigns an owner. Prefers the previous owner, which may still be alive and may only have lost its ZooKeeper session."""
        incumbent = await self._incumbent(context.id)
        if incumbent is not None:
            with contextlib.suppress(JobServerError):
                await self._owners.call_server(incumbent, Claim(context.id, self._creation_timeout))
                return
        await self._start_quietly(context)

    async def _incumbent(self, context_id: str) -> str | None:
        """Returns the owner recorded in the database, if that server responds and has not restarted since it became the owner."""
        with contextlib.suppress(JobServerError):
            row = await self._store.fence(context_id)
            if row and row.owner:
                lives = await self._owners.call_server(row.owner, Incarnation(INCUMBENT_TIMEOUT))
                return row.owner if lives == row.incarnation else None
        return None

    async def _start_quietly(self, context: ContextRecord) -> None:
        try:
            await self._start(context, now() + self._creation_timeout)
        except JobServerError as error:
            log.error("context %s failed to start: %s", context.name, error.message)

    async def _start(self, context: ContextRecord, deadline: float) -> None:
        """Asks one server after another to claim the context, until the context is running."""
        while (left := seconds_left(deadline)) > 0:
            servers, owners = self._coordination.servers, self._coordination.owners.values()
            for server in place(context.id, servers, owners, self._need_of(context)):
                try:
                    await self._owners.call_server(server, Claim(context.id, left))
                    return
                except OwnerUnavailable:
                    if await self._runs(context.id):
                        return
            await self._registry.change(RETRY)
            if await self._runs(context.id):
                return
        raise TimedOut(
            f"context {context.name} did not start within {self._creation_timeout:g} s; it may still be starting"
        )

    async def _runs(self, context_id: str) -> bool:
        """Whether the context is running, on any server. Raises ContextInitFailed if it has ended."""
        context = await self._store.context(context_id)
        if context is None or context.state.final:
            reason = (
                context.error.message
                if context and context.error
                else "the context was stopped before it was ready"
            )
            raise ContextInitFailed(reason)
        return context.state is ContextState.RUNNING

    # Stopping

    async def delete(self, name: str, *, force: bool, keep: bool = False, purge: bool = False) -> bool:
        """Stops a context. Returns false if it is still stopping after `deletion_timeout`.

        With `keep`, the checkpoint is retained. With `purge`, it gets no undo period. Raises NotFound, StoreUnavailable.
        """
        context = await self._store.latest_context(name)
        if context is None or context.state.final:
            raise NotFound(f"context {name} not found")
        if keep or purge:
            await self._kept.mark(context, keep=keep)
        await self._store.request_stop(context.id)
        return await self._stop(context, now() + self._deletion_timeout, force=force)

    async def stop(self, context_id: str) -> bool:
        """Like `delete`, but by ID. Also returns true for a context that has already ended."""
        context = await self._store.context(context_id)
        if context is None or context.state.final:
            return True
        await self._store.request_stop(context_id)
        return await self._stop(context, now() + self._deletion_timeout, force=False)

    async def reset(self, *, wait: bool) -> None:
        """Stops all contexts. With `wait`, waits until they have ended, and then restarts the predefined contexts."""
        contexts = await self._store.active_contexts()
        for context in contexts:
            await self._store.request_stop(context.id)
        deadline = now() + self._deletion_timeout
        stops = [asyncio.create_task(self._stop(context, deadline, force=False)) for context in contexts]
        if not wait:
            for stop in stops:
                stop.add_done_callback(lambda task: task.cancelled() or task.exception())
            return
        await asyncio.gather(*stops)
        self.predefined.start()

    async def _stop(self, context: ContextRecord, deadline: float, *, force: bool) -> bool:
        while True:
            found = await self._store.context(context.id)
            if found is None or found.state.final:
                return True
            if (left := seconds_left(deadline)) <= 0:
                return False
            try:
                await self._owners.call(Stop(context.id, left, force))
            except OwnerMoved:
                pass  # the context has a new owner or has ended; reread the database
            except (OwnerUnavailable, Superseded):
                await self._registry.change(min(RETRY, left))


def agreed_owner(row: FenceRow | None, node: OwnerNode | None) -> str | None:
    """Returns the context's owner if the database and ZooKeeper name the same server process (incarnation), or else None.

    The two sources differ briefly while ownership changes, because ZooKeeper elects a server before the database grants it an
    epoch. The database alone is not enough, because it still names a dead owner until a new owner gets an epoch.
    """
    return node.server if row and node and row.incarnation == node.incarnation else None
