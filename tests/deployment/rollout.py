"""Three servers on MariaDB that deploy/push.sh moves between releases, and the commands that their operator runs."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
import time
from pathlib import Path
from typing import Any

import yaml

from jobserver.client import Credentials, JobClient
from jobserver.local.processes import end_all, naming, wait_until
from tests.deployment.agents import READY, SLOW, Release
from tests.integration.test_push import Machines

USER = Credentials("ann", "her-password")
QUICK_JVM = {"spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1 -XX:ReservedCodeCacheSize=240m"}


class Rollout:
    """Call its methods from another thread than that of `loop`, which runs the SSH servers."""

    def __init__(self, machines: Machines, loop: asyncio.AbstractEventLoop) -> None:
        self.folder, self.urls = machines.folder, machines.urls
        self.settings = [self.folder / name / "server.yaml" for name in self.urls]
        self.client = JobClient(list(self.urls.values()), credentials=USER, patience=READY)
        self.variables = {
            **os.environ,
            "JOBSERVER_URL": " ".join(self.urls.values()),
            "JOBSERVER_USER": USER.name,
            "JOBSERVER_PASSWORD": USER.password,
        }
        self._machines, self._loop = machines, loop

    def install(self, release: Release, database: str) -> None:
        """Starts a new cluster with authentication, and with hot standbys as in deploy/cluster.yaml."""
        users = self.folder / "users.yaml"
        users.write_text(
            self.run(release, "config", "user", USER.name, "--permission", "*", stdin=USER.password)
        )
        (self.folder / ".netrc").write_text(f"machine 127.0.0.1 login {USER.name} password {USER.password}\n")
        for file in self.settings:
            settings = yaml.safe_load(file.read_text())
            settings["driver"] |= {"start_timeout": SLOW, "spark_conf": QUICK_JVM}
            settings |= {
                "database": {"url": database},
                "access": {"users_file": str(users)},
                "ha": {"standby": "hot", "takeover_timeout": SLOW},
                "contexts": {"creation_timeout": SLOW},
            }
            file.write_text(yaml.safe_dump(settings))
        self.run(release, "db", "upgrade", "--config", self.settings[0])
        self.push(release, release.archive)

    def unpacked(self, release: Release) -> Path:
        """The operator's own copy of a release."""
        if not (self.folder / release.folder).exists():
            subprocess.run(["tar", "-xzf", release.archive, "-C", self.folder], check=True)
        return self.folder / release.folder

    def attempt(self, release: Release, *words: object, stdin: str = "") -> subprocess.CompletedProcess[str]:
        """Runs the `jobserver` command of a release."""
        command = [self.unpacked(release) / "bin" / "jobserver", *map(str, words)]
        return subprocess.run(
            command,
            cwd=self.folder,
            env=self.variables,
            input=stdin,
            capture_output=True,
            text=True,
            timeout=READY,
        )

    def run(self, release: Release, *words: object, stdin: str = "") -> str:
        """The output of a `jobserver` command that must succeed."""
        done = self.attempt(release, *words, stdin=stdin)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout

    def json(self, release: Release, *words: object) -> Any:
        return json.loads(self.run(release, *words, "--json"))

    def push(self, release: Release, argument: object) -> None:
        """Runs push.sh with an archive or a version, and checks that all servers then run `release`."""
        began = time.monotonic()
        pushing = self._machines.push(str(argument), *self.urls, patience=180)
        code, output = asyncio.run_coroutine_threadsafe(pushing, self._loop).result()
        assert (code, self._machines.releases()) == (0, [release.version] * 3), output
        assert wait_until(lambda: self._versions() == {release.version}, READY, 1.0), self._versions()
        print(f"Pushed {release.version} in {time.monotonic() - began:.0f} s.")

    def _versions(self) -> set[str]:
        clients = (JobClient(url, credentials=USER) for url in self.urls.values())
        return {client.read("/openapi.json")["info"]["version"] for client in clients}

    def end(self) -> None:
        end_all(naming(self.folder), grace=0)  # drivers outlive their servers
