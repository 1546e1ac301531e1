"""A client for the two calls of the ResourceManager's REST API that a server needs: listing and killing applications."""

from __future__ import annotations

import asyncio
import base64
import ssl
from collections.abc import Callable, Mapping, Sequence
from typing import Any
from urllib.parse import quote, urlsplit

import aiohttp

from checkpoint.errors import LoginFailed
from jobserver.model.tls import system_trust
from jobserver.yarn.applications import UNFINISHED, Application

TIMEOUT = 10.0
"""The timeout of one request to one ResourceManager, in seconds."""


class YarnError(Exception):
    """No ResourceManager executed the request. The message contains the reason."""


class _Forbidden(YarnError):
    """The ResourceManager has authenticated the user and denied the request."""


class ResourceManager:
    """A YARN client. `locate` returns the URLs of all ResourceManagers, including standbys, or raises ValueError.

    `user` is the name for Hadoop's simple authentication. `token` creates a SPNEGO token for a host that requires Kerberos, or
    raises LoginFailed. `tls` creates the SSL context for HTTPS. `locate`, `token` and `tls` may block.
    """

    def __init__(
        self,
        locate: Callable[[], Sequence[str]],
        user: str,
        token: Callable[[str], bytes],
        tls: Callable[[], ssl.SSLContext] = system_trust,
    ) -> None:
        self._locate = locate
        self._active: str | None = None
        self._user = user
        self._tls = tls
        self._token = token

    async def unfinished(self, tag: str) -> list[Application]:
        """The applications with this tag that have not finished. Raises YarnError."""
        query = {"applicationTags": tag, "states": ",".join(UNFINISHED), "deSelects": "resourceRequests"}
        body = await self._request("GET", "apps", query)
        try:
            return [_application(one) for one in (body["apps"] or {}).get("app") or []]
        except (KeyError, TypeError, AttributeError) as error:
            raise YarnError(f"{self._active} did not return a list of applications") from error

    async def kill(self, application: Application) -> None:
        """Asks YARN to kill the application. Raises YarnError.

        If YARN enforces access control lists, an application of a proxy user can only be killed on behalf of that user.
        """
        path, killed = f"apps/{quote(application.id, safe='')}/state", {"state": "KILLED"}
        try:
            await self._request("PUT", path, {}, killed)
        except _Forbidden:
            await self._request("PUT", path, {"doAs": application.user}, killed)

    async def _request(self, method: str, path: str, query: Mapping[str, str], body: Any = None) -> Any:
        """Tries each ResourceManager, starting with the last one that succeeded. A standby's redirect counts as a failure."""
        try:
            urls = await asyncio.to_thread(self._locate)
        except ValueError as error:
            raise YarnError(str(error)) from error
        failures = []
        for url in sorted(urls, key=lambda one: one != self._active):
            try:
                result = await self._send(method, f"{url}/ws/v1/cluster/{path}", query, body)
            except _Forbidden as error:
                raise _Forbidden(f"{url}: {error}") from error
            except (YarnError, LoginFailed, aiohttp.ClientError, OSError, ValueError) as error:
                failures.append(f"{url}: {str(error) or f'no response within {TIMEOUT:g} s'}")
            else:
                self._active = url
                return result
        raise YarnError("; ".join(failures))

    async def _send(self, method: str, url: str, query: Mapping[str, str], body: Any) -> Any:
        options: dict[str, Any] = {
            "params": {**query, "user.name": self._user},
            "json": body,
            "allow_redirects": False,
        }
        if url.startswith("https:"):
            options["ssl"] = await asyncio.to_thread(self._tls)
        headers = {"Accept": "application/json", "X-XSRF-HEADER": "jobserver"}
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(TIMEOUT), headers=headers) as session:
            async with session.request(method, url, **options) as response:
                if response.status != 401 or "Negotiate" not in response.headers.get("WWW-Authenticate", ""):
                    return await _content(response)
            token = await asyncio.to_thread(self._token, urlsplit(url).hostname or "")
            login = {"Authorization": f"Negotiate {base64.b64encode(token).decode()}"}
            async with session.request(method, url, headers=login, **options) as response:
                return await _content(response)


async def _content(response: aiohttp.ClientResponse) -> Any:
    if response.status in (200, 202):
        return await response.json(content_type=None)
    text = " ".join((await response.text(errors="replace")).split())[:300]
    raise (_Forbidden if response.status == 403 else YarnError)(f"HTTP {response.status} {text}".strip())


def _application(report: Mapping[str, Any]) -> Application:
    tags = frozenset(filter(None, (report.get("applicationTags") or "").split(",")))
    return Application(
        report["id"], report["state"], report["user"], report["queue"], tags, report.get("diagnostics") or ""
    )
