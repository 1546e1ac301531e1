"""The DB-API driver, the SQLAlchemy dialect and the loading of data frames, without a server."""

import datetime as dt
import json
import tomllib
from collections.abc import Callable
from decimal import Decimal
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import sqlalchemy as sa
from sqlalchemy import orm

from jobserver.client import Credentials, JobClient, Token, dbapi, parameters
from jobserver.client.bundles import packed
from jobserver.client.dialect import JobServerDialect
from jobserver.client.messages import Response, Send
from jobserver.client.parameters import Statement, batched, bound
from jobserver.model.errors import BadRequest
from tests.unit import ROOT

DIALECT = JobServerDialect(dbapi=dbapi)
EMPTY = {"schema": [], "rows": [], "truncated": False}


class Scripted(JobClient):
    """Answers each request with the next reply: JSON for a 200, a Response, None for a lost one, or an exception."""

    def __init__(self, *replies: Any) -> None:
        super().__init__(["http://one", "http://two"])
        self.replies = list(replies)
        self.sent: list[Send] = []

    def _exchange(self, step: Send) -> Response | None:
        self.sent.append(step)
        if isinstance(reply := self.replies.pop(0), BaseException):
            raise reply
        return Response(200, json.dumps(reply).encode()) if isinstance(reply, dict) else reply


def job(result: Any, status: str = "FINISHED", **more: Any) -> list[dict[str, Any]]:
    return [{"jobId": "j"}, {"jobId": "j", "status": status, "result": result, **more}]


def cursor_of(client: JobClient) -> dbapi.Cursor:
    return dbapi.Connection(client, "shop").cursor()


def compiled(statement: Any) -> str:
    return " ".join(str(statement.compile(dialect=DIALECT, compile_kwargs={"literal_binds": True})).split())


@pytest.mark.parametrize(
    ("value", "sql", "argument"),
    [
        ("'; drop table t --", "?", "'; drop table t --"),
        (2**63 - 1, "?", 2**63 - 1),
        (2**63, "CAST(? AS DECIMAL(19, 0))", str(2**63)),
        (float("nan"), "CAST(? AS DOUBLE)", "NaN"),
        (Decimal("-0.050"), "CAST(? AS DECIMAL(3, 3))", "-0.050"),
        (Decimal("1E+3"), "CAST(? AS DECIMAL(4, 0))", "1000"),
        (b"\0\xff", "unhex(?)", "00ff"),
        (dt.datetime.fromisoformat("2026-01-02 03:04"), "CAST(? AS TIMESTAMP_NTZ)", "2026-01-02 03:04:00"),
        (
            dt.datetime.fromisoformat("2026-01-02 03:04+01"),
            "CAST(? AS TIMESTAMP_LTZ)",
            "2026-01-02 02:04:00+00:00",
        ),
        ([dt.date(2026, 1, 2)], "array(CAST(? AS DATE))", "2026-01-02"),
    ],
)
def test_a_value_is_sent_as_an_argument_with_its_type(value: Any, sql: str, argument: Any) -> None:
    assert bound("select ?", [value]) == Statement(f"select {sql}", [argument])


@pytest.mark.parametrize("given", [[{}], [Decimal("NaN")], [10**38], [dt.time(tzinfo=dt.UTC)], [1, 2], "a"])
def test_parameters_that_cannot_be_sent_exactly_are_refused(given: Any) -> None:
    with pytest.raises(dbapi.ProgrammingError):
        cursor_of(Scripted()).execute("select ?", given)


def test_only_placeholders_are_replaced() -> None:
    text = "select '? :a', `?:a`, x::a, cast(y as struct<b:a>), {} /* ? :a */ -- ? :a"
    assert (
        bound(text.format("?"), [1]) == bound(text.format(":a"), {"a": 1}) == Statement(text.format("?"), [1])
    )


def test_the_rows_of_an_insert_share_a_statement_until_a_type_changes() -> None:
    rows = [{"a": None, "b": Decimal("10.5")}, {"a": 1, "b": Decimal("0.25")}, {"a": 0.5, "b": None}]
    first, second = batched("insert into s.`t?` (b, `a)`) values (:b, :a)", rows)
    assert first.sql.startswith(
        "insert into s.`t?` (b, `a)`) SELECT CAST(fields[0] AS DECIMAL(4, 2)), CAST(fields[1] AS BIGINT) FROM"
    )
    assert (first.args, second.args) == (['[["10.5",null],["0.25","1"]]'], ['[[null,"0.5"]]'])


def test_a_long_insert_is_split_without_losing_a_row(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(parameters, "BATCH_SIZE", 50)
    rows = [[str(at)] for at in range(100)]
    statements = batched("insert into t values (?)", rows)
    assert len(statements) > 1
    assert [row for each in statements for row in json.loads(each.args[0])] == rows


@pytest.mark.parametrize(
    "sql", ["insert into t values (? + 1)", "insert overwrite t values (?)", "delete from t where a = ?"]
)
def test_other_statements_run_once_for_each_row(sql: str) -> None:
    assert batched(sql, [[1], [2]]) == [Statement(sql, [1]), Statement(sql, [2])]


def test_no_row_is_written_if_a_later_one_is_invalid() -> None:
    with pytest.raises(dbapi.ProgrammingError, match="but got 2 parameters"):
        cursor_of(Scripted()).executemany("insert into t values (?)", [[1], [2, 3]])


def test_a_write_whose_response_is_lost_goes_to_the_next_server_with_the_same_key() -> None:
    cursor = cursor_of(client := Scripted(None, *job(EMPTY))).execute("insert into t values (?)", [1])
    lost, again, _ = client.sent
    assert (lost.url, again.url) == ("http://one", "http://two")
    assert (lost.headers["Idempotency-Key"], lost.body) == (again.headers["Idempotency-Key"], again.body)
    assert (cursor.rowcount, cursor.description) == (-1, None)
    with pytest.warns(dbapi.Warning, match="undid nothing"):
        cursor.connection.rollback()


def test_rowcount_is_the_sum_of_the_counts_unless_one_is_unknown() -> None:
    counted = job(EMPTY, affectedRows={"inserted": 0, "updated": 2, "deleted": 0, "total": 2})
    delta = job(EMPTY | {"schema": [{"name": "num_affected_rows"}], "rows": [[3]]})
    cursor = cursor_of(Scripted(*counted, *delta, *counted, *job(EMPTY)))
    for expected in (5, -1):
        cursor.executemany("update t set n = 0 where id = ?", [[1], [2]])
        assert cursor.rowcount == expected


def test_the_orm_takes_only_a_known_count_for_a_conflict() -> None:
    registry = orm.registry()
    links = sa.Table("links", registry.metadata, *(sa.Column(n, sa.ForeignKey("pages.id")) for n in "ab"))

    @registry.mapped
    class Page:
        __tablename__ = "pages"
        id = sa.Column(sa.Integer, primary_key=True, autoincrement=False)
        hits = sa.Column(sa.Integer)
        linked = orm.relationship("Page", links, primaryjoin=id == links.c.a, secondaryjoin=id == links.c.b)

    client = Scripted(*job(EMPTY) * 7, *job(EMPTY, affectedRows={"total": 0}))
    sa.dialects.registry.register("jobserver", JobServerDialect.__module__, JobServerDialect.__name__)
    engine = sa.create_engine("jobserver://one/shop", creator=lambda: dbapi.Connection(client, "shop"))
    with orm.Session(engine.execution_options(isolation_level="AUTOCOMMIT")) as session:
        first, second = Page(id=1, hits=0, linked=[]), Page(id=2, hits=0, linked=[])
        first.linked.append(second)
        session.add(first)
        session.flush()
        first.hits = second.hits = 5
        first.linked.clear()
        with pytest.warns(dbapi.Warning, match="cannot detect a missing or stale row"):
            session.flush()
        for statement in (sa.update(Page).values(hits=5), sa.delete(links)):
            assert session.execute(statement).rowcount == -1
        first.hits = 6
        with pytest.raises(orm.exc.StaleDataError):
            session.flush()
    assert not client.replies


def test_a_query_asks_for_all_rows_and_keeps_their_types() -> None:
    times = [dt.datetime(1, 1, 1, tzinfo=dt.UTC), None, dt.datetime(2026, 1, 2, 3, 4, 5, 6, dt.UTC)]
    table, sink = pa.table({"at": times}), pa.BufferOutputStream()
    with pa.ipc.new_stream(sink, table.schema) as writer:
        writer.write_table(table, 2)
    summary = {"schema": [{"name": "at", "type": "timestamp", "nullable": True}], "truncated": False}
    client = Scripted(*job(summary), Response(200, sink.getvalue().to_pybytes()))
    cursor = cursor_of(client).execute("select at from t")
    assert "limit=all" in client.sent[0].path
    assert cursor.description[0][:2] == ("at", "timestamp_ltz") == ("at", dbapi.DATETIME)
    assert [cursor.fetchone(), *cursor.fetchmany(5), cursor.fetchone()] == [*zip(times), None]


@pytest.mark.parametrize(
    ("replies", "error"),
    [
        (job({**EMPTY, "truncated": True}), dbapi.OperationalError),
        (job({"message": "", "sqlState": "22012"}, "ERROR"), dbapi.DataError),
        (job({"message": "", "errorClass": "jobserver.DriverDied"}, "ERROR"), dbapi.OperationalError),
        ([Response(400, b"bad syntax")], dbapi.ProgrammingError),
        ([Response(403, b"denied")], dbapi.OperationalError),
    ],
)
def test_a_failure_or_a_truncated_result_raises_an_error(replies: list[Any], error: type[Exception]) -> None:
    with pytest.raises(error):
        cursor_of(Scripted(*replies)).execute("select 1")


def test_the_warnings_of_a_job_become_python_warnings() -> None:
    with pytest.warns(dbapi.Warning, match="no effect"):
        cursor_of(Scripted(*job(EMPTY, warnings=["no effect"]))).execute("optimize t")


def test_an_interrupt_kills_the_statement() -> None:
    with pytest.raises(KeyboardInterrupt):
        cursor_of(client := Scripted({"jobId": "j"}, KeyboardInterrupt(), {})).execute("select 1")
    assert (client.sent[-1].method, client.sent[-1].path) == ("DELETE", "/jobs/j")


def test_a_session_starts_with_the_first_statement_that_needs_it_and_ends_with_the_connection() -> None:
    done = {"jobId": "j", "result": EMPTY}
    cursor = cursor_of(client := Scripted({"id": "s"}, done, done, {}))
    cursor.execute("use other").execute("drop table t").connection.close()
    assert [each.path.removeprefix("/contexts/shop/sql-sessions") for each in client.sent] == [
        "",
        "/s",
        "/s",
        "/s",
    ]
    with pytest.raises(dbapi.InterfaceError):
        cursor.execute("select 1")


@pytest.mark.parametrize("file", ["pyproject.toml", "deploy/client/pyproject.toml"])
def test_both_packages_register_the_dialect(file: str) -> None:
    points = tomllib.loads((ROOT / file).read_text())["project"]["entry-points"]["sqlalchemy.dialects"]
    assert points == {"jobserver": f"{JobServerDialect.__module__}:{JobServerDialect.__name__}"}


def test_the_url_names_servers_credentials_and_options() -> None:
    def options(url: str) -> Any:
        return DIALECT.create_connect_args(sa.make_url(f"jobserver://{url}"))[1]

    assert options("ann:p%40ss@[::1]/shop?server=b:1&server=c:2&ca=ca.pem&team=t&patience=5") == {
        "servers": ["https://[::1]:8090", "https://b:1", "https://c:2"],
        "context": "shop",
        "credentials": Credentials("ann", "p@ss"),
        "ca": "ca.pem",
        "team": "t",
        "patience": 5,
    }
    assert options(":text@a:1/shop")["credentials"] == Token("text")
    for url in ("a", "a/shop?ssl=true", "a/shop?tls=yes"):
        with pytest.raises(sa.exc.ArgumentError):
            options(url)


def test_a_table_gets_wide_types_and_a_warning_for_its_key() -> None:
    kinds = sa.Float(), sa.Numeric(), sa.DateTime(), sa.DateTime(timezone=True), sa.Text()
    columns = [sa.Column(name, kind) for name, kind in zip("abcde", kinds, strict=True)]
    table = sa.Table(
        "t", sa.MetaData(), sa.Column("i`d", sa.Integer, primary_key=True, comment="it's"), *columns
    )
    with pytest.warns(dbapi.Warning, match="PrimaryKeyConstraint on t"):
        assert compiled(sa.schema.CreateTable(table)) == (
            r"CREATE TABLE t ( `i``d` INTEGER NOT NULL COMMENT 'it\'s', a DOUBLE, b DECIMAL(38, 18), "
            "c TIMESTAMP_NTZ, d TIMESTAMP_LTZ, e STRING )"
        )


def test_integers_are_not_divided_as_doubles() -> None:
    assert compiled(sa.column("n", sa.BigInteger) // sa.column("d", sa.Integer)) == "n DIV d"
    assert compiled(sa.column("x", sa.Float) // sa.column("d", sa.Integer)) == "FLOOR(x / d)"


def test_a_time_zone_that_its_column_lacks_gets_a_warning() -> None:
    aware, dialect = dt.datetime(2027, 1, 5, tzinfo=dt.UTC), JobServerDialect()
    assert sa.DateTime(timezone=True).dialect_impl(dialect).bind_processor(dialect) is None
    for kind in sa.DateTime(), sa.TIMESTAMP():
        with pytest.warns(dbapi.Warning, match="column without one"):
            assert kind.dialect_impl(dialect).bind_processor(dialect)(aware) == aware


def test_a_literal_stays_text() -> None:
    assert compiled(sa.literal("\\' ${env:HOME}")) == r"'\\\' $\{env:HOME}'"


@pytest.mark.parametrize(
    "statement",
    [
        lambda: sa.column("${env:HOME}"),
        lambda: sa.schema.CreateIndex(
            sa.Index("i", sa.Table("t", sa.MetaData(), sa.Column("a")).c.a, unique=True)
        ),
    ],
)
def test_what_spark_would_change_or_not_enforce_is_refused(statement: Callable[[], Any]) -> None:
    with pytest.raises(sa.exc.CompileError):
        compiled(statement())


def test_an_arrow_table_is_uploaded_as_parquet_and_needs_a_name() -> None:
    table = pa.table({"id": [1, None]})
    with packed(table, "t") as path:
        assert pq.read_table(path) == table
    assert not path.exists()
    with pytest.raises(BadRequest, match="name of the table"):
        Scripted().load(table, "shop")
