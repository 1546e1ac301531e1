"""Handles the requests with which servers spread queries over a context's drivers, or run them without the database."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import replace

from checkpoint.errors import CheckpointError
from jobserver.driver.binding import Role
from jobserver.driver.driver import Driver
from jobserver.driver.jobs.attempts import AttemptRefused
from jobserver.driver.listener import Connection
from jobserver.driver.orders import RunOrder, run_order
from jobserver.driver.queries.inputs import Confirmation
from jobserver.model.contexts.changes import driver_digest
from jobserver.model.messages.replies import Offer
from jobserver.model.messages.requests import OfferQuery, RunOnReplica, RunUnrecorded
from jobserver.model.messages.values import ContextRef
from jobserver.model.protocol import Refused

log = logging.getLogger(__name__)


class Offers:
    """Thread-safe. `jvm_silence` is as in `Status`."""

    def __init__(self, driver: Driver, jvm_silence: Callable[[], float]) -> None:
        self._driver = driver
        self._ownership, self._services, self._runtime = driver.ownership, driver.services, driver.runtime
        self._jvm_silence = jvm_silence
        self._digest: tuple[ContextRef | None, str] = (None, "")

    def offer(self, request: OfferQuery, *, may_block: bool) -> Offer | None:
        """Returns None if the reply has to wait for the store or a commit, and `may_block` is false."""
        binding = self._ownership.binding
        if (confirmed := self._confirm(request, binding.role, may_block=may_block)) is None:
            return None
        self._kill_orphans()
        return Offer(
            active=binding.role is Role.ACTIVE,
            running=sum(not attempt.streams.has_queries for attempt in self._services.runner.running),
            settings=self._settings(binding.context),
            able=confirmed.is_readable,
            refresh_due=confirmed.is_refresh_due,
            warm=not self._driver.warm_up.going_on,
            manifest=confirmed.manifest,
            epoch=binding.epoch,
            token=binding.token,
            jvm_silence=self._jvm_silence(),
            profiles=self._services.profiler.has_news(),
            answered=None if request.words else self._services.answered.count(),
        )

    def run(self, connection: Connection, request: RunOnReplica) -> None:
        """Starts a query. Raises AttemptRefused."""
        order = replace(run_order(request.run), manifest=request.manifest)
        with self._ownership.changing:
            if self._ownership.binding.role is not Role.STANDBY or self._runtime.replica is None:
                raise AttemptRefused(Refused.CANNOT, "it is no longer a replica")
            self._start(connection, order, request.max_jobs)

    def run_unrecorded(self, connection: Connection, request: RunUnrecorded) -> None:
        """Starts a query on the active driver. Raises AttemptRefused."""
        with self._ownership.changing:
            self._start(connection, replace(run_order(request.run), unrecorded=True), request.max_jobs)

    def _start(self, connection: Connection, order: RunOrder, max_jobs: int) -> None:
        services = self._services
        if len(services.runner.running) >= max_jobs:
            raise AttemptRefused(Refused.CANNOT, f"it is running {max_jobs} queries")
        services.requesters[order.ref] = connection
        try:
            services.runner.start(order)
        except AttemptRefused:
            del services.requesters[order.ref]
            raise

    def _confirm(self, request: OfferQuery, role: Role, *, may_block: bool) -> Confirmation | None:
        candidate_names, replica = frozenset(request.words), self._runtime.replica
        if role is Role.ACTIVE:
            return self._runtime.active.inputs.confirm(candidate_names, may_block=may_block)
        if role is not Role.STANDBY or replica is None or not self._driver.spark.executors.there:
            return Confirmation()
        if request.from_store and not may_block:
            return None
        try:
            manifest = (
                replica.confirm_in_store(candidate_names)
                if request.from_store
                else replica.standby.known.name
            )
        except CheckpointError as error:
            log.info("the checkpoint store has not confirmed a manifest for a query: %s", error)
            return Confirmation()
        return Confirmation(manifest, is_readable=manifest is not None)

    def _kill_orphans(self) -> None:
        """Nobody can record the result of a query whose server has disconnected. Without executors, the owner must run it."""
        is_replica = self._ownership.binding.role is Role.STANDBY
        is_starved = is_replica and self._driver.spark.executors.missed() is not None
        for ref, connection in list(self._services.requesters.items()):
            if is_starved or not connection.open:
                self._services.runner.kill(ref)

    def _settings(self, context: ContextRef | None) -> str:
        if context is not None and self._digest[0] is not context:
            self._digest = context, driver_digest(context.settings)
        return self._digest[1]
