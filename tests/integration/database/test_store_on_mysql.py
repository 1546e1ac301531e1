"""A real MySQL 8 as it comes, and settings that a MySQL or MariaDB may have.

Users of MySQL 8 log in by `caching_sha2_password`, without TLS by a key pair of the server.
"""

from __future__ import annotations

import ssl
import time
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pymysql
import pymysql._auth
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPrivateKey

from jobserver.model import ContextRecord, ContextState, JobRecord, JobSpec, JobState
from jobserver.model.errors import QueueFull, SettingsRefused, StoreUnavailable, TooLarge
from jobserver.model.saved import SavedConfig
from jobserver.store.engine import mysql
from jobserver.store.metadata import Metadata
from tests.mariadb import Databases, address_of, of_server, rows
from tests.mysql import PASSWORD, USER, MySqlServer

pytestmark = pytest.mark.external

T0 = datetime(2026, 3, 4, 5, 6, 7, tzinfo=UTC)
CONTEXT = ContextRecord("c1", "ctx", {}, ContextState.STARTED, False, T0)
JOB = JobRecord("j1", "c1", "ctx", JobSpec("demo.Job", ()), JobState.QUEUED, T0)
MIB = 1 << 20


@pytest.fixture(params=["mariadb", "mysql8"])
def either(request: pytest.FixtureRequest) -> Databases:
    """The databases of each of both servers."""
    server = request.getfixturevalue(request.param)
    return server.databases if isinstance(server, MySqlServer) else of_server(server)


@pytest.fixture
async def store(either: Databases) -> AsyncIterator[Metadata]:
    """A database of its own with the context `c1`. It connects when it is first used after this."""
    url = either.new()
    made = await Metadata.open(url, timeout=10)
    await made.upgrade()
    await made.create_context(CONTEXT)
    await made.close()
    store = await Metadata.open(url, timeout=10)
    yield store
    await store.close()


@contextmanager
def set_to(databases: Databases, name: str, value: int) -> Iterator[None]:
    """A setting of the whole server, as new connections find it."""
    [(before,)] = databases.run(f"SELECT @@GLOBAL.{name}")
    databases.run(f"SET GLOBAL {name} = {value}")
    try:
        yield
    finally:
        databases.run(f"SET GLOBAL {name} = {before}")


def restart(server: MySqlServer) -> None:
    """It forgets the passwords that it has seen: the next login of each user is a whole one."""
    server.stop()
    server.launch()


@pytest.mark.parametrize("more", ["", "?tls=true"])
async def test_a_user_of_mysqls_default_login_comes_in_also_after_a_restart(
    mysql8: MySqlServer, more: str
) -> None:
    store = await Metadata.open(mysql8.databases.new() + more, timeout=10)
    await store.upgrade()
    await store.check()
    restart(mysql8)
    await store.check()
    await store.create_context(CONTEXT)
    assert await store.active_contexts() == [CONTEXT]
    await store.close()


async def test_a_login_that_needs_a_missing_package_is_refused_with_a_sentence_and_works_later(
    mysql8: MySqlServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = mysql8.databases.new()
    restart(mysql8)
    store = await Metadata.open(url, timeout=10)
    with monkeypatch.context() as without:
        without.setattr(pymysql._auth, "_have_cryptography", False)
        for call in (store.upgrade, store.check, lambda: store.delete_binary("none")):
            with pytest.raises(
                StoreUnavailable, match="the login failed: 'cryptography' package is required"
            ):
                await call()
    await store.upgrade()
    await store.check()
    await store.close()


def test_a_commit_that_mysql_refuses_as_read_only_is_rolled_back(mysql8: MySqlServer) -> None:
    """What `mysql.READ_ONLY` says: such a write may be tried again."""
    databases = mysql8.databases
    name = address_of(databases.new()).database
    databases.run(f"CREATE TABLE {name}.rows_of_ours (id INT PRIMARY KEY)")
    writer = pymysql.connect(
        host=databases.host, port=databases.port, user=USER, password=PASSWORD.encode(), database=name
    )
    rows(writer, "START TRANSACTION", "INSERT INTO rows_of_ours VALUES (1)")
    databases.run("SET SESSION lock_wait_timeout = 10", "SET GLOBAL read_only = 1")
    try:
        with pytest.raises(pymysql.MySQLError) as refused:
            rows(writer, "COMMIT")
        assert refused.value.args[0] in mysql.READ_ONLY
        assert databases.run(f"SELECT * FROM {name}.rows_of_ours") == []
    finally:
        databases.run("SET GLOBAL read_only = 0")
        writer.close()


async def test_a_full_queue_refuses_jobs_also_where_the_database_looks_at_no_foreign_keys(
    store: Metadata, either: Databases
) -> None:
    with set_to(either, "foreign_key_checks", 0):
        await store.insert_job(JOB, queue_limit=1)
        with pytest.raises(QueueFull):
            await store.insert_job(replace(JOB, id="j2"), queue_limit=1)


async def test_a_database_that_lost_a_foreign_key_is_refused_with_the_statement_that_brings_it_back(
    store: Metadata, either: Databases
) -> None:
    await store.check()
    name = address_of(str(store._database.writing.url)).database
    either.run(f"ALTER TABLE {name}.job_history DROP FOREIGN KEY fk_job_history_job")
    with pytest.raises(SettingsRefused, match="The table job_history lacks a foreign key") as refused:
        await store.check()
    statement = refused.value.message.partition(": ")[2].removesuffix(".")
    assert "ON DELETE CASCADE" in statement
    either.run(f"USE {name}", statement)
    await store.check()


async def test_what_is_larger_than_the_databases_packet_is_refused_for_good_and_the_rest_is_kept(
    store: Metadata, either: Databases
) -> None:
    def config(size: int) -> SavedConfig:
        return SavedConfig("large", {"key": "x" * size}, "me", T0, T0)

    with set_to(either, "max_allowed_packet", MIB):
        assert await store.saved.put_config(config(MIB - 1000))
        with pytest.raises(TooLarge, match="the database accepts fewer than 1048576"):
            await store.saved.put_config(config(MIB))
        large = replace(JOB, id="j2", spec=replace(JOB.spec, config="x" * MIB))
        with pytest.raises(TooLarge):
            await store.insert_job(large, queue_limit=9)
        await store.insert_job(JOB, queue_limit=9)
    assert [job.id for job in await store.unfinished_jobs("c1")] == ["j1"]


async def test_a_server_that_may_lose_commits_at_a_power_cut_is_refused(
    store: Metadata, either: Databases
) -> None:
    with (
        set_to(either, "innodb_flush_log_at_trx_commit", 2),
        pytest.raises(SettingsRefused, match="innodb_flush_log_at_trx_commit = 2"),
    ):
        await store.check()
    await store.check()


async def test_a_binary_log_that_is_not_flushed_with_each_commit_is_refused(mysql8: MySqlServer) -> None:
    """MySQL writes one, unless told otherwise."""
    store = await Metadata.open(mysql8.databases.new(), timeout=10)
    with set_to(mysql8.databases, "sync_binlog", 0), pytest.raises(SettingsRefused, match="sync_binlog = 0"):
        await store.upgrade()
    await store.upgrade()
    await store.close()


@pytest.mark.parametrize("ahead", [300, -300])
async def test_rows_are_dated_by_the_databases_clock_not_by_that_of_a_server(
    either: Databases, monkeypatch: pytest.MonkeyPatch, ahead: float
) -> None:
    monkeypatch.setattr(
        mysql, "time", SimpleNamespace(time=lambda: time.time() + ahead, monotonic=time.monotonic)
    )
    store = await Metadata.open(either.new(), timeout=10)
    assert abs(store.now() - datetime.now(UTC)) > timedelta(seconds=200), "nobody was asked yet"
    await store.schema_current()
    assert abs(store.now() - datetime.now(UTC)) < timedelta(seconds=5)
    await store.close()


async def test_certificates_of_mysqls_own_authority_are_taken_also_by_a_newer_python(
    mysql8: MySqlServer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They lack what Python asks for from 3.13 on."""
    newer = ssl.create_default_context

    def strict(**options: Any) -> ssl.SSLContext:
        context = newer(**options)
        context.verify_flags |= ssl.VERIFY_X509_STRICT
        return context

    monkeypatch.setattr(ssl, "create_default_context", strict)
    data = mysql8.directory / "data"
    certificate = tmp_path / "certificate.pem"
    certificate.write_bytes(_certificate_for(mysql8.databases.host, data))
    own = mysql8.databases.run("SELECT @@ssl_cert")[0][0]
    mysql8.databases.run(f"SET GLOBAL ssl_cert = '{certificate}'", "ALTER INSTANCE RELOAD TLS")
    try:
        store = await Metadata.open(f"{mysql8.databases.new()}?tls_ca={data / 'ca.pem'}", timeout=10)
        await store.upgrade()
        await store.close()
    finally:
        mysql8.databases.run(f"SET GLOBAL ssl_cert = '{own}'", "ALTER INSTANCE RELOAD TLS")


def _certificate_for(host: str, data: Path) -> bytes:
    """What the authority that MySQL has made gives to a server of that address, with MySQL's own key."""
    authority = x509.load_pem_x509_certificate((data / "ca.pem").read_bytes())
    key = serialization.load_pem_private_key((data / "ca-key.pem").read_bytes(), None)
    assert isinstance(key, RSAPrivateKey)
    server = x509.load_pem_x509_certificate((data / "server-cert.pem").read_bytes())
    made = (
        x509.CertificateBuilder(authority.subject, server.subject, server.public_key(), 9)
        .not_valid_before(T0 - timedelta(days=9999))
        .not_valid_after(T0 + timedelta(days=9999))
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ip_address(host))]), critical=False)
        .sign(key, hashes.SHA256())
    )
    return made.public_bytes(serialization.Encoding.PEM)
