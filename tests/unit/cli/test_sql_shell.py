"""The parts of `jobserver sql` that need no server: splitting scripts, messages, tables and completion."""

import re
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from prompt_toolkit.completion import CompleteEvent
from prompt_toolkit.document import Document

from jobserver.cli import jobs, sql_messages
from jobserver.cli.sql_completion import SqlCompleter
from jobserver.client import EndedJob, JobClient, Work
from jobserver.client.messages import Response
from jobserver.client.sql_sessions import SessionStatement, SqlSession
from jobserver.model.errors import Unavailable
from jobserver.model.sql.scripts import split
from tests.sql_scripts import SCRIPTS, STATEMENTS, UNFINISHED


@given(
    st.lists(st.tuples(st.sampled_from(STATEMENTS), st.sampled_from([";", " ;;\r\n", "; -- a;\n\n/* b; */"])))
)
def test_a_script_is_split_into_its_statements_with_their_lines(parts):
    script, expected = "", []
    for text, separator in parts:
        expected.append((text, script.count("\n") + 1, True))
        script += text + separator
    assert [(each.text, each.line, each.is_terminated) for each in split(script)] == expected


@pytest.mark.parametrize("script", SCRIPTS)
def test_a_script_is_split_as_in_the_web_ui(script):
    assert [each.text for each in split(script)] == SCRIPTS[script]


@pytest.mark.parametrize("rest", UNFINISHED)
def test_an_unfinished_statement_is_kept(rest):
    assert [(each.text, each.is_terminated) for each in split(f"select 1;\n{rest}")] == [
        ("select 1", True),
        (rest, False),
    ]


@pytest.mark.parametrize(
    ("sql", "message"),
    [
        ("/* a */ INSERT INTO TABLE a.`b c`(x) values (1)", "Inserted the rows into a.`b c`."),
        ("insert overwrite t select 1", "Overwrote rows in t."),
        ("insert overwrite directory '/a' select 1", "The statement succeeded."),
        ("insert into identifier(:name) select 1", "The statement succeeded."),
        ("CREATE TABLE IF NOT EXISTS Sales (a int)", "Created table Sales, unless it existed."),
        ("create or replace temp view v as select 1", "Created or replaced temp view v."),
        ("drop view if exists v", "Dropped view v, if it existed."),
        ("drop table if exists ${name}", "The statement succeeded."),
        ("use schema eu", "Using eu."),
    ],
)
def test_a_statement_without_a_result_is_described(sql, message):
    assert sql_messages.summary(sql) == message


@pytest.mark.parametrize(
    ("sql", "counts", "message"),
    [
        ("insert into t values (1)", (1, 0, 0, 1), "Inserted 1 row into t."),
        ("update t set n = 1", (0, 0, 0, 0), "Updated 0 rows in t."),
        ("delete from t", (0, 0, 1200, 1200), "Deleted 1,200 rows from t."),
        ("merge into t using s", (0, 2, 0, 2), "Merged 2 rows into t (2 rows updated)."),
        ("insert overwrite t table s", (1, 0, 2, 1), "Overwrote rows in t (1 row inserted, 2 rows deleted)."),
        ("create table t (n int)", (0, 0, 0, 0), "Created table t."),
        (
            "with s as (select 1) insert into t table s",
            (1, 0, 0, 1),
            "The statement succeeded (1 row inserted).",
        ),
    ],
)
def test_a_write_is_described_with_its_counts(sql, counts, message):
    names = ("inserted", "updated", "deleted", "total")
    assert sql_messages.summary(sql, dict(zip(names, counts, strict=True))) == message


def printed(capsys, types, row):
    schema = [{"name": f"c{at}", "type": kind} for at, kind in enumerate(types)]
    jobs.show_end(
        EndedJob("j", "FINISHED", {"schema": schema, "rows": [row], "truncated": False}), as_json=False
    )
    return re.sub(r"\x1b\[[0-9;]*m", "", capsys.readouterr().out)


def test_structs_show_their_field_names(capsys):
    text = printed(capsys, ["array<struct<id:int,geo:struct<country:string>>>"], [[[3, ["FR"]], None]])
    assert '[{"id": 3, "geo": {"country": "FR"}}, null]' in text


@pytest.mark.parametrize("terminal", ["1", "0"])
@pytest.mark.parametrize(("columns", "length"), [(1, 3000), (3, 100), (30, 3), (400, 20)])
def test_a_wide_result_is_printed_in_full(capsys, monkeypatch, terminal, columns, length):
    monkeypatch.setenv("TTY_COMPATIBLE", terminal)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "80")
    text = printed(capsys, ["string"] * columns, ["x" * length] * columns)
    assert text.count("x") == columns * length
    assert re.findall(r"c\d+", text) == [f"c{at}" for at in range(columns)]
    assert terminal == "0" or max(map(len, text.splitlines())) <= 80


TABLES = {("default", "sales"): ["region", "net price", "order"], ("eu", "Salaries"): ["rate"]}
CATALOG = {
    "tables": [{"schema": schema, "name": name} for schema, name in TABLES],
    "functions": ["round", "+"],
}


def completions(text, catalog=lambda: CATALOG):
    session = SimpleNamespace(catalog=catalog, columns=lambda table: TABLES[table["schema"], table["name"]])
    document = Document(text.replace("|", ""), text.index("|"))
    return [each.text for each in SqlCompleter(session).get_completions(document, CompleteEvent())]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("SEL|", ["SELECT"]),
        ("select * from sal|", ["sales", "Salaries"]),
        ("select * from eu.|", ["Salaries"]),
        ("use |", ["default", "eu"]),
        ("select reg| from Sales", ["region"]),
        ("select ra| from sales", []),
        ("select s.| from sales s", ["region", "`net price`", "`order`"]),
        ("select salaries.| from sales, eu.salaries", ["rate"]),
        ("select * from sales where `net p|", ["`net price`"]),
        ("select rou|", ["round"]),
        ("select 'sal|", []),
        ("select 1 -- sal|", []),
    ],
)
def test_completion_depends_on_the_position(text, expected):
    assert completions(text) == expected


def test_keywords_are_completed_while_the_catalog_is_unavailable():
    def catalog():
        raise Unavailable("no server")

    assert completions("select 1 whe|", catalog) == ["when", "where"]


def test_older_servers_cancel_and_close_through_their_own_routes():
    session_path, sent = "/contexts/shop/sql-sessions/jdbc-1", []
    responses = {
        "POST /contexts/shop/sql-sessions": b'{"id": "jdbc-1"}',
        f"POST {session_path}": b'{"jobId": "j", "status": "STARTED"}',
        "DELETE /jobs/j": b"{}",
        "DELETE /clients/jdbc-1": b"{}",
    }

    class Client(JobClient):
        def _exchange(self, step):
            if (request := f"{step.method} {step.path}") not in responses:
                return Response(404, b"")
            sent.append(request)
            return Response(200, responses[request])

    session = SqlSession(Client("http://127.0.0.1:1"), "shop")
    SessionStatement(session, Work(sql="select 1"), {}).cancel()
    session.close()
    assert sent == list(responses)


@pytest.mark.parametrize("body", ["$$\ncomment: Ann's; net\n$$", "$y$ a; $$ -- b $y$", "$$$$"])
def test_the_body_of_a_metric_view_is_not_split(body: str) -> None:
    view = f"create view v with metrics language yaml AS {body}"
    statements = ["set a=b$$", view, "set c=$$d", "select 1"]
    assert [each.text for each in split("; ".join(statements))] == statements
    assert [each.is_terminated for each in split(f"{view[:-1]};")] == [False]
