"""Asynchronous access to the LDAP directory, with caches, a thread pool, and a fallback for API tokens during outages."""

from __future__ import annotations

import asyncio
import hashlib
import logging
import math
import secrets
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import Generic, NamedTuple, TypeVar

from ha.clock import shielded
from jobserver.model.access.logins import Identity, is_account_name
from jobserver.model.errors import Unavailable
from jobserver.settings.login import LdapSettings

log = logging.getLogger(__name__)

THREADS = 4
"""Maximum number of concurrent LDAP requests. They have their own threads, so that a hung directory blocks nothing else."""
MAX_PASSWORDS = 10_000
"""Maximum number of successful logins in the cache. A full cache is cleared."""

Find = Callable[[str, str | None], Identity | None]
"""The signature of `LdapClient.find`: it takes an account name and an optional password, and returns the user."""
T = TypeVar("T")


class _Cached(NamedTuple, Generic[T]):
    value: T
    expires: float


class Directory:
    """Authenticates and looks up users. `now` is a monotonic clock in seconds."""

    def __init__(self, find: Find, settings: LdapSettings, now: Callable[[], float]) -> None:
        self._find = find
        self._ttl = settings.cache_ttl
        self._deadline = math.ceil(settings.timeout) * (len(settings.urls) + 1)
        self._now = now
        self._threads = ThreadPoolExecutor(THREADS, "ldap")
        self._key = secrets.token_bytes(32)
        self._passwords: dict[bytes, _Cached[Identity]] = {}
        # One entry per user who has an API token. Expired entries stay, as a fallback during an outage.
        self._users: dict[str, _Cached[Identity | None]] = {}
        self._running: dict[tuple[str, bytes], asyncio.Task[Identity | Unavailable | None]] = {}
        self._failed_at = -math.inf

    async def authenticate(self, account: str, password: str) -> Identity | None:
        """Returns the user, or None if the name or the password is wrong. Raises Unavailable."""
        if not password or not is_account_name(account):
            return None
        digest = hashlib.blake2b(f"{account}:{password}".encode(), key=self._key).digest()
        cached = self._passwords.get(digest)
        if cached is not None and self._now() < cached.expires:
            return cached.value
        found = await shielded(self._request(account, password, digest))
        if isinstance(found, Unavailable):
            # The client has not been authenticated, so the cause is only logged and is left out of the error.
            raise Unavailable("the password cannot be checked because the LDAP directory is unavailable")
        if found is not None:
            if len(self._passwords) >= MAX_PASSWORDS:
                self._passwords.clear()
            self._passwords[digest] = _Cached(found, self._now() + self._ttl)
        return found

    async def current(self, recorded: Identity) -> Identity | None:
        """Looks up the user of an API token in LDAP, to get the user's current groups. `recorded` is the identity in the token.

        Returns None if the user no longer exists, or if the name now belongs to a different LDAP entry. If LDAP is unavailable,
        returns this server's last lookup result for the user, or `recorded` if there is no such result.
        """
        account = recorded.name.partition(":")[2]
        cached = self._users.get(account)
        if cached is None or self._now() >= cached.expires:
            request = self._request(account, None, b"")
            # If an LDAP request failed recently, do not wait for this lookup. The lookup continues in the background.
            if self._now() - self._failed_at >= self._ttl:
                await shielded(request)
            cached = self._users.get(account)
        if cached is None:
            return recorded
        if cached.value is None or cached.value.entry_id != recorded.entry_id:
            return None
        return replace(recorded, groups=cached.value.groups)

    async def confirmed(self, recorded: Identity) -> Identity | None:
        """Looks up the user's current groups in LDAP, and never falls back to a cached result. Raises Unavailable."""
        found = await shielded(self._request(recorded.name.partition(":")[2], None, b""))
        if isinstance(found, Unavailable):
            raise Unavailable(
                f"{recorded.name} cannot be looked up because the LDAP directory is unavailable"
            )
        if found is None or found.entry_id != recorded.entry_id:
            return None
        return replace(recorded, groups=found.groups)

    def _request(
        self, account: str, password: str | None, digest: bytes
    ) -> asyncio.Task[Identity | Unavailable | None]:
        """Starts an LDAP request, or returns the identical request that is already running.

        Concurrent logins with the same outdated password thus cause only one LDAP failure, which avoids an account lockout.
        """
        key = (account, digest)
        if key not in self._running:
            self._running[key] = asyncio.create_task(self._run(account, password, key), name="ldap")
        return self._running[key]

    async def _run(
        self, account: str, password: str | None, key: tuple[str, bytes]
    ) -> Identity | Unavailable | None:
        try:
            async with asyncio.timeout(self._deadline):
                found = await asyncio.get_running_loop().run_in_executor(
                    self._threads, self._find, account, password
                )
        except Unavailable as error:
            return self._failed(error)
        except TimeoutError:
            return self._failed(Unavailable(f"no response within {self._deadline} seconds"))
        finally:
            del self._running[key]
        if self._failed_at > -math.inf:
            log.info("the LDAP directory is available again")
        self._failed_at = -math.inf
        if password is None or (found is not None and account in self._users):
            self._users[account] = _Cached(found, self._now() + self._ttl)
        return found

    def _failed(self, error: Unavailable) -> Unavailable:
        if self._now() - self._failed_at >= self._ttl:
            log.warning("the LDAP directory is unavailable: %s", error.message)
        self._failed_at = self._now()
        return error
