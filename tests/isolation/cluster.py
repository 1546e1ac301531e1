"""A local cluster whose servers run as their own user, with TLS, a login, two teams and one domain for each."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
from base64 import b64encode
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import yaml

from jobserver.cli.db import upgrade_url
from jobserver.jars.locations import archive_cache
from jobserver.jvm.build import driver_jar
from jobserver.launch.domains import program
from jobserver.local import class_archive
from jobserver.local.java import find_java
from jobserver.local.layout import write_settings
from jobserver.local.ports import free_row
from jobserver.local.processes import end_children
from jobserver.local.up import SERVER_GRACE, LocalCluster, Plan, Prepare, child_environment
from jobserver.model.access.users import PasswordHash
from tests.integration.harness.live_cluster import Live, Reply
from tests.integration.harness.settings import MEMORY, REHEARSAL_ROUNDS, SHORT_LIVED
from tests.isolation.users import SERVICE, Users

PASSWORD = "password-for-tests"
ADMIN = "admin"
MEMBERS = {"sales": "ann", "risk": "bob"}
"""The user of each team. Each team has the domain of its name, and the last domain is the default."""
SERVER_VARIABLE = "ONLY_FOR_SERVERS"
"""An environment variable of the servers."""
_HAND_OVER = 'find "$1" -name checkpoints -prune -o -user root -exec chown -h "$2:" {} + -exec chmod go= {} + ; chmod 711 "$1"'
"""Gives the servers the files that root has prepared for them, and closes those files to everybody else."""


class As(Live):
    """The cluster, as one user sees it."""

    def __init__(self, cluster: LocalCluster, user: str = ADMIN) -> None:
        super().__init__(cluster)
        self.user = user
        self.login = {"Authorization": "Basic " + b64encode(f"{user}:{PASSWORD}".encode()).decode()}

    def ask(self, *request: Any, headers: Mapping[str, str] | None = None, **more: Any) -> Reply:
        return super().ask(*request, headers={**self.login, **(headers or {})}, **more)


class ClusterOfUsers(LocalCluster):
    """Root starts and stops the cluster, but the servers and ZooKeeper run as the service user. `store` is the cluster's store.

    `sections` are settings, which override those of `settings` key by key.
    """

    def __init__(
        self,
        users: Users,
        name: str,
        servers: int,
        sections: Mapping[str, Any],
        prepare_database: Prepare = upgrade_url,
        **plan: Any,
    ) -> None:
        folder = users.folder / name
        folder.mkdir()
        self.users, self.store = users, folder / "checkpoints" / "default"
        users.make_store(self.store)
        (folder / "users.yaml").write_text(json.dumps(_users_file()))
        base = settings(users, folder)
        base = {key: {**base.get(key, {}), **sections.get(key, {})} for key in {*base, *sections}}
        prefix = [
            "sh",
            "-c",
            f'{_HAND_OVER}; shift 2; exec "$@"',
            "-",
            str(folder),
            users.name(SERVICE),
            *users.prefix(),
            f"{SERVER_VARIABLE}=1",
        ]
        plan = {"tls": True, "prefix": prefix, "port": free_row(servers), **plan}
        super().__init__(Plan(folder, servers, base=base, **plan), prepare_database=prepare_database)

    def restart(self, server_id: str, **sections: Mapping[str, Any]) -> None:
        """Stops a server, changes these sections of its settings key by key, and starts it. Its drivers keep running."""
        end_children([self.servers[server_id]], SERVER_GRACE)
        values = yaml.safe_load(self.layout.settings_file(server_id).read_text())
        write_settings(
            self.layout,
            server_id,
            values | {key: {**values.get(key, {}), **new} for key, new in sections.items()},
        )
        self.start_server(server_id)

    def command(self, *words: str | Path, user: str = ADMIN) -> subprocess.CompletedProcess[str]:
        """Runs `jobserver` as the service user, logged in to the first server as `user`."""
        login = {
            "JOBSERVER_USER": user,
            "JOBSERVER_PASSWORD": PASSWORD,
            "JOBSERVER_CA": str(self.ca),
            "JOBSERVER_URL": self.url("s1"),
        }
        line = [*self.users.prefix(), program(), *words]
        return subprocess.run(
            line,
            env=child_environment(os.environ) | login,
            cwd="/",
            capture_output=True,
            text=True,
            timeout=900,  # a backup has a low CPU priority, so it is slow on a busy machine
            check=False,
        )

    def _publish(self) -> None:
        super()._publish()
        shutil.chown(self.layout.parts, self.users.name(SERVICE))  # the servers read it during drills


def settings(users: Users, folder: Path) -> dict[str, dict[str, Any]]:
    domains = {name: {"teams": [name], "launch": users.launch(name)} for name in users.domains}
    driver = {"rehearsal_rounds": REHEARSAL_ROUNDS, "spark_conf": SHORT_LIVED, "warm_drivers": 0}
    return {
        "isolation": {"domains": domains, "default": users.domains[-1]},
        "access": {"users_file": str(folder / "users.yaml")},
        "binaries": {"addresses": False},
        "ha": {"standby": "cold"},
        "memory": MEMORY,
        "driver": {**driver, "archive_dir": str(users.cache(SERVICE))},
    }


def _users_file() -> dict[str, Any]:
    password = str(PasswordHash.of(PASSWORD, os.urandom(16)))
    member = {"password": password, "permissions": ["jobs", "contexts", "binaries", "data", "cluster:read"]}
    return {
        "users": {ADMIN: {"password": password, "permissions": ["*"]}}
        | dict.fromkeys(MEMBERS.values(), member),
        "teams": {team: {"members": [user]} for team, user in MEMBERS.items()},
    }


NO_ISOLATION = {"domains": {}, "default": None}
"""The section `isolation` for a cluster whose drivers run as the service user."""


@contextlib.contextmanager
def running(
    users: Users, name: str = "cluster", servers: int = 2, **sections: Any
) -> Iterator[ClusterOfUsers]:
    """Starts a cluster in the folder `name`. The keyword arguments are sections of its settings."""
    fill_caches(users)
    with ClusterOfUsers(users, name, servers, sections) as cluster:
        try:
            yield cluster
        finally:
            if kept := os.environ.get("KEEP_LOGS"):
                keep_logs(users, Path(kept))


def fill_caches(users: Users) -> None:
    java = find_java().command
    driver_jar(java)
    class_archive.prepare(java, archive_cache(os.environ), child_environment(os.environ), print)
    users.fill_caches()


def keep_logs(users: Users, target: Path) -> None:
    for log in (one for name in ("server.log", "stderr", "jvm.log") for one in users.folder.rglob(name)):
        copy = target / log.relative_to(users.folder)
        copy.parent.mkdir(parents=True, exist_ok=True)
        shutil.copyfile(log, copy)
