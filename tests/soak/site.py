"""The cluster of the soak test: three servers with TLS and a login, MariaDB, Kerberized HDFS and two isolated teams."""

from __future__ import annotations

import contextlib
import json
import math
import os
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from jobserver.cli.drill import reached
from jobserver.client.core import Response, Send
from jobserver.drills.cluster import Cluster
from jobserver.local.ports import free_row
from jobserver.model.access.teams import TEAM_HEADER
from tests.hadoop import domains
from tests.hadoop.cluster import SecureHadoop
from tests.isolation import cluster as clusters
from tests.isolation import users as unix_users
from tests.isolation.cluster import ADMIN, PASSWORD, ClusterOfUsers
from tests.isolation.users import SERVICE, Users
from tests.soak import growth
from tests.soak.kills import Kills

PATIENCE = 300.0
SERVERS = 3
SETTINGS = {
    # The timeouts are long, so that a busy machine does not cause a failover of the steady context.
    "zookeeper": {"session_timeout": "10s", "call_timeout": "8s"},
    "ha": {"standby": "cold", "watchdog_timeout": "60s", "takeover_timeout": "5m", "incumbent_grace": "5s"},
    "driver": {
        **{"warm_drivers": 0, "rehearsal_rounds": 1, "start_timeout": "4m", "spark_conf": {}},
        **{"adopt_timeout": "10s", "driver_timeout": "60s", "orphan_timeout": "3m"},
    },
    "contexts": {"creation_timeout": "4m"},
    "retention": {
        "interval": "1m",
        "jobs_age": f"{growth.RETENTION}s",
        "drivers_age": f"{growth.RETENTION}s",
    },
    "memory": {"budget": "64GiB"},  # other clusters on the machine must not displace a standby
    "drills": {"enabled": True},
}


class BusyHadoop(SecureHadoop):
    """Serves WebHDFS without TLS, because a handshake for each transfer would take much of a two-core machine."""

    scheme, log_level = "http", "warn"
    clock_skew = 300
    """The default of Kerberos. A request that waits longer for a frozen NameNode is rejected."""

    def _hdfs_site(self) -> dict[str, Any]:
        return {
            **super()._hdfs_site(),
            "dfs.http.policy": "HTTP_ONLY",
            "ignore.secure.ports.for.testing": "true",
        }


@contextlib.contextmanager
def machine(logs: Path) -> Iterator[tuple[Users, SecureHadoop]]:
    """Creates what both sites share. At the end, the logs of all servers and drivers are copied to `logs`."""
    with unix_users.created() as users, BusyHadoop(users.folder / "hadoop") as hadoop:
        clusters.fill_caches(users)
        domains.add_principals(hadoop, users)
        os.environ.update(hadoop.environment)
        try:
            yield users, hadoop
        finally:
            clusters.keep_logs(users, logs)


class Site(ClusterOfUsers):
    """A cluster whose store is the HDFS folder `hdfs_store`. `sections` replace those of `SETTINGS`."""

    def __init__(
        self, users: Users, hadoop: SecureHadoop, name: str, sections: Mapping[str, Any], **options: Any
    ) -> None:
        self.hadoop, self.hdfs_store = hadoop, domains.make_store(hadoop, users, name)
        self.reachable = threading.Lock()
        """Held while a dependency is killed. The test's own measurements wait for it."""
        self.kills = Kills()
        port = free_row(3 * SERVERS)
        server = {"connect_port": port + SERVERS, "thrift_port": port + 2 * SERVERS}
        settings = {**SETTINGS, **domains.settings(hadoop, users, name), "server": server, **sections}
        super().__init__(users, name, SERVERS, settings, port=port, mysql=True, **options)

    def client(self, user: str = ADMIN, team: str | None = None) -> Cluster:
        """A client that is logged in as `user`. An administrator creates resources for `team`."""
        cluster = reached([self.url("s1").replace("://", f"://{user}:{PASSWORD}@")], PATIENCE, self.ca)
        exchange = cluster.exchange

        def for_team(send: Send) -> Response | None:
            return exchange(replace(send, headers={TEAM_HEADER: team, **send.headers}))

        cluster.exchange = for_team if team else exchange
        return cluster

    def backup(self, *words: str | Path) -> Any:
        """Returns the JSON output of `jobserver backup`. Raises RuntimeError if it fails, or reports damage or a warning."""
        done = self.command("backup", *words, "--config", self.layout.settings_file("s1"), "--json")
        if done.returncode or json.loads(done.stdout).get("warnings"):
            output = f"{done.stdout} {done.stderr[-1000:]}"
            raise RuntimeError(f"`jobserver backup {words[0]}` exited with {done.returncode}: {output}")
        return json.loads(done.stdout)

    @contextlib.contextmanager
    def without_dependency(self, kind: str) -> Iterator[None]:
        """The block kills a dependency and restarts it."""
        with self.reachable:
            begun = time.monotonic()
            self.kills.periods.append((kind, begun, math.inf))
            try:
                yield
            finally:
                self.kills.periods[-1] = kind, begun, time.monotonic()

    def hand_over(self) -> None:
        """Gives the service user the cluster's files before the first server starts."""
        subprocess.run([*self.plan.prefix, "true"], check=True, cwd="/")

    def write_secret(self, text: str) -> None:
        draft = self.layout.secret.with_suffix(".new")
        draft.touch(0o600)
        draft.write_text(text)
        shutil.chown(draft, self.users.name(SERVICE))
        draft.replace(self.layout.secret)

    def driver_folders(self, server_id: str) -> list[Path]:
        """The folders that hold the directories of a server's drivers. Each domain has one."""
        return list(self.users.folder.glob(f"home/*/.*/*/{server_id}/drivers"))

    def stored_bytes(self) -> int:
        """The size of the checkpoint store. Each file and folder adds a block, so that leaked empty ones count too."""
        found = self.hadoop.webhdfs("GET", self.hdfs_store, "op=GETCONTENTSUMMARY")["ContentSummary"]
        return found["length"] + 4096 * (found["fileCount"] + found["directoryCount"])
