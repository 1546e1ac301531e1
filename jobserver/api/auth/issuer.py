"""HTTP requests to an OpenID Connect provider, and the cache of its signing keys."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import math
import ssl
from collections.abc import Callable, Collection, Mapping
from typing import Any

import aiohttp
import jwt

from ha.clock import shielded
from jobserver.model.errors import Unavailable
from jobserver.settings.login import OidcSettings, is_secure_url

log = logging.getLogger(__name__)

KEYS_TTL = 300.0
"""Seconds after which the keys are fetched again. If that fails, the previous keys remain valid."""
MIN_INTERVAL = 1.0
"""Minimum interval in seconds between fetches of the signing keys, even if many tokens with unknown key IDs arrive."""
REFRESH_WAIT = 1.0
"""Seconds that a request waits for a refresh of the signing keys, if the key that it needs is already cached."""

_Keys = dict[tuple[str | None, str], jwt.PyJWK]
"""Keys by ID and algorithm."""


class Issuer:
    """A client for one OpenID Connect provider. `now` is a monotonic clock in seconds."""

    def __init__(self, settings: OidcSettings, context: ssl.SSLContext, now: Callable[[], float]) -> None:
        self._settings = settings
        self._context = context
        self._now = now
        self._keys: _Keys = {}
        self._refreshed_at = -math.inf
        self._refreshing: asyncio.Task[bool] | None = None
        self._last_failure = ""

    async def endpoint(self, name: str) -> str:
        """Returns the URL called `name` in the provider's discovery document. Raises Unavailable."""
        return self._url(await self._discovery(), name)

    async def user_info(self, access_token: str) -> dict[str, Any] | None:
        """Returns the claims from the UserInfo endpoint, or None if the provider has no such endpoint. Raises Unavailable."""
        document = await self._discovery()
        if "userinfo_endpoint" not in document:
            return None
        url = self._url(document, "userinfo_endpoint")
        return await self._get(url, {"Authorization": f"Bearer {access_token}"})

    async def _discovery(self) -> dict[str, Any]:
        """Returns the discovery document. It is not cached, so every call notices if the provider is down."""
        issuer = self._settings.issuer or ""
        document = await self._get(f"{issuer.rstrip('/')}/.well-known/openid-configuration")
        if document.get("issuer") != issuer:
            raise self.failure(
                f"its discovery document names the issuer {document.get('issuer')!r}; check oidc.issuer"
            )
        return document

    def _url(self, document: Mapping[str, Any], name: str) -> str:
        url = document.get(name)
        if not isinstance(url, str) or not is_secure_url(url):
            raise self.failure(f"its {name} is {url!r}, which is not an https URL")
        return url

    async def key(self, key_id: str | None, algorithm: str) -> jwt.PyJWK | None:
        """Returns a signing key, or None if there is none. Raises Unavailable if the key is not cached and the fetch fails."""
        wanted = (key_id, algorithm)
        if wanted in self._keys:
            if self._now() - self._refreshed_at >= KEYS_TTL:
                await asyncio.wait([self.refresh()], timeout=REFRESH_WAIT)
            return self._keys.get(wanted)
        # The key is unknown. A refresh that is already running may miss a newly published key, so a second refresh follows it.
        for _ in range(1 if self._refreshing is None or self._refreshing.done() else 2):
            if not await shielded(self.refresh()):
                raise _unavailable()
            if wanted in self._keys:
                return self._keys[wanted]
        return None

    def refresh(self) -> asyncio.Task[bool]:
        """Starts a task that fetches the keys, or returns the one already running. The task returns True on success."""
        if self._refreshing is None or self._refreshing.done():
            delay = max(0.0, min(MIN_INTERVAL, self._refreshed_at + MIN_INTERVAL - self._now()))
            self._refreshed_at = self._now() + delay
            self._refreshing = asyncio.create_task(self._fetch_keys(delay), name="oidc-keys")
        return self._refreshing

    async def request(
        self, url: str, form: Mapping[str, str] | None = None, headers: Mapping[str, str] | None = None
    ) -> tuple[int, dict[str, Any]]:
        """Sends a GET, or a POST if there is a form, and returns the status and the JSON object. Raises Unavailable."""
        timeout = aiohttp.ClientTimeout(total=self._settings.timeout)
        method = "GET" if form is None else "POST"
        try:
            async with (
                # Use the environment's proxy only for HTTPS. Plain HTTP is for loopback addresses and must stay on this machine.
                aiohttp.ClientSession(timeout=timeout, trust_env=url.startswith("https:")) as session,
                session.request(
                    method, url, data=form, headers=headers, ssl=self._context, allow_redirects=False
                ) as response,
            ):
                with contextlib.suppress(ValueError):
                    if isinstance(body := await response.json(content_type=None), dict):
                        return response.status, body
                raise self.failure(f"{url} returned status {response.status} without a JSON object")
        except (aiohttp.ClientError, OSError, ValueError) as error:
            raise self.failure(f"{url}: {str(error) or 'the request timed out'}") from error

    def failure(self, cause: str) -> Unavailable:
        """Logs `cause` if it has changed. Returns an error without the cause, because the client has not been authenticated."""
        if cause != self._last_failure:
            log.warning("the OpenID Connect provider is unavailable: %s", cause)
        self._last_failure = cause
        return _unavailable()

    async def _get(self, url: str, headers: Mapping[str, str] | None = None) -> dict[str, Any]:
        status, body = await self.request(url, headers=headers)
        if status != 200:
            raise self.failure(f"{url} returned status {status}")
        return body

    async def _fetch_keys(self, delay: float) -> bool:
        await asyncio.sleep(delay)
        try:
            listed = (await self._get(await self.endpoint("jwks_uri"))).get("keys")
            if not isinstance(listed, list):
                raise self.failure("its jwks_uri did not return a key set")
        except Unavailable:
            return False
        self._keys = _signing_keys(listed, self._settings.algorithms)
        self._last_failure = ""
        return True


def _unavailable() -> Unavailable:
    return Unavailable("the login cannot be checked because the OpenID Connect provider is unavailable")


def _signing_keys(listed: list[Any], algorithms: Collection[str]) -> _Keys:
    """Indexes signing keys by ID and algorithm. An algorithm's only key also gets the ID None (OpenID Connect Core, 10.1)."""
    keys: _Keys = {}
    for algorithm in algorithms:
        fitting = []
        for key in listed:
            if (
                isinstance(key, dict)
                and key.get("use", "sig") == "sig"
                and key.get("alg", algorithm) == algorithm
            ):
                with contextlib.suppress(
                    jwt.PyJWTError, ValueError
                ):  # skip keys whose type does not fit the algorithm
                    fitting.append(jwt.PyJWK(key, algorithm))
        keys |= {(key.key_id, algorithm): key for key in fitting}
        if len(fitting) == 1:
            keys[None, algorithm] = fitting[0]
    return keys
