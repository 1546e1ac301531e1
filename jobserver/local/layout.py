"""The folder of a local cluster, and the settings of its servers. Writes small files and starts no processes.

```
DIR/up.lock              locked by the `jobserver up` that uses DIR
DIR/cluster.json         addresses and pids, while the cluster runs
DIR/leftovers.json       processes that the next `up` must stop if this one is killed
DIR/parts.json           ZooKeeper and the stores, as targets for drills
DIR/jobserver.db         the database;   DIR/checkpoints/   the checkpoint store;   DIR/secret   the cluster secret
DIR/small-disk/          for the drill `disk-full`: a small file system that holds checkpoints/ instead
DIR/zookeeper/           the ZooKeeper server
DIR/tls/                 with --tls: certificates (clients need ca.pem), and the password for ZooKeeper
DIR/postgres/            the PostgreSQL server, with --postgres
DIR/mariadb/             the MariaDB server, with --mysql;   DIR/hdfs/   NameNode and DataNode, with --hdfs
DIR/s1/server.yaml       settings of server s1;   DIR/s1/server.log   its output
DIR/s1/drivers/<id>/driver.json   a driver of s1: pid, pid_started, jvm_pid
```
"""

from __future__ import annotations

import copy
import json
import os
import secrets
import threading
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

import yaml

from jobserver.jars.locations import archive_cache
from jobserver.local.ports import LOOPBACK
from jobserver.local.processes import ProcessId
from jobserver.model.errors import SettingsRefused
from jobserver.settings import Settings, settings_of


@dataclass(frozen=True, slots=True)
class Layout:
    """The files of one local cluster. `root` is an absolute path."""

    root: Path

    @property
    def lock(self) -> Path:
        return self.root / "up.lock"

    @property
    def picture(self) -> Path:
        return self.root / "cluster.json"

    @property
    def parts(self) -> Path:
        return self.root / "parts.json"

    @property
    def leftovers(self) -> Path:
        return self.root / "leftovers.json"

    @property
    def secret(self) -> Path:
        return self.root / "secret"

    @property
    def zookeeper(self) -> Path:
        return self.root / "zookeeper"

    @property
    def tls(self) -> Path:
        return self.root / "tls"

    @property
    def mariadb(self) -> Path:
        return self.root / "mariadb"

    @property
    def postgres(self) -> Path:
        return self.root / "postgres"

    @property
    def hdfs(self) -> Path:
        return self.root / "hdfs"

    @property
    def small_disk(self) -> Path:
        return self.root / "small-disk"

    def server(self, server_id: str) -> Path:
        return self.root / server_id

    def settings_file(self, server_id: str) -> Path:
        return self.server(server_id) / "server.yaml"

    def drivers(self, server_id: str) -> Path:
        """The folder that contains one subfolder for each driver of a server."""
        return self.server(server_id) / "drivers"

    def driver_files(self) -> list[Path]:
        """The driver.json files of all servers' drivers."""
        return sorted(self.root.glob("*/drivers/*/driver.json"))

    def launch_files(self) -> list[Path]:
        """The servers' own records of their drivers. They also cover drivers that are starting, and those of domains."""
        return sorted(self.root.glob("*/launches/*.json"))


@dataclass(frozen=True, slots=True)
class ServerPicture:
    """A server, as cluster.json describes it."""

    id: str
    url: str
    pid: int


@dataclass(frozen=True, slots=True)
class ClusterPicture:
    """The content of cluster.json."""

    servers: tuple[ServerPicture, ...]
    zookeeper: str
    database_url: str
    checkpoint_root: str


@dataclass(frozen=True, slots=True)
class LocalParts:
    """The content of parts.json: the processes, SQLite file and checkpoint folder that `jobserver up` manages."""

    zookeeper: Sequence[ProcessId] = ()
    database: Sequence[ProcessId] = ()
    store: Sequence[ProcessId] = ()
    database_file: str | None = None
    store_folder: str | None = None


@dataclass(frozen=True, slots=True)
class HdfsPlace:
    """The two URLs of a local HDFS: the one for Spark, and the NameNode's WebHDFS URL."""

    url: str
    web_url: str


def with_hdfs(base: Mapping[str, Any], hdfs: HdfsPlace) -> dict[str, Any]:
    """Returns a copy of the `base` settings. The copy uses the local HDFS for checkpoints, unless `base` sets another root."""
    values = copy.deepcopy({name: dict(section or {}) for name, section in base.items()})
    _unless_named(values, "checkpoint", "root", f"{hdfs.url}/jobserver")
    if values["checkpoint"]["root"].startswith(hdfs.url):
        values["webhdfs"] = {**values.get("webhdfs", {}), "namenodes": [hdfs.web_url]}
    conf = values.setdefault("driver", {}).setdefault("spark_conf", {})
    values["driver"]["spark_conf"] = {"spark.hadoop.dfs.replication": "1", **conf}
    return values


def with_tls(base: Mapping[str, Any], layout: Layout, named: Mapping[str, str] | None) -> dict[str, Any]:
    """Returns `base` plus the TLS settings in `named` and a ZooKeeper password. Generates the password if there is none yet.

    If `named` is None, TLS is off and ZooKeeper requires no password. Znodes that were password-protected in an earlier
    run of the cluster then become accessible again.
    """
    values = {name: dict(base.get(name) or {}) for name in ("server", "zookeeper")}
    password = layout.tls / "zookeeper-password"
    if named is not None:
        values["server"] |= named
        values["zookeeper"] |= {"tls": True, **named}
        if not password.exists():
            write_atomically(password, secrets.token_hex(32) + "\n")
    elif values["server"].get("tls_cert"):
        raise SettingsRefused(
            "server.tls_cert is set, but a local cluster generates its own certificates. Remove the setting "
            "and use --tls."
        )
    if password.exists():
        values["zookeeper"] |= {"password_file": str(password), "password_required": named is not None}
    return {**base, **values}


def server_values(
    base: Mapping[str, Any], layout: Layout, server_id: str, port: int, zookeeper: str, java: Path
) -> dict[str, Any]:
    """The content of one server's settings file: `base`, plus the values that `jobserver up` determines.

    The `server` section (except the log level), `zookeeper.hosts` and the secret are always overridden. The database, the
    checkpoint root, Java and the class archive are set only if `base` does not specify them.
    """
    values = copy.deepcopy({name: dict(section or {}) for name, section in base.items()})
    server = values.setdefault("server", {})
    server |= {"id": server_id, "host": LOOPBACK, "port": port, "advertise": None, "on_stop": "leave"}
    for key in ("connect_port", "thrift_port"):
        if server.get(key):  # the first server uses the configured port; the others count up from it
            server[key] += int(server_id.removeprefix("s")) - 1
    server["dir"] = str(layout.server(server_id))
    values.setdefault("zookeeper", {})["hosts"] = zookeeper
    cluster = values.setdefault("cluster", {})
    cluster |= {"secret": None, "secret_file": str(layout.secret)}
    _unless_named(values, "database", "url", f"sqlite:///{layout.root}/jobserver.db")
    _unless_named(values, "checkpoint", "root", str(layout.root / "checkpoints"))
    _unless_named(values, "driver", "java", str(java))
    _unless_named(values, "driver", "archive_dir", str(archive_cache(os.environ)))
    if values.get("drills", {}).get("enabled"):
        values["drills"]["local_cluster"] = str(layout.root)
    return values


def with_slow_starts(base: Mapping[str, Any]) -> dict[str, Any]:
    """`base` with the timeouts for drivers that have no class archive yet, and that may wait for their jar to be compiled.

    These timeouts constrain each other, so none is changed if the user has configured one.
    """
    keys = {"driver": "start_timeout", "ha": "takeover_timeout", "contexts": "creation_timeout"}
    if any(_is_named(base, section, key) for section, key in keys.items()):
        return dict(base)
    longer = {section: {**(base.get(section) or {}), key: "3m"} for section, key in keys.items()}
    return {**base, **longer}


def _is_named(values: Mapping[str, Any], section: str, key: str) -> bool:
    """Whether the user has configured a value other than the default."""
    default = Settings().model_dump(mode="json")[section][key]
    return bool((values.get(section) or {}).get(key, default) != default)


def _unless_named(values: dict[str, Any], section: str, key: str, ours: str) -> None:
    if not _is_named(values, section, key):
        values.setdefault(section, {})[key] = ours


def write_settings(layout: Layout, server_id: str, values: Mapping[str, Any]) -> Settings:
    """Checks the values and writes a server's settings file. Raises SettingsRefused."""
    settings = settings_of(values)
    file = layout.settings_file(server_id)
    file.parent.mkdir(parents=True, exist_ok=True)
    write_atomically(file, yaml.safe_dump(dict(values), sort_keys=False))
    return settings


def ensure_secret(layout: Layout) -> None:
    """Generates the cluster secret, unless the folder has one from an earlier start."""
    if not layout.secret.exists():
        write_atomically(layout.secret, secrets.token_hex(32) + "\n")


def write_picture(layout: Layout, picture: ClusterPicture) -> None:
    write_atomically(layout.picture, json.dumps(asdict(picture), indent=2) + "\n")


def read_picture(layout: Layout) -> ClusterPicture:
    """Reads cluster.json. Raises FileNotFoundError if no cluster is running in the folder."""
    values = json.loads(layout.picture.read_text())
    return ClusterPicture(
        **(values | {"servers": tuple(ServerPicture(**each) for each in values["servers"])})
    )


def write_parts(layout: Layout, parts: LocalParts) -> None:
    write_atomically(layout.parts, json.dumps(asdict(parts)) + "\n")


def read_parts(layout: Layout) -> LocalParts:
    """Reads parts.json. The result is empty if no cluster is running in the folder."""
    try:
        values = json.loads(layout.parts.read_text())
    except FileNotFoundError:
        return LocalParts()
    processes = {key: [ProcessId(**one) for one in values[key]] for key in ("zookeeper", "database", "store")}
    return LocalParts(**values | processes)


def write_leftovers(layout: Layout, processes: list[ProcessId]) -> None:
    """Records our processes, so that the next `jobserver up` can stop them if this one is killed."""
    write_atomically(layout.leftovers, json.dumps([asdict(each) for each in processes]) + "\n")


def read_leftovers(layout: Layout) -> list[ProcessId]:
    """The processes that a killed `jobserver up` recorded. Empty after a clean shutdown."""
    if not layout.leftovers.exists():
        return []
    return [ProcessId(**each) for each in json.loads(layout.leftovers.read_text())]


def read_driver(file: Path) -> ProcessId | None:
    """The process in a driver.json, or None if the file is missing or incomplete because its driver died."""
    try:
        values = json.loads(file.read_text())
        return ProcessId(int(values["pid"]), int(values["pid_started"]))
    except (OSError, ValueError, KeyError, TypeError):
        return None


def write_atomically(file: Path, text: str) -> None:
    """Atomically writes a file that only its owner can read."""
    draft = file.with_name(f".{file.name}.{threading.get_native_id()}")
    descriptor = os.open(draft, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with os.fdopen(descriptor, "w", encoding="utf-8") as handle:
        handle.write(text)
    draft.replace(file)
