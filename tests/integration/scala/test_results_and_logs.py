"""What Scala jobs return, print and log."""

import io
import re
from collections import Counter

import pyarrow.parquet
import pytest

pytestmark = pytest.mark.usefixtures("jars")


def log_of(live, job_id):
    return live.ask("GET", f"/jobs/{job_id}/log").body.decode()


@pytest.mark.parametrize("where", ["local", "remote"])
def test_a_returned_dataset_becomes_rows(live, request, where):
    result = live.value("results", "results.Typed", request.getfixturevalue(where), {"rows": 2})
    assert [column["name"] for column in result["schema"]] == ["region", "net amount", "note"]
    assert (result["rows"], result["truncated"]) == ([["=0", 1.5, None], ["=1", 3.0, None]], False)


def test_a_returned_dataset_is_available_as_csv_and_parquet(live, local):
    def run(accept, rows):
        path = f"/jobs?cp=results&mainClass=results.Typed&context={local}&sync=true&timeout=60"
        return live.ask("POST", path, f"rows = {rows}", headers={"Accept": accept}).body

    lines = run("text/csv", 3).decode("utf-8-sig").splitlines()
    assert lines == ["region,net amount,note", '"\'=0",1.5,', '"\'=1",3.0,', '"\'=2",Infinity,']
    assert (
        pyarrow.parquet.read_table(io.BytesIO(run("application/vnd.apache.parquet", 20_000))).num_rows
        == 20_000
    )


def test_field_names_are_an_option(live, local):
    assert live.value("results", "results.Values", local) == {
        "rows": ["[1,[x]]"],
        "totals": [["north", 1.5, ["ok"]]],
        "others": [1, [], []],
    }
    assert live.value("results", "results.Values", local, "jobserver.field-names = true") == {
        "rows": [{"n": 1, "s": {"a": "x"}}],
        "totals": [{"region": "north", "net amount": 1.5, "note": "ok"}],
        "others": [1, None, "Done"],
    }
    refused = live.submit("results", "results.Values", local, "jobserver.field-names = 1")
    assert (refused.status, "must be true or false" in str(refused)) == (400, True)


def test_jobs_that_run_at_the_same_time_have_separate_logs(live, local):
    jobs = {name: live.start("results", "results.Prints", local, {"name": name}) for name in ("one", "two")}
    for name, job_id in jobs.items():
        assert live.ended(job_id)["result"] == name
        log = log_of(live, job_id)
        written = re.findall(r"(\w+) (one|two)$", log, re.MULTILINE)
        assert written == [(kind, name) for kind in ("out", "err", "info", "warn", "thread", "task")], log
        assert log.count("INFO") == 1, "Spark's own INFO messages must stay hidden"


def test_jobs_that_log_at_the_same_moment_keep_their_own_lines(live, local):
    jobs = {name: live.start("results", "results.LogsMuch", local, {"name": name}) for name in ("one", "two")}
    for name, job_id in jobs.items():
        live.ended(job_id)
        assert Counter(re.findall(r"LogsMuch: (\w+)", log_of(live, job_id))) == {name: 10_000}


def test_the_log_can_be_read_while_the_job_runs_and_is_complete_after_a_kill(live, local):
    job_id = live.start("results", "results.Waits", local)
    live.eventually(lambda: log_of(live, job_id), lambda log: log == "waiting\n")
    live.ask("DELETE", f"/jobs/{job_id}")
    live.eventually(lambda: log_of(live, job_id), lambda log: log.startswith("waiting\ninterrupted\n"))


@pytest.mark.parametrize("config", [{}, {"class": "org.example.Driver"}])
def test_a_missing_jdbc_driver_gets_a_hint(live, local, config):
    error = live.submit("results", "results.ReadsJdbc", local, config).json["result"]
    assert "spark.jars.packages" in error["message"], error
