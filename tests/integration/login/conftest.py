"""One directory for all tests, in which each test adds its own people, and servers with a clock that tests advance."""

import contextlib
import uuid
from dataclasses import replace
from datetime import UTC, datetime, timedelta

import pytest
import yaml

from jobserver.api.auth.company import company_login
from jobserver.api.auth.principals import RELOAD_CHECK_INTERVAL, UsersFile
from jobserver.service.tokens import Tokens
from jobserver.settings import settings_of
from tests import openldap
from tests.contract.conftest import served
from tests.contract.test_rest_access import PASSWORDS, Clock
from tests.fakes import issuer as fake_issuer
from tests.fakes.one_server import one_server

USERS_FILE = {
    "roles": {"reader": ["jobs:read", "contexts:read"]},
    "teams": {"sales": {"members": ["reader"]}, "ops": {}},
    "users": {
        "root": {"password": PASSWORDS["root"], "permissions": ["*"]},
        "reader": {"password": PASSWORDS["reader"], "roles": ["reader"]},
    },
    "groups": {
        "ldap:analysts": {"roles": ["reader"], "teams": ["sales"]},
        "ldap:operators": {"permissions": ["jobs", "contexts"], "teams": ["ops"]},
        "oidc:analysts": {"roles": ["reader"], "permissions": ["jobs:start"], "teams": ["sales"]},
        "oidc:admins": {"permissions": ["*"]},
    },
}


@pytest.fixture(scope="package")
def directory(tmp_path_factory):
    try:
        openldap.installation()
    except openldap.OpenLdapMissing as missing:
        pytest.skip(str(missing))
    with openldap.served(tmp_path_factory.mktemp("ldap"), ("analysts", "operators", "admins")) as running:
        yield running


@pytest.fixture
def name():
    """A user name that no other test uses."""
    return f"u{uuid.uuid4().hex[:8]}"


@pytest.fixture
async def issuer():
    async with fake_issuer.running() as running:
        yield running


class Company:
    """Starts servers that share a database, a checkpoint store, a cluster secret and a users file."""

    def __init__(self, behind, file, stack):
        self.behind, self.file, self.clock, self._stack = behind, file, Clock(), stack
        self._began = datetime.now(UTC).replace(microsecond=0)
        self.edit()

    def edit(self, **sections):
        """Replaces sections of the users file."""
        self.file.write_text(yaml.safe_dump(USERS_FILE | sections, sort_keys=False))
        self.clock.seconds += RELOAD_CHECK_INTERVAL

    async def context(self, name):
        return await self.behind.service.store.latest_context(name)

    def now(self):
        return self._began + timedelta(seconds=self.clock())

    async def server(self, limits=None, secret=b"secret", **sections):
        settings = settings_of({"access": {"users_file": str(self.file)}, **sections})
        behind = self.behind
        tokens = Tokens(behind.files, secret, self.now, self.clock)
        principals = UsersFile(
            self.file, self.clock, tokens, company_login(settings, secret, self.now, self.clock)
        )
        service = replace(behind.service, tokens=tokens)
        return await self._stack.enter_async_context(
            served(service, limits, principals, behind.server.core.livy)
        )


@pytest.fixture
async def company(tmp_path):
    async with one_server() as behind, contextlib.AsyncExitStack() as stack:
        yield Company(behind, tmp_path / "users.yaml", stack)
