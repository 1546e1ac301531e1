"""Authenticates requests and checks their permissions. Without a users file, everybody may do everything.

A password for a name in the users file is checked only against the file. Other credentials go to the company login.
Password hashing is slow, so successful logins are cached under a digest of name and password. Uncached passwords are hashed in
threads, a few at a time, so that password guessing does not slow down users whose logins are cached.
"""

from __future__ import annotations

import asyncio
import base64
import binascii
import hashlib
import logging
import secrets
import time
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Protocol

import yaml

from ha.clock import shielded
from jobserver.api.auth.company import CompanyLogin
from jobserver.api.requests.rejections import not_allowed, not_authenticated, token_expired
from jobserver.model.access.logins import Group, Identity, groups_of
from jobserver.model.access.team_limits import Amounts
from jobserver.model.access.teams import TEAM_HEADER, Teams
from jobserver.model.access.tokens import FORM
from jobserver.model.access.users import NOBODY, PERMISSIONS, Caller, User, teams_of, users_of
from jobserver.model.errors import Forbidden, SettingsRefused
from jobserver.model.schedules import RunAs
from jobserver.service.tokens import Tokens
from jobserver.settings.yaml_files import TextLoader, fault_in

log = logging.getLogger(__name__)

PUBLIC: None = None
"""The permission of a route that needs no authentication."""
ANY_USER = ""
"""The permission of a route that every authenticated user may call."""
ANONYMOUS = Caller("anonymous", unrestricted=True, permissions=PERMISSIONS)
RELOAD_CHECK_INTERVAL = 2.0
"""Seconds between checks for changes to the users file."""
HASHES_AT_ONCE = 2
LOGIN_CACHE_SIZE = 10_000
"""Maximum number of successful logins in the cache. A full cache is cleared."""


class Principals(Protocol):
    """Authenticates and authorizes callers."""

    @property
    def teams(self) -> Teams | None:
        """The current teams; None if teams are not configured."""

    async def admit(
        self, headers: Mapping[str, str], permission: str | None, *, allow_expired: bool = False
    ) -> Caller:
        """Authenticates the caller and checks the permission. If `permission` is None, nothing is checked. Raises Rejected.

        `permission` may list alternatives as `A or B`. An expired token raises TokenExpired, unless `allow_expired` is true.
        """

    async def current(self, run_as: RunAs, *, may_cache: bool = False) -> Caller:
        """Returns a schedule's user with the permissions and teams that the user has now. Raises Forbidden, Unavailable.

        With `may_cache`, the groups of an LDAP user are as recent as for a request with an API token.
        """


class NoAuthentication:
    """No authentication, which is the default."""

    teams: Teams | None = None

    async def admit(
        self, headers: Mapping[str, str], permission: str | None, *, allow_expired: bool = False
    ) -> Caller:
        return ANONYMOUS

    async def current(self, run_as: RunAs, *, may_cache: bool = False) -> Caller:
        return replace(ANONYMOUS, name=run_as.user)


class UsersFile:
    """Authenticates against a users file, and reloads it when it changes. Raises SettingsRefused if the first load fails."""

    def __init__(
        self,
        path: Path,
        now: Callable[[], float] = time.monotonic,
        tokens: Tokens | None = None,
        company: CompanyLogin | None = None,
    ) -> None:
        self.company = company or CompanyLogin()
        self._tokens = tokens
        self._path = path
        self._now = now
        self._key = secrets.token_bytes(32)
        self._right: dict[bytes, str] = {}
        self._hashing = asyncio.Semaphore(HASHES_AT_ONCE)
        self._seen = self._mark()
        self._looked = now()
        self._load()

    async def admit(
        self, headers: Mapping[str, str], permission: str | None, *, allow_expired: bool = False
    ) -> Caller:
        if permission is None:
            return ANONYMOUS
        given = headers.get("Authorization")
        if given is None:
            raise not_authenticated(supplied=False)
        self._poll()
        scheme, _, text = given.strip().partition(" ")
        caller = await (
            self._by_token(text.strip(), allow_expired)
            if scheme.lower() == "bearer"
            else self._by_password(given, allow_expired)
        )
        if caller is None:
            raise not_authenticated(supplied=True)
        if permission != ANY_USER and caller.permissions.isdisjoint(permission.split(" or ")):
            raise not_allowed(permission)
        return caller.in_teams(self.teams, headers.get(TEAM_HEADER), also=caller.teams)

    async def current(self, run_as: RunAs, *, may_cache: bool = False) -> Caller:
        self._poll()
        user, recorded = (
            self._users.get(run_as.user),
            Identity(run_as.user, frozenset(run_as.groups), run_as.entry_id),
        )
        caller = await self.company.confirmed(recorded, may_cache=may_cache) if user is None else user.caller
        if caller is None:
            raise Forbidden(f"the user {run_as.user} no longer exists; another user must save the schedule")
        if run_as.token_id is not None:
            token = None if self._tokens is None else await self._tokens.by_id(run_as.token_id)
            if token is None:
                raise Forbidden(f"the token {run_as.token_id} was revoked; save the schedule again")
            caller = token.acting_as(caller)
        return caller.in_teams(self.teams, also=caller.teams)

    def limits_of(self, team: str) -> Amounts:
        """Returns the team's limits, after reloading the users file if it has changed.

        Client requests also trigger a reload, but the owner of a context might receive no client requests.
        """
        self._poll()
        return self.teams[team].limits if self.teams and team in self.teams else {}

    async def _by_token(self, text: str, allow_expired: bool) -> Caller | None:
        if not FORM.fullmatch(text):
            return await self.company.by_jwt(text, allow_expired)
        if self._tokens is None or (token := await self._tokens.find(text)) is None:
            return None
        if not allow_expired and self._tokens.expired(token):
            raise token_expired(token.expires_at)
        user = self._users.get(token.user)
        owner = await self.company.user_of(token) if user is None else user.caller
        return None if owner is None else token.acting_as(owner)

    async def _by_password(self, header: str, allow_expired: bool) -> Caller | None:
        found = credentials(header)
        if found is None:
            return None
        name, password = found
        # Accept a token as the password, because many clients have no field for a token.
        if (FORM.fullmatch(password) or name not in self._users) and (
            holder := await self._by_token(password, allow_expired)
        ):
            return holder if name == holder.account else None
        if name not in self._users and self.company.directory is not None:
            return await self.company.by_password(name, password)
        return await self._by_hash(name, password)

    async def _by_hash(self, name: str, password: str) -> Caller | None:
        digest = hashlib.blake2b(
            f"{name}:{password}".encode("utf-8", "surrogatepass"), key=self._key
        ).digest()
        user = self._users.get(name)
        if user is not None and digest in self._right:
            return user.caller
        known = NOBODY if user is None else user.password
        await self._hashing.acquire()
        hashing = asyncio.create_task(asyncio.to_thread(known.matches, password), name="password-hash")
        hashing.add_done_callback(lambda _: self._hashing.release())
        # Canceling the login does not stop the hashing thread. `shielded` keeps the semaphore held until the thread finishes.
        right = await shielded(hashing)
        # the file may have changed while the password was hashed
        if user is None or not right or self._users.get(name) is not user:
            return None
        if len(self._right) >= LOGIN_CACHE_SIZE:
            self._right.clear()
        self._right[digest] = name
        return user.caller

    def _load(self) -> None:
        self._users, self.teams, groups = _read(self._path)
        self.company.update(groups, self._users.keys())
        members = {member for team in (self.teams or {}).values() for member in team.members}
        if groups and (unknown := sorted(each for each in members - self._users.keys() if ":" not in each)):
            log.warning(
                "the team members %s are not in the users file; users of a company login need the prefix ldap: or oidc:",
                ", ".join(unknown),
            )

    def _poll(self) -> None:
        if self._now() - self._looked < RELOAD_CHECK_INTERVAL:
            return
        self._looked = self._now()
        mark = self._mark()
        if mark == self._seen:
            return
        self._seen = mark
        try:
            self._load()
        except SettingsRefused as error:
            log.error(
                "could not reload the users file %s, so the previous users remain in effect: %s",
                self._path,
                error.message,
            )
            return
        self._right.clear()
        log.info("reloaded the users file %s with %d users", self._path, len(self._users))

    def _mark(self) -> tuple[int, int, int] | None:
        try:
            found = self._path.stat()
        except OSError:
            return None
        return found.st_mtime_ns, found.st_size, found.st_ino


def read_users(path: Path) -> dict[str, User]:
    """The users in a file. Raises SettingsRefused."""
    return read_users_and_teams(path)[0]


def read_users_and_teams(path: Path) -> tuple[dict[str, User], Teams | None]:
    """The users and teams in a file. Raises SettingsRefused."""
    return _read(path)[:2]


def _read(path: Path) -> tuple[dict[str, User], Teams | None, dict[str, Group]]:
    try:
        document = yaml.load(path.read_text(encoding="utf-8-sig"), Loader=TextLoader)
        users, teams = users_of(document), teams_of(document)
        return users, teams, groups_of(document, teams or ())
    except (OSError, UnicodeDecodeError) as error:
        raise SettingsRefused(f"access.users_file: {path} cannot be read: {error}") from error
    except yaml.YAMLError as error:
        raise SettingsRefused(f"access.users_file: {path} is not valid YAML: {fault_in(error)}") from error


def credentials(header: str) -> tuple[str, str] | None:
    """Returns the name and password in an `Authorization: Basic …` header (RFC 7617), or None for any other header."""
    scheme, _, encoded = header.strip().partition(" ")
    if scheme.lower() != "basic":
        return None
    try:
        text = base64.b64decode(encoded.strip(), validate=True).decode("utf-8")
    except (binascii.Error, ValueError):
        return None
    name, colon, password = text.partition(":")
    return (name, password) if colon else None
