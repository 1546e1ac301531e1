"""Servers whose Kerberos credentials are missing, wrong, lost or managed by the operator."""

from __future__ import annotations

import shutil
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from urllib.parse import urlencode

import pytest

from tests.hadoop.cluster import PRINCIPAL, PROXY_USER, Lifetimes, SecureHadoop
from tests.hadoop.endurance import PAUSE, Updates
from tests.hadoop.kdc import CLOCK_SKEW, REALM
from tests.hadoop.servers import job_servers
from tests.integration.harness.live_cluster import Live

TICKET_CACHE = {"kerberos": {"principal": None, "keytab": None}, "webhdfs": {"auth": "kerberos"}}
PROXIED = {"spark.proxy.user": PROXY_USER}


@pytest.fixture(scope="module")
def lifetimes() -> Lifetimes:
    return Lifetimes(ticket=60, token=40, cookie=5)


def degraded(live: Live) -> list[str]:
    return list(live.get("/healthz").get("degraded", ()))


def creation_error(live: Live, **settings: str) -> str:
    reply = live.ask("POST", f"/contexts/failing?{urlencode(settings)}")
    assert reply.status == 500, str(reply)
    return str(reply.json["result"]["message"])


def test_without_a_ticket_a_context_fails_at_once_with_one_log_line(
    hadoop: SecureHadoop, tmp_path: Path
) -> None:
    with job_servers(hadoop, tmp_path, **TICKET_CACHE) as live:
        (problem,) = degraded(live)
        assert "Kerberos" in problem
        started = time.monotonic()
        assert "No Kerberos credentials available" in creation_error(live)
        assert time.monotonic() - started < 10
        log = live.cluster.servers["s1"].log.read_text()
    assert len([line for line in log.splitlines() if "Kerberos" in line and "context" in line]) == 1, log
    assert "Traceback" not in log


def test_a_driver_that_cannot_log_in_names_kerberos_and_the_principal(
    hadoop: SecureHadoop, tmp_path: Path
) -> None:
    wrong = {"spark.kerberos.principal": f"typo@{REALM}", "spark.kerberos.keytab": str(hadoop.keytab)}
    with job_servers(hadoop, tmp_path) as live:
        for settings in (wrong, wrong | PROXIED):
            message = creation_error(live, **settings)
            assert "Kerberos authentication failed" in message
            assert f"typo@{REALM}" in message
        assert "driver start attempt" not in live.cluster.servers["s1"].log.read_text()


def test_a_keytab_without_hadoops_configuration_is_explained(hadoop: SecureHadoop, tmp_path: Path) -> None:
    with job_servers(hadoop, tmp_path, environment={"HADOOP_CONF_DIR": ""}) as live:
        assert "Set HADOOP_CONF_DIR" in creation_error(live)


def test_health_names_kerberos_while_only_spark_has_lost_its_credentials(
    hadoop: SecureHadoop, tmp_path: Path
) -> None:
    """The contexts use a copy of the keytab, which becomes unusable. The server's WebHDFS client keeps working."""
    keytab = Path(shutil.copy(hadoop.keytab, tmp_path / "spark.keytab"))
    own = {
        "spark.kerberos.principal": PRINCIPAL,
        "spark.kerberos.keytab": str(keytab),
        "spark.security.credentials.retryWait": "5s",
    }
    with job_servers(hadoop, tmp_path) as live:
        contexts = [live.context("service", **own), live.context("proxied", **own, **PROXIED)]
        drivers, updates = [live.driver(context) for context in contexts], Updates(live, contexts)
        updates.append()
        assert degraded(live) == []
        keytab.write_bytes(b"")
        problems = live.eventually(lambda: degraded(live), lambda found: len(found) == 2, 240)
        for context in contexts:
            (problem,) = (text for text in problems if f"in context {context};" in text)
            assert "Kerberos authentication failed" in problem
        shutil.copy(hadoop.keytab, keytab)
        live.eventually(lambda: degraded(live), lambda found: not found, 120)
        updates.append()
        updates.verify()
        assert [live.driver(context) for context in contexts] == drivers


@contextmanager
def regular_kinit(hadoop: SecureHadoop, cache: Path) -> Iterator[None]:
    """Renews the ticket as a cron job would, also while a slow start takes longer than the ticket lasts."""
    stop, kinit = threading.Event(), partial(hadoop.kdc.kinit, PRINCIPAL, hadoop.keytab, cache)

    def renew() -> None:
        while not stop.wait(hadoop.lifetimes.ticket / 4):
            kinit()

    kinit()
    with ThreadPoolExecutor(1) as pool:
        renewing = pool.submit(renew)
        try:
            yield
        finally:
            stop.set()
        renewing.result()


def test_with_regular_kinit_contexts_outlive_their_tokens_and_tickets(
    hadoop: SecureHadoop, tmp_path: Path
) -> None:
    cache = tmp_path / "cache"
    with (
        regular_kinit(hadoop, cache),
        job_servers(hadoop, tmp_path, environment=hadoop.ticket_cache(cache), **TICKET_CACHE) as live,
    ):
        updates = Updates(live, [live.context("service"), live.context("proxied", **PROXIED)])
        end = time.monotonic() + hadoop.lifetimes.ticket + CLOCK_SKEW + hadoop.lifetimes.token
        while time.monotonic() < end:
            time.sleep(PAUSE)
            updates.append()
        updates.verify()
        assert degraded(live) == []
