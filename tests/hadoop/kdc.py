"""An MIT Kerberos KDC on the loopback address. It needs the Debian packages krb5-kdc, krb5-admin-server and krb5-user."""

from __future__ import annotations

import os
import shutil
import subprocess
from dataclasses import dataclass, field
from pathlib import Path

from jobserver.local.ports import LOOPBACK, busy_ports, free_ports
from jobserver.local.processes import Child, end_children, start, wait_until

REALM = "LOOP.TEST"
CLOCK_SKEW = 5
"""Seconds for which a ticket is still accepted after it has expired."""
_CONFIG = """[libdefaults]
default_realm = {realm}
dns_lookup_kdc = false
dns_lookup_realm = false
dns_canonicalize_hostname = false
qualify_shortname = ""
rdns = false
udp_preference_limit = 1
clockskew = {skew}
[realms]
{realm} = {{
  kdc = {address}
  kdc_listen = {address}
  kdc_tcp_listen = {address}
  database_name = {folder}/principals
  key_stash_file = {folder}/stash
}}
[logging]
kdc = STDERR
"""


def program(name: str) -> str:
    """The path of a program. Debian installs the KDC's programs outside an ordinary user's PATH."""
    found = shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin")
    assert found, f"{name} was not found. Install krb5-kdc, krb5-admin-server, krb5-user, curl and a JDK."
    return found


@dataclass
class Kdc:
    """A realm whose files are in `folder`."""

    folder: Path
    port: int = field(default_factory=lambda: free_ports(1)[0])
    clock_skew: int = CLOCK_SKEW
    process: Child | None = None

    @property
    def config(self) -> Path:
        """The realm's krb5.conf."""
        return self.folder / "krb5.conf"

    def create(self) -> None:
        """Creates the realm's database."""
        self.folder.mkdir(parents=True, exist_ok=True)
        address = f"{LOOPBACK}:{self.port}"
        self.config.write_text(
            _CONFIG.format(realm=REALM, skew=self.clock_skew, address=address, folder=self.folder)
        )
        self._run("kdb5_util", "create", "-s", "-P", "loopback")

    def start(self) -> None:
        """Returns when the KDC listens. It can be started again after `stop`."""
        command, log = [program("krb5kdc"), "-n"], self.folder / "kdc.log"
        self.process = start("KDC", command, log=log, cwd=self.folder, env=self._environment())
        assert wait_until(lambda: bool(busy_ports([self.port])), 30), self.process.last_words()

    def stop(self) -> None:
        """Stops the KDC if it runs."""
        end_children([self.process] if self.process else [], grace=0)
        self.process = None

    def add(self, principal: str, keytab: Path, ticket_lifetime: int = 36_000) -> None:
        """Creates a principal and adds its key to `keytab`. The lifetime is in seconds."""
        self.admin("addprinc", "-randkey", "-maxlife", f"{ticket_lifetime}sec", principal)
        self.admin("ktadd", "-k", str(keytab), principal)

    def admin(self, *words: str) -> None:
        """Runs a kadmin command."""
        self._run("kadmin.local", *words)

    def kinit(self, principal: str, keytab: Path, cache: Path) -> None:
        """Writes a new ticket to the ticket cache `cache`."""
        self._run("kinit", "-kt", str(keytab), "-c", f"FILE:{cache}", principal)

    def _environment(self) -> dict[str, str]:
        return {**os.environ, "KRB5_CONFIG": str(self.config), "KRB5_KDC_PROFILE": str(self.config)}

    def _run(self, name: str, *words: str) -> None:
        done = subprocess.run(
            [program(name), *words], env=self._environment(), capture_output=True, text=True, timeout=60
        )
        assert done.returncode == 0, f"{name} failed: {done.stdout}{done.stderr}"
