"""Resolves `spark.jars.packages` once per server, before a driver starts. The start timeout does not include this time."""

from __future__ import annotations

import asyncio
import contextlib
import json
import logging
import math
import os
import signal
import sys
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

from checkpoint.domains import UnknownDomain
from ha.clock import now, shielded
from jobserver.launch.domains import REQUEST_TIMEOUT, Domain, parse_reply
from jobserver.model.contexts.launch_spec import LaunchSpec
from jobserver.model.contexts.packages import PACKAGES, PackageRequest, request_of, with_jars
from jobserver.model.errors import ContextInitFailed, LocalPartFailed

log = logging.getLogger(__name__)

RETRY_AFTER = 300.0
"""The delay before a failed resolution is retried in the background, in seconds. Starting a driver retries without delay."""

_RESOLVER = "jobserver.driver.resolve_packages"

Jars = Sequence[str] | None
"""The URLs of the jars, or None if the driver resolves its packages itself, as in a pod."""
Resolve = Callable[[PackageRequest], Coroutine[Any, Any, Jars]]
"""Resolves packages to jars. Raises ContextInitFailed."""


async def no_jars(_request: PackageRequest) -> Sequence[str]:
    """A resolver that returns no jars. It is used for drivers that have no JVM."""
    return ()


class PackageCache:
    """The resolved packages of one server. Use only on the event loop."""

    def __init__(self, resolve: Resolve = no_jars) -> None:
        self._resolve = resolve
        self._jars: dict[PackageRequest, Jars] = {}
        self._running: dict[PackageRequest, asyncio.Task[Jars]] = {}
        self._refreshing: dict[PackageRequest, asyncio.Task[Jars]] = {}
        self._retry_at: dict[PackageRequest, float] = {}

    async def resolved(self, spec: LaunchSpec, *, refresh: bool = True) -> LaunchSpec:
        """Resolves the spec's Maven packages, and returns the spec with their jars added. Raises ContextInitFailed.

        If `refresh` is set, Maven SNAPSHOT versions and version ranges are resolved again. If the caller is canceled, the
        download continues, so that the next takeover does not have to restart it.
        """
        request = request_of(spec)
        if request is None:
            return spec
        if not self._is_on_disk(request) or (refresh and request.changing):
            jars = await shielded(self._resolution(request))
        else:
            jars = self._jars[request]
        return spec if jars is None else with_jars(spec, jars)

    def refreshed(self, spec: LaunchSpec) -> bool:
        """Whether the packages are up to date, so that a driver can start now. If not, resolves them in the background."""
        request = request_of(spec)
        if request is None or (not request.changing and self._is_on_disk(request)):
            return True
        task = self._refreshing.get(request)
        if task is None and self._retry_at.get(request, -math.inf) <= now():
            self._refreshing[request] = self._resolution(request)
        if task is None or not task.done():
            return False
        del self._refreshing[request]
        return not task.cancelled() and task.exception() is None

    def prefetch(self, spec: LaunchSpec) -> bool:
        """Starts to resolve the packages in the background, if necessary. Returns whether they are already resolved."""
        request = request_of(spec)
        if request is None or request in self._jars:
            return True
        if self._retry_at.get(request, -math.inf) <= now():
            self._resolution(request)
        return False

    async def close(self) -> None:
        running = list(self._running.values())
        for task in running:
            task.cancel()
        await asyncio.gather(*running, return_exceptions=True)

    def _is_on_disk(self, request: PackageRequest) -> bool:
        """Always false for a domain, because only the domain can see its files. Its resolver then checks them."""
        return (
            request.domain is None and request in self._jars and all(map(_exists, self._jars[request] or ()))
        )

    def _resolution(self, request: PackageRequest) -> asyncio.Task[Jars]:
        if request not in self._running:
            log.info("resolving the packages %s", request.coordinates)
            self._running[request] = asyncio.create_task(self._resolve(request), name="resolve-packages")
            self._running[request].add_done_callback(partial(self._finished, request))
        return self._running[request]

    def _finished(self, request: PackageRequest, task: asyncio.Task[Jars]) -> None:
        del self._running[request]
        if task.cancelled():
            return
        if (error := task.exception()) is not None:
            log.error("%s", error)
            self._retry_at[request] = now() + RETRY_AFTER
            return
        if task.result() is not None:
            log.info("resolved the packages %s", request.coordinates)
        self._jars[request] = task.result()
        self._retry_at.pop(request, None)


def _exists(jar: str) -> bool:
    """Whether the jar still exists. Ivy's directory may have been cleared."""
    return Path(unquote(urlsplit(jar).path)).exists()


@dataclass(frozen=True, slots=True)
class SparkResolver:
    """Resolves packages in a subprocess that uses the driver's PySpark. `folder` holds lock files; `timeout` is in seconds."""

    java: str
    folder: Path
    timeout: float
    domains: Mapping[str, Domain] = field(default_factory=dict)

    async def __call__(self, request: PackageRequest) -> Jars:
        try:
            reply = await self._run(request)
        except (LocalPartFailed, OSError) as error:
            reply = {"error": str(error)}
        if not isinstance(reply.get("jars"), list):
            raise ContextInitFailed(
                f"could not resolve {PACKAGES} {request.coordinates}: {reply.get('error')}"
            )
        return tuple(map(str, reply["jars"]))

    async def _run(self, request: PackageRequest) -> dict[str, Any]:
        order = {
            "java": self.java,
            "timeout": self.timeout,
            "settings": dict(request.settings),
            "changing": request.changing,
        }
        if request.domain is None:
            return await run_resolver(request.python, {**order, "folder": str(self.folder)})
        if request.domain not in self.domains:
            return {"error": str(UnknownDomain(request.domain))}
        # A context chooses the interpreter, the JVM's options and Ivy's settings, so none of this may run as the server.
        resolving = self.domains[request.domain].submit(
            {"request": "packages", "python": request.python, "order": order}, self.timeout + REQUEST_TIMEOUT
        )
        return await asyncio.wrap_future(resolving)


async def run_resolver(python: str, order: Mapping[str, Any]) -> dict[str, Any]:
    """Runs `resolve_packages.py` as the current user, and returns its reply. Raises OSError."""
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        python or sys.executable,
        "-m",
        _RESOLVER,
        stdin=pipe,
        stdout=pipe,
        stderr=pipe,
        start_new_session=True,
    )
    try:
        out, err = await process.communicate(json.dumps(order).encode())
    except asyncio.CancelledError:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGTERM)
        raise
    if process.returncode != 0:
        return {"error": err.decode(errors="replace")[-500:].strip() or f"exit code {process.returncode}"}
    return parse_reply(out)
