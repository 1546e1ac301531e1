"""What a server encrypts its connections with, by its settings. Reads certificates, and opens no connection."""

from __future__ import annotations

import ssl
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path

from ha.zookeeper_access import Access
from jobserver.daemon.from_settings import driver_hosts
from jobserver.model import tls
from jobserver.model.errors import SettingsRefused
from jobserver.settings import ServerSettings, Settings, ZooKeeperSettings
from jobserver.settings.checks import LOOPBACK
from jobserver.settings.loading import zookeeper_password

NOTICE = timedelta(days=14)
"""How long before its end a certificate is reported; one that lives for days only, in the last tenth of its life."""


@dataclass(frozen=True, slots=True)
class Encryption:
    """`accepting`: for the server's port. `connecting`: to other servers and to drivers. None where the settings name no files.

    `required`: clients and drivers without TLS are refused.
    """

    accepting: ssl.SSLContext | None = None
    connecting: ssl.SSLContext | None = None
    required: bool = False


def encryption_of(settings: Settings) -> Encryption:
    """Raises SettingsRefused, also for a certificate that servers with the same `tls_ca` would refuse."""
    server = settings.server
    try:
        if server.tls_cert is None or server.tls_key is None:
            return Encryption(connecting=tls.connecting(server.tls_ca) if server.tls_ca else None)
        accepting, connecting = tls.accepting(server.tls_cert, server.tls_key), tls.connecting(server.tls_ca)
    except tls.BadCertificates as error:
        raise SettingsRefused(
            f"The TLS certificates in the server settings cannot be used: {error}."
        ) from error
    for host, who in ((server.advertised_host, "this server"), (driver_hosts(settings)[1], "its drivers")):
        if why := tls.refusal(accepting, connecting, host):
            raise SettingsRefused(
                f"server.tls_cert {server.tls_cert} would be rejected for {host}, the address at which "
                f"servers connect to {who}: {why}. The certificate must be currently valid, include "
                "that host name, and be signed by a CA in server.tls_ca."
            )
    return Encryption(accepting, connecting, server.tls_required)


def zookeeper_access(chosen: ZooKeeperSettings) -> Access:
    """How ZooKeeper is spoken to. Raises SettingsRefused."""
    try:
        context = tls.connecting(chosen.tls_ca, chosen.tls_cert, chosen.tls_key) if chosen.tls else None
    except tls.BadCertificates as error:
        raise SettingsRefused(
            f"The TLS certificates in the zookeeper settings cannot be used: {error}."
        ) from error
    return Access(context, zookeeper_password(chosen), chosen.password_required)


def ending_certificates(settings: Settings, now: datetime) -> list[str]:
    """A sentence for each of this server's own certificates that is about to end, or has ended."""
    files = {"server.tls_cert": settings.server.tls_cert, "zookeeper.tls_cert": settings.zookeeper.tls_cert}
    return [
        f"the certificate in {setting} is valid only until {end:%Y-%m-%d %H:%M} UTC; renew it"
        for setting, file in files.items()
        if file is not None and (end := _near_end(file, now))
    ]


def _near_end(file: Path, now: datetime) -> datetime | None:
    from cryptography import x509  # servers without TLS do not need it

    try:
        certificate = x509.load_pem_x509_certificate(file.read_bytes())
    except (OSError, ValueError):  # it is being replaced; if it stays so, the next connection logs that
        return None
    end = certificate.not_valid_after_utc
    return end if end - now < min(NOTICE, (end - certificate.not_valid_before_utc) / 10) else None


def plain_warning(server: ServerSettings) -> str | None:
    """What a server has to say at its start if other machines can speak plain HTTP to it."""
    if server.host.startswith(LOOPBACK) or server.tls_only:
        return None
    cure = "server.tls_required to true" if server.tls_cert else "server.tls_cert and server.tls_key"
    return (
        f"this server accepts unencrypted connections from other hosts at {server.host}:{server.port}, so "
        f"passwords, tokens, the cluster secret and all data can be read on the network. Set {cure}"
    )
