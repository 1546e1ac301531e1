"""A JDBC session shares the plans of shapes only while all of its state is known. Without Spark."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from jobserver.driver.sessions.jdbc_session import JdbcSession
from jobserver.driver.sessions.shape_scope import scope_of
from tests.unit.driver.sessions.test_jdbc_session import Session

QUERY = "select * from sales where id = 1"


@pytest.fixture
def session(monkeypatch):
    jvm = Mock(return_value=SimpleNamespace(**{"jobserver.SqlSessionState": lambda java: java}))
    monkeypatch.setattr("jobserver.pyspark_compat.handles.jvm", jvm)
    java = Session()
    java.sql = Mock()
    made = JdbcSession(Mock(), java, java)
    made.restore({"version": 0})
    return made


@pytest.mark.parametrize(
    "text",
    [
        "with w as (select 1) select * from w",
        "show tables",
        "set -v",
        "/* a tool */ SET spark.sql.ansi.enabled=false;",
        "set `spark.sql.ansi.enabled` = false",
        "set hivevar:day = 1",
        "set time zone 'UTC'",
        "reset",
        "reset spark.sql.ansi.enabled",
        "use `my schema`;",
        "use schema spark_catalog.archive",
        "declare variable least int",
        "declare or replace least = 1",
        "set var least = 2",
        "create or replace temporary view recent as select 1",
        "drop view if exists recent",
        "create table archive.sales using parquet as select 1",
        "insert into sales values (1)",
    ],
)
def test_a_statement_with_a_known_effect_leaves_the_session_its_shapes(session, text):
    session.sql(text)
    assert session.shape_scope(QUERY, "ada", None) is not None


@pytest.mark.parametrize(
    "text",
    [
        "SET PATH = spark_catalog.archive, system.session",
        "set /* a.b */ path=archive",
        "set ${statement}",
        "execute immediate 'set path = archive'",
        "explain execute immediate 'set path = archive'",
        "begin set path = archive; end",
        "call system.choose('archive')",
        # No release of Spark has these statements yet.
        "set role auditor",
        "set collation = utf8_lcase",
        "reset role",
        "use branch main",
        "alter session set row_filter = 'id > 1'",
        "create temporary synonym sales for archive.sales",
        "declare local temporary table sales (id int)",
        "start transaction",
    ],
)
def test_any_other_statement_ends_the_use_of_shapes(session, text):
    session.sql(text)
    session.sql("reset")
    assert session.shape_scope(QUERY, "ada", None) is None


def test_a_script_that_fails_may_have_changed_the_session(session):
    session.java.sql.side_effect = ZeroDivisionError
    with pytest.raises(ZeroDivisionError):
        session.sql("begin set path = archive; select 1 / 0; end")
    assert session.shape_scope(QUERY, "ada", None) is None


def test_a_query_that_can_assemble_the_name_of_a_temporary_view_shares_nothing():
    text = "select * from IDENTIFIER('my' 'view') join sales"
    state = {"views": {}, "variables": {}, "made": [], "removed": [], "settings": {}, "schema": "default"}
    assert scope_of(text, "ada", state, None) is not None
    assert scope_of(text, "ada", state | {"views": {"myview": ""}}, None) is None
