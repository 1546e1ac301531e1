"""Notifies clients that their job has ended, with a request to their `callbackUrl`. Pending callbacks are database rows.

The leader polls for due callbacks. Before each attempt it leases the row, so that no other server sends the callback too. If the
leader dies during an attempt, the lease expires and the callback is retried, so a client may be called twice.

Redirects are not followed. Addresses are checked after DNS resolution, so that a host name cannot point to a forbidden address.
"""

from __future__ import annotations

import asyncio
import logging
import socket
from collections.abc import Callable
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Protocol

import aiohttp
from aiohttp.abc import AbstractResolver, ResolveResult
from aiohttp.resolver import ThreadedResolver

from jobserver.api import job_responses
from jobserver.model import JobRecord
from jobserver.model.errors import BadRequest, JobServerError
from jobserver.model.saved import Callback
from jobserver.model.tls import system_trust
from jobserver.service.callback_rules import check_url, delay_after, may_connect, refusal

log = logging.getLogger(__name__)

POLL_INTERVAL = 1.0
"""How often the leader polls for due callbacks, in seconds."""
AT_ONCE = 16
"""The maximum number of concurrent deliveries per server. Other callbacks wait in the database."""
LEASE_MARGIN = 5.0
"""The leader leases a callback's row while it sends the callback. The lease exceeds the request timeout by this many seconds."""


@dataclass(frozen=True, slots=True)
class CallbackSettings:
    """Callback limits: at most `tries` attempts of `timeout` seconds each. `private` allows calls to private IP addresses."""

    tries: int
    timeout: float
    private: bool


class CallbackRows(Protocol):
    """The callback rows in the database. Implemented by `jobserver.store.callbacks.Callbacks`."""

    async def due(self, now: datetime, limit: int) -> list[Callback]: ...
    async def take(self, callback: Callback, until: datetime) -> bool: ...
    async def delivered(self, job_id: str, tries: int, at: datetime) -> bool: ...
    async def failed(self, job_id: str, tries: int, error: str, next_at: datetime) -> bool: ...
    async def given_up(self, job_id: str, tries: int, error: str, at: datetime) -> bool: ...


class JobRows(Protocol):
    """Reads jobs from the database."""

    async def job(self, job_id: str) -> JobRecord | None: ...


class CallbackDelivery:
    """Sends callbacks while this server is the leader. Create and close it on the event loop."""

    def __init__(
        self,
        rows: CallbackRows,
        jobs: JobRows,
        settings: CallbackSettings,
        *,
        leads: Callable[[], bool],
        now: Callable[[], datetime],
    ) -> None:
        self._rows = rows
        self._jobs = jobs
        self._settings = settings
        self._leads = leads
        self._now = now
        self._session: aiohttp.ClientSession | None = None

    async def run(self) -> None:
        try:
            while True:
                await asyncio.sleep(POLL_INTERVAL)
                if self._leads():
                    try:
                        await self.deliver()
                    except JobServerError as error:
                        log.warning("could not read pending callbacks: %s", error.message)
                    except Exception:  # a bad row must not end this loop; the next poll retries
                        log.exception("unexpected error while reading pending callbacks")
        finally:
            await self.close()

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()
            self._session = None

    async def deliver(self) -> int:
        """Sends up to `AT_ONCE` due callbacks, and returns the number of attempts. Raises Unavailable.

        If one attempt raises an exception, the others continue. The failed callback is due again when its lease expires.
        """
        due = await self._rows.due(self._now(), AT_ONCE)
        made = await asyncio.gather(*(self._try(callback) for callback in due), return_exceptions=True)
        for callback, end in zip(due, made, strict=True):
            if isinstance(end, JobServerError):
                log.warning("the callback for job %s will be retried: %s", callback.job_id, end.message)
            elif isinstance(end, BaseException):
                log.error("unexpected error in the callback for job %s", callback.job_id, exc_info=end)
        return sum(end is True for end in made)

    async def _try(self, callback: Callback) -> bool:
        number = callback.tries + 1
        lease = timedelta(seconds=self._settings.timeout + LEASE_MARGIN)
        if not await self._rows.take(callback, self._now() + lease):
            return False
        job = await self._jobs.job(callback.job_id)
        if job is None:  # the job was removed, and its callback with it
            return False
        trouble = await self._send(callback.url, job)
        if trouble is None:
            await self._rows.delivered(job.id, number, self._now())
        elif number >= self._settings.tries:
            log.error("giving up on the callback for job %s after %d attempts: %s", job.id, number, trouble)
            await self._rows.given_up(job.id, number, trouble, self._now())
        else:
            next_at = self._now() + timedelta(seconds=delay_after(number))
            await self._rows.failed(job.id, number, trouble, next_at)
        return True

    async def _send(self, url: str, job: JobRecord) -> str | None:
        """Sends the callback. Returns None if the client accepted it, or else an error message."""
        limit = aiohttp.ClientTimeout(total=self._settings.timeout)
        headers = {"Content-Type": "application/json", "Idempotency-Key": job.id}
        try:
            check_url(url, private=self._settings.private)
            body = job_responses.ended(job_responses.without_stored(job)).body
            async with self._client().post(
                url, data=body, headers=headers, timeout=limit, allow_redirects=False
            ) as response:
                status = response.status
        except BadRequest as error:
            return error.message
        except (TimeoutError, aiohttp.ClientError, OSError, ValueError) as error:
            return f"{type(error).__name__}: {error.__cause__ or error}"[:500]
        if status < 300:
            return None
        return f"the callback URL returned status {status}" + (
            ": redirects are not followed" if status < 400 else ""
        )

    def _client(self) -> aiohttp.ClientSession:
        if self._session is None:
            resolver = GuardedResolver(private=self._settings.private)
            self._session = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(
                    limit=AT_ONCE, resolver=resolver, use_dns_cache=False, ssl=system_trust()
                ),
                cookie_jar=aiohttp.DummyCookieJar(),
            )
        return self._session


class GuardedResolver(AbstractResolver):
    """Resolves names with the system resolver, and filters out the addresses that are forbidden for callbacks."""

    def __init__(self, *, private: bool, resolver: AbstractResolver | None = None) -> None:
        self._private = private
        self._resolver = resolver or ThreadedResolver()

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        """The allowed addresses of a host. Raises OSError if there is none."""
        found = await self._resolver.resolve(host, port, family)
        allowed = [each for each in found if may_connect(each["host"], private=self._private)]
        if not allowed:
            raise OSError(refusal(host, private=self._private))
        return allowed

    async def close(self) -> None:
        await self._resolver.close()
