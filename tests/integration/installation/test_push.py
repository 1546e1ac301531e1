"""deploy/push.sh brings releases to three machines over ssh, on which real servers run.

The machines are folders, each behind an ssh server of its own; a script that ends and starts processes stands for systemd.
"""

from __future__ import annotations

import asyncio
import io
import os
import shutil
import signal
import sys
import tarfile
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import asyncssh
import pytest
import yaml

from jobserver.cli.db import upgrade_url
from tests.integration.harness.forked_servers import ask, kept_ports, until, url_of

ROOT = Path(__file__).parents[3]
PUSH = ROOT / "deploy" / "push.sh"
SERVE = f'#!/bin/sh\nPYTHONPATH="{ROOT}" exec "{sys.executable}" -m jobserver.cli.main "$@"\n'
BROKEN = "#!/bin/sh\necho this release does not start\nexit 1\n"
RESTART = """#!/bin/sh
if [ -e pid ]; then
    kill "$(cat pid)"
    while kill -0 "$(cat pid)"; do sleep 0.05; done
fi 2>/dev/null
setsid current/bin/jobserver serve --config server.yaml >>log 2>&1 </dev/null &
echo $! >pid
"""

pytestmark = [
    pytest.mark.external,
    pytest.mark.skipif(shutil.which("ssh") is None, reason="ssh is not installed: push.sh goes through it"),
]


@dataclass(frozen=True)
class Machines:
    """a1, a2 and a3 below a folder, which also has the archives and what ssh has to know."""

    folder: Path
    urls: dict[str, str]

    async def push(self, *arguments: str, options: str = "", patience: int = 60) -> tuple[int, str]:
        """Exit code and messages."""
        variables = {
            "INSTALL_DIR": ".",
            "RESTART": "./restart",
            "JOBSERVER_URL": " ".join(self.urls.values()),
            "PATIENCE": str(patience),
            "SSH_OPTIONS": f"{options} -F {self.folder}/ssh_config",
        }
        process = await asyncio.create_subprocess_exec(
            PUSH,
            *arguments,
            cwd=self.folder,
            env={**os.environ, **variables},
            stdin=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.PIPE,
        )
        _, told = await process.communicate()
        assert process.returncode is not None
        return process.returncode, told.decode()

    def archive(self, version: str, program: str = SERVE, python: str = "") -> str:
        """Makes an archive with this as bin/jobserver; its name."""
        name = f"jobserver-{version}-py3.11-x86_64.tar.gz"
        with tarfile.open(self.folder / name, "w:gz") as archive:
            for path, text in (("bin/jobserver", program), ("VERSION", python and f"python {python}\n")):
                entry = tarfile.TarInfo(f"jobserver-{version}/{path}")
                entry.mode, entry.size = 0o755, len(text)
                archive.addfile(entry, io.BytesIO(text.encode()))
        return name

    def releases(self) -> list[str]:
        """What each machine runs, by its link; empty where there is none."""
        links = [self.folder / name / "current" for name in self.urls]
        return [link.readlink().name if link.is_symlink() else "" for link in links]

    def alive(self) -> dict[str, int]:
        """The pid of each server that is alive in GET /cluster, as the first one tells that answers."""
        for url in self.urls.values():
            if (found := ask(url, "GET", "/cluster")) and found[0] == 200:
                return {one["id"]: one["pid"] for one in found[1]["servers"] if one["state"] == "alive"}
        return {}

    def write_server(self, name: str, zookeeper: str) -> None:
        """A machine without a release."""
        own = self.folder / name
        own.mkdir()
        (own / "restart").write_text(RESTART)
        (own / "restart").chmod(0o755)
        settings: dict[str, Any] = {
            "server": {"id": name, "port": int(self.urls[name].rpartition(":")[2]), "dir": str(own / "data")},
            "cluster": {
                "name": self.folder.name,
                "secret": "secret",
            },  # ZooKeeper still knows those of the test before
            "zookeeper": {"hosts": zookeeper},
            "database": {"url": f"sqlite:///{self.folder}/jobserver.db"},
            "checkpoint": {"root": str(self.folder / "checkpoints")},
            "driver": {"warm_drivers": 0},
            "ha": {"standby": "cold"},
        }
        (own / "server.yaml").write_text(yaml.safe_dump(settings))

    def end(self) -> None:
        for file in self.folder.glob("*/pid"):
            if (pid := int(file.read_text())) in self.alive().values():
                os.kill(pid, signal.SIGKILL)


async def serve_ssh(folder: Path, host_key: asyncssh.SSHKey, user_key: Path) -> asyncssh.SSHAcceptor:
    """An ssh server whose commands run in the folder."""

    async def run(client: asyncssh.SSHServerProcess[bytes]) -> None:
        pipe = asyncio.subprocess.PIPE
        child = await asyncio.create_subprocess_shell(
            client.command or "exit 2", cwd=folder, stdin=pipe, stdout=pipe, stderr=pipe
        )
        output, errors = await child.communicate(await client.stdin.read())
        client.stdout.write(output)
        client.stderr.write(errors)
        client.exit(child.returncode or 0)

    return await asyncssh.listen(
        "127.0.0.1",
        0,
        server_host_keys=[host_key],
        authorized_client_keys=str(user_key),
        process_factory=run,
        encoding=None,
    )


@pytest.fixture
async def machines(zookeeper: Any, tmp_path: Path) -> AsyncIterator[Machines]:
    """Three machines without a release."""
    names = ("a1", "a2", "a3")
    ports = kept_ports(3)
    found = Machines(tmp_path, dict(zip(names, map(url_of, ports), strict=True)))
    await asyncio.to_thread(upgrade_url, f"sqlite:///{tmp_path}/jobserver.db")
    key = asyncssh.generate_private_key("ssh-ed25519")
    key.write_private_key(tmp_path / "key")
    (tmp_path / "key").chmod(0o600)
    key.write_public_key(tmp_path / "key.pub")
    known, hosts, doors = "", "", []
    for name in names:
        found.write_server(name, zookeeper.address)
        host_key = asyncssh.generate_private_key("ssh-ed25519")
        doors.append(await serve_ssh(tmp_path / name, host_key, tmp_path / "key.pub"))
        port = doors[-1].get_port()
        known += f"[127.0.0.1]:{port} {host_key.export_public_key().decode()}"
        hosts += f"Host {name}\n  Port {port}\n"
    (tmp_path / "known_hosts").write_text(known)
    (tmp_path / "ssh_config").write_text(
        f"{hosts}Host *\n  HostName 127.0.0.1\n  IdentityFile {tmp_path}/key\n  IdentitiesOnly yes\n"
        f"  UserKnownHostsFile {tmp_path}/known_hosts\n"
    )
    yield found
    found.end()
    for door in (*doors, *ports):
        door.close()


async def test_a_release_comes_to_one_machine_after_the_other_and_a_bad_one_stops_at_the_first(
    machines: Machines,
) -> None:
    code, told = await machines.push(machines.archive("1.0"), "a1", "a2", "a3")
    assert (code, machines.releases()) == (0, ["1.0"] * 3), told
    first = machines.alive()
    assert list(first) == ["a1", "a2", "a3"]

    code, told = await machines.push(machines.archive("1.1"), "a1", "a2", "a3")
    assert (code, machines.releases()) == (0, ["1.1"] * 3), told
    second = machines.alive()
    assert [second[name] != pid for name, pid in first.items()] == [True] * 3

    code, told = await machines.push(machines.archive("2.0", BROKEN), "a1", "a2", "a3", patience=3)
    assert (code, machines.releases()) == (1, ["2.0", "1.1", "1.1"])
    assert "To roll back, run push.sh VERSION a1 with one of these versions: 1.0 1.1 2.0\n" in told
    assert machines.alive() == {name: second[name] for name in ("a2", "a3")}

    code, told = await machines.push("1.1", "a1")
    assert (code, machines.releases()) == (0, ["1.1"] * 3), told
    until(lambda: list(machines.alive()) == ["a1", "a2", "a3"], "all servers are back")


async def test_a_machine_whose_key_is_not_the_known_one_gets_nothing_whatever_the_options_say(
    machines: Machines,
) -> None:
    known = machines.folder / "known_hosts"
    lines = known.read_text().splitlines()
    other = asyncssh.generate_private_key("ssh-ed25519").export_public_key().decode()
    known.write_text("\n".join([lines[0], f"{lines[1].split(' ')[0]} {other}", lines[2]]))
    code, told = await machines.push(
        machines.archive("1.0"), "a1", "a2", "a3", options="-o StrictHostKeyChecking=no"
    )
    assert (code, machines.releases()) == (1, [""] * 3)
    assert "Host key verification failed" in told
    assert "version 1.0 is not installed on a2. No server was restarted." in told


async def test_no_server_is_restarted_if_the_python_of_the_archive_is_missing(machines: Machines) -> None:
    code, told = await machines.push(machines.archive("1.0", python="3.99"), "a1")
    assert (code, machines.releases()) == (1, [""] * 3)
    assert "version 1.0 needs python3.99, which is not installed on a1." in told


async def test_another_archive_of_the_same_version_is_refused(machines: Machines) -> None:
    assert (await machines.push(machines.archive("1.0"), "a1"))[0] == 0
    code, told = await machines.push(machines.archive("1.0", BROKEN), "a1")
    assert code == 1
    assert "releases/1.0 was installed from a different archive." in told
    assert list(machines.alive()) == ["a1"]


@pytest.mark.parametrize("arguments", [(), ("jobserver-1.0-py3.11-x86_64.tar.gz",), ("release.zip", "a1")])
async def test_what_is_no_archive_or_goes_nowhere_is_refused_with_what_was_expected(
    arguments, tmp_path: Path
) -> None:
    code, told = await Machines(tmp_path, {}).push(*arguments)
    assert code == 2
    assert "usage: push.sh ARCHIVE HOST…" in told
