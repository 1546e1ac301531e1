"""Parameters and settings of requests: none is dropped, changed or misunderstood without a word."""

from __future__ import annotations

import pytest

from tests.contract.conftest import Rest, unique
from tests.fakes.one_server import OneServer


@pytest.mark.parametrize(
    ("request_", "body", "sentence"),
    [
        ("POST /jobs?contex=shop&sql=select+1", "", "unknown parameter contex; did you mean context?"),
        ("POST /jobs?max-attempts=1&sql=select+1", "", "did you mean maxAttempts?"),
        ("POST /jobs?Sync=true&sql=select+1", "", "did you mean sync?"),
        ("POST /jobs", 'sql = "select 1", limt = 5', "unknown query key limt; did you mean limit?"),
        ("GET /jobs?stats=RUNNING", "", "did you mean status?"),
        ("DELETE /contexts/shop?keep_checkpoint=true", "", "did you mean keep-checkpoint?"),
        ("POST /jobs?sql=select+1", "jobserver.priorty = 5", "unknown job setting priorty;"),
        ("POST /jobs?sql=select+1", "spark.context-settings.max-job = 1", "did you mean max-jobs?"),
        ("POST /contexts/{new}?maxJobs=3", "", "unknown context setting maxJobs; did you mean max-jobs?"),
        (
            "POST /contexts/{new}?python.fresh-process=true",
            "",
            "unknown context setting python.fresh-process; did you mean python.fresh-processes?",
        ),
        ("POST /contexts/{new}?idle_timeout=5m", "", "did you mean idle-timeout?"),
        ("POST /contexts/{new}", "max-job = 3", "did you mean max-jobs?"),
        ("POST /contexts/{new}", "spark.context-settings.max-job = 3", "did you mean max-jobs?"),
        ("POST /contexts/{new}", "max-job = 3, spark.context-settings { x = 1 }", "did you mean max-jobs?"),
        ("POST /contexts/{new}", "spark.context-setting { x = 1 }", "did you mean context-settings?"),
        ("PUT /queries/{new}", "sql = select 1, arg { x = 1 }", "did you mean args?"),
    ],
)
async def test_a_misspelt_name_is_refused_with_the_right_one(
    rest: Rest, request_: str, body: str, sentence: str
) -> None:
    method, path = request_.replace("{new}", unique("c")).split(" ")
    reply = await rest(method, path, body)
    assert (reply.status, reply.json["status"]) == (400, "ERROR")
    assert sentence in reply.json["result"]


async def test_names_of_their_own_are_taken_in_queries_settings_and_blocks(
    rest: Rest, behind: OneServer
) -> None:
    name = unique("c")
    assert (await rest("POST", f"/contexts/{name}?colour=blue&rdd-ttl=1", "max-rows = 3")).status == 200
    assert behind.created_with[name].items() >= {"colour": "blue", "max-rows": 3}.items()
    job = await rest("POST", f"/jobs?context={name}&sql=select+1&because=x", "contex = 1, jobserver.own = 2")
    assert job.status == 202


@pytest.mark.parametrize("own", ["hive.timeout", "pool.idle-timeout", "start-step", "free-memory"])
async def test_a_setting_for_jobs_that_resembles_one_of_ours_is_taken(
    rest: Rest, behind: OneServer, own: str
) -> None:
    name = unique("c")
    assert (await rest("POST", f"/contexts/{name}?{own}=5")).status == 200
    assert behind.created_with[name][own] == "5"


async def test_settings_of_a_context_count_at_the_root_of_the_body_too(rest: Rest, behind: OneServer) -> None:
    alone, beside = unique("c"), unique("c")
    body = "num-cpu-cores = 3\nspark.executor.memory = 700m"
    assert (await rest("POST", f"/contexts/{alone}?num-cpu-cores=1", body)).status == 200
    assert behind.created_with[alone].items() >= {"num-cpu-cores": 3, "spark.executor.memory": "700m"}.items()
    body = "max-jobs = 3, standby = warm, spark { master = old, context-settings { max-jobs = 5 } }"
    assert (await rest("POST", f"/contexts/{beside}", body)).status == 200
    made = behind.created_with[beside]
    assert (made["max-jobs"], made["standby"], "spark.master" in made) == (5, "warm", False)


async def test_a_list_that_is_given_in_parts_is_the_whole_list(rest: Rest, behind: OneServer) -> None:
    first, second, name = await rest.upload(), await rest.upload(), unique("c")
    for key in ("dependent-jar-uris", "cp"):
        missing = await rest("POST", f"/contexts/{name}?{key}=nothing&{key}={second}")
        assert "nothing" in missing.text
        assert missing.status == 500
    await rest("POST", f"/contexts/{name}?dependent-jar-uris={first}&dependent-jar-uris={second}")
    assert behind.created_with[name]["dependent-jar-uris"] == f"{first},{second}"
    job = await rest("POST", f"/jobs?cp={first}&cp=nothing&mainClass=a.B&context={name}")
    assert (job.status, job.json["result"]) == (404, "appName nothing not found")


@pytest.mark.parametrize("path", ["/jobs?context=a&context=b", "/contexts/c1?max-jobs=1&max-jobs=2"])
async def test_a_parameter_with_two_values_is_refused(rest: Rest, path: str) -> None:
    reply = await rest("POST", path)
    assert reply.status == 400
    assert "is specified twice, as '" in reply.json["result"]


async def test_a_parameter_that_is_only_repeated_is_taken(rest: Rest) -> None:
    assert (await rest("GET", "/jobs?limit=0&limit=0&because=1&because=2")).text == "[]"


@pytest.mark.parametrize("text", ["Zo%EB", "%C3", "%ED%A0%80"])
async def test_a_query_in_another_encoding_than_utf_8_is_refused(rest: Rest, text: str) -> None:
    for method, path in (("POST", f"/jobs?sql=select+'{text}'"), ("GET", f"/jobs?context={text}")):
        reply = await rest(method, path)
        assert (reply.status, reply.json["result"]) == (400, "the query string is not percent-encoded UTF-8")
