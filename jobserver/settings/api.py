"""The settings sections that limit who may send requests, and what requests may contain."""

from __future__ import annotations

from typing import Annotated, Literal

from pydantic import AfterValidator, BeforeValidator, Field, model_validator

from jobserver.model.contexts.setting_rules import checked_maximum
from jobserver.model.origins import origin_of
from jobserver.settings.contexts import spark_values
from jobserver.settings.section import LocalPath, Positive, Section
from jobserver.settings.units import Duration, Size


def _page_origin(value: str) -> str:
    """Normalizes an origin. Raises ValueError with a description of the expected value."""
    origin = origin_of(value)
    if origin is None:
        raise ValueError(
            "an origin like https://portal.example or http://10.0.0.7:3000, without a path or a wildcard"
        )
    return origin


PageOrigin = Annotated[str, AfterValidator(_page_origin)]
Maxima = Annotated[dict[str, Annotated[str, AfterValidator(checked_maximum)]], BeforeValidator(spark_values)]


class ApiSettings(Section):
    """Limits of the REST API."""

    max_body: Annotated[Size, Positive] = 2**30
    """Maximum size of a request body, such as an upload, and of a loaded file after unpacking. Uploads are buffered in
    `server.dir`, not in memory."""
    max_config: Annotated[Size, Positive] = 30 * 2**20
    """Maximum size of a configuration in a request. The entire configuration is held in memory. If you set only `max_body`,
    its value also applies here."""
    max_connect_message: Annotated[Size, Positive] = 128 * 2**20
    """Maximum size of a Spark Connect message after decompression. A server needs up to six times as much memory to forward
    it. If you set only `max_config` or `max_body`, that value also applies here."""
    max_wait: Annotated[Duration, Positive] = 3600.0
    """Maximum wait time that a request can specify. Safe range: 1m to 1d."""
    max_connections: Annotated[int, Field(ge=16, le=1_000_000)] = 4096
    """Maximum number of open connections, including those from other servers. Further connections receive 503 and are closed.
    Each connection uses about 15 KB of memory."""
    max_sessions: Annotated[int, Positive] = 1000
    """Maximum total number of concurrent Livy sessions and batches, JDBC connections and Spark Connect sessions per user."""

    @model_validator(mode="before")
    @classmethod
    def _as_before(cls, given: object) -> object:
        """Supports older settings files: `max_config` defaults to `max_body`, and `max_connect_message` to `max_config`."""
        if isinstance(given, dict) and "max_body" in given:
            given = {"max_config": given["max_body"], **given}
        if isinstance(given, dict) and "max_config" in given:
            return {"max_connect_message": given["max_config"], **given}
        return given


class AccessSettings(Section):
    """Authentication and authorization. Without a users file, anyone can use the API as the user `anonymous`."""

    users_file: LocalPath | None = None
    """File that defines users, their password hashes, roles and permissions. If null, authentication is disabled. Changes to
    the file take effect without a restart."""
    origins: list[PageOrigin] = []
    """Origins that may send cross-origin (CORS) requests that make changes with the visitor's credentials, such as
    `https://portal.example:8443`. The server's own web UI needs no entry, unless a reverse proxy changes the `Host` header
    that browsers send."""
    proxy_users: Literal["none", "named", "caller"] = "none"
    """User impersonation mode. With `none`, Spark always runs as the service user. With `named`, it runs as the user in the
    context's `spark.proxy.user` setting. With `caller`, it runs as the user who sent the request; this mode gives each user a
    separate namespace for contexts and requires `users_file`."""
    outage_cache_ttl: Duration = 300.0
    """How long cached owners and grants remain in use while no server can write to the database. Afterwards, requests that
    depend on them get a 503. Safe range: 0s to 1h."""
    forbidden_settings: list[str] = []
    """Spark and context settings that requests cannot set, such as `spark.master`. Keys can contain `*` wildcards."""
    max_settings: Maxima = {}
    """Maximum values that requests can give to Spark and context settings, such as `{spark.driver.memory: 8g}`."""


class BinariesSettings(Section):
    """Sources of job code."""

    addresses: bool = True
    """Whether jobs can specify their code as an http, ftp or file URL, which the server then reads, instead of as an uploaded
    binary. If true, any user who can start jobs can make the server send requests."""

    local_folders: list[LocalPath] = []
    """Directories on the servers' machines from which Livy sessions and batches can use files of any type. Outside these
    directories, they can use only code files (.jar, .egg, .whl, .zip, .py)."""

    preload: dict[str, LocalPath] = {}
    """Binaries that the server uploads at startup unless they already exist, as a map from name to file (.jar, .egg, .whl,
    .zip, .py). The server does not start if a file is missing."""


class CallbacksSettings(Section):
    """Callbacks, which notify clients that their job has ended (`callbackUrl`)."""

    private_addresses: bool = True
    """Whether callbacks can be sent to loopback addresses and private networks. Link-local addresses are always blocked."""
    tries: Annotated[int, Field(ge=1, le=100)] = 10
    """Maximum number of delivery attempts per callback. The delay between attempts increases from 10 seconds to one hour."""
    timeout: Annotated[Duration, Positive] = 10.0
    """Timeout for each delivery attempt. A server sends up to 16 callbacks concurrently. Safe range: 1s to 1m."""
