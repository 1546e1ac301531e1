"""Executors in other processes have no Kerberos login, so they depend on the tokens that the driver sends them."""

from pathlib import Path

import pytest

from jobserver.jars.locations import spark_jars
from jobserver.jvm.build import scala_version
from scripts.matrix import java_home
from tests.hadoop.cluster import PROXY_USER, USER, Lifetimes, SecureHadoop
from tests.hadoop.endurance import PAUSE, Updates
from tests.hadoop.servers import job_servers

ON_YARN = {
    "driver": {
        "master": "yarn",
        "start_timeout": "240s",
        "orphan_timeout": "600s",
        "spark_conf": {"spark.yarn.jars": f"local:{spark_jars()}/*", "spark.executor.instances": "1"},
    },
    "ha": {"takeover_timeout": "280s"},
    "contexts": {"creation_timeout": "280s", "defaults": {"num-cpu-cores": 1, "memory-per-node": "512m"}},
}


@pytest.fixture(scope="module")
def lifetimes() -> Lifetimes:
    return Lifetimes(ticket=120, token=120)


@pytest.fixture(scope="module")
def with_yarn() -> bool:
    return True


def test_the_executors_of_a_proxy_user_get_new_tokens_for_that_user(
    hadoop: SecureHadoop, tmp_path: Path
) -> None:
    with job_servers(hadoop, tmp_path, **ON_YARN) as live:
        reply = live.ask("POST", f"/contexts/proxied?spark.proxy.user={PROXY_USER}", timeout=300)
        assert reply.status == 200, str(reply)
        updates = Updates(live, ["proxied"])
        updates.append()
        updates.continue_for(hadoop.lifetimes.token + PAUSE)
        updates.verify()
        assert updates.owners(hadoop, "proxied") == {PROXY_USER}


REPLACE_EXECUTOR = """
def run(spark, env, config):
    spark.range(1).count()
    context = spark.sparkContext._jsc.sc()
    spark._jvm.jobserver.DelegationTokens(context).replace()
    return context.killAndReplaceExecutor("0")
"""


def test_a_new_executor_on_java_25_uses_the_tokens_that_it_starts_with(
    hadoop: SecureHadoop, tmp_path: Path
) -> None:
    """As on Kubernetes, the executor gets its tokens from the driver. A standalone context has none, so a job obtains them."""
    environment = {
        "JAVA_HOME": str(java_home(25)),
        "SPARK_HOME": str(spark_jars().parent),  # for the worker of local-cluster
        "SPARK_SCALA_VERSION": scala_version(),
    }
    driver = {"master": "local-cluster[1,1,1024]", "start_timeout": "240s"}
    with job_servers(hadoop, tmp_path, environment=environment, **{**ON_YARN, "driver": driver}) as live:
        reply = live.ask("POST", "/contexts/service", timeout=300)
        assert reply.status == 200, str(reply)
        assert live.value(live.upload(REPLACE_EXECUTOR), "job:run", "service", timeout=300)
        updates = Updates(live, ["service"])
        updates.append()
        updates.verify()
        assert updates.owners(hadoop, "service") == {USER}
