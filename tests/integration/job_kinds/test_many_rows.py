"""Queries with more rows than a JSON answer has by default: what is sent completely, what is cut, and how clients learn that."""

from __future__ import annotations

import io
import json
import subprocess
import sys
from pathlib import Path
from typing import Any
from urllib.parse import quote

import pyarrow
import pyarrow.parquet
import pytest

from jobserver.client import ARROW, PARQUET, JobClient, Work
from tests.integration.harness.live_cluster import Live

ROWS = 25_000
QUERY = f"select id, cast(id as string) as name from range({ROWS})"
MILLION = "select id, cast(id as string) as name, id * 0.5 as half from range(1000000)"


def table(data: bytes, form: str) -> Any:
    if form == ARROW:
        return pyarrow.ipc.open_stream(data).read_all()
    return pyarrow.parquet.read_table(io.BytesIO(data))


def ids(data: bytes, form: str) -> list[int]:
    found: list[int] = table(data, form).column("id").to_pylist()
    return found


def command(live: Live, context: str, folder: Path, *words: str) -> subprocess.CompletedProcess[str]:
    start = [sys.executable, "-m", "jobserver.cli.main", "sql", "--context", context]
    urls = [word for server in live.ids for word in ("--url", live.cluster.url(server))]
    return subprocess.run(
        [*start, *words, *urls], cwd=folder, capture_output=True, text=True, timeout=240, check=True
    )


@pytest.mark.parametrize("form", [ARROW, PARQUET])
@pytest.mark.parametrize("saved", [False, True])
def test_arrow_and_parquet_hold_every_row_of_a_query(
    live: Live, context: str, form: str, saved: bool
) -> None:
    which = f"sql={quote(QUERY)}"
    if saved:
        assert live.ask("PUT", "/queries/many", json.dumps({"sql": QUERY})).status in (200, 201)
        which = "query=many"
    path = f"/jobs?{which}&context={context}&sync=true&timeout=120"
    reply = live.ask("POST", path, headers={"Accept": form})
    assert reply.status == 200, str(reply)
    assert ids(reply.body, form) == list(range(ROWS))
    job = f"/jobs/{reply.headers['X-Job-Id']}"
    assert live.ask("GET", f"{job}/result", headers={"Accept": form}).body == reply.body
    assert (live.get(job)["result"]["rowCount"], live.get(job)["result"]["truncated"]) == (ROWS, False)
    assert "X-Truncated" not in reply.headers


def test_json_is_cut_at_ten_thousand_rows_and_says_so_twice(live: Live, context: str) -> None:
    # some rows stand in SQL, those with long texts in the checkpoint store
    for text in (QUERY, f"select id, repeat('x', 200) as text from range({ROWS})"):
        reply = live.ask("POST", f"/jobs?sql={quote(text)}&context={context}&sync=true&timeout=120")
        assert (len(reply.json["result"]["rows"]), reply.json["result"]["truncated"]) == (10_000, True)
        assert reply.headers["X-Truncated"] == "true"
        again = live.ask("GET", f"/jobs/{reply.json['jobId']}/result")
        assert (again.json, again.headers["X-Truncated"]) == (reply.json["result"], "true")
    whole = live.ask("POST", f"/jobs?sql={quote(QUERY)}&limit=all&context={context}&sync=true&timeout=120")
    assert (len(whole.json["result"]["rows"]), "X-Truncated" in whole.headers) == (ROWS, False)


@pytest.mark.parametrize("ending", ["parquet", "arrow", "json"])
def test_the_command_writes_a_million_rows_into_a_file(
    live: Live, context: str, tmp_path: Path, ending: str
) -> None:
    done = command(live, context, tmp_path, MILLION, "--out", f"rows.{ending}")
    data = (tmp_path / f"rows.{ending}").read_bytes()
    if ending == "json":
        found = [row[0] for row in json.loads(data)["rows"]]
    else:
        found = ids(data, PARQUET if ending == "parquet" else ARROW)
    assert (found == list(range(1_000_000)), done.stderr) == (True, "")


def test_the_command_says_where_there_are_more_rows(live: Live, context: str, tmp_path: Path) -> None:
    shown = command(live, context, tmp_path, QUERY)
    assert (len(shown.stdout.splitlines()), shown.stderr) == (
        10_001,
        "The result was truncated to the first 10000 rows.\n",
    )
    written = command(live, context, tmp_path, QUERY, "--limit", "12000", "--out", "rows.parquet")
    assert written.stderr == "The result was truncated to the first 12000 rows.\n"
    assert ids((tmp_path / "rows.parquet").read_bytes(), PARQUET) == list(range(12_000))


@pytest.mark.parametrize("form", [ARROW, PARQUET])
def test_the_client_gets_every_row(live: Live, context: str, form: str) -> None:
    client = JobClient([live.cluster.url(server) for server in live.ids])
    job = client.run(Work(sql=QUERY, context=context, accept=form))
    assert ids(client.result(job.id, form), form) == list(range(ROWS))
    file = io.BytesIO()
    client.download(job.id, file, form)
    assert file.getvalue() == client.result(job.id, form)
