"""Hosts made of Linux namespaces: each has its own address, name, processes and /srv. Links can be cut, and power can go.

The bridge between them is in a namespace of its own, so no packet leaves. The namespaces have no names that two runs could share:
each lives as long as its first process, which ends with the process of the tests, even if that is killed.
"""

from __future__ import annotations

import contextlib
import ctypes
import os
import shutil
import socket
import subprocess
import sys
import uuid
from collections.abc import Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ADDRESSES = {f"h{number}": f"10.0.0.{number}" for number in range(1, 5)}
PATH = f"{os.environ['PATH']}:/usr/sbin:/sbin"
PATIENCE = 180.0
"""Seconds that a command may take."""
UNSHARE = ["unshare", "--net", "--uts", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
INIT = (
    "import signal, sys; signal.signal(signal.SIGCHLD, signal.SIG_IGN); print(flush=True); sys.stdin.read()"
)
"""The first process: orphans leave no zombies, and all ends when its input does."""


def why_not() -> str | None:
    """Why hosts cannot be made here; None if they can."""
    if os.geteuid() != 0:
        return "only root can make them"
    if missing := [tool for tool in ("ip", "nft", "unshare", "nsenter") if not shutil.which(tool, path=PATH)]:
        return f"{', '.join(missing)} not found: install iproute2, nftables and util-linux"
    if Path(__file__).is_relative_to("/srv"):
        return "their own /srv would hide this code"
    trial = "mount --bind /srv /srv; ip link add type bridge; ip link add type veth; nft add table inet t"
    tried = subprocess.run(
        [*UNSHARE, "sh", "-ec", trial], env={"PATH": PATH}, capture_output=True, text=True, check=False
    )
    return f"the kernel refuses: {tried.stderr.strip()}" if tried.returncode else None


class Namespace:
    """A network, mounts, a name and processes of its own."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._environment = environment
        self._first = subprocess.Popen(
            [*UNSHARE, sys.executable, "-Sc", INIT],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            env=environment,
        )
        assert self._first.stdout.readline(), "no namespace was made"
        self.pid = self._first.pid

    def run(self, script: str) -> str:
        """The output of shell commands, which have to succeed."""
        assert self._first.poll() is None, "it has no power"
        enter = [
            "nsenter",
            f"--target={self.pid}",
            "--net",
            "--uts",
            "--mount",
            f"--pid=/proc/{self.pid}/ns/pid_for_children",
        ]
        return self._run([*enter, "bash", "-ec", f"cd /srv\n{script}"])

    def ip(self, *commands: str) -> None:
        """Changes its network. Other namespaces are named by their `pid`."""
        for command in commands:
            self._run(["nsenter", f"--target={self.pid}", "--net", "ip", *command.split()])

    def _run(self, command: list[str]) -> str:
        done = subprocess.run(
            command,
            env=self._environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=PATIENCE,
            check=False,
        )
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def enter(self) -> None:
        """Moves the calling thread into its network, for good."""
        with Path(f"/proc/{self.pid}/ns/net").open() as network:
            if ctypes.CDLL(None, use_errno=True).setns(network.fileno(), 0):
                raise OSError(ctypes.get_errno(), "setns")

    def end(self) -> None:
        """Returns when the kernel has killed all its processes."""
        self._first.communicate()


class Hosts:
    """h1 to h4, without power at first. `folder` holds their disks; `environment` is that of all their commands."""

    def __init__(self, folder: Path, environment: Mapping[str, str]) -> None:
        self.folder = folder
        self._environment = environment
        self._on: dict[str, Namespace] = {}
        names = {"localhost": "127.0.0.1", **ADDRESSES}
        (folder / "names").write_text("".join(f"{address} {name}\n" for name, address in names.items()))
        self._switch = Namespace(environment)
        # hardware addresses are fixed: after a change, neighbours would send into the void for seconds
        self._switch.ip(
            "link add switch address 02:00:00:00:00:fe type bridge",
            "address add 10.0.0.254/24 dev switch",
            "link set switch up",
        )
        self._inside = ThreadPoolExecutor(1, initializer=self._switch.enter)

    def close(self) -> None:
        self._inside.shutdown()
        for namespace in (*self._on.values(), self._switch):
            namespace.end()

    def power_on(self, host: str) -> None:
        disk = self.folder / host
        disk.mkdir(exist_ok=True)
        self._on[host] = made = Namespace(self._environment)
        self._switch.ip(
            f"link add {host} type veth peer name eth0 address 02:00:00:00:00:0{host[1]} netns {made.pid}",
            f"link set {host} master switch up",
        )
        made.ip(f"address add {ADDRESSES[host]}/24 dev eth0", "link set eth0 up", "link set lo up")
        made.run(
            f"hostname {host}; mount --bind '{self.folder}/names' /etc/hosts; mount --bind '{disk}' /srv"
        )
        # JVMs name files there by their pids, which repeat from host to host
        made.run("mkdir -p /tmp/hsperfdata_root; mount -t tmpfs -o mode=755 none /tmp/hsperfdata_root")

    def power_off(self, host: str) -> None:
        """The link goes first, so that nobody is told anything."""
        self._switch.ip(f"link delete {host}")
        self._on.pop(host).end()

    def run(self, host: str, script: str) -> str:
        return self._on[host].run(script)

    def start(self, host: str, name: str, script: str) -> None:
        """Runs shell commands in the background."""
        (self.folder / host / f"{name}.sh").write_text(script)
        self.run(host, f"setsid bash -e {name}.sh >> {name}.log 2>&1 & echo $! > {name}.pid")

    def stop(self, host: str, name: str, signal: str = "TERM") -> None:
        """Ends what `start` began, and waits for that."""
        self.run(host, f"pid=$(cat {name}.pid); kill -{signal} $pid; tail --pid=$pid -s 0.05 -f /dev/null")

    def log(self, host: str, name: str) -> str:
        return (self.folder / host / f"{name}.log").read_text(errors="replace")

    @contextlib.contextmanager
    def dropping(self, **packets: str) -> Iterator[None]:
        """Meanwhile these hosts silently drop the incoming packets that match, in the words of nftables."""
        table = f"ip cut{uuid.uuid4().hex}"
        chain = f"add table {table}; add chain {table} in {{ type filter hook input priority -1; }}"
        for host, match in packets.items():
            self.run(host, f"nft '{chain}; add rule {table} in iif eth0 {match} drop'")
        try:
            yield
        finally:
            for host in packets:
                self.run(host, f"nft delete table {table}")

    def connect(self, host: str, port: int, timeout: float) -> socket.socket:
        """A connection from a client beside the hosts. Raises OSError."""
        made = self._inside.submit(socket.socket).result()
        try:
            made.settimeout(timeout)
            made.connect((ADDRESSES[host], port))
        except OSError:
            made.close()
            raise
        return made
