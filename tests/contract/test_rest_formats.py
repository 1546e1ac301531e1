"""Rows of a DataFrame in the format that `Accept` asks for: what is kept, what is sent, what is refused."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from jobserver.model import JobRecord, JobSpec, JobState, ResultFormat, SqlQuery
from tests.contract.conftest import Rest
from tests.fakes.one_server import OneServer, stored

AT = datetime(2024, 5, 29, tzinfo=UTC)
ARROW, PARQUET = ResultFormat.ARROW, ResultFormat.PARQUET
ROWS = b"ARROW1" * 1000
SHOWN = '{"schema":[],"format":"x","rowCount":7,"truncated":false}'


def finished(behind: OneServer, form: ResultFormat, result: str | None = None) -> JobRecord:
    """A job whose rows are kept so, or whose result is this text."""
    behind.keep_result("j1", 1, ROWS)
    result = result or stored(ROWS, form, SHOWN).reference
    job = JobRecord("j1", "ctx-id", "ctx", JobSpec("sql", (), result_format=form), JobState.FINISHED, AT)
    return behind.put_job(replace(job, attempt=1, ended_at=AT, result=result))


@pytest.mark.parametrize("form", [ARROW, PARQUET])
async def test_rows_are_sent_in_the_format_in_which_they_are_kept(
    rest: Rest, behind: OneServer, form: ResultFormat
) -> None:
    finished(behind, form)
    reply = await rest("GET", "/jobs/j1/result", headers={"Accept": form.media_type})
    assert (reply.status, reply.type, reply.text.encode()) == (200, form.media_type, ROWS)
    assert reply.headers["Content-Length"] == str(len(ROWS))
    part = await rest("GET", "/jobs/j1/result", headers={"Accept": form.media_type, "Range": "bytes=0-5"})
    assert (part.status, part.text) == (206, "ARROW1")


@pytest.mark.parametrize(
    "accept", ["*/*", "application/json", "application/vnd.apache.arrow.stream;q=0.1, */*"]
)
async def test_who_prefers_json_is_told_what_the_rows_are(rest: Rest, behind: OneServer, accept: str) -> None:
    finished(behind, ARROW)
    reply = await rest("GET", "/jobs/j1/result", headers={"Accept": accept})
    assert (reply.status, reply.type, reply.text) == (200, "application/json", SHOWN)
    assert reply.headers["Vary"] == "Accept"
    assert (await rest("GET", "/jobs/j1")).json["result"]["rowCount"] == 7


async def test_rows_that_are_kept_in_another_format_are_a_406_with_a_sentence(
    rest: Rest, behind: OneServer
) -> None:
    finished(behind, ARROW)
    reply = await rest("GET", "/jobs/j1/result", headers={"Accept": PARQUET.media_type})
    assert (reply.status, reply.json["status"], reply.json["jobId"]) == (406, "ERROR", "j1")
    assert (
        reply.json["result"]
        == f"the result of job j1 is stored as {ARROW.media_type}, not as {PARQUET.media_type}"
    )


async def test_a_result_in_json_says_how_its_rows_can_be_had_otherwise(rest: Rest, behind: OneServer) -> None:
    finished(behind, ResultFormat.JSON, '{"a":1}')
    reply = await rest("GET", "/jobs/j1/result", headers={"Accept": ARROW.media_type})
    assert reply.status == 406
    assert f"submit the job with Accept: {ARROW.media_type}" in reply.json["result"]
    assert (await rest("GET", "/jobs/j1/result", headers={"Accept": "text/html"})).status == 406


async def test_without_a_result_nothing_is_said_of_formats(rest: Rest, behind: OneServer) -> None:
    job = JobRecord("j1", "c", "ctx", JobSpec("sql", ()), JobState.RUNNING, AT)
    behind.put_job(job)
    assert (await rest("GET", "/jobs/j1/result", headers={"Accept": ARROW.media_type})).status == 404


CUT = '{"schema":[],"rows":[[1]],"truncated":true}'
WHOLE = '{"schema":[],"rows":[[1]],"truncated":false}'


@pytest.mark.parametrize(
    ("form", "text", "told"),
    [
        (ResultFormat.JSON, CUT, "true"),
        (ResultFormat.JSON, WHOLE, None),
        (ARROW, '{"rowCount":1,"truncated":true}', "true"),
        (PARQUET, '{"rowCount":1,"truncated":false}', None),
    ],
)
@pytest.mark.parametrize("large", [True, False])
async def test_a_header_says_that_rows_were_cut_wherever_they_are_sent(
    rest: Rest, behind: OneServer, form: ResultFormat, text: str, told: str | None, large: bool
) -> None:
    data, shown = (text.encode(), "") if form is ResultFormat.JSON else (ROWS, text)
    result = text
    if large or form is not ResultFormat.JSON:
        behind.keep_result("j1", 1, data)
        result = stored(data, form, shown).reference
    spec = JobSpec("sql", (), sql=SqlQuery("select 1"), result_format=form)
    job = JobRecord("j1", "ctx-id", "ctx", spec, JobState.FINISHED, AT, attempt=1)
    behind.put_job(replace(job, ended_at=AT, result=result))
    for path, headers in [
        ("/jobs/j1", {}),
        ("/jobs/j1/result", {}),
        ("/jobs/j1/result", {"Accept": form.media_type}),
        ("/jobs/j1/result", {"Accept": form.media_type, "Range": "bytes=0-3"}),
    ]:
        reply = await rest("GET", path, headers=headers)
        assert (reply.status in (200, 206), reply.headers.get("X-Truncated")) == (True, told), (path, headers)


async def test_a_value_of_code_that_ends_like_rows_is_not_taken_for_them(
    rest: Rest, behind: OneServer
) -> None:
    finished(behind, ResultFormat.JSON, '{"a":1,"truncated":true}')
    assert "X-Truncated" not in (await rest("GET", "/jobs/j1")).headers


async def test_who_waits_for_a_query_is_told_by_a_header_that_rows_were_cut(
    rest: Rest, behind: OneServer
) -> None:
    context = await rest.context()
    query = f"/jobs?sql=select%201&context={context}"
    assert (await rest("POST", f"{query}&sync=true")).headers["X-Truncated"] == "true"
    accepted = await rest("POST", query)
    assert (accepted.status, "X-Truncated" in accepted.headers) == (202, False)


async def test_a_submission_carries_the_format(rest: Rest, behind: OneServer) -> None:
    name, context = await rest.upload(), await rest.context()
    path = f"/jobs?cp={name}&mainClass=contract_jobs.WordCount&context={context}"
    body = '{"input": {"string": "a"}}'
    for accept, wanted in [(None, "json"), ("text/html", "json"), (PARQUET.media_type, "parquet")]:
        reply = await rest("POST", path, body, {"Accept": accept} if accept else None)
        assert (reply.status, reply.type) == (202, "application/json")
        assert behind.submissions[-1].result_format == wanted


async def test_a_sync_job_without_rows_is_a_406_that_names_it_unless_json_will_do(
    rest: Rest, behind: OneServer
) -> None:
    name, context = await rest.upload(), await rest.context()
    path = f"/jobs?cp={name}&mainClass=contract_jobs.WordCount&context={context}&sync=true"
    body = '{"input": {"string": "a"}}'
    refused = await rest("POST", path, body, {"Accept": ARROW.media_type})
    assert (refused.status, refused.json["status"]) == (406, "ERROR")
    assert f"fetch it with GET /jobs/{refused.json['jobId']}/result" in refused.json["result"]
    both = await rest("POST", path, body, {"Accept": f"{ARROW.media_type}, application/json;q=0.1"})
    assert (both.status, both.json["result"]) == (200, {"a": 1})


async def test_a_failed_sync_job_is_told_in_json_whatever_was_asked_for(
    rest: Rest, behind: OneServer
) -> None:
    name, context = await rest.upload(), await rest.context()
    path = f"/jobs?cp={name}&mainClass=contract_jobs.Failing&context={context}&sync=true"
    reply = await rest("POST", path, "", {"Accept": ARROW.media_type})
    assert (reply.status, reply.json["status"]) == (200, "ERROR")


TABLE = '{"schema":[{"name":"t","type":"string"}],"rows":[%s],"truncated":true}'


@pytest.mark.parametrize(
    ("accept", "start"), [("text/csv", '\ufefft\r\n"\'=1"\r\n'), ("text/csv; escape=false", 't\r\n"=1"\r\n')]
)
async def test_stored_json_rows_are_streamed_as_csv(
    rest: Rest, behind: OneServer, accept: str, start: str
) -> None:
    data = (TABLE % ('["=1"]' + ',["a"]' * 50_000)).encode()
    behind.keep_result("j1", 1, data)
    job = JobRecord(
        "j1", "ctx-id", "ctx", JobSpec("sql", (), sql=SqlQuery("select")), JobState.FINISHED, AT, attempt=1
    )
    behind.put_job(replace(job, ended_at=AT, result=stored(data, ResultFormat.JSON, "").reference))
    reply = await rest("GET", "/jobs/j1/result", headers={"Accept": accept})
    assert (reply.status, reply.headers["X-Truncated"]) == (200, "true")
    assert reply.text == start + '"a"\r\n' * 50_000


async def test_csv_is_refused_for_a_value_and_with_a_wrong_option(rest: Rest, behind: OneServer) -> None:
    finished(behind, ResultFormat.JSON, '{"a":1}')
    reply = await rest("GET", "/jobs/j1/result", headers={"Accept": "text/csv"})
    assert (reply.status, reply.json["result"]) == (
        406,
        "the result of job j1 is not a DataFrame; request it as JSON",
    )
    assert (await rest("GET", "/jobs/j1/result", headers={"Accept": "text/csv, */*;q=0.1"})).json == {"a": 1}
    reply = await rest("POST", "/jobs?sql=select%201", headers={"Accept": "text/csv;escape=no"})
    assert (reply.status, "must be true or false" in reply.text) == (400, True)
