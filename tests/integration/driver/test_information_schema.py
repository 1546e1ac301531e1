"""`information_schema` on Spark: its rows, their freshness, and what the level `query` sees of them."""

import pytest

from jobserver.model.access.table_names import parse_tables
from tests.integration.driver.test_limited_sql import REFUSAL, jdbc, message, rest, rows

pytestmark = [pytest.mark.spark35, pytest.mark.sample]

NAMES = "select table_name from information_schema.tables order by 1"
EDGES = "select dependent_name, dependent_kind, source_schema, source_name, source_kind from information_schema.dependencies"
ALL = ["frame", "logs", "names", "orders", "recent", "totals"]


@pytest.fixture(scope="module", autouse=True)
def catalog(context):
    context.python("""
    env.named_objects.update("Frame", lambda: spark.range(3))
    """)
    context.sql(
        "create schema shop comment 'Sales'",
        "create table shop.orders (id bigint not null comment 'The key', code varchar(5), price decimal(9, 2) default 5,"
        " tags array<string>, day date) partitioned by (day) comment 'All orders'",
        "insert into shop.orders values (1, 'a', 2, null, date'2024-01-01')",
        "create table logs (line string, hour int) using parquet partitioned by (hour)",
        "create view recent as with logs as (select * from shop.ORDERS) select id from logs where id in (select id from frame)",
        "create materialized view totals comment 'Counted' as select count(*) n from recent",
        "create view names as select table_name from information_schema.tables",
    )


def test_every_kind_of_table_is_listed_with_its_columns(context):
    schemas, tables, columns, views, times = context.results(
        "select catalog_name, schema_name, comment from information_schema.schemata where schema_name = 'shop'",
        "select table_name, table_schema, table_type, table_kind, comment, format, layout, row_count"
        " from INFORMATION_SCHEMA.Tables where table_name != 'names'",
        "select ordinal_position, column_name, data_type, is_nullable, column_default, character_maximum_length,"
        " numeric_precision, numeric_scale, comment from spark_catalog.information_schema.columns where table_name = 'orders'",
        "select table_name, view_definition from information_schema.views where table_name in ('names', 'totals', 'logs')",
        "select size_bytes > 0, created_at <= changed_at, changed_at > now() - interval 10 minutes"
        " from information_schema.tables where table_name = 'orders'",
    )
    assert schemas == [["spark_catalog", "shop", "Sales"]]
    assert tables == [
        ["frame", "default", "VIEW", "named DataFrame", None, None, None, 3],
        ["logs", "default", "BASE TABLE", "file table", None, "parquet", "PARTITIONED BY (`hour`)", None],
        ["orders", "shop", "BASE TABLE", "stored table", "All orders", None, "PARTITIONED BY (`day`)", 1],
        ["recent", "default", "VIEW", "view", None, None, None, None],
        ["totals", "default", "VIEW", "materialized view", "Counted", None, None, 1],
    ]
    assert columns == [
        [1, "id", "bigint", "NO", None, None, 19, 0, "The key"],
        [2, "code", "varchar(5)", "YES", None, 5, None, None, None],
        [3, "price", "decimal(9,2)", "YES", "5", None, 9, 2, None],
        [4, "tags", "array<string>", "YES", None, None, None, None, None],
        [5, "day", "date", "YES", None, None, None, None, None],
    ]
    assert views == [
        ["names", "select table_name from information_schema.tables"],
        ["totals", "select count(*) n from recent"],
    ]
    assert times == [[True, True, True]]
    assert "column_name" in str(context.sql("describe information_schema.columns"))


def test_check_constraints_are_listed(context):
    context.sql("alter table shop.orders add constraint positive check (price > 0)")
    assert context.results(
        "table information_schema.table_constraints", "table information_schema.check_constraints"
    ) == [
        [["spark_catalog", "shop", "positive", "spark_catalog", "shop", "orders", "CHECK", "YES"]],
        [["spark_catalog", "shop", "positive", "price > 0", "orders"]],
    ]


def test_the_columns_are_those_that_spark_describes(context):
    query = "select column_name, data_type from information_schema.columns where table_name = '{}'"
    for name in ("frame", "logs", "recent", "totals"):
        listed, described = context.results(query.format(name), f"describe {name}")
        assert set(map(tuple, listed)) == {(row[0], row[1]) for row in described if row[0][0] != "#"}


def test_columns_of_the_same_type_keep_their_own_details(context):
    context.sql(
        "create table alike (a int default 1 comment 'x', b int not null default 2, c int, d int default 1,"
        " e char(2), f string, g struct<x: varchar(3)>, h struct<x: string>)"
    )
    try:
        assert context.sql(
            "select column_name, data_type, column_default, is_nullable, comment from information_schema.columns"
            " where table_name = 'alike'"
        ) == [
            ["a", "int", "1", "YES", "x"],
            ["b", "int", "2", "NO", None],
            ["c", "int", None, "YES", None],
            ["d", "int", "1", "YES", None],
            ["e", "char(2)", None, "YES", None],
            ["f", "string", None, "YES", None],
            ["g", "struct<x:varchar(3)>", None, "YES", None],
            ["h", "struct<x:string>", None, "YES", None],
        ]
    finally:
        context.sql("drop table alike")


def test_a_view_of_an_old_version_depends_on_its_table(context):
    version = context.sql("describe history shop.orders")[-1][0]
    context.sql(f"create view earlier as select id from shop.orders version as of {version}")
    try:
        assert context.sql(f"{EDGES} where dependent_name = 'earlier'") == [
            ["earlier", "view", "shop", "orders", "stored table"]
        ]
    finally:
        context.sql("drop view earlier")


def test_dependencies_name_the_direct_sources_of_views_and_streams(context, tmp_path):
    found = context.python(
        """
    import time
    spark.sql("create table source as select 1 id")
    writer = spark.readStream.table("source").writeStream.queryName("copying")
    query = writer.option("checkpointLocation", config["folder"]).toTable("copy")
    try:
        query.processAllAvailable()
        deadline = time.monotonic() + 60  # the driver learns of a stream's progress in the background
        while "copying" not in str(found := spark.sql(config["edges"]).collect()) and time.monotonic() < deadline:
            time.sleep(0.05)
        return sorted(map(list, found))
    finally:
        query.stop()
        spark.sql("drop table source"), spark.sql("drop table copy")
    """,
        folder=str(tmp_path),
        edges=EDGES,
    )
    assert found == [
        ["copy", "stored table", None, "copying", "stream"],
        ["copying", "stream", "default", "source", "stored table"],
        ["names", "view", "information_schema", "tables", None],
        ["recent", "view", "default", "frame", "named DataFrame"],
        ["recent", "view", "shop", "orders", "stored table"],
        ["totals", "materialized view", "default", "recent", "view"],
    ]


@pytest.mark.parametrize("run", [rest, jdbc])
def test_a_repeated_query_sees_each_change(context, run):
    texts = [
        "select count(*) from frame, information_schema.tables where id = 1",
        "select count(*) from names",
    ]

    def counts():
        return {rows(run(context.driver, text, None))[0][0] for text in texts * 3}

    assert counts() == {len(ALL)}
    context.sql("create table added (id int)")
    assert counts() == {len(ALL) + 1}
    context.sql("drop table added")
    assert counts() == {len(ALL)}


def test_a_dataframe_and_its_saved_plan_read_the_current_rows(context):
    assert context.python("""
    import json
    frame, java = spark.table("information_schema.tables"), spark._jvm.jobserver
    plans = java.SavedPlans(spark._jsparkSession, None, "python")
    saved = json.loads(java.PlanWriter(plans).write(frame._jdf, 2**20))
    before = frame.count()
    spark.sql("create table added (id int)")
    counts = [frame.count(), java.PlanReader(plans).read(saved["data"]).count()]
    spark.sql("drop table added")
    return [before, *counts]
    """) == [len(ALL), len(ALL) + 1, len(ALL) + 1]


@pytest.mark.parametrize("run", [rest, jdbc])
def test_the_level_query_sees_only_its_grants_also_through_a_cached_view(context, run):
    def seen(text, granted="names, recent, frame"):
        return rows(run(context.driver, text, parse_tables(granted)))

    context.sql("cache table names", "cache table information_schema.tables")
    try:
        assert rows(run(context.driver, NAMES, None)) == [[name] for name in ALL]
        for text in (NAMES, "select * from names order by 1"):
            assert seen(text) == [["frame"], ["names"], ["recent"]]
            assert seen(text, "names, shop.*") == [["names"], ["orders"]]
    finally:
        context.sql("clear cache")
    assert seen("select (select count(*) from information_schema.columns) from frame limit 1") == [[3]]
    assert seen("select schema_name from information_schema.schemata") == [["default"]]
    assert seen("select count(view_definition) from information_schema.views") == [[0]]
    assert seen(EDGES) == [["recent", "view", "default", "frame", "named DataFrame"]]


def test_what_would_keep_old_rows_is_refused(context):
    for source in ("information_schema.tables", "names"):
        error = context.error(f"create materialized view kept as select table_name from {source}")
        assert "A materialized view cannot read information_schema" in error
    assert "does not support" in context.error(
        "insert into information_schema.schemata values ('a', 'b', 'c')"
    )
    direct, joined, recipe = context.python("""
    tables, errors = spark.table("information_schema.tables"), []
    for attempt in (
        lambda: spark.readStream.table("information_schema.tables").writeStream.format("noop").start(),
        lambda: spark.readStream.table("shop.orders").crossJoin(tables).writeStream.format("noop").start(),
        lambda: env.named_objects.update("kept", lambda: tables, strategy="none"),
    ):
        try:
            attempt()
        except Exception as error:
            errors.append(str(error))
    return errors
    """)
    assert "does not support" in direct
    assert "A stream cannot read information_schema" in joined
    assert "because it reads information_schema" in recipe


def test_a_schema_of_that_name_replaces_the_built_in_one(context):
    context.sql("create schema information_schema", "create table information_schema.tables as select 7 id")
    try:
        assert context.sql("table information_schema.tables") == [[7]]
        assert "TABLE_OR_VIEW_NOT_FOUND" in context.error("table information_schema.columns")
        assert REFUSAL in message(
            rest(context.driver, "table information_schema.tables", parse_tables("frame"))
        )
    finally:
        context.sql("drop schema information_schema cascade")
    assert context.sql(NAMES) == [[name] for name in ALL]


def test_a_new_driver_lists_the_same_rows(context):
    queries = [
        f"table information_schema.{name}" for name in ("columns", "dependencies", "check_constraints")
    ]
    before = context.results(*queries)
    context.fail_over()
    assert context.results(*queries) == before
