"""A task of deploy/mesos/marathon.json as one more server for forked ones.

The archive that it fetches has the real scripts; packages are those of this Python.
"""

from __future__ import annotations

import json
import sys
import tarfile
from pathlib import Path

import yaml

from jobserver.local.ports import LOOPBACK, free_ports
from jobserver.local.processes import end_all, naming
from tests.integration.harness.forked_servers import ForkedServers
from tests.mesos_task import MesosTask, offered

DEPLOY = Path(__file__).parents[3] / "deploy"


class ScheduledTask(MesosTask):
    """Its server is named after the host, as no scheduler tells a name. Its processes are seen by all, as the forked ones are."""

    server = LOOPBACK

    def __init__(self, cluster: ForkedServers, folder: Path) -> None:
        app = json.loads((DEPLOY / "mesos" / "marathon.json").read_text())
        self._folder = folder
        [fetched] = app["fetch"]
        name = fetched["uri"].rpartition("/")[2]
        archive(folder, name)
        config = folder / "cluster.yaml"
        own = yaml.safe_load((DEPLOY / "cluster.yaml").read_text())["server"]
        config.write_text(yaml.safe_dump({**cluster.sections(), "server": {**own, "host": LOOPBACK}}))
        with offered(folder) as address:
            app |= {
                "fetch": [{**fetched, "uri": f"{address}/{name}"}],
                "env": {**app["env"], "JOBSERVER_CONFIG": str(config)},
            }
            super().__init__(app, folder / "sandbox", LOOPBACK, free_ports(1)[0], contained=False)

    def close(self) -> None:
        """Ends the task, and what a failed test has left of it."""
        if self.running:
            self.kill(60.0)
        assert end_all(naming(self._folder), grace=5.0) == []


def archive(folder: Path, name: str) -> None:
    """An archive of that name, with the commands that are needed here."""
    top = "-".join(name.split("-")[:2])
    program = folder / "jobserver"
    program.write_text(f'#!/bin/sh\nexec "{sys.executable}" -m jobserver.cli.main "$@"\n')
    program.chmod(0o755)
    with tarfile.open(folder / name, "w:gz") as packed:
        packed.add(program, f"{top}/bin/jobserver")
        packed.add(DEPLOY / "bin" / "jobserver-task", f"{top}/bin/jobserver-task")
