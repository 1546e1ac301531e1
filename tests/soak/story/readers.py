"""The programs that read the team's tables: a dbt project, a dashboard that uses REST and Hive's JDBC driver, and DuckDB."""

from __future__ import annotations

import json
import os
import subprocess
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from importlib.resources import files
from pathlib import Path
from urllib.parse import urlsplit

from jobserver.drills.checker import Operation
from jobserver.drills.workload import Task
from jobserver.model.drills import CONTEXT
from tests.clients import environments, offline_duckdb
from tests.clients.iceberg_readers import OFFLINE
from tests.clients.interpreter import Interpreter
from tests.clients.test_dbt import PROJECT, thrift_target, write_files
from tests.clients.test_jdbc import talking
from tests.isolation.cluster import MEMBERS, PASSWORD
from tests.soak.site import PATIENCE, Site
from tests.soak.story.oracle import Rows
from tests.soak.story.visitors import PROBE

TEAM = "sales"
USER = MEMBERS[TEAM]
MODELS = {
    "dbt_project.yml": PROJECT["dbt_project.yml"],
    "macros/jobserver.sql": (files("jobserver.client") / "dbt_macros.sql").read_text(),
    "models/revenue.sql": "{{ config(materialized='table') }} "
    "select team, sum(amount) as amount from default.by_team group by team",
    "models/days.sql": "{{ config(materialized='incremental', incremental_strategy='merge', unique_key='day') }} "
    "select day, sum(hits) as hits, sum(amount) as amount from default.daily group by day",
    "tests/unique_days.sql": "select day from {{ ref('days') }} group by day having count(*) > 1",
}
QUERY = f"select sum(hits), sum(numbers) from daily where path = '{PROBE}'"
OVER_REST = Task("dashboard", {"context": CONTEXT}, lambda _: {"sql": QUERY}, lambda _: {})
REFRESH = 30.0
"""Seconds between a dashboard's queries. Each updates the view in Spark, because the table exceeds the accelerator's disk."""


def dbt_build(site: Site, server: str) -> None:
    """Runs `dbt build` over the binary JDBC port. Raises RuntimeError."""
    (folder := site.users.folder / "dbt").mkdir(exist_ok=True)
    target = thrift_target(site.thrift_ports[server], CONTEXT, "marts")
    write_files(folder, target | {"user": USER, "password": PASSWORD, "use_ssl": True}, MODELS)
    done = subprocess.run(
        [environments.program("dbt", "dbt"), "build", "--no-use-colors"],
        cwd=folder,
        env={**os.environ, "DO_NOT_TRACK": "1"},
        capture_output=True,
        text=True,
        timeout=2 * PATIENCE,
        check=False,
    )
    if done.returncode:
        raise RuntimeError(f"`dbt build` failed: {done.stdout[-3000:]} {done.stderr[-1000:]}")


def over_jdbc(site: Site, server: str, history: list[Operation], stopped: Callable[[float], bool]) -> None:
    """Repeats the dashboard's query on one connection, without retries, until `stopped` returns true."""
    with _jdbc(site, server) as ask:
        while not stopped(REFRESH):
            begun, text = time.monotonic(), ask(QUERY)
            if (took := time.monotonic() - begun) > REFRESH:
                print(f"{time.strftime('%X')} the dashboard's query over JDBC took {took:.0f} s", flush=True)
            outcome = ({"rows": json.loads(text)}, None) if text.startswith("[[") else (None, text)
            history.append(
                Operation(len(history), "JDBC", True, {}, begun, time.monotonic(), "JDBC", *outcome)
            )


def tables_over_jdbc(site: Site, server: str, names: Iterable[str]) -> dict[str, Rows]:
    """The values are text. An error becomes a row."""
    with _jdbc(site, server) as ask:
        texts = {name: ask(f"select * from {name}") for name in names}
    return {name: [row.split(", ") for row in text[2:-2].split("], [")] for name, text in texts.items()}


def tables_in_duckdb(site: Site, server: str, names: Iterable[str]) -> dict[str, Rows]:
    """Reads through the Iceberg catalog with a new token. `names` have their schemas."""
    token = (
        site.client(USER)
        .ask("POST", f"/tokens/duckdb{time.time_ns()}?permissions=jobs:query")
        .json()["token"]
    )
    python = Interpreter(environments.program("iceberg"), site.users.folder, OFFLINE)
    try:
        python.run(Path(offline_duckdb.__file__).read_text())
        python.run(
            "database = connect(); database.execute(f\"set global ca_cert_file = '{ca}'\")", ca=str(site.ca)
        )
        python.run("attach(database, *given)", given=[f"{site.url(server)}/iceberg", CONTEXT, token])
        read = "database.execute(f'from \"{context}\".{name}').to_arrow_table().to_pylist()"
        as_text = f"[[one if one is None or isinstance(one, int) else str(one) for one in row.values()] for row in {read}]"
        return {name: python.run(as_text, context=CONTEXT, name=name) for name in names}
    finally:
        python.kill()


@contextmanager
def _jdbc(site: Site, server: str) -> Iterator[Callable[[str], str]]:
    trusted, address = site.users.folder / "trusted.p12", urlsplit(site.url(server)).netloc
    trusted.unlink(missing_ok=True)
    keytool = ["keytool", "-importcert", "-noprompt", "-keystore", trusted, "-storepass", PASSWORD]
    subprocess.run([*keytool, "-file", site.ca], check=True, capture_output=True)
    url = f"jdbc:hive2://{address}/default;transportMode=http;httpPath=jdbc/{CONTEXT}"
    url += f";ssl=true;sslTrustStore={trusted};trustStorePassword={PASSWORD}"
    program = Path(environments.__file__).with_name("HiveJdbc.java")
    with talking(["-Dfile.encoding=UTF-8", program, url, USER, PASSWORD], site.users.folder) as ask:
        yield ask
