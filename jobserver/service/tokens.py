"""The cluster's tokens: one file for each in the checkpoint store, and a copy of all in each server's memory."""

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
from checkpoint.layout import TOKENS
from checkpoint.sealing import persist, seal
from ha import clock
from jobserver.model.errors import BadRequest, NotFound, StoreUnavailable
from jobserver.model.tokens import (
    FORM,
    PREFIX,
    TokenRecord,
    check_permissions,
    digest_of,
    token_bytes,
    token_of,
)
from jobserver.model.users import Caller

log = logging.getLogger(__name__)

FRESH = 2.0
"""Seconds for which the copy counts without a look into the store: so long a withdrawn token may still be accepted."""
OUTAGE = 300.0
"""The same while the store does not answer."""
PATIENCE = 1.0
"""Seconds from the beginning of a look for which known tokens wait for it."""
MOST = 100
"""Tokens of one user."""

T = TypeVar("T")


class Tokens:
    """Makes, lists, withdraws and recognizes tokens. Every method may raise StoreUnavailable.

    `now`: the cluster's time. `seconds`: a clock of this process that never goes back.
    """

    def __init__(
        self,
        files: FileStore,
        secret: bytes,
        now: Callable[[], datetime],
        seconds: Callable[[], float] = clock.now,
    ) -> None:
        self._files = files
        self._secret = secret
        self._now = now
        self._seconds = seconds
        self._by_file: Mapping[str, TokenRecord | None] = {}
        self._by_digest: dict[str, TokenRecord] = {}
        self._copied_at = self._look_began = -math.inf
        self._looking: asyncio.Task[StoreUnavailable | None] | None = None

    async def create(
        self, user: Caller, name: str, permissions: Sequence[str], seconds: float
    ) -> tuple[TokenRecord, str]:
        """A new token of the user, and its text, which is kept nowhere. Raises BadRequest."""
        check_permissions(permissions, user)
        if sum(token.user == user.name for token in await self.listed(user)) >= MOST:
            raise BadRequest(f"{user.name} has {MOST} tokens already: withdraw some first")
        text, now = PREFIX + secrets.token_hex(32), self._now()
        token = TokenRecord(
            digest_of(text), name, user.name, tuple(permissions), now, now + timedelta(seconds=seconds)
        )
        await _in_store(lambda: seal(self._files, f"{TOKENS}/{token.id}", token_bytes(token, self._secret)))
        return token, text

    async def listed(self, user: Caller) -> list[TokenRecord]:
        """The user's tokens, oldest first, also expired ones; everybody's for a user who may do everything."""
        await self._look_anew()
        shown = (token for token in self._by_digest.values() if user.unrestricted or token.user == user.name)
        return sorted(shown, key=lambda token: token.created_at)

    async def withdraw(self, user: Caller, token_id: str) -> None:
        """Removes one of the tokens that are listed for the user. Raises NotFound."""
        if token_id not in [token.id for token in await self.listed(user)]:
            raise NotFound(f"{user.name} has no token with this id; `jobserver token list` shows the ids")
        await _in_store(lambda: persist(lambda: self._files.remove(f"{TOKENS}/{token_id}")))
        await self._look_anew()

    def expired(self, token: TokenRecord) -> bool:
        """Whether its end has come."""
        return self._now() >= token.expires_at

    async def find(self, text: str) -> TokenRecord | None:
        """The token with this text, also an expired one. One that another server has just made is found at once."""
        if not FORM.fullmatch(text):
            return None
        digest, age = digest_of(text), self._seconds() - self._copied_at
        if digest not in self._by_digest or age >= OUTAGE:
            await self._look_anew()
        elif age >= FRESH:
            look = self._look()
            await asyncio.wait([look], timeout=max(self._look_began + PATIENCE - self._seconds(), 0))
        return self._by_digest.get(digest)

    async def _look_anew(self) -> None:
        """Returns when the copy is newer than this call."""
        if self._looking is not None:
            await asyncio.wait([self._looking])
        if trouble := await asyncio.shield(self._look()):
            raise StoreUnavailable(trouble.message)

    def _look(self) -> asyncio.Task[StoreUnavailable | None]:
        """The look that is under way, or a new one. One at a time, however many requests come with wrong tokens."""
        if self._looking is None or self._looking.done():
            self._look_began = self._seconds()
            self._looking = asyncio.create_task(self._copy(), name="tokens")
        return self._looking

    async def _copy(self) -> StoreUnavailable | None:
        try:
            self._by_file = await _in_store(self._read_all)
        except StoreUnavailable as error:
            return error
        self._by_digest = {token.digest: token for token in self._by_file.values() if token is not None}
        self._copied_at = self._look_began
        return None

    def _read_all(self) -> dict[str, TokenRecord | None]:
        """Files never change, so each is read once."""
        names = persist(lambda: self._files.names(TOKENS))
        return {name: self._by_file[name] if name in self._by_file else self._read(name) for name in names}

    def _read(self, name: str) -> TokenRecord | None:
        with contextlib.suppress(checkpoint_errors.Missing, checkpoint_errors.Corrupt):
            token = token_of(self._files.read(f"{TOKENS}/{name}"), self._secret)
            if token is not None and token.id == name:
                return token
        log.warning(
            "token %s does not count: its file is gone, damaged, or was made with another cluster.secret",
            name,
        )
        return None


async def _in_store(work: Callable[[], T]) -> T:
    try:
        return await asyncio.to_thread(work)
    except checkpoint_errors.StoreUnavailable as error:
        log.debug(
            "tokens cannot be read or written: %s", error
        )  # not in the answer: nobody has logged in yet
        raise StoreUnavailable("the checkpoint store, which keeps the tokens, does not answer") from error
