"""The project's own DB-API driver, SQLAlchemy dialect and `load`, with pandas, Polars and dlt."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.clients.balancer import Balancer, Fault
from tests.clients.cluster import PASSWORD, Shared
from tests.clients.interpreter import ClientError, Interpreter
from tests.clients.manual import recipe

ROOT = str(Path(__file__).parents[2])
CONNECT = """
    import datetime as dt, decimal, sqlalchemy as sa, warnings
    sa.dialects.registry.register("jobserver", "jobserver.client.dialect", "JobServerDialect")
    engine = sa.create_engine(url)
    cursor = (connection := engine.raw_connection()).cursor()
    client = connection._client

    def rows(text, parameters=None):
        return cursor.execute(text, parameters).fetchall()
"""
FRAME = r"""
    import pandas
    from pandas.testing import assert_frame_equal
    times = pandas.to_datetime(["2026-10-25 00:30:00.123456", "2026-10-25 01:30:00.000001", None])
    frame = pandas.DataFrame({
        "id": [1, -(2**63), 2**63 - 1],
        "value": [1234567.891, float("-inf"), None],
        "gap": [123456789, None, 3],
        "flag": [True, False, True],
        "a `note`: ?": ["Dear ${env:HOME} :id ?", "it's \"C:\\temp\"\n\0\U0001f600\\", None],
        "day": [dt.date(2026, 1, 2), dt.date(1500, 12, 31), None],
        "local": times,
        "instant": times.tz_localize("UTC"),
    })

    def check(table, expected=frame, columns="*"):
        found = pandas.read_sql(f"select {columns} from {table}", engine)
        assert_frame_equal(*(each.sort_values("id", ignore_index=True) for each in (found, expected)), check_exact=True)
"""
VALUES = r"""
    zone = dt.timezone(dt.timedelta(hours=5, minutes=30))
    values = (
        None, True, 2**40, 10**30, 0.1, 5e-324, float("inf"), decimal.Decimal("-0.050"), "", "'\\${env:HOME}''?", b"\0\xff", b"",
        dt.date(1, 1, 1), dt.datetime(9999, 12, 31, 23, 59, 59, 999999), dt.datetime(2026, 1, 2, 3, 4, 5, 6, zone),
        -dt.timedelta(1, 2, 3),
    )
    marks = ", ".join("?" * len(values))
"""
DLT = """
    import dlt
    pipeline = dlt.pipeline("shop", "pipelines", destination=dlt.destinations.sqlalchemy(engine), dataset_name="dialect")
    at = dt.datetime(2026, 1, 1, tzinfo=dt.UTC)
    first = {"id": 1, "x": 1234567.891, "at": at, "price": decimal.Decimal("1.25")}

    def load(mode, rows):
        pipeline.run(rows, table_name=f"by_{mode}", write_disposition=mode, primary_key="id")
"""
Client = Callable[..., Interpreter]


def url_of(live: Shared, first: str = "s1") -> str:
    """The URL of the context `shop`, with both servers."""
    one, other = (
        live.cluster.url(server).removeprefix("http://")
        for server in sorted(live.cluster.servers, key=first.__ne__)
    )
    return f"jobserver://ann:{PASSWORD}@{one}/shop?server={other}"


@pytest.fixture
def schema(live: Shared, shop: str) -> Iterator[None]:
    live.sql_rows(shop, "create schema dialect")
    yield
    live.sql_rows(shop, "drop schema dialect cascade")


@pytest.fixture
def python(live: Shared, schema: None, client: Client) -> Interpreter:
    started = client("frames", PYTHONPATH=ROOT)
    started.run(CONNECT, url=url_of(live))
    started.run(FRAME)
    return started


@pytest.mark.sample
def test_pandas_writes_replaces_appends_and_loads_a_frame_unchanged(python: Interpreter) -> None:
    python.run("""
        frame.to_sql("readings", engine, schema="dialect")
        check("dialect.readings", frame.reset_index())
        frame[:1].to_sql("readings", engine, schema="dialect", if_exists="replace", index=False)
        moved = frame.assign(instant=frame.instant.dt.tz_convert("Europe/Berlin")).iloc[1:, ::-1]
        moved.to_sql("readings", engine, schema="dialect", if_exists="append", index=False)
        check("dialect.readings")
        assert client.load(frame, "shop", "loaded_frame").value["rowCount"] == 3
        check("loaded_frame")
        client.drop("loaded_frame", "shop")
    """)


@pytest.mark.parametrize("prelude", ["select 1", "set time zone 'America/New_York'"])
def test_parameters_keep_their_types_and_values(python: Interpreter, prelude: str) -> None:
    python.run(VALUES)
    python.run("cursor.execute(prelude)", prelude=prelude)
    python.run("assert (found := rows(f'select {marks}', values)) == [values], found")
    python.run(
        "assert (found := rows('select :a, :b, :a', {'a': [1, 2], 'b': 1.0})) == [([1, 2], 1.0, [1, 2])], found"
    )
    assert python.run("[column[1] for column in cursor.description]") == [
        "array<int>",
        "double",
        "array<int>",
    ]
    python.run("""
        columns = ", ".join(f"? as c{at}" for at in range(1, len(values)))
        cursor.execute(f"create table dialect.typed as select '' as c0, {columns} limit 0", values[1:])
        cursor.executemany(f"insert into dialect.typed values ({marks})", [values, (None,) * len(values)])
        assert (found := rows("select * from dialect.typed order by c1 desc")) == [values, (None,) * len(values)], found
    """)
    python.run("""
        for value in values[1:-1]:
            literal = sa.select(sa.literal(value)).compile(engine, compile_kwargs={"literal_binds": True})
            assert (found := rows(str(literal))) == [(value,)], (found, value)
    """)
    quotient = "engine.connect().execute(sa.select(sa.literal(1767225600999999999) // 10**9)).scalar()"
    assert python.run(quotient) == 1767225600
    assert python.run("len(rows('select * from range(25000)'))") == 25_000
    python.run("connection.dbapi_connection.close()")


@pytest.mark.parametrize("prelude", ["select 1", "use dialect"])
def test_the_orm_updates_rows_and_notices_a_missing_one(python: Interpreter, prelude: str) -> None:
    python.run("(writer := engine.connect()).exec_driver_sql(prelude), writer.commit()", prelude=prelude)
    python.run("""
        from sqlalchemy import orm

        @(registry := orm.registry()).mapped
        class Page:
            __tablename__, __table_args__ = "pages", {"schema": "dialect"}
            id = sa.Column(sa.Integer, primary_key=True, autoincrement=False)
            hits = sa.Column(sa.Integer)

        cursor.execute("create table dialect.pages (id int, hits int)")
        session = orm.Session(writer, expire_on_commit=False)
        session.add_all(pages := [Page(id=n, hits=0) for n in range(3)])
        session.commit()
        pages[0].hits = pages[1].hits = 5
        session.commit()
        assert writer.execute(sa.delete(Page).where(Page.hits == 5)).rowcount == 2
        writer.commit()
        cursor.executemany("insert into dialect.pages values (?, ?)", [(7, 1), (8, 1), (9, 2)])
        assert cursor.rowcount == 3
        pages[0].hits = 6
    """)
    with pytest.raises(ClientError, match="StaleDataError"):
        python.run("session.commit()")
    python.run("writer.close(), engine.dispose()")


def test_errors_have_the_classes_of_the_standard(python: Interpreter) -> None:
    python.run("cursor.execute('create table dialect.strict (id int not null)')")
    for prelude in ("select 1", "use dialect"):
        python.run("cursor.execute(text)", text=prelude)
        for text, error in (
            ("selec 1", "ProgrammingError"),
            ("select * from nowhere", "ProgrammingError: Table not found"),
            ("select 1 / id from range(1)", "DataError"),
            ("insert into dialect.strict values (null)", "IntegrityError"),
            ("select repeat('x', 1000000) from range(150)", "Error.*result_limit"),
        ):
            with pytest.raises(ClientError, match=error):
                python.run("rows(text)", text=text)
    python.run("connection._session.close()")
    with pytest.raises(ClientError, match="InterfaceError"):
        python.run("rows('select 1')")


def test_sqlalchemy_creates_check_constraints(python: Interpreter) -> None:
    python.run("""
        number, text = sa.Column("n", sa.Integer, sa.CheckConstraint("n > 0")), sa.Column("s", sa.Text)
        check = sa.CheckConstraint(text.like("a%"), name="begins with a")
        table = sa.Table("checked", sa.MetaData(), number, text, check, schema="dialect")
        table.create(engine)

        def insert(n, s):
            with engine.begin() as connection:
                connection.execute(table.insert().values(n=n, s=s))

        insert(1, "a1")
    """)
    for values in ("0, 'a'", "1, 'b'"):
        with pytest.raises(ClientError, match="IntegrityError"):
            python.run(f"insert({values})")
    assert python.run("rows('table dialect.checked')") == [[1, "a1"]]


def test_sqlalchemy_reflects_tables_and_views(python: Interpreter) -> None:
    python.run("""
        cursor.execute('''create table dialect.pages (
            id int not null comment 'the key', name varchar(9) default 'x', price decimal(9,2), tags array<string>, day date
        ) partitioned by (day)''')
        cursor.execute("create view dialect.ids as select id from dialect.pages")
        seen = sa.inspect(engine)
    """)
    assert python.run("seen.get_table_names('dialect'), seen.get_view_names('dialect')") == [
        ["pages"],
        ["ids"],
    ]
    assert python.run(
        "[[str(c['type']), c['nullable'], c['comment']] for c in seen.get_columns('Pages', 'dialect')]"
    ) == [
        ["INTEGER", False, "the key"],
        ["VARCHAR(9)", True, None],
        ["DECIMAL(9, 2)", True, None],
        ["array<string>", True, None],
        ["DATE", True, None],
    ]
    assert python.run("len(pandas.read_sql('sales', engine)), seen.has_table('pages')") == [1000, False]
    python.run("(other := engine.connect()).exec_driver_sql('use dialect')")
    assert python.run("sa.inspect(other).get_table_names()") == ["pages"]
    python.run("other.close(), engine.dispose()")


def test_pandas_keeps_decimals_and_bytes_if_it_is_given_their_types(python: Interpreter) -> None:
    python.run("""
        exact = pandas.DataFrame({"id": [1, 2], "price": [decimal.Decimal("1.25"), None], "data": [b"\\xff", None]})
        exact.to_sql("exact", engine, schema="dialect", index=False, dtype={"price": sa.Numeric(9, 2), "data": sa.LargeBinary})
        assert_frame_equal(pandas.read_sql("select * from dialect.exact order by id", engine, coerce_float=False), exact)
        frame.to_sql("multi", engine, schema="dialect", index=False, method="multi")
        check("dialect.multi")
        table = pandas.read_sql_table("multi", engine, schema="dialect")
        assert_frame_equal(table.drop(columns="day"), frame.drop(columns="day"))
    """)


def test_polars_and_arrow_tables_load_and_append(python: Interpreter) -> None:
    python.run("""
        import polars.testing, pyarrow
        client.load(polars.from_pandas(frame[:1]), "shop", "mixed")
        client.load(pyarrow.Table.from_pandas(frame.iloc[1:2, ::-1]), "shop", "mixed", append=True)
        client.load(frame[frame.id > 1], "shop", "mixed", append=True)
        check("mixed")
        client.load(frame.set_index("id"), "shop", "mixed")
        check("mixed")
        polars.testing.assert_frame_equal(polars.read_database("select * from mixed", engine), polars.from_pandas(frame))
        polars.from_pandas(frame[["id", "value"]]).write_database("dialect.by_polars", engine)
        check("dialect.by_polars", frame[["id", "value"]])
        client.drop("mixed", "shop")
    """)


@pytest.mark.parametrize("prelude", ["select 1", "use dialect"])
def test_a_write_is_stored_once_if_its_response_is_lost_and_its_server_dies(
    live: Shared, shop: str, python: Interpreter, balancer: Balancer, prelude: str
) -> None:
    owner = balancer.current = live.owner(shop)
    other = url_of(live, owner).partition("?")[2]
    python.run(CONNECT, url=f"jobserver://:{live.token('ann')}@{balancer.host}:{balancer.port}/shop?{other}")
    python.run("frame[:0].to_sql('kept', engine, schema='dialect', index=False, dtype={'day': sa.Date})")
    python.run("(writer := engine.connect()).exec_driver_sql(prelude), writer.commit()", prelude=prelude)
    if prelude == "use dialect":  # the dialect first asks for the session's current schema
        balancer.inject(Fault.HELD, "POST", seconds=0)
    lost = balancer.inject(Fault.CLOSED, "POST")
    python.start("frame.to_sql('kept', writer, schema='dialect', index=False, if_exists='append')")
    assert lost.met.wait(60)
    live.kill_server(owner)
    python.result()
    python.run("check('dialect.kept'), writer.close(), engine.dispose()")


def test_pandas_replaces_a_table_through_the_other_server_of_the_url(
    live: Shared, shop: str, python: Interpreter
) -> None:
    python.run(CONNECT, url=url_of(live, owner := live.owner(shop)))
    python.run("frame.to_sql('kept', engine, schema='dialect')")
    python.start("frame.to_sql('kept', engine, schema='dialect', if_exists='replace', index=False)")
    live.kill_server(owner)
    python.result()
    python.run("check('dialect.kept')")


def test_the_examples_of_the_manual_run(live: Shared, python: Interpreter) -> None:
    address = live.cluster.url("s1").replace("http://", f"ann:{PASSWORD}@")
    for word in ("to_sql", "client.load", "dbapi.connect"):
        python.run(recipe("pandas.md", word).replace("localhost:8090", address))
    assert python.run("cursor.fetchall()") == [["north", 2.5]]
    live.sql_rows("shop", "drop table visits")
    live.sql_rows("shop", "drop table all_visits")


def test_dlt_appends_replaces_and_merges(live: Shared, schema: None, client: Client) -> None:
    dlt = client(
        "dialect", PYTHONPATH=ROOT, RUNTIME__DLTHUB_TELEMETRY="false", AWS_EC2_METADATA_DISABLED="true"
    )
    dlt.run(CONNECT, url=url_of(live))
    dlt.run(DLT)
    loaded = [
        [1, 1234567.891, 1767225600, 1.25, None],
        [2, 0.5, None, None, None],
        [2, None, None, None, "${env:HOME}"],
    ]
    for mode, kept in (("append", [0, 1, 2]), ("replace", [2]), ("merge", [0, 2])):
        dlt.run(
            "load(mode, [first, {'id': 2, 'x': 0.5}]) or load(mode, [{'note': '${env:HOME}', 'id': 2}])",
            mode=mode,
        )
        text = f"select id, x, unix_seconds(at), double(price), note from dialect.by_{mode} order by id, note"
        assert dlt.run("rows(text)", text=text) == [loaded[at] for at in kept]
    live.sql_rows("shop", "drop schema dialect_staging cascade")
