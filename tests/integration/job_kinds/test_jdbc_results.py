"""Large JDBC results and listings of several catalogs, in a real driver."""

import pytest

from jobserver.protocols.jdbc import thrift
from tests.fakes.hive_client import HiveClient, HiveError, rows_in

JDBC_CATALOG = "org.apache.spark.sql.execution.datasources.v2.jdbc.JDBCTableCatalog"
NOW = "reflect('java.lang.System', 'currentTimeMillis')"


@pytest.fixture
async def client(live, context):
    return await HiveClient(f"{live.cluster.url(live.ids[0])}/jdbc/{context}").open()


async def ids(client, query):
    handle, rows = await client.start(query), []
    while page := await client.fetch(handle, 100_000):
        rows += page
    return [row[0] for row in rows]


async def test_partitions_are_computed_at_the_same_time_and_arrive_in_their_order(client):
    nap = "reflect('java.lang.Thread', 'sleep', if(id = 0, 1000l, 0l))"
    rows = await client.rows(f"select id, {NOW}, {nap}, {NOW} from range(0, 4000, 1, 4) where id % 1000 = 0")
    assert [row[0] for row in rows] == [0, 1000, 2000, 3000]
    assert int(rows[1][1]) < int(rows[0][3]), "the second task waited for the first"


@pytest.mark.parametrize(
    ("query", "expected"),
    [
        ("select id from range(0, 30000, 1, 7) order by -id", range(29999, -1, -1)),
        ("select id from range(0, 30000, 1, 2) order by -id offset 20000", range(9999, -1, -1)),
        ("select id from range(0, 90000, 1, 3) where id > 9 limit 40000 offset 17000", range(17010, 57010)),
        # like Spark, it does not compute the second partition, which would fail
        ("select if(id < 5000, id, raise_error('late')) from range(0, 10000, 1, 2) limit 5000", range(5000)),
        ("select id from range(5000) where id < rand() - 1", []),
    ],
)
async def test_order_limit_and_offset_hold_across_partitions(client, query, expected):
    assert await ids(client, query) == list(expected)


async def test_the_error_of_a_task_fails_the_statement_with_its_message(client):
    with pytest.raises(HiveError, match="no 4000") as failure:
        await client.rows("select if(id = 4000, raise_error('no ' || id), id) from range(0, 5000, 1, 2)")
    assert "\tat " not in failure.value.args[0]


@pytest.mark.parametrize("offset", [0, 700])  # the skipped rows alone exceed the limit
async def test_an_endless_result_has_its_first_rows_and_fails_only_at_the_limit(client, offset):
    endless = "select id, repeat('x', 200000) from range(0, 1000000000000, 1, 1000)"
    handle = await client.start(f"{endless} offset {offset}")
    fetched = []
    with pytest.raises(HiveError, match=r"contexts\.result_limit.*54000"):  # noqa: PT012 - any page may fail
        while page := await client.fetch(handle):
            fetched += [row[0] for row in page]
    assert fetched == list(range(offset, offset + 128 * 2**20 // 200_010))
    await client.call("CloseOperation", {1: handle})


async def test_a_few_rows_that_exceed_the_heap_have_their_first_rows_too(client):
    handle = await client.start(
        "select id, repeat('x', 4000000 + int(id)) from range(0, 9000, 1, 2) limit 1000"
    )
    assert [(row[0], len(row[1])) for row in await client.fetch(handle, 1)] == [(0, 4_000_000)]
    await client.call("CloseOperation", {1: handle})


async def test_a_page_does_not_collect_the_rows_before_it(client):
    """Decoded in the driver, the skipped rows would exceed the default `spark.jobserver.maxCollectSize`."""
    handle = await client.start("select id from range(0, 9000000, 1, 1) limit 2 offset 8000000")
    assert [row[0] for row in await client.fetch(handle, 10)] == [8_000_000, 8_000_001]
    await client.call("CloseOperation", {1: handle})


async def test_listings_cover_all_catalogs_and_show_declared_types(client, tmp_path):
    async def listed(name, catalog=None, *patterns):
        handle = (await client.call(name, {1: client.session, **dict(enumerate([catalog, *patterns], 2))}))[2]
        log = rows_in(await client.call("FetchResults", {1: handle, 3: thrift.long(9), 4: 1}))
        return await client.rest(handle), [line for (line,) in log[2:]]

    await client.rows(
        "select reflect('java.lang.System', 'setProperty', 'derby.stream.error.file', '/dev/null')"
    )
    settings = {"": JDBC_CATALOG, ".url": "jdbc:derby:memory:listed;create=true"}
    await client.open(
        {"spark.sql.catalog.broken": "no.Such"}
        | {f"spark.sql.catalog.db{key}": settings[key] for key in settings}
    )
    await client.rows("create table db.APP.CODES (n int)")
    await client.rows(f"create table codes (a varchar(5), b char(2)) using parquet location '{tmp_path}'")

    assert await listed("GetCatalogs") == ([("broken",), ("db",), ("spark_catalog",)], [])
    schemas, warnings = await listed("GetSchemas")
    assert {("APP", "db"), ("default", "spark_catalog")} <= set(schemas)
    assert ["catalog broken is missing from the listing" in line for line in warnings] == [True]
    with pytest.raises(HiveError, match=r"no\.Such"):
        await listed("GetSchemas", "broken")
    both = [("db", "APP", "CODES", "TABLE"), ("spark_catalog", "default", "codes", "TABLE")]
    for catalog, expected in ((None, both), ("db", both[:1]), ("spark_catalog", both[1:]), ("other", [])):
        assert [row[:4] for row in (await listed("GetTables", catalog, "%", "codes"))[0]] == expected
    assert [row[3:7] for row in (await listed("GetColumns", None, "%", "codes"))[0]] == [
        ("n", 4, "INT", 10),
        ("a", 12, "VARCHAR(5)", 5),
        ("b", 1, "CHAR(2)", 2),
    ]
    await client.rows("drop table codes")
