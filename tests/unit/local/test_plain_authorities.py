"""A CA from a plain `openssl req -x509` has no key usage, which the defaults of Python 3.13 and newer reject."""

import threading
from contextlib import closing
from datetime import UTC, datetime, timedelta
from http.server import HTTPServer, SimpleHTTPRequestHandler
from ipaddress import ip_address

import pytest
import requests
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from lightkube import KubeConfig
from lightkube.config.models import Cluster, User

from checkpoint.stores.webhdfs import _ExpiringConnections
from jobserver.client.sync import connection_to
from jobserver.kubernetes.api import Pods
from jobserver.kubernetes.pod_status import RequestFailed
from jobserver.model.tls import accepting, system_trust
from jobserver.service.addresses import _opened


@pytest.fixture
def site(tmp_path):
    """Yields the URL of an HTTPS server, and the file of its CA."""
    keys, now = (
        {name: ec.generate_private_key(ec.SECP256R1()) for name in ("ca", "server")},
        datetime.now(UTC),
    )
    extensions = {
        "ca": x509.BasicConstraints(ca=True, path_length=None),
        "server": x509.SubjectAlternativeName([x509.IPAddress(ip_address("127.0.0.1"))]),
    }
    for name, key in keys.items():
        names = (x509.Name.from_rfc4514_string(f"CN={each}") for each in ("ca", name))
        draft = x509.CertificateBuilder(*names, key.public_key(), 1, now - timedelta(1), now + timedelta(1))
        signed = draft.add_extension(extensions[name], critical=False).sign(keys["ca"], hashes.SHA256())
        (tmp_path / name).write_bytes(signed.public_bytes(serialization.Encoding.PEM))
    form = serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    (tmp_path / "key").write_bytes(keys["server"].private_bytes(*form))
    with HTTPServer(("127.0.0.1", 0), SimpleHTTPRequestHandler) as server:
        server.socket = accepting(tmp_path / "server", tmp_path / "key").wrap_socket(
            server.socket, server_side=True
        )
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"https://127.0.0.1:{server.server_port}", tmp_path / "ca"
        server.shutdown()


def test_webhdfs_accepts_the_authority_only_if_it_is_named(site):
    url, ca = site
    with requests.Session() as session:
        session.trust_env = False
        session.mount("https://", _ExpiringConnections(ca))
        assert session.get(url).status_code == 200
        with pytest.raises(requests.exceptions.SSLError, match="mismatch"):
            session.get(url.replace("127.0.0.1", "localhost"))
        session.mount("https://", _ExpiringConnections())
        with pytest.raises(requests.exceptions.SSLError, match="unable to get local issuer"):
            session.get(url)


def test_the_client_and_downloads_accept_it_if_the_system_does(site, monkeypatch, request):
    url, ca = site
    monkeypatch.setenv("SSL_CERT_FILE", str(ca))
    monkeypatch.setenv("no_proxy", "*")
    system_trust.cache_clear()
    request.addfinalizer(system_trust.cache_clear)
    with closing(connection_to(url, 10)) as connection:
        connection.request("GET", "/")
        assert connection.getresponse().status == 200
    with _opened(url, 10) as response:
        assert response.status == 200


async def test_the_kubernetes_client_accepts_the_authority_of_its_cluster(site):
    def pods(url, **trust):
        return Pods(KubeConfig.from_one(cluster=Cluster(server=url, **trust), user=User(token="token")))

    url, ca = site
    assert await pods(url, certificate_auth=str(ca)).get("absent") is None
    with pytest.raises(RequestFailed, match="mismatch"):
        await pods(url.replace("127.0.0.1", "localhost"), certificate_auth=str(ca)).get("absent")
    with pytest.raises(RequestFailed, match="CERTIFICATE_VERIFY_FAILED"):
        await pods(url).get("absent")
