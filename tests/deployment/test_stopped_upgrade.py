"""An upgrade that skips a release. It is collected only if FROM is older than the previous release."""

from __future__ import annotations

import asyncio
from pathlib import Path

import yaml

from jobserver.local.ports import free_ports
from tests.deployment.releases import Release
from tests.deployment.rollout import Rollout
from tests.deployment.workloads import LiveData, deploy_application
from tests.mariadb import Databases


async def test_old_servers_are_refused_and_their_data_and_programs_work_once_they_have_stopped(
    databases: Databases, before: Release, same_python: Release, rollout: Rollout, cache: Path
) -> None:
    """The old servers are killed, so they leave their znodes and their driver behind."""

    def scenario() -> None:
        rollout.install(before, databases.new(), cache)
        program = deploy_application(rollout, before)
        live = None if before.version == "0.2.0" else LiveData(rollout, before)
        data = program("read", "")
        assert data["revoked token"] == 401
        assert "older than 0.5.0 cannot share a cluster" in try_to_join(rollout, same_python)

        rollout.kill_servers()
        first, *others = rollout.urls
        rollout.push(same_python, same_python.archive, first)
        rollout.link(same_python, (rollout.folder / first / "current").resolve(), *others)
        rollout.push(same_python, same_python.version, *others)
        assert rollout.job("release") == same_python.version
        with program.load():
            assert program("read", "") == data
            if live:
                live.advance()

    await asyncio.to_thread(scenario)


def try_to_join(rollout: Rollout, release: Release) -> str:
    """Starts a further server, which must fail, and returns its output."""
    settings, file = yaml.safe_load(rollout.settings[0].read_text()), rollout.folder / "further.yaml"
    settings["server"] |= {"id": "further", "port": free_ports(1)[0], "dir": str(rollout.folder / "further")}
    file.write_text(yaml.safe_dump(settings))
    code, output, errors = release.attempt("serve", "--config", file)
    assert code != 0
    return " ".join((output + errors).split())
