"""The way from any server to an endpoint in a context's driver, and the jobs of operations that a server forwards to it.

The way leads through the driver's own listener. SQL says which driver is the context's: a frozen one cannot say that it is not.
"""

from __future__ import annotations

import asyncio
import contextlib
from dataclasses import asdict, dataclass, field
from typing import Any

from ha.clock import now, seconds_left
from jobserver.model import ContextRecord, DriverRecord, ErrorInfo, JobRecord
from jobserver.model.errors import (
    BadRequest,
    NotFound,
    OwnerUnavailable,
    StoreUnavailable,
    Superseded,
    TimedOut,
)
from jobserver.model.operations import JDBC
from jobserver.model.protocol import Message, Refused, Request
from jobserver.model.sessions import Session
from jobserver.peers.questions import ListObjects, Until
from jobserver.service.jobs import LOOK_AGAIN, Jobs
from jobserver.service.owners import Owners
from jobserver.standby.link import Connect, DriverLink, LinkBroken, RefusedByDriver
from jobserver.store.metadata import Metadata

CONNECT_TIMEOUT = 5.0
"""Seconds for a driver to take a connection."""
ANSWER_TIMEOUT = 120.0
"""Seconds for an endpoint to start, or to answer."""
WATCH = 1.0
"""Most seconds between two looks whether a driver is still its context's."""


@dataclass(slots=True, eq=False)
class Way:
    """The way to one endpoint of one driver process; it stays the same when another owner adopts the driver.

    `secret`: what the endpoint asks of its clients. `gone` is set, and all tunnels break, when the connection to the driver has
    ended or the context has another driver. Methods raise LinkBroken then, and BadRequest with the sentence of a refusal.
    """

    endpoint: str
    driver: DriverRecord
    link: DriverLink
    connect: Connect
    secret: str = ""
    gone: asyncio.Event = field(default_factory=asyncio.Event)
    _tunnels: list[asyncio.StreamWriter] = field(default_factory=list)

    async def ask(self, **question: Any) -> Any:
        """What the endpoint's `answer` returns for the question; both are JSON."""
        return (await self.request(Request.ENDPOINT, question=question))["answer"]

    async def tunnel(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """A new connection to the endpoint's port. The caller closes it."""
        link = await self.connect(self.driver, timeout=CONNECT_TIMEOUT)
        try:
            await link.request(Request.TUNNEL, timeout=CONNECT_TIMEOUT, endpoint=self.endpoint)
            reader, writer = await link.become_tunnel()
        except BaseException:
            await link.close()
            raise
        self._tunnels = [writer, *(one for one in self._tunnels if not one.is_closing())]
        if self.gone.is_set():
            self.end()
            raise LinkBroken("the context's driver was replaced")
        return reader, writer

    async def request(self, kind: Request, **fields: Any) -> Message:
        """The driver's answer to a request about this endpoint."""
        try:
            return await self.link.request(kind, timeout=ANSWER_TIMEOUT, endpoint=self.endpoint, **fields)
        except RefusedByDriver as refusal:
            if refusal.code == Refused.UNKNOWN:
                raise BadRequest(OLD_DRIVER) from refusal
            raise BadRequest(refusal.sentence) from refusal

    def end(self) -> None:
        """Tell all who use the way that it leads nowhere any more."""
        self.gone.set()
        while self._tunnels:
            self._tunnels.pop().transport.abort()


OLD_DRIVER = (
    "The context's driver is from an earlier release and does not "
    "support this client; run a switchover to replace it"
)


class Endpoints:
    """Keeps one way for each context and endpoint. `patience`: seconds that a call waits for a driver."""

    def __init__(
        self, store: Metadata, owners: Owners, jobs: Jobs, connect: Connect, *, patience: float
    ) -> None:
        self._store = store
        self._owners = owners
        self._jobs = jobs
        self._connect = connect
        self._patience = patience
        self._ways: dict[tuple[str, str], Way] = {}
        self._watches: set[asyncio.Task[None]] = set()

    async def reach(self, context_id: str, endpoint: str) -> Way:
        """The way to an endpoint, which starts at the first call. Waits through a failover, and wakes a sleeping context.

        Costs nothing while the way is known. Raises NotFound if the context has ended, BadRequest if the endpoint cannot start,
        OwnerUnavailable.
        """
        key, deadline = (context_id, endpoint), now() + self._patience
        while (way := self._ways.get(key)) is None or way.gone.is_set():
            try:
                await self._open(await self._living(context_id), endpoint)
            except (LinkBroken, OwnerUnavailable, StoreUnavailable, Superseded) as error:
                if seconds_left(deadline) <= 0:
                    text = f"No driver became available for the context within {self._patience:g} s: {error.message}"
                    raise OwnerUnavailable(text) from error
                await self._owners.change(LOOK_AGAIN)
        return way

    async def admitted(self, job: JobRecord) -> Way | JobRecord:
        """Waits for the turn of an operation's job, without a limit. Returns the way to the driver in which it runs now.

        Returns the job instead if it has ended: killed, or its driver died. Raises as `reach`.
        """
        while not job.state.final:
            way = await self.reach(job.context_id, job.spec.main_class)
            with contextlib.suppress(LinkBroken):
                if (await way.request(Request.AWAIT_OPERATION, job_id=job.id, seconds=WATCH))["running"]:
                    return way
            job = await self._jobs.find(job.id)
        return job

    async def end(self, way: Way, job: JobRecord, error: ErrorInfo | None = None) -> JobRecord:
        """Ends the job of an operation, with an error or well. Any server may call it, also twice. Raises LinkBroken.

        Only the driver that did the work is told: an attempt in the next one has done nothing yet. Returns the job once its end
        is committed. Tell the client what that says: a kill or a death may have come first.
        """
        told = None if error is None else asdict(error)
        while not job.state.final:
            await way.request(Request.END_OPERATION, job_id=job.id, error=told)
            job = await self._jobs.follow(job, Until.ENDED, now() + WATCH)
        return job

    async def close_jdbc(self, session: Session) -> None:
        """Lets the context's driver release what an ended JDBC connection holds. Raises TimedOut, OwnerUnavailable.

        A sleeping context is not woken. The client does not wait through a failover: the leader repeats a cleanup that fails.
        """
        context = await self._store.context(session.context_id)
        if context is None or context.state.final or context.driver is None:
            return
        try:
            with contextlib.suppress(
                BadRequest, NotFound
            ):  # a driver of an earlier release; an ended context
                async with asyncio.timeout(CONNECT_TIMEOUT):
                    way = await self.reach(context.id, JDBC)
                    await way.ask(do="close", session=session.id)
        except TimeoutError as error:
            raise TimedOut(f"the driver of context {context.name} is not responding") from error

    async def close(self) -> None:
        """Ends all ways."""
        for watch in self._watches:
            watch.cancel()
        await asyncio.gather(*self._watches, return_exceptions=True)

    async def _living(self, context_id: str) -> ContextRecord:
        context = await self._store.context(context_id)
        if context is None or context.state.final:
            raise NotFound(f"context {context.name if context else context_id} has ended")
        return context

    async def _open(self, context: ContextRecord, endpoint: str) -> None:
        if context.driver is None:
            await self._owners.ask(ListObjects(context.id))  # wakes it, under owners of every release
            context = await self._living(context.id)
        if context.driver is None:
            raise OwnerUnavailable(f"context {context.name} has no driver yet")
        link = await self._connect(context.driver, timeout=CONNECT_TIMEOUT)
        way, key = Way(endpoint, context.driver, link, self._connect), (context.id, endpoint)
        link.on_closed = lambda _why: way.end()
        # watched before it is asked: the driver may freeze while the endpoint starts
        watch = asyncio.create_task(self._watch(context.id, way))
        self._watches.add(watch)
        watch.add_done_callback(self._watches.discard)
        try:
            way.secret = (await way.request(Request.ENDPOINT))["secret"]
            if key not in self._ways or self._ways[key].gone.is_set():
                self._ways[key] = way
        finally:
            if self._ways.get(key) is not way:  # it failed, or another call was quicker
                way.end()

    async def _watch(self, context_id: str, way: Way) -> None:
        try:
            while not way.gone.is_set() and await self._serves(context_id, way.driver):
                await self._owners.change(WATCH)
        finally:
            way.end()
            if self._ways.get((context_id, way.endpoint)) is way:
                del self._ways[context_id, way.endpoint]
            await way.link.close()

    async def _serves(self, context_id: str, driver: DriverRecord) -> bool:
        try:
            current = (await self._living(context_id)).driver
        except StoreUnavailable:  # without SQL no other driver can take its place
            return True
        except NotFound:
            return False
        return current is not None and current.driver_id == driver.driver_id
