"""Keycloak, OpenLDAP, and three real servers that use both."""

import pytest

from tests import openldap
from tests.hadoop.conftest import _java_for_proxy_users  # noqa: F401
from tests.integration.conftest import start_cluster  # noqa: F401
from tests.integration.harness.leftovers import no_process_left
from tests.integration.web_ui.conftest import browser, new_tab  # noqa: F401
from tests.login.keycloak import AUDIENCE, CLIENT, CLIENT_SECRET, PASSWORD, Keycloak, realm

USERS_FILE = """
roles:
  analyst: [jobs, contexts, "cluster:read"]
teams:
  sales: {}
groups:
  oidc:analysts: {roles: [analyst], teams: [sales]}
  ldap:analysts: {roles: [analyst], teams: [sales]}
"""


@pytest.fixture(scope="session")
def directory(tmp_path_factory):
    with openldap.served(tmp_path_factory.mktemp("ldap"), ("analysts",)) as running:
        running.add_user("lena", PASSWORD, "analysts")
        yield running


@pytest.fixture(scope="session")
def keycloak(tmp_path_factory):
    """The fixture `cluster` starts it, because the realm needs the addresses of the servers."""
    provider = Keycloak(tmp_path_factory.mktemp("keycloak"))
    yield provider
    provider.stop()


@pytest.fixture(scope="session")
def cluster(start_cluster, keycloak, directory, tmp_path_factory):  # noqa: F811
    files = tmp_path_factory.mktemp("files")
    (files / "users.yaml").write_text(USERS_FILE)
    (files / "secret").write_text(CLIENT_SECRET)
    client = {"client_id": CLIENT, "client_secret_file": str(files / "secret")}
    sections = {
        "ha": {"standby": "cold"},
        "driver": {"warm_drivers": 0},
        "access": {"users_file": str(files / "users.yaml"), "proxy_users": "caller"},
        "ldap": directory.settings(),
        "oidc": {"issuer": keycloak.issuer, "audience": AUDIENCE, "same_names_as_ldap": True, **client},
    }
    with no_process_left(start_cluster(tmp_path_factory.mktemp("cluster"), **sections)) as running:
        redirect_uris = [f"{running.url(server)}/" for server in running.servers]
        keycloak.start(realm({"olga": ["analysts"], "gus": ["guests"]}, redirect_uris))
        yield running
