"""A Kerberized one-node HDFS (HTTPS only) and optionally YARN, on the loopback address.

The daemons come from Hadoop's minicluster jar. URLs use `localhost`, the name in the principals and the certificate.
"""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from jobserver.jars import ivy
from jobserver.jars.locations import archive_cache, spark_jars
from jobserver.local.hdfs import DATANODE, NAMENODE, HdfsPorts, fetch_jar, site_values, site_xml
from jobserver.local.java import find_java
from jobserver.local.ports import LOOPBACK, free_ports
from jobserver.local.processes import Child, end_all, end_children, naming, session_of, start, wait_until
from tests.hadoop.kdc import CLOCK_SKEW, REALM, Kdc, program

USER = "jobs"
PRINCIPAL = f"{USER}@{REALM}"
"""The job server's principal. It may impersonate every user."""
PROXY_USER = "ann"
"""A user without a principal. She has a home directory, in which Spark stages files for YARN."""
SERVICE, WEB = f"hadoop/localhost@{REALM}", f"HTTP/localhost@{REALM}"
START_TIMEOUT = 300.0
BOUNCY_CASTLE = "1.82"
"""The ResourceManager exits without these jars."""
_JVM = (
    "-Xmx300m",
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
    "--add-opens=java.base/java.lang=ALL-UNNAMED",
    "-Dlog4j2.configurationFile=log4j2.properties",
)
_LOG = """appender.out.type = Console
appender.out.name = out
appender.out.layout.type = PatternLayout
appender.out.layout.pattern = %d{HH:mm:ss} %p %c{1}: %m%n
rootLogger.appenderRef.out.ref = out
"""
_YARN_ADDRESSES = (
    *(f"resourcemanager.{part}" for part in ("", "scheduler.", "resource-tracker.", "admin.", "webapp.")),
    *(f"nodemanager.{part}" for part in ("", "localizer.", "webapp.")),
)


@dataclass(frozen=True)
class Lifetimes:
    """In seconds: the job server's tickets, HDFS delegation tokens, and the `hadoop.auth` cookie.

    Hadoop's default cookie would hide an expired ticket from HTTP clients for ten hours.
    """

    ticket: int = 36_000
    token: int = 86_400
    cookie: int = 30


class SecureHadoop:
    """A context manager that starts and stops the KDC and the daemons. Each daemon has a log in `folder`."""

    scheme, log_level, clock_skew = "https", "info", CLOCK_SKEW

    def __init__(self, folder: Path, lifetimes: Lifetimes | None = None, *, yarn: bool = False) -> None:
        self.folder, self.lifetimes, self.yarn = folder, lifetimes or Lifetimes(), yarn
        self.conf, self.keytab, self.ca = folder / "conf", folder / "jobs.keytab", folder / "tls.pem"
        self.daemons: dict[str, Child] = {}
        kdc, *ports = free_ports(6 + len(_YARN_ADDRESSES))
        self.kdc = Kdc(folder / "kdc", kdc, self.clock_skew)
        self._ports = HdfsPorts(*ports[:5])
        self._yarn_ports = dict(zip(_YARN_ADDRESSES, ports[5:], strict=True))
        self._service_keytab, self._service_cache = folder / "hadoop.keytab", folder / "hadoop.cache"
        self.url, self.web_url = (
            f"hdfs://localhost:{self._ports.rpc}",
            f"{self.scheme}://localhost:{self._ports.web}",
        )
        self.yarn_url = f"http://localhost:{self._yarn_ports['resourcemanager.webapp.']}"

    def __enter__(self) -> SecureHadoop:
        try:
            self._start()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        members = [one for daemon in self.daemons.values() for one in session_of(daemon.id)]
        end_children(list(self.daemons.values()), grace=10 if self.yarn else 0)
        end_all([*members, *naming(self.folder / "tmp")], grace=0)  # containers have their own sessions
        self.kdc.stop()

    @property
    def environment(self) -> dict[str, str]:
        """The variables of a client machine. Its ticket cache is empty."""
        return {
            "KRB5_CONFIG": str(self.kdc.config),
            "KRB5CCNAME": f"FILE:{self.folder}/jobs.cache",
            "HADOOP_CONF_DIR": str(self.conf),
        }

    def ticket_cache(self, cache: Path) -> dict[str, str]:
        """The additional variables of a client that uses a ticket cache instead of the `kerberos` settings."""
        return {
            "KRB5CCNAME": f"FILE:{cache}",
            "JAVA_TOOL_OPTIONS": f"-Djava.security.krb5.conf={self.kdc.config}",
        }

    def settings(self, name: str) -> dict[str, dict[str, Any]]:
        """The settings of a job server that logs in with the keytab and has its checkpoints in the directory `name`."""
        return {
            "checkpoint": {"root": f"{self.url}/user/{USER}/{name}"},
            "webhdfs": {"namenodes": [self.web_url], "tls_ca": str(self.ca)},
            "kerberos": {"principal": PRINCIPAL, "keytab": str(self.keytab)},
        }

    def request(self, method: str, url: str, body: Any = None) -> Any:
        """Sends a request as Hadoop's superuser and returns the JSON response, if any. Raises CalledProcessError."""
        data = [] if body is None else ["-H", "Content-Type: application/json", "-d", json.dumps(body)]
        options = ["-sSfL", "-m", "30", "--noproxy", "*", "--cacert", str(self.ca), "--negotiate", "-u:"]
        output = self._run(program("curl"), *options, "-X", method, *data, url)
        return json.loads(output) if output else None

    def webhdfs(self, method: str, path: str, query: str) -> Any:
        """A WebHDFS call of the superuser, such as `webhdfs("GET", "/user", "op=LISTSTATUS")`."""
        return self.request(method, f"{self.web_url}/webhdfs/v1{path}?{query}")

    @contextmanager
    def killed(self) -> Iterator[None]:
        """Kills the NameNode and the DataNode. After the block, restarts them and waits until files can be written."""
        end_children([self.daemons["namenode"], self.daemons["datanode"]], grace=0)
        yield
        self._launch("namenode")
        self._launch("datanode")
        self._wait_serving()

    def restart_resource_manager(self) -> None:
        """Kills it, and waits until a new one has the NodeManager. It has no recovery, so it forgets all applications."""
        end_children([self.daemons["resourcemanager"]], grace=0)
        self._launch("resourcemanager")
        self._wait_for_yarn()

    def _start(self) -> None:
        self._configure()
        self.kdc.create()
        self.kdc.add(SERVICE, self._service_keytab)
        self.kdc.add(WEB, self._service_keytab)
        self.kdc.add(PRINCIPAL, self.keytab, self.lifetimes.ticket)
        self.kdc.start()
        self.kdc.kinit(SERVICE, self._service_keytab, self._service_cache)
        self._make_certificate()
        java = self._java()
        self._run(*java, NAMENODE, "-format", "-nonInteractive")
        mains = {"namenode": NAMENODE, "datanode": DATANODE}
        for kind in ("Resource", "Node") if self.yarn else ():
            name = f"{kind.lower()}manager"
            mains[name] = f"org.apache.hadoop.yarn.server.{name}.{kind}Manager"
        self._commands = {name: [*java, main] for name, main in mains.items()}
        for name in mains:
            self._launch(name)
        self._wait_serving()

    def _launch(self, name: str) -> None:
        log = self.folder / f"{name}.log"
        self.daemons[name] = start(
            name, self._commands[name], log=log, cwd=self.folder, env=self._variables()
        )

    def _wait_serving(self) -> None:
        # a file can be created only after the DataNode has registered
        self._until("HDFS", lambda: self.webhdfs("PUT", "/ready", "op=CREATE&overwrite=true") is None)
        for user in (USER, PROXY_USER):
            self.webhdfs("PUT", f"/user/{user}", "op=MKDIRS")
            self.webhdfs("PUT", f"/user/{user}", f"op=SETOWNER&owner={user}")
        if self.yarn:
            self._wait_for_yarn()

    def _wait_for_yarn(self) -> None:
        metrics = f"{self.yarn_url}/ws/v1/cluster/metrics"
        self._until("YARN", lambda: self.request("GET", metrics)["clusterMetrics"]["activeNodes"] == 1)

    def _until(self, what: str, condition: Callable[[], bool]) -> None:
        errors = [""]

        def holds() -> bool:
            for daemon in self.daemons.values():
                assert daemon.running, f"{daemon.name} exited: {daemon.last_words(20)}"
            try:
                return condition()
            except subprocess.CalledProcessError as error:
                errors.append(error.stderr)
                return False

        assert wait_until(holds, START_TIMEOUT, poll=1), f"{what} did not start: {errors[-1]}"

    def _java(self) -> list[str]:
        java = find_java().command
        jars = [fetch_jar(java)]
        for name in ("bcprov", "bcpkix", "bcutil") if self.yarn else ():
            cache = archive_cache(os.environ) / "jars"
            jars.append(ivy.fetch(java, "org.bouncycastle", f"{name}-jdk18on", BOUNCY_CASTLE, cache))
        path = ":".join(map(str, [self.conf, spark_jars() / "*", *jars]))
        return [str(java), *_JVM, f"-Djava.io.tmpdir={self.folder}", "-cp", path]

    def _make_certificate(self) -> None:
        keytool = (program("keytool"), "-keystore", "tls.p12", "-storepass", "loopback")
        self._run(
            *keytool, "-genkeypair", "-keyalg", "RSA", "-dname", "CN=localhost", "-ext", "san=dns:localhost"
        )
        self._run(*keytool, "-exportcert", "-rfc", "-file", str(self.ca))

    def _variables(self) -> dict[str, str]:
        """The environment of the daemons and the superuser."""
        return {
            **{key: value for key, value in os.environ.items() if not key.startswith(("KRB5", "HADOOP_"))},
            "KRB5_CONFIG": str(self.kdc.config),
            "KRB5CCNAME": f"FILE:{self._service_cache}",
            "JAVA_TOOL_OPTIONS": f"-Djava.security.krb5.conf={self.kdc.config}",
            "JAVA_HOME": str(find_java().command.resolve().parents[1]),
            "SPARK_LOCAL_IP": LOOPBACK,
        }

    def _run(self, *command: str) -> str:
        return subprocess.run(
            command,
            cwd=self.folder,
            env=self._variables(),
            capture_output=True,
            text=True,
            timeout=START_TIMEOUT,
            check=True,
        ).stdout

    def _configure(self) -> None:
        self.conf.mkdir(parents=True, exist_ok=True)
        (self.folder / "log4j2.properties").write_text(f"{_LOG}rootLogger.level = {self.log_level}\n")
        queues = {"root.queues": "default", "root.default.capacity": 100, "maximum-am-resource-percent": 1}
        sites: dict[str, dict[str, Any]] = {
            "core-site": self._core_site(),
            "hdfs-site": self._hdfs_site(),
            "yarn-site": self._yarn_site(),
            "capacity-scheduler": {f"yarn.scheduler.capacity.{key}": value for key, value in queues.items()},
            "ssl-server": {
                "ssl.server.keystore.location": self.folder / "tls.p12",
                "ssl.server.keystore.password": "loopback",
            },
        }
        for name, values in sites.items():
            (self.conf / f"{name}.xml").write_text(site_xml(values))

    def _core_site(self) -> dict[str, Any]:
        return {
            "fs.defaultFS": self.url,
            "hadoop.tmp.dir": self.folder / "tmp",
            "hadoop.security.authentication": "kerberos",
            f"hadoop.proxyuser.{USER}.hosts": "*",
            f"hadoop.proxyuser.{USER}.users": "*",
            "hadoop.http.filter.initializers": "org.apache.hadoop.security.AuthenticationFilterInitializer",
            "hadoop.http.authentication.type": "kerberos",
            "hadoop.http.authentication.kerberos.principal": WEB,
            "hadoop.http.authentication.kerberos.keytab": self._service_keytab,
            # Hadoop generates a secret if this file does not exist. The default is a file in $HOME.
            "hadoop.http.authentication.signature.secret.file": self.folder / "no-secret",
            "hadoop.http.authentication.token.validity": self.lifetimes.cookie,
            "hadoop.kerberos.min.seconds.before.relogin": 5,
        }

    def _hdfs_site(self) -> dict[str, Any]:
        return {
            **site_values(self.folder, self._ports),
            "dfs.datanode.hostname": "localhost",
            "dfs.http.policy": "HTTPS_ONLY",
            "dfs.namenode.https-address": f"localhost:{self._ports.web}",
            "dfs.datanode.https.address": f"localhost:{self._ports.data_web}",
            "dfs.block.access.token.enable": "true",
            "dfs.data.transfer.protection": "authentication",
            "dfs.namenode.heartbeat.recheck-interval": 60_000,
            "dfs.web.authentication.kerberos.principal": WEB,
            "dfs.web.authentication.kerberos.keytab": self._service_keytab,
            **{f"dfs.{node}.kerberos.principal": SERVICE for node in ("namenode", "datanode")},
            **{f"dfs.{node}.keytab.file": self._service_keytab for node in ("namenode", "datanode")},
            "dfs.namenode.delegation.token.max-lifetime": self.lifetimes.token * 1000,
            "dfs.namenode.delegation.token.renew-interval": self.lifetimes.token * 1000,
        }

    def _yarn_site(self) -> dict[str, Any]:
        identity = {"principal": SERVICE, "keytab": self._service_keytab, "hostname": "localhost"}
        return {
            **{
                f"yarn.{daemon}.{key}": value
                for daemon in ("resourcemanager", "nodemanager")
                for key, value in identity.items()
            },
            **{f"yarn.{name}address": f"localhost:{port}" for name, port in self._yarn_ports.items()},
            "yarn.nodemanager.log-dirs": self.folder / "containers",
            "yarn.nodemanager.env-whitelist": "JAVA_HOME,JAVA_TOOL_OPTIONS,PATH,SPARK_LOCAL_IP",
            "yarn.nodemanager.resource.memory-mb": 8192,
            "yarn.nodemanager.vmem-check-enabled": "false",
            "yarn.nodemanager.disk-health-checker.enable": "false",
            # Even without the checker, a NodeManager that starts on a disk that is 90% full runs no containers.
            "yarn.nodemanager.disk-health-checker.max-disk-utilization-per-disk-percentage": 100,
            "yarn.scheduler.minimum-allocation-mb": 256,
        }
