"""The shared Hadoop cluster. A module changes it by overriding `lifetimes` or `with_yarn`."""

from collections.abc import Iterator

import pytest

from scripts.matrix import java_home
from tests.hadoop.cluster import Lifetimes, SecureHadoop

pytest.register_assert_rewrite("tests.hadoop.endurance")


@pytest.fixture(scope="session", autouse=True)
def _java_for_proxy_users() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("JAVA_HOME", str(java_home(17)))
        yield


@pytest.fixture(scope="module")
def lifetimes() -> Lifetimes:
    return Lifetimes(ticket=120, token=120)


@pytest.fixture(scope="module")
def with_yarn() -> bool:
    return False


@pytest.fixture(scope="module")
def hadoop(
    lifetimes: Lifetimes, with_yarn: bool, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[SecureHadoop]:
    with SecureHadoop(tmp_path_factory.mktemp("hadoop"), lifetimes, yarn=with_yarn) as running:
        yield running
