"""JDBC statements in a real driver: all that leans on the insides of Spark. The real clients are in `tests/clients`."""

import pyspark
import pytest

from tests.fakes.hive_client import HiveClient, HiveError
from tests.integration.job_kinds.asking import sql

SPARK_4 = not pyspark.__version__.startswith("3.")
VALUES = {
    "true": True,
    "-128y": -128,
    "32767s": 32767,
    "-1": -1,
    "9223372036854775807": 2**63 - 1,
    "0.1f": 0.1,
    "double('-inf')": float("-inf"),
    "0.00000000000000000010": "0.00000000000000000010",
    "'é😀\\n\"\\\\'": 'é😀\n"\\',
    "x'00ff'": b"\0\xff",
    "date'1500-02-28'": "1500-02-28",
    "timestamp'2026-01-02 03:04:05.123456Z'": "2026-01-02 12:04:05.123456",
    "timestamp_ntz'2026-01-02 03:04:05'": "2026-01-02 03:04:05",
    "interval '1-2' year to month": "1-2",
    "interval '-1 2' day to hour": "-1 02:00:00.000000000",
    "make_interval(1, 2, 0, 3)": "1 years 2 months 3 days",
    "map(array(1), interval '1' year)": '{"[1]":"1-0"}',
    "array('a\"', null)": '["a\\"",null]',
    "map(1, named_struct('d', date'2026-01-02', 'n', 1.50))": '{"1":{"d":"2026-01-02","n":1.50}}',
    "null": None,
    **({"parse_json('{\"a\": 1}')": '{"a":1}'} if SPARK_4 else {}),
}


@pytest.fixture
async def client(live, context):
    return await HiveClient(f"{live.cluster.url(live.ids[0])}/jdbc/{context}").open()


async def test_values_of_all_types_arrive_and_so_do_their_nulls(client):
    query = f"select {', '.join(f'if(id = 0, {value}, null)' for value in VALUES)} from range(2)"
    rows = await client.rows(query, settings={"spark.sql.session.timeZone": "Asia/Tokyo"})
    assert rows == [tuple(VALUES.values()), (None,) * len(VALUES)]
    assert await client.rows("select current_user(), current_timezone() = 'Asia/Tokyo'") == [
        ("anonymous", False)
    ]


@pytest.mark.parametrize("size", [10, 200_000])
async def test_settings_reach_the_tasks_of_small_and_large_queries(client, size):
    query = f"select try_to_timestamp('2020-1-1 x', if(id = 0, 'yyyy-MM-dd', 'y')) from range({size}) where id = 0"
    for policy, wanted in (("LEGACY", "2020-01-01 00:00:00"), ("CORRECTED", None)):
        await client.rows(f"set spark.sql.legacy.timeParserPolicy = {policy}")
        assert await client.rows(query) == [(wanted,)]


async def test_named_data_is_listed_and_read_from_its_cache_under_all_its_names(client):
    assert ("default", "spark_catalog") in await client.listing("GetSchemas")
    assert [row[1:4] for row in await client.listing("GetTables", "def%", "rows_of%")] == [
        ("default", "rows of all", "VIEW")
    ]
    columns = [row[3:6] for row in await client.listing("GetColumns", "default", "amounts")]
    assert columns == [("id", -5, "BIGINT"), ("part", -5, "BIGINT"), ("name", 12, "STRING")]
    assert await client.rows("show tables like 'amounts'") == [("default", "amounts", False)]
    assert [row[:2] for row in await client.rows("show table extended like 'amounts'")] == [
        ("default", "amounts")
    ]
    names = ("AMOUNTS", "default.amounts", "global_temp.amounts", "`Rows Of All`")
    assert (
        await client.rows(" union all ".join(f"select id from {name} where id = 7" for name in names))
        == [(7,)] * 4
    )
    with pytest.raises(HiveError, match="whole context shares"):
        await client.rows("drop view amounts")
    assert "InMemory" in (await client.rows("explain select * from amounts"))[0][0]


async def test_a_global_view_is_named_data_and_others_follow_its_updates_and_removal(live, context, client):
    other = await HiveClient(client.url).open()
    await client.rows("create global temp view passed as select 1 as a")
    assert await other.rows("select * from passed") == [(1,)]
    with pytest.raises(HiveError, match="ALREADY_EXISTS"):
        await client.rows("create global temp view passed as select 2 as a")
    await client.rows("create or replace global temp view passed as select 'x' as b, array(2) as c")
    assert await other.rows("select * from passed") == [("x", "[2]")]
    assert sql(live, context, "select * from passed").json["result"]["rows"] == [["x", [2]]]
    assert sql(live, context, "show tables like 'passed'").json["result"]["rows"] == [
        ["default", "passed", False]
    ]
    await client.rows("drop view global_temp.passed")
    with pytest.raises(HiveError, match="TABLE_OR_VIEW_NOT_FOUND"):
        await other.rows("select * from passed")


async def test_a_bad_schema_refuses_the_connection_and_a_failing_task_only_its_statement(client):
    with pytest.raises(HiveError, match=r"schema nowhere.*SCHEMA_NOT_FOUND"):
        await HiveClient(client.url).open({"use:database": "nowhere"})
    with pytest.raises(HiveError, match="no 0") as failure:
        await client.rows("select raise_error('no ' || id) from range(1)")
    assert "\tat " not in failure.value.args[0]
    assert await client.rows("select 1 where false") == []


async def test_the_keywords_are_those_of_spark(client):
    keywords = (await client.call("GetInfo", {1: client.session, 2: 10006}))[2].text(1).split(",")
    assert "SELECT" in keywords
    assert keywords == [word for (word,) in await client.rows("select keyword from sql_keywords()")]
