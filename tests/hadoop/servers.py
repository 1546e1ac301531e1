"""Job servers that use a `SecureHadoop`."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import pytest

from jobserver.cli.db import upgrade_url
from jobserver.local.ports import free_row
from jobserver.local.up import LocalCluster, Plan
from tests.hadoop.cluster import SecureHadoop
from tests.integration.harness.live_cluster import Live
from tests.integration.harness.settings import REHEARSAL_ROUNDS, SHORT_LIVED

DEFAULTS = {
    "driver": {"rehearsal_rounds": REHEARSAL_ROUNDS, "spark_conf": SHORT_LIVED},
    "ha": {"standby": "cold"},
    "access": {"proxy_users": "named"},
}


@contextlib.contextmanager
def job_servers(
    hadoop: SecureHadoop,
    folder: Path,
    servers: int = 1,
    environment: Mapping[str, str] | None = None,
    **sections: Mapping[str, Any],
) -> Iterator[Live]:
    """Starts a local cluster. `sections` are merged into its settings, for example `driver={"master": "yarn"}`."""
    settings = merged(merged(DEFAULTS, hadoop.settings(folder.name)), sections)
    plan = Plan(folder, servers, free_row(servers), settings)
    with pytest.MonkeyPatch.context() as patch:
        for name, value in {**hadoop.environment, **(environment or {})}.items():
            patch.setenv(name, value)
        with LocalCluster(plan, prepare_database=upgrade_url) as cluster:
            yield Live(cluster)


def merged(base: Mapping[str, Any], changes: Mapping[str, Any]) -> dict[str, Any]:
    """Merges nested mappings."""
    result = dict(base)
    for key, value in changes.items():
        result[key] = merged(base.get(key, {}), value) if isinstance(value, Mapping) else value
    return result
