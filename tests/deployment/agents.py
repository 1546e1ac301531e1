"""Agents of a small Mesos and the tasks of an application on them: real servers, from an archive of `make package`.

Each agent has an address of its own (127.0.0.2, …) and the port of marathon.json. ZooKeeper and MariaDB run beside them.
"""

from __future__ import annotations

import contextlib
import json
import os
import socket
import subprocess
import threading
import time
from pathlib import Path

import yaml

from jobserver.jars.locations import archive_cache
from jobserver.local import zookeeper as zk
from jobserver.local.java import find_java
from jobserver.local.mariadb import MariaDbServer, unpacked
from jobserver.local.ports import free_ports
from jobserver.local.processes import end_all, naming, wait_until
from tests.deployment.releases import READY, SLOW, Release, driver_settings
from tests.integration.harness.live_cluster import Live, NoAnswer
from tests.mesos_task import MesosTask

DEPLOY = Path(__file__).parents[2] / "deploy"
APP = json.loads((DEPLOY / "mesos" / "marathon.json").read_text())
PORT = APP["portDefinitions"][0]["port"]
HOSTS = ("127.0.0.2", "127.0.0.3", "127.0.0.4", "127.0.0.5")
"""One more than the application has instances."""


class Agents:
    """`servers` and `url` are what `Live` asks a cluster for: tasks by the address of their agent, which names their server."""

    def __init__(self, folder: Path, cache: Path) -> None:
        self.folder, self._cache = folder, cache
        self.servers: dict[str, MesosTask] = {}
        self.killed: list[str] = []
        self.checks = 0
        self._ends = threading.Event()
        self._checking = threading.Thread(target=self._check)
        self._count = 0

    def __enter__(self) -> Agents:
        java = find_java()
        self.zookeeper = zk.single(self.folder / "zookeeper", free_ports(1)[0])
        self.database = MariaDbServer(
            self.folder / "mariadb",
            free_ports(1)[0],
            unpacked(java.command, archive_cache(os.environ) / "mariadb"),
        )
        try:
            zk.start_all([self.zookeeper], java.command)
            self.database.install()
            self.database.launch()
            self.database.wait_serving()
            (self.folder / "secret").write_text("secret\n")
            self._checking.start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._ends.set()
        if self._checking.is_alive():
            self._checking.join()
        for task in self.servers.values():
            task.lose()
        self.zookeeper.stop(grace=0)
        self.database.stop(grace=0)
        end_all(naming(self.folder), grace=0)  # of tasks without a container

    def url(self, host: str) -> str:
        return f"http://{host}:{PORT}"

    def command(self, release: Release, *words: str, **variables: str) -> subprocess.CompletedProcess[str]:
        """A command of a release, with the settings of the first agent."""
        environment = {
            "PATH": os.environ["PATH"],
            "PYTHON": release.python,
            "HOME": str(self.folder),
            **variables,
        }
        program = release.home / "bin" / words[0]
        return subprocess.run(
            [program, *words[1:]], env=environment, capture_output=True, text=True, check=False, timeout=120
        )

    def upgrade_schema(self, release: Release) -> None:
        done = self.command(
            release, "jobserver", "db", "upgrade", "--config", str(self.settings(HOSTS[0], None))
        )
        assert done.returncode == 0, done.stderr

    def settings(self, host: str, release: Release | None) -> Path:
        """deploy/cluster.yaml with the addresses of this machine. Without a release, no variables are left."""
        values = yaml.safe_load((DEPLOY / "cluster.yaml").read_text())
        server = values["server"]
        if release is not None:
            server["host"] = "${HOST}"
        else:
            server = {"id": host, "host": host, "port": PORT, "dir": str(self.folder / "data" / host)}
        values |= {
            "server": server,
            "cluster": {"name": "shop", "secret_file": str(self.folder / "secret")},
            "zookeeper": {"hosts": self.zookeeper.address},
            "database": {"url": self.database.url, "password_file": str(self.database.password_file)},
            "checkpoint": {"root": str(self.folder / "checkpoints")},
            "driver": driver_settings(self._cache),
        }
        if release is None:
            del values["driver"]["rehearsal_rounds"]
        values["ha"]["takeover_timeout"] = SLOW
        values["contexts"] = {"creation_timeout": SLOW}
        file = self.folder / f"{host}-{'any' if server['host'] == '${HOST}' else 'own'}.yaml"
        file.write_text(yaml.safe_dump(values))
        return file

    def start(self, host: str, release: Release, *, contained: bool = True) -> None:
        """Begins a task on an agent."""
        settings = self.settings(host, release)
        command = release.home / "bin" / "jobserver-task"
        self._count += 1
        environment = {**APP["env"], "JOBSERVER_CONFIG": str(settings), "PYTHON": release.python}
        app = {**APP, "cmd": f"exec {command}", "fetch": [], "env": environment}
        task = MesosTask(app, self.folder / f"task{self._count}", host, PORT, contained=contained)
        self.servers = {**self.servers, host: task}  # a new one, as clients go through it at the same time

    def ready(self, *hosts: str) -> None:
        """Waits until the readiness checks of these tasks succeed."""
        live = Live(self)

        def answers(host: str) -> bool:
            assert self.servers[host].running, f"the task on {host} has ended"
            with contextlib.suppress(NoAnswer):
                return live.ask("GET", "/healthz", server=host, timeout=3.0).status == 200
            return False

        assert wait_until(lambda: all(map(answers, hosts)), READY, 0.2), f"not ready: {hosts}"

    def end(self, host: str) -> None:
        """Ends a task as Marathon does."""
        began = time.monotonic()
        self.servers[host].kill(APP["taskKillGracePeriodSeconds"])
        print(f"the task on {host} has ended in {time.monotonic() - began:.1f} s")
        self.forget(host)

    def forget(self, host: str) -> None:
        """A task that has ended."""
        self.servers[host].lose()
        self.servers = {name: one for name, one in self.servers.items() if name != host}

    def _check(self) -> None:
        """The health checks of marathon.json: a task whose port stays closed for too long is ended."""
        [check] = APP["healthChecks"]
        failures: dict[MesosTask, int] = {}  # since the last success; without one there is a time of grace
        while not self._ends.wait(check["intervalSeconds"]):
            for host, task in list(self.servers.items()):
                try:
                    socket.create_connection((host, PORT), check["timeoutSeconds"]).close()
                    failures[task] = 0
                except OSError:
                    if task in failures or time.monotonic() - task.began > check["gracePeriodSeconds"]:
                        failures[task] = failures.get(task, 0) + 1
                if failures.get(task, 0) >= check["maxConsecutiveFailures"] and not task.ending:
                    self.killed.append(host)
                    task.ending = True
                    task.lose()
            self.checks += 1
