"""The data that handlers receive with each JDBC call, on both transports."""

from __future__ import annotations

from dataclasses import dataclass, field

from aiohttp import web

from jobserver.api.auth.principals import Principals
from jobserver.api.requests.limits import ApiLimits
from jobserver.model.access.users import Caller
from jobserver.owner.activity import Rpc
from jobserver.protocols.jdbc.open_operations import OpenOperations
from jobserver.protocols.jdbc.results import Results
from jobserver.service.service import Service

PERMISSION = "jobs:start or jobs:query"
"""The permission that every call requires."""


@dataclass(frozen=True, slots=True)
class Jdbc:
    """The server components that JDBC handlers need. The HTTP transport and the binary transport share them."""

    service: Service
    limits: ApiLimits
    principals: Principals
    results: Results = field(default_factory=Results)
    operations: OpenOperations = field(default_factory=OpenOperations)


JDBC_PARTS = web.AppKey("jdbc", Jdbc)


@dataclass(frozen=True, slots=True)
class JdbcCall:
    """An authenticated call."""

    server: Jdbc
    caller: Caller
    context: str = ""
    """The context name given in the HTTP path."""
    user_agent: str | None = None
    """The HTTP User-Agent header, or None on the binary transport."""
    opened: dict[str, set[str]] = field(default_factory=dict)
    """The sessions opened on this TCP connection (binary transport). Maps each session's name to its open operations' keys."""
    client: str | None = None
    """The caller's address."""
    reported: Rpc = field(default_factory=lambda: Rpc("jdbc", ""))
    """The call's record for the access log and the metrics."""

    @property
    def service(self) -> Service:
        return self.server.service

    @property
    def limits(self) -> ApiLimits:
        return self.server.limits

    @property
    def results(self) -> Results:
        return self.server.results

    @property
    def operations(self) -> OpenOperations:
        return self.server.operations

    @property
    def principal(self) -> str:
        return self.caller.name

    @property
    def is_binary(self) -> bool:
        return self.user_agent is None
