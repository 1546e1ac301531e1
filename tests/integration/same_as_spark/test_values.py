"""Values arrive intact over REST, Livy and JDBC.

A timestamp must come back as the literal that Spark was given. Other expected values follow from the literals, too.
"""

import base64
import json

import pytest

from jobserver.driver.spark.root import MAJOR
from tests.fakes.hive_client import HiveClient

TIMES = [
    "0001-01-01 00:00:00",
    "1500-03-01 12:00:00",
    "1900-01-01 00:00:00",
    "1969-12-31 23:59:59.500000",
    "2026-07-01 12:00:00.000001",
    "9999-12-31 23:59:59.999999",
]
LONG = b"\xff" * 100
POINT = bytes.fromhex("0101000000000000000000F03F0000000000000040")
KEYS = {
    f"map(x'6162', 1, x'{LONG.hex()}', 2)": {"YWI=": 1, base64.b64encode(LONG).decode(): 2},
    "map(named_struct('a', 1, 'b', x'6162'), 2)": {'{"a":1,"b":"YWI="}': 2},
    "map(array(timestamp_ntz'2026-01-01 00:00:00.000001'), 1, array(timestamp_ntz'2026-01-01 00:00:00'), 2)": {
        '["2026-01-01T00:00:00.000001"]': 1,
        '["2026-01-01T00:00:00.000000"]': 2,
    },
    "map(date'2026-01-01', map(1.50, 1))": {"2026-01-01": {"1.50": 1}},
    "cast(null as map<struct<a:int>, timestamp>)": None,
}
JOB = """
def frame(spark, env, config):
    for key, value in config["settings"].items():
        spark.conf.set(key, value)
    return spark.sql(config["text"])

def rows(spark, env, config):
    return frame(spark, env, config).collect()

def groups(spark, env, config):
    return spark.sparkContext.parallelize([("a", 1), ("a", 2)], 1).groupByKey().collect()
"""


def nested(text):
    """A query with the timestamp in every position, and its row."""
    t = f"timestamp'{text}'"
    query = f"""select {t} as v, array({t}, null) as k, map({t}, array({t})) as m,
        named_struct('a', named_struct('b', {t})) as s, timestamp(null) as n"""
    return query, [text, [text, None], {text: [text]}, [[text]], None]


def all_times():
    queries, rows = zip(*map(nested, TIMES), strict=True)
    return f"select * from ({' union all '.join(queries)}) order by v", list(rows)


@pytest.fixture(scope="module")
def job(live, context):
    code = live.upload(JOB)

    def run(main, text="", settings=None):
        config = {"text": text, "settings": settings or {}}
        return live.value(code, f"{code}:{main}", context, config)

    return run


@pytest.fixture(scope="module")
def cell(live, context):
    wanted = {"kind": "sql", "conf": {"spark.jobserver.context": context}}
    session = live.ask("POST", "/sessions", json.dumps(wanted)).headers["Location"]

    def run(code):
        path = live.ask("POST", f"{session}/statements", json.dumps({"code": code})).headers["Location"]
        output = live.eventually(lambda: live.get(path)["output"], bool, 120)
        return output["data"]["application/json"]["data"] if output["status"] == "ok" else output["evalue"]

    yield run
    live.ask("DELETE", session)


@pytest.fixture(params=["rest", "rest without a limit", "livy"])
def rows(request, live, context):
    if request.param == "livy":
        return request.getfixturevalue("cell")

    def run(text):
        body = json.dumps({"sql": text, "limit": 100 if request.param == "rest" else "all"})
        result = live.ask("POST", f"/jobs?context={context}&sync=true&timeout=80", body).json["result"]
        return result["rows"] if "rows" in result else result["message"]

    return run


@pytest.mark.sample
def test_timestamps_keep_their_text_in_the_default_zone(rows):
    query, expected = all_times()
    assert rows(query) == expected
    query, row = nested("2026-07-01 12:00:00.120000")
    assert rows(query) == [row]
    assert rows("select timestamp'+10000-01-01 00:00:00'") == [["+10000-01-01 00:00:00"]]


def test_a_year_that_python_cannot_represent_keeps_its_text(rows):
    for day in ("+58136-03-02", "-0044-03-15", "1500-03-01"):
        time = f"{day} 09:00:00.120000"
        assert rows(f"select date'{day}', array(timestamp_ntz'{time}'), map(date'{day}', 1)") == [
            [day, [time], {day: 1}]
        ]


@pytest.mark.parametrize("zone", ["Europe/Amsterdam", "PST", "America/New_York", "+05:17"])
def test_timestamps_keep_their_text_in_the_zone_of_the_session(cell, job, zone):
    query, expected = all_times()
    cell(f"set time zone '{zone}'")
    assert cell(query) == expected
    settings = {"spark.sql.session.timeZone": zone, "spark.sql.legacy.timeParserPolicy": "LEGACY"}
    assert job("frame", query, settings)["rows"] == expected


def test_fields_may_have_any_name(rows):
    t, text = "timestamp'0001-01-01 00:00:00'", "0001-01-01 00:00:00"
    struct = f"named_struct('a', {t}, 'A', 1, 'b.`c', map(named_struct('x', 1), {t}))"
    assert rows(f"select {t} as a, 2 as a, array({struct}) as ``") == [
        [text, 2, [[text, 1, {'{"x":1}': text}]]]
    ]


def test_map_keys_are_base64_or_json(rows):
    assert rows(f"select {', '.join(KEYS)}") == [list(KEYS.values())]


@pytest.mark.sample
def test_no_map_entry_is_dropped(job, cell):
    settings = {"spark.sql.session.timeZone": "Europe/Berlin", "spark.sql.mapKeyDedupPolicy": "LAST_WIN"}
    query = "select map(timestamp'2026-10-25 00:30:00Z', 1, timestamp'2026-10-25 01:30:00Z', 2)"
    assert job("frame", query, settings)["rows"] == [
        [{"2026-10-25 02:30:00+02:00": 1, "2026-10-25 02:30:00+01:00": 2}]
    ]
    keys = ("named_struct('a', 1, 'a', int(null))", "named_struct('a', int(null), 'a', 1)")
    assert "map_entries()" in cell(f"select map({keys[0]}, 1, {keys[1]}, 2)")


def test_values_that_a_job_has_collected(job):
    assert job("rows", "select map(named_struct('a', 1), 2)") == [[{'{"a":1}': 2}]]
    assert job("groups") == [["a", [1, 2]]]


def test_spatial_values_are_well_known_binary(rows):
    if MAJOR < 4 or not rows("show functions like 'st_geomfromwkb'"):
        pytest.skip("this Spark has no spatial types")
    wkb = base64.b64encode(POINT).decode()
    assert rows(f"select st_geomfromwkb(x'{POINT.hex()}'), array(st_geogfromwkb(x'{POINT.hex()}'))") == [
        [{"srid": 0, "wkb": wkb}, [{"srid": 4326, "wkb": wkb}]]
    ]


async def test_superset_finds_the_names_of_views_in_the_first_column(live, context):
    url = f"{live.cluster.url(live.ids[0])}/jdbc/{context}"
    pyhive, other = await HiveClient(url, {"User-Agent": "Python/THttpClient"}).open(), HiveClient(url)
    await other.open()
    await other.rows("create schema marts")
    await other.rows("create view marts.recent as select 1 as a")
    assert await pyhive.rows("SHOW VIEWS IN `marts`") == [("recent",)]
    described = await pyhive.call("GetResultSetMetadata", {1: await pyhive.start("SHOW VIEWS")})
    assert [column.text(1) for column in described[2][1]] == ["viewName"]
    assert await other.rows("SHOW VIEWS IN `marts`") == [("marts", "recent", False)]
