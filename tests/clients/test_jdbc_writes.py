"""Writes through PyHive, impyla, pandas and dlt with their defaults, and the manual's recipe for hive-jdbc."""

import pytest

from tests.clients.cluster import PASSWORD
from tests.clients.interpreter import ClientError
from tests.clients.manual import recipe
from tests.clients.test_jdbc import hive_jdbc

CONNECT = """
    import datetime, impala.dbapi, pandas, sqlalchemy
    engine = sqlalchemy.create_engine(url, connect_args={"configuration": {"spark.jobserver.context": shop}})
    cursor = (connection := engine.raw_connection()).cursor()

    def rows(text, parameters=None):
        cursor.execute(text, parameters)
        return [[value if value is None else str(value) for value in row] for row in cursor.fetchall()]
"""
READINGS = """
    frame = pandas.DataFrame({
        "value": [1234567.891, float("-inf"), None],
        "id": [123456789, None, 3],
        "note": ["Dear ${name} ${env:HOME}", "2026-01-02", "it's C:\\\\temp"],
        "day": [datetime.date(2026, 1, 2), datetime.date(1999, 12, 31), None],
        "time": pandas.to_datetime(["2026-01-02 03:04:05.123456", "1999-12-31 23:59:59.000001", None]),
    })
"""
IMPYLA = """
    connect = lambda: impala.dbapi.connect("127.0.0.1", port, "writes", user="ann", password=password, auth_mechanism="PLAIN")
    options = {"cursor_configuration": {"spark.jobserver.context": shop}}
    engine = sqlalchemy.create_engine("impala://", creator=connect, execution_options=options)
"""
DLT = """
    import datetime, dlt, sqlalchemy
    engine = sqlalchemy.create_engine(url, connect_args={"configuration": {"spark.jobserver.context": shop}})
    pipeline = dlt.pipeline("shop", "pipelines", destination=dlt.destinations.sqlalchemy(engine), dataset_name="writes")
    at = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC)

    def load(mode, rows):
        pipeline.run(rows, table_name=f"by_{mode}", write_disposition=mode, primary_key="id")
"""
INSERT = recipe("jdbc.md", "INSERT INTO").strip()
UNCAST = "INSERT INTO events VALUES (?, ?, ?)"
DAY, TIME = "2026-01-02", "2026-01-02 03:04:05.123456"


@pytest.fixture
def python(live, shop, thrift_port, client):
    """PyHive in a new schema, which contains the empty table `events`."""
    started = client("jdbc")
    url = f"hive://ann:{live.token('ann')}@127.0.0.1:{thrift_port}/%s?auth=CUSTOM"
    started.run(CONNECT, url=url % "default", shop=shop)
    started.run("cursor.execute('create schema writes')")
    started.run(CONNECT, url=url % "writes")
    started.run("cursor.execute('create table events (day date, time timestamp, note string) using parquet')")
    yield started
    started.run("cursor.execute('drop schema writes cascade')")


def rows(python, text, *parameters):
    return python.run("rows(text, parameters)", text=text, parameters=parameters or None)


@pytest.mark.sample
@pytest.mark.parametrize("dialect", ["pyhive", "impyla"])
def test_a_frame_that_pandas_writes_reads_and_writes_back_keeps_its_values(
    python, thrift_port, shop, dialect
):
    if dialect == "impyla":
        python.run(IMPYLA, port=thrift_port, password=PASSWORD)
    python.run(READINGS)
    python.run("frame.to_sql('readings', engine)")
    python.run("again = pandas.read_sql('select * from readings', engine)")
    python.run("again.to_sql('readings', engine, if_exists='replace', index=False, method='multi')")
    assert rows(python, "select value, id, note, date(day), time from readings order by index") == [
        ["1234567.891", "123456789.0", "Dear ${name} ${env:HOME}", DAY, TIME],
        ["-inf", None, DAY, "1999-12-31", "1999-12-31 23:59:59.000001"],
        [None, "3.0", r"it's C:\temp", None, None],
    ]


def test_sqlalchemy_reflects_tables_with_defaults_and_partitions(python):
    rows(
        python,
        "create table pages (public boolean default true, day date) using parquet partitioned by (day)",
    )
    python.run("(found := sqlalchemy.MetaData()).reflect(engine)")
    assert python.run("found.tables['pages'].columns.keys()") == ["public", "day"]


def test_dlt_appends_replaces_and_merges(python, live, shop, thrift_port, client):
    dlt = client("dlt", RUNTIME__DLTHUB_TELEMETRY="false", AWS_EC2_METADATA_DISABLED="true")
    url = f"hive://ann:{live.token('ann')}@127.0.0.1:{thrift_port}/default?auth=CUSTOM"
    dlt.run(DLT, url=url, shop=shop)
    for mode, kept in (("append", [0, 1, 2]), ("replace", [2]), ("merge", [0, 2])):
        dlt.run("load(mode, [{'id': 1, 'x': 1234567.891, 'at': at}, {'id': 2, 'x': 0.5}])", mode=mode)
        dlt.run("load(mode, [{'note': '${env:HOME}', 'id': 2}])")
        loaded = [
            ["1", "1234567.891", "1767225600", None],
            ["2", "0.5", None, None],
            ["2", None, None, "${env:HOME}"],
        ]
        found = rows(python, f"select id, x, unix_seconds(at), note from by_{mode} order by id, note")
        assert found == [loaded[at] for at in kept]
    rows(python, "drop schema writes_staging cascade")


def test_to_sql_ignores_column_names_and_time_zones(python):
    python.run("""
        frame = pandas.DataFrame({"low": [1], "high": [9]})
        for columns in (["low", "high"], ["high", "low"]):
            frame[columns].to_sql("ranges", engine, index=False, if_exists="append", method="multi")
    """)
    assert rows(python, "select low, high from ranges order by low") == [["1", "9"], ["9", "1"]]

    [[zone]] = rows(python, "select current_timezone()")
    python.run("frame = pandas.DataFrame({'time': [pandas.Timestamp('2026-01-02 12:00+13:37')]})")
    instant = python.run("int(frame.time[0].timestamp())")
    python.run("frame.to_sql('readings', engine)")
    assert rows(python, "select time from readings") == [["2026-01-02 12:00:00"]]
    python.run("frame['time'] = frame.time.dt.tz_convert(zone)", zone=zone)
    python.run("frame.to_sql('readings', engine, if_exists='replace')")
    assert rows(python, "select unix_seconds(time) from readings") == [[str(instant)]]


def test_pyhives_dates_are_stored_and_invalid_ones_rejected(python):
    insert = UNCAST.replace("?", "%s")
    python.run("now = datetime.datetime.fromisoformat(time)", time=TIME)
    python.run(r"rows(text, (now.date(), now, 'C:\\temp'))", text=insert)
    with pytest.raises(ClientError, match=r"INVALID_TYPED_LITERAL.*2026-02-30"):
        rows(python, insert, "2026-02-30", TIME, "invalid")
    with pytest.raises(ClientError, match="CANNOT_SAFELY_CAST"):
        rows(python, insert, TIME, TIME, "a time in a date column")
    assert rows(python, "table events") == [[DAY, TIME, r"C:\temp"]]


@pytest.mark.parametrize("version", [2, 4])
def test_hive_jdbc_needs_casts_for_dates_and_doubled_backslashes(
    python, shop, thrift_port, tmp_path, version
):
    address = f"jdbc:hive2://127.0.0.1:{thrift_port}/writes?spark.jobserver.context={shop}"
    awkward = "it's \\'C:\\temp\\"
    with hive_jdbc(address, tmp_path, version=version) as jdbc:
        jdbc(f"prepare {UNCAST}")
        assert "CANNOT_SAFELY_CAST" in jdbc(f"dated {DAY},{TIME},uncast")
        jdbc(f"prepare {INSERT}")
        for note in (r"C:\temp", awkward.replace("\\", "\\\\")):
            assert jdbc(f"dated {DAY},{TIME},{note}") == "true"
    assert rows(python, "select * from events order by note") == [
        [DAY, TIME, "C:\temp"],
        [DAY, TIME, awkward],
    ]


def test_hive_jdbc_gets_update_counts(python, shop, thrift_port, tmp_path):
    address = f"jdbc:hive2://127.0.0.1:{thrift_port}/writes?spark.jobserver.context={shop}"
    with hive_jdbc(address, tmp_path, version=4) as jdbc:
        for text, count in (
            ("create table counted as select id from range(5)", 5),
            ("insert into counted values (5), (6)", 2),
            ("update counted set id = -id where id > 3", 3),
            ("delete from counted where id = 100", 0),
            ("create table uncounted (id int) using parquet", 0),
            ("insert into uncounted values (1)", -1),
        ):
            assert jdbc(f"count {text}") == f"{count} {count}", text
