"""SQL jobs as clients submit them: what counts as one, and what is refused."""

import json

import pytest

from jobserver.api.requests.limits import ApiLimits
from jobserver.api.requests.submissions import JobSubmitter, WaitOptions, submission
from jobserver.model import ALL_ROWS, Pool, ResultFormat, SqlQuery
from jobserver.model.errors import JobServerError

LIMITS = ApiLimits(max_sql=50, default_rows=7)


def asked(query=None, config=None):
    return submission(query or {}, config or {}, WaitOptions(True, 1.0), JobSubmitter("me"), LIMITS)


def test_sql_in_the_query_or_in_the_body_makes_an_sql_job():
    for query, config in (({"sql": "select 1"}, {}), ({}, {"sql": "select 1"})):
        made = asked(query, config)
        assert (made.main_class, made.binaries) == ("sql", ())
        assert made.sql == SqlQuery("select 1", "{}", 7)


def test_reuse_is_turned_off_in_the_query_or_in_the_body():
    on, off = {"sql": "select 1"}, {"sql": "select 1", "jobserver": {"reuse": False}}
    ways = [({}, on), ({"reuse": "false"}, on), ({}, off), ({"reuse": "true"}, off)]
    assert [asked(*way).reuse for way in ways] == [True, False, False, True]
    with pytest.raises(JobServerError, match=r"jobserver\.reuse must be true or false"):
        asked(config={**on, "jobserver": {"reuse": 0}})


def test_the_query_wins_over_the_body_and_brings_its_own_limit():
    made = asked(
        {"sql": "select :n", "limit": "3"}, {"sql": "select 2", "limit": 5, "args": {"n": [1, None]}}
    )
    assert made.sql is not None
    assert (made.sql.text, made.sql.limit, json.loads(made.sql.args)) == ("select :n", 3, {"n": [1, None]})


@pytest.mark.parametrize("form", [ResultFormat.ARROW, ResultFormat.PARQUET])
def test_binary_formats_hold_all_rows_unless_the_request_names_a_limit(form):
    def limit(query=None, config=None):
        asker = JobSubmitter("me", result_format=form)
        made = submission(
            {"sql": "select 1", **(query or {})}, config or {}, WaitOptions(True, 1.0), asker, LIMITS
        )
        assert made.sql is not None
        return made.sql.limit

    assert limit() == ALL_ROWS
    assert (limit({"limit": "3"}), limit(config={"limit": 4})) == (3, 4)
    assert limit({"limit": "0"}) == 0


@pytest.mark.parametrize(
    ("query", "config", "limit"),
    [
        ({"limit": "all"}, {}, ALL_ROWS),
        ({}, {"limit": "all"}, ALL_ROWS),
        ({"limit": "3"}, {"limit": "all"}, 3),
        ({"limit": "all"}, {"limit": 3}, ALL_ROWS),
        ({"limit": ""}, {}, 7),
    ],
)
def test_all_rows_can_be_asked_for_in_json(query, config, limit):
    made = asked({"sql": "select 1", **query}, config)
    assert made.sql is not None
    assert made.sql.limit == limit
    assert (
        type(made.sql.limit) is int
    )  # servers of release 190e955 refuse the record of a job without a number here


def test_a_job_of_code_may_have_a_key_sql_of_its_own():
    made = asked({"appName": "a", "classPath": "m.C"}, {"sql": "select 1"})
    assert (made.sql, made.main_class) == (None, "m.C")
    assert asked({}, {"cp": "a", "mainClass": "m.C", "sql": 3}).sql is None


@pytest.mark.parametrize(
    ("query", "config", "sentence"),
    [
        ({"sql": "select 1", "cp": "a"}, {}, "sql and cp are mutually exclusive"),
        ({"sql": "  "}, {}, "sql must be a string"),
        ({}, {"sql": ["select 1"]}, "sql must be a string"),
        ({"sql": "x" * 51}, {}, "at most 50 characters"),
        ({"sql": "select 1"}, {"args": "1"}, "args must be an object"),
        ({"sql": "select 1"}, {"args": {"a": {"b": 1}}}, "the value of a must be"),
        ({"sql": "select 1"}, {"args": [[[1]]]}, "the value of 0 must be"),
        ({"sql": "select 1", "limit": "100000001"}, {}, "limit must be from 0 to 100000000"),
        ({"sql": "select 1"}, {"limit": True}, "limit must be an integer or 'all'"),
        ({"sql": "select 1"}, {"limit": "some"}, "limit must be an integer or 'all'"),
        ({"sql": "select 1"}, {"limit": None}, "limit must be an integer or 'all'"),
        ({"sql": "select 1"}, {"limit": -1}, "limit must be from 0 to 100000000"),
        ({}, {}, "appName or cp"),
    ],
)
def test_what_is_no_query_is_refused_with_a_sentence(query, config, sentence):
    with pytest.raises(JobServerError, match=sentence) as refused:
        asked(query, config)
    assert refused.value.http_status == 400


def test_pool_and_time_limit_come_from_the_query_or_from_the_block_of_the_body():
    plain = asked({"sql": "select 1"})
    assert (plain.pool, plain.time_limit) == (Pool.INTERACTIVE, None)
    block = {"jobserver": {"pool": "background", "timeout-run": 9}}
    assert (asked({"sql": "select 1"}, block).pool, asked({"sql": "select 1"}, block).time_limit) == (
        Pool.BACKGROUND,
        9.0,
    )
    made = asked({"sql": "select 1", "pool": "batch", "timeoutRun": "2"}, block)
    assert (made.pool, made.time_limit) == (Pool.BATCH, 2.0)


@pytest.mark.parametrize(
    ("query", "block"),
    [
        ({"pool": "huge"}, {}),
        ({}, {"pool": 3}),
        ({"timeoutRun": "0"}, {}),
        ({}, {"timeout-run": 1.5}),
        ({}, {"timeout-run": 10**9}),
    ],
)
def test_unknown_pools_and_impossible_limits_are_refused(query, block):
    with pytest.raises(JobServerError) as refused:
        asked({"sql": "select 1", **query}, {"jobserver": block})
    assert refused.value.http_status == 400


def test_a_statement_may_begin_with_a_comment_and_a_mark_before_it_is_no_part_of_it():
    text = "-- Sales by month\nselect 1 as a"
    for query, config in (({"sql": text}, {}), ({}, {"sql": f"\ufeff{text}"})):
        made = asked(query, config)
        assert made.sql is not None
        assert made.sql.text == text


@pytest.mark.parametrize(
    ("sql", "on_failover"),
    [
        ("select 1", "rerun"),
        ("/* select */ INSERT into t values (1)", "fail"),
        ("with a as (select 1) merge into t", "fail"),
    ],
)
def test_a_statement_that_writes_is_retried_only_if_the_client_asks(sql, on_failover):
    rerun = {"jobserver": {"on-failover": "rerun"}}
    assert asked({"sql": sql}).on_failover == on_failover
    assert (
        asked({"sql": sql, "onFailover": "rerun"}).on_failover
        == asked({"sql": sql}, rerun).on_failover
        == "rerun"
    )
    by_default = submission(
        {"sql": sql}, rerun, WaitOptions(True, 1.0), JobSubmitter("me"), LIMITS, posted={}
    )
    assert by_default.on_failover == on_failover


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ({"sql": "/* first */ MERGE into t"}, True),
        ({"sql": "create or replace table t (a int)"}, True),
        ({"sql": "delete from t", "onFailover": "fail"}, False),
        ({"sql": "with a as (select 1) select * from a"}, False),
        ({"sql": "begin delete from t; end"}, False),
        ({"sql": "execute immediate 'delete from t'"}, False),
        ({"sql": "drop schema s cascade"}, False),
    ],
)
def test_only_a_single_write_to_a_table_may_be_finished_by_the_next_driver(query, expected):
    assert asked(query).write_once is expected
