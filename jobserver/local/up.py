"""Starts and stops a cluster on this machine: ZooKeeper, the servers, and optionally a database server and HDFS.

Nothing is restarted automatically. `stop` leaves no processes behind, including drivers, their JVMs and their Python workers.
"""

from __future__ import annotations

import fcntl
import getpass
import http.client
import os
import sys
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import Executor, ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, Any

import jobserver
from jobserver.client.sync import connection_to, trusting
from jobserver.jars.locations import archive_cache
from jobserver.jvm.build import driver_jar
from jobserver.local import certificates, class_archive
from jobserver.local import layout as files
from jobserver.local.hdfs import LocalHdfs, fetch_jar
from jobserver.local.java import find_java
from jobserver.local.layout import ClusterPicture, HdfsPlace, Layout, LocalParts, ServerPicture
from jobserver.local.mariadb import MariaDbServer, unpacked
from jobserver.local.ports import LOOPBACK, busy_ports, free_ports
from jobserver.local.postgres import PostgresServer, find_programs
from jobserver.local.processes import (
    Child,
    ProcessId,
    end_all,
    end_children,
    may_signal,
    naming,
    session_of,
    start,
    wait_gone,
)
from jobserver.local.zookeeper import ZooKeeperNode, single
from jobserver.model.errors import LocalPartFailed
from jobserver.model.hosts import with_port
from jobserver.settings import database_url

START_TIMEOUT = 60.0
SERVER_GRACE = 10.0
DRIVER_GRACE = 3.0

Say = Callable[[str], None]
Prepare = Callable[[str], object]


@dataclass(frozen=True, slots=True)
class Plan:
    """The options of a local cluster. `base` holds the sections of a settings file. Server ports are consecutive from `port`.

    `mysql` or `postgres` starts a database server, which overrides the database in `base`. `hdfs` starts HDFS, which holds the
    checkpoints unless `base` specifies another root. `tls` encrypts all connections except those to HDFS. The servers are
    assigned to `zones` zones in turn. `prefix` precedes the commands of the servers and ZooKeeper, to run them as another user.

    With `waits_for_archive`, the start creates the drivers' class archive, so that the first driver is as fast as later ones.
    Otherwise, a driver creates it in the background.
    """

    directory: Path
    servers: int = 3
    port: int = 8090
    base: Mapping[str, Any] = field(default_factory=dict)
    mysql: bool = False
    hdfs: bool = False
    tls: bool = False
    postgres: bool = False
    zones: int = 0
    mysql_options: Sequence[str] = ()
    prefix: Sequence[str] = ()
    waits_for_archive: bool = True


class LocalCluster:
    """A local cluster. Use it as a context manager, which stops all processes on exit."""

    def __init__(self, plan: Plan, *, prepare_database: Prepare, say: Say = lambda _: None) -> None:
        """`prepare_database` migrates the schema of the database at a URL. It is called before any server starts."""
        self.database: MariaDbServer | PostgresServer | None = None
        self.plan = plan
        self.layout = Layout(plan.directory.absolute())
        self.servers: dict[str, Child] = {}
        self.kill_in_domains: Callable[[Sequence[ProcessId]], None] = lambda _: None
        """Kills those of the processes that belong to the users of isolation domains."""
        self.held: set[str] = set()
        """The servers that `start_ended` must not restart. It may also contain `zookeeper`."""
        self._say = say
        self._prepare_database = prepare_database
        self._zookeeper: ZooKeeperNode | None = None
        self._hdfs: LocalHdfs | None = None
        self._tls: certificates.Certificates | None = None
        self._picture: ClusterPicture | None = None
        self._lock: IO[bytes] | None = None

    def __enter__(self) -> LocalCluster:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def picture(self) -> ClusterPicture:
        """The cluster's addresses and pids. Available only after `start`."""
        assert self._picture is not None
        return self._picture

    @property
    def ca(self) -> Path | None:
        """The CA certificate that clients must trust, or None without TLS. Available only after `start`."""
        return None if self._tls is None else self._tls.ca

    @property
    def connect_ports(self) -> dict[str, int]:
        """Each server's Spark Connect port. Empty unless `server.connect_port` (the first server's port) is set."""
        return self._ports_from("connect_port")

    @property
    def thrift_ports(self) -> dict[str, int]:
        """Each server's binary JDBC transport port. Empty unless `server.thrift_port` (the first server's port) is set."""
        return self._ports_from("thrift_port")

    def _ports_from(self, key: str) -> dict[str, int]:
        first = (self.plan.base.get("server") or {}).get(key)
        return {f"s{n + 1}": first + n for n in range(self.plan.servers)} if first else {}

    @property
    def zookeeper(self) -> ZooKeeperNode:
        """The ZooKeeper server. Available only after `start`."""
        assert self._zookeeper is not None
        return self._zookeeper

    @property
    def hdfs(self) -> LocalHdfs:
        """The local HDFS. Available only after `start`, and only if `Plan.hdfs` is set."""
        assert self._hdfs is not None
        return self._hdfs

    def start(self) -> None:
        """Returns when every server responds. On failure, stops everything and raises LocalPartFailed or SettingsRefused."""
        self._take_directory()
        background = ThreadPoolExecutor(1, "compiler")
        try:
            self._start_parts(background)
            background.shutdown()
        except BaseException:
            background.shutdown(wait=False)
            self.stop()
            raise

    def start_server(self, server_id: str) -> None:
        """Restarts a server that has exited, with the same settings, and returns when it responds."""
        self._launch(server_id)
        self._wait_healthy([server_id])
        self._publish()

    def start_ended(self) -> None:
        """Restarts ZooKeeper and any servers that have exited, as a supervisor would. Raises LocalPartFailed."""
        if (
            "zookeeper" not in self.held
            and self.zookeeper.child is not None
            and not self.zookeeper.child.running
        ):
            self.restart_zookeeper()
        for server_id in self.ended_servers().keys() - self.held:
            self.start_server(server_id)

    def restart_zookeeper(self) -> None:
        """Starts ZooKeeper after it has exited, and returns when it serves clients. Raises LocalPartFailed."""
        self.zookeeper.launch(find_java(_java_of(self.plan.base)).command)
        self._note_leftovers()
        self._publish()
        self.zookeeper.wait_serving()

    def restart_database(self) -> None:
        """Like `restart_zookeeper`. A database server that is already running again is kept."""
        assert self.database is not None
        if self.database.child is None or not self.database.child.running:
            self.database.launch()
        self._note_leftovers()
        self._publish()
        self.database.wait_serving()

    def stop(self) -> None:
        """Stops every process of the cluster. Idempotent."""
        if self._lock is None:
            return
        end_children(list(self.servers.values()), SERVER_GRACE)
        self._end_drivers()
        if self._zookeeper is not None:
            self._zookeeper.stop()
        if self.database is not None:
            self.database.stop()
        if self._hdfs is not None:
            self._hdfs.stop()
        self.layout.picture.unlink(missing_ok=True)
        self.layout.parts.unlink(missing_ok=True)
        self.layout.leftovers.unlink(missing_ok=True)
        self._lock.close()
        self._lock = None

    def ended_servers(self) -> dict[str, Child]:
        return {name: child for name, child in self.servers.items() if not child.running}

    def drivers(self) -> list[ProcessId]:
        """Returns every live process of every driver: Python, the JVM and workers.

        Searches both the driver.json files and the command lines of processes. The JVM of a dead driver can be found only through
        its driver.json. A new driver that has not yet written that file can be found only by its command line.
        """
        noted = {
            files.read_driver(file) for file in self.layout.driver_files() + self.layout.launch_files()
        } - {None}
        started = {each for name in self.servers for each in naming(self.layout.drivers(name))}
        members = {each for leader in noted | started if leader is not None for each in session_of(leader)}
        return sorted(members | started, key=lambda each: each.started)

    def _take_directory(self) -> None:
        """Locks the folder. The lock is released when this process exits, even if it is killed."""
        self.layout.root.mkdir(parents=True, exist_ok=True)
        lock = self.layout.lock.open("ab")
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            lock.close()
            raise LocalPartFailed(
                f"{self.layout.root} is in use by another running `jobserver up`."
            ) from None
        self._lock = lock
        left = files.read_leftovers(self.layout)
        if left:
            end_all(left, grace=1.0)
            self._say("Stopped the processes that an earlier `jobserver up` left running in this directory.")

    def _start_parts(self, background: Executor) -> None:
        java = find_java(_java_of(self.plan.base)).command
        ports = {f"s{n + 1}": self.plan.port + n for n in range(self.plan.servers)}
        _refuse_busy(list(ports.values()))
        _refuse_busy(list(self.connect_ports.values()), "--connect-port", ours=ports.values())
        taken = [*ports.values(), *self.connect_ports.values()]
        _refuse_busy(list(self.thrift_ports.values()), "--thrift-port", ours=taken)
        files.ensure_secret(self.layout)
        self._zookeeper = single(self.layout.zookeeper, free_ports(1)[0])
        self._zookeeper.prefix = self.plan.prefix
        self._zookeeper.tls = self._tls = certificates.make(self.layout.tls) if self.plan.tls else None
        base = self._with_database(java) if self.plan.mysql or self.plan.postgres else self.plan.base
        base = files.with_tls(base, self.layout, self._tls.settings if self._tls else None)
        if not self.plan.waits_for_archive:
            base = files.with_slow_starts(base)
        if self.plan.hdfs:
            base = self._with_hdfs(java, base)
        settings = [
            files.write_settings(
                self.layout,
                server_id,
                files.server_values(
                    self._with_zone(base, port - self.plan.port),
                    self.layout,
                    server_id,
                    port,
                    self._zookeeper.address,
                    java,
                ),
            )
            for server_id, port in ports.items()
        ]
        if not self.plan.waits_for_archive:
            # A warm driver would build the jar at low priority while the first context waits. Drivers report a failed build.
            background.submit(driver_jar, java, settings[0].driver.archive_dir)
        self._zookeeper.launch(java)
        self._note_leftovers()
        if self.database is not None:
            self.database.wait_serving()
        # Prepare the database and the class archive while ZooKeeper is starting.
        self._prepare_database(database_url(settings[0].database, os.environ))
        if self.plan.waits_for_archive and settings[0].driver.archive_dir is not None:
            class_archive.prepare(
                java, settings[0].driver.archive_dir, child_environment(os.environ), self._say
            )
        self._zookeeper.wait_serving()
        for server_id in ports:
            self._launch(server_id)
        self._wait_healthy(list(ports))
        self._picture = ClusterPicture(
            servers=(),
            zookeeper=self._zookeeper.address,
            database_url=settings[0].database.url,
            checkpoint_root=settings[0].checkpoint.root,
        )
        self._publish()

    def _with_zone(self, base: Mapping[str, Any], index: int) -> Mapping[str, Any]:
        if not self.plan.zones:
            return base
        return {**base, "server": {**base["server"], "zone": f"z{index % self.plan.zones + 1}"}}

    def _with_database(self, java: Path) -> dict[str, Any]:
        port, tls = free_ports(1)[0], self._tls
        if self.plan.postgres:
            options = ["--ssl=on", f"--ssl_cert_file={tls.cert}", f"--ssl_key_file={tls.key}"] if tls else []
            self.database = PostgresServer(self.layout.postgres, port, find_programs(), options)
        else:
            options = [f"--ssl-cert={tls.cert}", f"--ssl-key={tls.key}"] if tls else []
            base = unpacked(java, archive_cache(os.environ) / "mariadb")
            self.database = MariaDbServer(
                self.layout.mariadb, port, base, [*options, *self.plan.mysql_options]
            )
        self.database.install()
        self.database.launch()
        self._note_leftovers()
        database = {
            **(self.plan.base.get("database") or {}),
            "url": self.database.url,
            "password_file": str(self.database.password_file),
            **({"tls": True, "tls_ca": str(self.ca)} if self.ca else {}),
        }
        return {**self.plan.base, "database": database}

    def _with_hdfs(self, java: Path, base: Mapping[str, Any]) -> dict[str, Any]:
        self._say("Starting HDFS (the first start downloads a 56 MB jar) …")
        self._hdfs = LocalHdfs(self.layout.hdfs, impersonator=_impersonator(base))
        self._hdfs.start(java, fetch_jar(java), self._note_leftovers)
        values = files.with_hdfs(base, HdfsPlace(self._hdfs.url, self._hdfs.web_url))
        root, user = values["checkpoint"]["root"], values.get("webhdfs", {}).get("user")
        if user is not None and root.startswith(self._hdfs.url):
            self._hdfs.give(root.removeprefix(self._hdfs.url), user)
        return values

    def _launch(self, server_id: str) -> None:
        folder = self.layout.server(server_id)
        self.servers[server_id] = start(
            f"server {server_id}",
            [
                *self.plan.prefix,
                sys.executable,
                "-m",
                "jobserver.cli.main",
                "serve",
                "--config",
                self.layout.settings_file(server_id),
            ],
            log=folder / "server.log",
            cwd=folder,
            env=child_environment(os.environ),
        )
        self._note_leftovers()

    def _note_leftovers(self) -> None:
        parts = list(self.servers.values())
        if self._zookeeper is not None and self._zookeeper.child is not None:
            parts.append(self._zookeeper.child)
        if self.database is not None and self.database.child is not None:
            parts.append(self.database.child)
        if self._hdfs is not None:
            parts += self._hdfs.children
        files.write_leftovers(self.layout, [child.id for child in parts])

    def _wait_healthy(self, server_ids: list[str]) -> None:
        deadline = time.monotonic() + START_TIMEOUT
        waiting = {server_id: self.url(server_id) for server_id in server_ids}
        while waiting:
            for server_id in list(waiting):
                child = self.servers[server_id]
                if not child.running:
                    raise LocalPartFailed(
                        f"Server {server_id} could not start: {child.last_words()}\n(full log: {child.log})"
                    )
                if healthy(waiting[server_id], ca=self.ca):
                    del waiting[server_id]
            if waiting and time.monotonic() > deadline:
                names = ", ".join(waiting)
                raise LocalPartFailed(
                    f"No response from {names} within {START_TIMEOUT:g} s. See the server.log files in "
                    f"{self.layout.root}"
                )
            time.sleep(0.05)

    def url(self, server_id: str) -> str:
        scheme = "https" if self.plan.tls else "http"
        port = self.plan.port + int(server_id.removeprefix("s")) - 1
        return f"{scheme}://{with_port(LOOPBACK, port)}"

    def _publish(self) -> None:
        servers = tuple(
            ServerPicture(name, self.url(name), child.id.pid) for name, child in self.servers.items()
        )
        old = self.picture
        self._picture = ClusterPicture(servers, old.zookeeper, old.database_url, old.checkpoint_root)
        files.write_parts(self.layout, self._parts())
        files.write_picture(self.layout, self._picture)

    def _parts(self) -> LocalParts:
        """The components that drills may disrupt. A user-configured database or checkpoint store is excluded."""
        file, folder = f"{self.layout.root}/jobserver.db", f"{self.layout.root}/checkpoints"
        root, hdfs = self.picture.checkpoint_root, self._hdfs
        return LocalParts(
            zookeeper=[self.zookeeper.child.id] if self.zookeeper.child else [],
            database=[self.database.child.id] if self.database and self.database.child else [],
            store=[child.id for child in hdfs.children] if hdfs and root.startswith(hdfs.url) else [],
            database_file=file if self.picture.database_url == f"sqlite:///{file}" else None,
            store_folder=root if root in (folder, f"{self.layout.small_disk}/checkpoints") else None,
        )

    def _end_drivers(self) -> None:
        """Stops the drivers, which outlive their servers.

        Repeats until none is left, because a driver may have started its JVM or a worker in the meantime.
        """
        while drivers := self.drivers():
            self.kill_in_domains(drivers)
            if end_all(filter(may_signal, drivers), DRIVER_GRACE) or wait_gone(drivers, DRIVER_GRACE):
                raise LocalPartFailed(
                    f"These processes could not be stopped: {', '.join(str(d.pid) for d in drivers)}."
                )


def child_environment(environ: Mapping[str, str]) -> dict[str, str]:
    """The environment for servers: this process's environment, with this copy of the code first in PYTHONPATH."""
    source = str(Path(jobserver.__file__).parent.parent)
    path = environ.get("PYTHONPATH")
    return {
        **environ,
        "PYTHONPATH": source if not path else f"{source}{os.pathsep}{path}",
        "PYTHONUNBUFFERED": "1",
    }


def healthy(url: str, timeout: float = 1.0, ca: Path | None = None) -> bool:
    """Whether a server responds to GET /healthz with 200."""
    connection = connection_to(url, timeout, trusting(ca))
    try:
        connection.request("GET", "/healthz")
        return connection.getresponse().status == 200
    except (OSError, http.client.HTTPException):
        return False
    finally:
        connection.close()


def _impersonator(base: Mapping[str, Any]) -> str | None:
    """The servers' HDFS user, which needs permission to impersonate other users. None if impersonation is disabled."""
    if (base.get("access") or {}).get("proxy_users", "none") == "none":
        return None
    return (base.get("webhdfs") or {}).get("user") or getpass.getuser()


def _java_of(base: Mapping[str, Any]) -> Path | None:
    named = (base.get("driver") or {}).get("java")
    return None if named is None else Path(named)


def _refuse_busy(ports: list[int], flag: str = "--port", ours: Collection[int] = ()) -> None:
    busy = busy_ports(ports) or [port for port in ports if port in ours]
    if busy:
        shown = ", ".join(map(str, busy))
        raise LocalPartFailed(f"Ports in use on {LOOPBACK}: {shown}. Choose others with {flag}.")
