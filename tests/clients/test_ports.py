"""Real clients on the Thrift and Spark Connect ports of servers with fake drivers: TLS, LDAP, and large messages."""

import asyncio
import uuid
from datetime import UTC, datetime

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import BestAvailableEncryption, pkcs12

from jobserver.api.auth.company import company_login
from jobserver.api.auth.principals import UsersFile
from jobserver.protocols.connect import messages
from jobserver.protocols.connect.wire import written
from jobserver.settings import settings_of
from tests import openldap
from tests.clients.cluster import PASSWORD
from tests.clients.interpreter import ClientError
from tests.clients.test_jdbc import hive_jdbc
from tests.fakes.spark_connect import plan_of
from tests.integration.protocols.test_jdbc_on_fake_drivers import ROWS, cluster  # noqa: F401 - fixtures
from tests.integration.protocols.test_thrift_port import encryption, ports  # noqa: F401 - fixtures
from tests.unit.protocols.connect.test_handlers import shop  # noqa: F401 - a fixture

MIB = 2**20
PYHIVE = """
    import ssl, thrift_sasl
    from pyhive import hive
    from thrift.transport.TSSLSocket import TSSLSocket

    socket = TSSLSocket("localhost", port, ssl_context=ssl.create_default_context(cafile=ca))
    sasl = lambda: hive.get_installed_sasl("localhost", "PLAIN", username="ann", password=password)
    transport = thrift_sasl.TSaslClientTransport(sasl, "PLAIN", socket)
    cursor = hive.connect(thrift_transport=transport, configuration={"spark.jobserver.context": "ctx"}).cursor()
    cursor.execute("select")
    cursor.fetchall()
"""
GRPC = """
    import grpc

    with grpc.insecure_channel(f"127.0.0.1:{port}", compression=grpc.Compression[compression]) as channel:
        request = bytes.fromhex(head) + b" " * padding
        list(channel.unary_stream(path)(request, metadata=[("context", "shop")]))
"""


@pytest.fixture
def directory_users(tmp_path):
    """The users of a real OpenLDAP, in which `ann` may run jobs."""
    (file := tmp_path / "users.yaml").write_text("groups: {'ldap:analysts': {permissions: [jobs]}}")
    with openldap.served(tmp_path / "ldap", ("analysts",)) as directory:
        directory.add_user("ann", PASSWORD, "analysts")
        settings = settings_of({"access": {"users_file": str(file)}, "ldap": directory.settings()})
        yield UsersFile(file, company=company_login(settings, b"secret", lambda: datetime.now(UTC)))


def trust_store(ca):
    certificate = pkcs12.PKCS12Certificate(x509.load_pem_x509_certificate(ca.read_bytes()), b"ca")
    store = ca.with_suffix(".p12")
    store.write_bytes(pkcs12.serialize_java_truststore([certificate], BestAvailableEncryption(b"changeit")))
    return store


async def test_hive_jdbc_and_pyhive_log_in_over_tls_with_a_password_from_ldap(
    ports,  # noqa: F811 - a fixture
    encryption,  # noqa: F811 - a fixture
    directory_users,
    client,
    tmp_path,
):
    port = (await ports.listen(principals=directory_users, encryption=encryption)).number
    ca, python = tmp_path / "tls" / "ca.pem", client("jdbc")
    tls = f"ssl=true;sslTrustStore={trust_store(ca)};trustStorePassword=changeit"
    address = f"jdbc:hive2://localhost:{port}/default;{tls}?spark.jobserver.context=ctx"
    with hive_jdbc(address, tmp_path) as jdbc:
        assert (await asyncio.to_thread(jdbc, "select rows")).startswith("[[0, ], [1, null], [2, null]")
    rows = await asyncio.to_thread(python.run, PYHIVE, port=port, ca=str(ca), password=PASSWORD)
    assert rows == [list(row) for row in ROWS]
    with pytest.raises(ClientError, match="authentication is invalid"):
        await asyncio.to_thread(python.run, PYHIVE, password="wrong")
    assert {job.principal for job in ports.cluster.store.jobs.values()} == {"ldap:ann"}


@pytest.mark.parametrize("compression", ["NoCompression", "Gzip"])
async def test_grpc_sends_a_message_of_the_largest_size_but_no_larger_one(shop, client, compression):  # noqa: F811 - a fixture
    port, python = (
        await shop.listen(api={"max_config": "1MiB", "max_connect_message": "8MiB"}),
        client("connect"),
    )

    async def send(size):
        """Sends a request of exactly this size, most of which is the query's text. Returns that text."""
        session = written({messages.SESSION_ID: str(uuid.uuid4())}) + messages.REATTACHABLE
        overhead = len(session + plan_of("select".ljust(size))) - size
        sql = "select".ljust(size - overhead)
        head = (session + plan_of(sql)).rstrip(b" ")
        names = {"port": port, "path": messages.EXECUTE.path, "compression": compression}
        await asyncio.to_thread(python.run, GRPC, head=head.hex(), padding=size - len(head), **names)
        return sql

    sql = await send(8 * MIB)
    with pytest.raises(ClientError, match=r"api\.max_connect_message"):
        await send(8 * MIB + 1)
    assert [each == sql for each in shop.driver.all_ran] == [True]
