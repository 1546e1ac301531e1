"""`make hosts` proves nothing without namespaces, so it fails instead of skipping its tests."""

import pytest

from tests.hosts.namespaces import why_not


@pytest.fixture(scope="session", autouse=True)
def require_namespaces():
    if reason := why_not():
        pytest.fail(f"this machine cannot simulate hosts: {reason}")
