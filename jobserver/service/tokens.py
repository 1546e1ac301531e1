"""API tokens: stored as one signed file each in the checkpoint store, and cached in the memory of each server."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import secrets
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timedelta
from typing import TypeVar

from checkpoint import errors as checkpoint_errors
from checkpoint.files import FileStore
from checkpoint.keys import Keyring, Secret, keyring
from checkpoint.layout import TOKENS
from checkpoint.sealing import persist, seal
from ha import clock
from ha.clock import shielded
from jobserver.model.access.logins import check_entry_id
from jobserver.model.access.tokens import (
    FORM,
    ID_LENGTH,
    PREFIX,
    REVOKED,
    TokenRecord,
    check_permissions,
    digest_of,
    token_bytes,
    token_ids,
    token_of,
)
from jobserver.model.access.users import Caller
from jobserver.model.errors import BadRequest, NotFound, StoreUnavailable

log = logging.getLogger(__name__)

CACHE_TTL = 2.0
"""How long the cache is used without a refresh, in seconds. A revoked token may be accepted for this long."""
OUTAGE = 300.0
"""How long the cache is used while the store is unavailable, in seconds."""
MAX_REFRESH_WAIT = 1.0
"""A request whose token is cached stops waiting for a cache refresh once the refresh has run for this many seconds."""
MAX_TOKENS_PER_USER = 100
"""Maximum number of tokens per user."""

T = TypeVar("T")


class Tokens:
    """Creates, lists, revokes and verifies tokens. Every method may raise StoreUnavailable.

    The `now` function returns the cluster's time, and the `seconds` function reads a monotonic clock.
    """

    def __init__(
        self,
        files: FileStore,
        secret: Secret,
        now: Callable[[], datetime],
        seconds: Callable[[], float] = clock.now,
    ) -> None:
        self._files = files
        self._secret = secret
        self._cached_keys = keyring(secret)
        self._now = now
        self._seconds = seconds
        self._by_id: Mapping[str, TokenRecord | None] = {}
        self._loaded_at = self._refresh_started = -math.inf
        self._refreshing: asyncio.Task[StoreUnavailable | None] | None = None

    async def create(
        self, user: Caller, name: str, permissions: Sequence[str], seconds: float
    ) -> tuple[TokenRecord, str]:
        """Creates a token for the user. Returns its record and its secret text, which is never stored. Raises BadRequest."""
        check_permissions(permissions, user)
        check_entry_id(user, "tokens")
        if sum(token.user == user.name for token in await self.listed(user)) >= MAX_TOKENS_PER_USER:
            raise BadRequest(f"{user.name} has {MAX_TOKENS_PER_USER} tokens already; revoke some first")
        text, now = PREFIX + secrets.token_hex(32), self._now()
        expires = now + timedelta(seconds=seconds)
        token = TokenRecord(
            digest_of(text), name, user.name, tuple(permissions), now, expires, user.groups, user.entry_id
        )
        await _in_store(lambda: self._write(token))
        with contextlib.suppress(StoreUnavailable):  # the token is valid even if the refresh fails
            await self._refresh_now()
        return token, text

    def _write(self, token: TokenRecord) -> None:
        path, keys = f"{TOKENS}/{token.id}", keyring(self._secret)
        seal(self._files, path, token_bytes(token, keys))
        if (
            keyring(self._secret).signing != keys.signing
        ):  # the files may have been re-signed during a slow write
            self._files.replace(path, token_bytes(token, self._secret))

    async def listed(self, user: Caller) -> list[TokenRecord]:
        """Returns the user's tokens, oldest first, including expired ones. An unrestricted user gets all users' tokens."""
        await self._refresh_now()
        shown = (token for token in self._valid() if user.unrestricted or token.user == user.name)
        return sorted(shown, key=lambda token: token.created_at)

    async def revoke(self, user: Caller, token_id: str) -> None:
        """Revokes a token, which must be among those that `listed` returns for the user. Raises NotFound."""
        if token_id not in [token.id for token in await self.listed(user)]:
            raise NotFound(f"{user.name} has no token with this id; `jobserver token list` shows the ids")
        if keyring(self._secret).others:
            await _in_store(lambda: seal(self._files, f"{TOKENS}/{token_id}{REVOKED}", b""))
        await _in_store(lambda: persist(lambda: self._files.remove(f"{TOKENS}/{token_id}")))
        await self._refresh_now()

    async def by_id(self, token_id: str) -> TokenRecord | None:
        """Returns the token with this ID, even if it has expired. Returns None if it was revoked."""
        await self._refresh_now()
        return self._by_id.get(token_id)

    def expired(self, token: TokenRecord) -> bool:
        return self._now() >= token.expires_at

    async def find(self, text: str) -> TokenRecord | None:
        """Looks up a token by its secret text. Also finds expired tokens, and tokens that another server has just created."""
        if not FORM.fullmatch(text):
            return None
        digest, age = digest_of(text), self._seconds() - self._loaded_at
        if self._cached(digest) is None or age >= OUTAGE:
            await self._refresh_now()
        elif age >= CACHE_TTL:
            refresh = self._refresh()
            await asyncio.wait(
                [refresh], timeout=max(self._refresh_started + MAX_REFRESH_WAIT - self._seconds(), 0)
            )
        return self._cached(digest)

    async def _refresh_now(self) -> None:
        """Refreshes the cache and waits for the result. Never relies on a refresh that started before this call."""
        if self._refreshing is not None:
            await asyncio.wait([self._refreshing])
        if error := await shielded(self._refresh()):
            raise StoreUnavailable(error.message)

    def _refresh(self) -> asyncio.Task[StoreUnavailable | None]:
        """Starts a cache refresh, or returns the one in progress, so that many requests with invalid tokens share one refresh."""
        if self._refreshing is None or self._refreshing.done():
            self._refresh_started = self._seconds()
            self._refreshing = asyncio.create_task(self._load(), name="tokens")
        return self._refreshing

    async def _load(self) -> StoreUnavailable | None:
        keys = keyring(self._secret)
        try:
            self._by_id = await _in_store(lambda: self._read_all(keys))
        except StoreUnavailable as error:
            return error
        self._loaded_at, self._cached_keys = self._refresh_started, keys
        return None

    def _read_all(self, keys: Keyring) -> dict[str, TokenRecord | None]:
        """Returns all tokens by ID. Reads only the files that are not yet cached, unless the keys have changed."""
        names = token_ids(persist(lambda: self._files.names(TOKENS)))
        known = self._by_id if keys == self._cached_keys else {}
        return {name: known[name] if name in known else self._read(name, keys) for name in names}

    def _valid(self) -> list[TokenRecord]:
        return [token for token in self._by_id.values() if token is not None]

    def _cached(self, digest: str) -> TokenRecord | None:
        token = self._by_id.get(digest[:ID_LENGTH])
        return token if token is not None and token.digest == digest else None

    def _read(self, name: str, keys: Keyring) -> TokenRecord | None:
        with contextlib.suppress(checkpoint_errors.Missing, checkpoint_errors.Corrupt):
            token = token_of(self._files.read(f"{TOKENS}/{name}"), keys)
            if token is not None and token.id == name:
                return token
        log.warning(
            "ignoring token %s: its file is missing, corrupt, or signed with a different cluster.secret",
            name,
        )
        return None


async def _in_store(work: Callable[[], T]) -> T:
    try:
        return await asyncio.to_thread(work)
    except checkpoint_errors.StoreUnavailable as error:
        # The details are only logged, because the caller may not be authenticated yet.
        log.debug("could not read or write token files: %s", error)
        raise StoreUnavailable(
            "tokens cannot be checked or changed because the checkpoint store is unavailable"
        ) from error
