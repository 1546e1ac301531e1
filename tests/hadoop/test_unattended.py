"""With a keytab, contexts on a local master keep working while tickets and delegation tokens expire."""

from pathlib import Path

from tests.hadoop.cluster import PROXY_USER, SecureHadoop
from tests.hadoop.endurance import outlive_credentials
from tests.hadoop.servers import job_servers


def test_contexts_take_updates_and_survive_driver_kills_for_three_token_lifetimes(
    hadoop: SecureHadoop, tmp_path: Path
) -> None:
    with job_servers(hadoop, tmp_path) as live:
        contexts = [live.context("service"), live.context("proxied", **{"spark.proxy.user": PROXY_USER})]
        outlive_credentials(live, contexts, hadoop.lifetimes)
