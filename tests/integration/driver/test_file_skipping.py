"""Statements read only the files that may match, and verify what they read. The query that made a table is the oracle."""

import json
import random
import shutil
import tarfile

import pytest

from checkpoint import catalog
from checkpoint.history import number_of
from checkpoint.stores.local import LocalFiles
from jobserver.jvm.build import accelerator_jar
from jobserver.kubernetes.pod_spec import ACCELERATOR_DISK
from tests.frozen import FOLDER
from tests.integration.driver.test_limited_sql import rest, rows
from tests.integration.harness.driver_client import LIMIT, eventually
from tests.integration.harness.table_context import Context

pytestmark = [pytest.mark.spark35, pytest.mark.matrix, pytest.mark.sample]

DISK = 4 * 2**20
ON_SPARK = "set spark.jobserver.accelerator = false"
LONG = "repeat('x', 31)"
VALUES = {
    "int": ["-2147483648", "-1", "0", "7", "2147483647"],
    "long": ["-9223372036854775808", "9007199254740992", "9007199254740993", "9223372036854775807"],
    "boolean": ["false", "true"],
    "double": ["'-inf'", "-1.5", "'-0.0'", "0", "4.9e-324", "1e300", "'inf'", "'nan'"],
    "float": ["'-0.0'", "0", "0.1", "3.4e38", "'nan'"],
    "decimal(5,2)": ["-999.99", "0", "0.01", "10"],
    "decimal(38,10)": ["-1e27BD", "-0.0000000001", "1.28", "1e27BD"],
    "date": ["'0001-01-01'", "'1582-10-04'", "'1582-10-10'", "'1969-12-31'", "'9999-12-31'"],
    "timestamp": ["'1000-01-01'", "'1890-01-01 00:00:00.000001'", "'2024-03-31 02:30'", "'2024-10-27 02:30'"],
    "timestamp_ntz": ["'1500-02-28'", "'1969-12-31 23:59:59.999999'", "'2024-03-31 02:30'"],
    "string": [
        *("''", "'A'", "'a'", "'a '", "'é'", "'\ufffd'", "'\U0001f600'", "x'ff'", "repeat('\U0010ffff', 40)"),
        *(f"{LONG} || '{end}'" for end in ("a", "aa", "ab", "b", "\ud7ffz", "\U0010ffffz")),
        "repeat('y', 9000)",
    ],
}
GENERATED = """
    spark.conf.set("spark.sql.session.timeZone", "Europe/Berlin")
    spark.conf.set("spark.jobserver.accelerator", str(config["accelerated"]))
    spark.sparkContext.setLocalProperty("spark.scheduler.pool", None if config["accelerated"] else "background")
    filters = config["filters"]
    picks = ", ".join(f"sort_array(collect_list(if({each}, id, null)))" for each in filters)
    expected = spark.sql(f"select {picks} from ({config['rows']})").first()
    queries = [f"select {n} n, id from edges where {each}" for n, each in enumerate(filters)]
    if not config["accelerated"]:
        queries = [" union all ".join(queries)]
    found = [row for query in queries for row in spark.sql(query).collect()]
    return [each for n, each in enumerate(filters) if sorted(id for m, id in found if m == n) != expected[n]]
"""
FROZEN = """
    from pathlib import Path
    from checkpoint import index
    from checkpoint.records import FileEntry
    from jobserver.driver.spark.stored_rows import describe_files, read_rows

    folder = Path(config["folder"])
    expected, url = spark.sql((folder / "query.sql").read_text()), f"file:{folder}/rows"
    found = read_rows(spark, expected._jdf.schema().asNullable(), url, index=(folder / "root.json").read_text())
    entries = index.decode((folder / "rows/_index-1-0").read_bytes())
    described = describe_files(spark, url, [FileEntry(each.name, each.size) for each in entries])
    return [found.where("id > 500").collect() == expected.where("id > 500").collect(), described == entries]
"""


@pytest.fixture(scope="module")
def context(tmp_path_factory, java):
    accelerator_jar(java)
    settings = {"spark.master": "local[2]", "spark.sql.shuffle.partitions": "2", ACCELERATOR_DISK: str(DISK)}
    context = Context(tmp_path_factory.mktemp("skipping"), spark_conf=settings)
    yield context
    context.process.stop()


def days(count, rows):
    """A query with one file for each day. A row takes about 130 bytes."""
    columns = f"id, int(id div {rows}) day, id / 7 share, sha2(string(id), 512) text"
    return f"select {columns} from range(0, {count * rows}, 1, {count})"


def engine(context, query):
    return context.sql(f"explain {query}")[0][0].partition("== Engine ==\n")[2].strip()


def generated_filters(columns, count):
    dice = random.Random(111)

    def test(column):
        one, other = (dice.choice([*columns[column], "null"]) for _ in range(2))
        operator = dice.choice(["=", "<=>", "<", "<=", ">", ">=", "!="])
        forms = [f"{column} {operator} {one}", f"{one} {operator} {column}"] * 3
        forms += [f"{column} in ({one}, {other})", f"{column} is null", f"{column} is not null"]
        forms += [f"{column} in ({', '.join([one] * 6 + columns[column][1::2] * 6)})"]
        forms += [f"startswith({column}, {one})"] * 3 * column.startswith("string")
        forms += [column, f"not {column}"] * column.startswith("boolean")
        return dice.choice(forms)

    def condition():
        one, other = (test(dice.choice(list(columns))) for _ in range(2))
        return dice.choice([one] * 5 + [f"not ({one})", f"({one} or {other})", f"({one} and {other})"])

    return [condition() for _ in range(count)]


@pytest.fixture(scope="module")
def edges(context):
    """A table with one or two values of each column in a file, its query, and the values of its columns."""
    columns = {
        kind.replace("(", "_").replace(",", "_").strip(")") + "_c": (kind, values)
        for kind, values in VALUES.items()
    }
    columns = {
        name: [f"cast({each} as {kind})" for each in values] for name, (kind, values) in columns.items()
    }
    if not context.python("\n    return spark.version").startswith("3."):
        columns["cased"] = [f"collate('{each}', 'UTF8_LCASE')" for each in ("a", "B", "b", "C")]
    # The first files have equal values. Later ones mix them with others, and with nulls.
    picks = ", ".join(
        f"array({', '.join(values)}, null)[int((id div 2 + id % 2 * (id div 40)) % {len(values) + 1})] {name}"
        for name, values in columns.items()
    )
    first, second = (f"select id, {picks}, {{}} from range(0, 120, 1, {files})" for files in (40, 1))
    padding = "array_join(transform(sequence(1, 250), n -> sha2(string(id * 1000 + n), 512)), '') padding"
    first = first.format(padding).replace("range(0, 120, 1, 40)", "range(0, 120, 1, 60)")
    second = second.format(f"{padding}, int(id) added").replace("range(0, 120,", "range(120, 160,")
    context.sql(
        "set spark.sql.session.timeZone = Europe/Berlin",
        f"create table edges as {first}",
        "alter table edges add column added int default 130",
        f"insert into edges {second}",
    )
    return f"select *, 130 added from ({first}) union all {second}", columns | {"added": ["7", "130", "159"]}


MORE_FILTERS = pytest.mark.extended("the first 40 filters")


@pytest.mark.parametrize(
    "first", [pytest.param(at, marks=[MORE_FILTERS] * (at >= 40)) for at in range(0, 120, 10)]
)
def test_generated_filters_give_the_same_rows_on_spark(context, edges, first):
    query, columns = edges
    filters = generated_filters(columns, first + 10)[first:]
    assert context.python(GENERATED, rows=query, filters=filters, accelerated=False) == []


def test_generated_filters_give_the_same_rows_in_the_accelerator(context, edges):
    query, columns = edges
    assert sum(file.stat().st_size for file in context.files_of("edges")) > DISK
    assert eventually(lambda: engine(context, "select id from edges where int_c = 7") == "DuckDB", LIMIT)
    filters = generated_filters(columns, 160)[120:]
    assert context.python(GENERATED, rows=query, filters=filters, accelerated=True) == []


@pytest.fixture(scope="module")
def events(context):
    """300 days, so that the index has two pages."""
    context.sql(f"create table events as {days(300, 120)}", "create table totals (n long)")
    return days(300, 120)


@pytest.mark.extended("test_the_accelerator_copies_the_days_that_queries_need_and_evicts_the_others")
def test_a_repeated_shape_on_a_table_that_exceeds_the_disk_reads_the_files_of_its_values(context, events):
    def shaped():
        return context.driver.client.ask("ping")["data"]["accelerator"].get("repeated", 0)

    texts = [
        "select count(*), sum(id) from {table} where day between {0} and {0} + 6 and share > {0}",
        "select count(*), sum(id) from {table} where day in ({0}, 299) and id >= {0}L",
    ]
    for text in texts:
        assert eventually(lambda: engine(context, text.format(1, table="events")) == "DuckDB", LIMIT)  # noqa: B023
        for day in (1, 2, 3):
            rows(rest(context.driver, text.format(day, table="events"), None))
        before, moved = shaped(), (4, 200, 90, 201, 400)
        found = [rows(rest(context.driver, text.format(day, table="events"), None)) for day in moved]
        assert found == context.results(*(text.format(day, table=f"({events})") for day in moved))
        assert shaped() - before == len(moved)


def test_a_query_a_join_and_a_stored_result_read_only_their_days(context, events):
    context.sql("create table holidays as select * from values (3, 'a'), (280, 'a'), (9, 'b') t(day, kind)")
    joined = "select day, count(*) from events join holidays using (day) where kind = 'a' group by day"
    with context.only_files("events", 3, 280):
        assert context.sql(
            ON_SPARK,
            "insert into totals select count(text) from events where day in (3, 280)",
            "table totals",
        ) == [[240]]
        assert context.sql(ON_SPARK, joined) == [[280, 120], [3, 120]]
        assert context.sql(ON_SPARK, "select count(*) from events where day > 299") == [[0]]
    assert context.sql(joined) == [[280, 120], [3, 120]]


def test_a_saved_read_of_a_folder_or_of_one_of_its_files_is_restored_with_its_rows(context, events):
    restored = """
    from jobserver.driver.jvm import java_classes

    frame = spark.read.parquet(config["path"])._jdf
    plan = java_classes.named(spark.sparkContext, "StoredRows").restored(frame.queryExecution().analyzed())
    return frame.ofRows(frame.sparkSession(), plan).count()
"""
    file = context.files_of("events")[0]
    assert [context.python(restored, path=str(each)) for each in (file, file.parent)] == [120, 36000]


def test_the_planner_gets_rows_and_sizes_from_the_record(context, events):
    plan = context.sql("set spark.sql.cbo.enabled = true", "explain cost select * from events")[0][0]
    assert "rowCount=3.60E+4" in plan


def test_spark_evaluates_only_the_conditions_that_the_bounds_of_its_files_leave_open(context, events):
    filters = """
    spark.conf.set("spark.jobserver.accelerator", "false")
    spark.conf.set("spark.sql.adaptive.enabled", "false")
    frame = spark.sql("select count(text) from events where day between 3 and 9 and id >= 400")
    return [frame.first()[0], frame._jdf.queryExecution().executedPlan().toString()]
"""
    count, plan = context.python(filters)
    (evaluated,) = [line for line in plan.splitlines() if " Filter " in line]
    assert (count, ">= 3)" in evaluated, ">= 400" in evaluated) == (800, False, True)


def test_spark_shares_no_shuffle_between_scans_that_differ_only_in_such_conditions(context, events):
    side = "select id % 120 k, max(id) n from events where day = {} group by 1"
    joined = f"select sum(b.n - a.n) from ({side.format(3)}) a join ({side.format(5)}) b using (k)"
    for adaptive in ("true", "false"):
        assert context.sql(ON_SPARK, f"set spark.sql.adaptive.enabled = {adaptive}", joined) == [[120 * 240]]


def test_a_table_with_field_ids_stays_readable_whatever_the_writing_session_sets(context):
    context.python("""
    from pyspark.sql.functions import col

    spark.range(3).select(col("id").alias("id", metadata={"parquet.field.id": 7})).write.saveAsTable("numbered")
""")
    for enabled in ("true", "false"):
        context.sql(
            f"set spark.sql.parquet.fieldId.write.enabled = {enabled}",
            "update numbered set id = id + 10",
            "insert into numbered values (100)",
            "insert into numbered select max(id) + 100 from numbered",
        )
    assert context.sql("select count(id), count(_metadata.file_name) from numbered") == [[7, 7]]
    by_id = "set spark.sql.parquet.fieldId.read.enabled = true"
    assert context.sql(ON_SPARK, by_id, "select count(*), sum(id) from numbered") == [
        [7, 63 + 110 + 210 + 100 + 310]
    ]


def test_samples_and_sums_do_not_depend_on_what_is_skipped(context, events):
    queries = [
        "select sum(share), avg(share) from events where {} between 100 and 270",
        "select sum(id) from (select * from events where {} between 200 and 270) tablesample (10 percent) repeatable (1)",
        "select sum(r) from (select rand(1) r from events where {} = 290)",
    ]
    skipping, reading = (
        context.results(ON_SPARK, *(each.format(day) for each in queries)) for day in ("day", "abs(day)")
    )
    assert skipping == reading


def test_the_accelerator_copies_the_days_that_queries_need_and_evicts_the_others(context, events):
    def copied():
        return {
            file.stat().st_ino: file.stat().st_size
            for file in context.folder.rglob("accelerator-*/t*.parquet")
        }

    week = "select day, sum(id), max(text) from {} where day between {} and {} group by day"
    assert (
        engine(context, "select max(text) from events") == "Spark: events does not fit into accelerator-disk"
    )
    for first, last, read in (
        (0, 6, range(7)),
        (3, 9, (7, 8, 9)),
        (10, 130, range(10, 131)),
        (131, 260, range(131, 261)),
    ):
        with context.only_files("events", *read):
            query = week.format("events", first, last)
            assert engine(context, query) == "DuckDB"
            assert context.sql(query) == context.sql(week.format(f"({events})", first, last))
        assert 0 < sum(copied().values()) <= DISK


@pytest.mark.extended("test_the_accelerator_copies_the_days_that_queries_need_and_evicts_the_others")
def test_a_table_with_many_files_is_not_copied_after_a_row_change_although_it_fits(context):
    context.sql("create table narrow as select id day, id n from range(0, 510, 1, 510)")
    query = "select sum(n) from narrow where day = {}"
    with context.only_files("narrow", 3, 4, 5):
        assert eventually(lambda: engine(context, query.format(3)) == "DuckDB", LIMIT)
        context.sql("delete from narrow where day = 4")
        assert engine(context, query.format(5)) == "DuckDB"
    assert context.results(query.format(4), query.format(5)) == [[[None]], [[5]]]


def test_a_row_change_reads_and_replaces_only_its_files_and_vacuum_erases_their_bounds(context):
    context.sql(f"create table changed as {days(40, 100)}")
    with context.only_files("changed", 5, 6, 7):
        context.sql(
            "delete from changed where day = 5",
            "update changed set text = 'new' where id = 650",
            "merge into changed t using (select 750L id) s on t.id = s.id when matched then delete",
        )
    expected = f"select id, day, share, if(id = 650, 'new', text) from ({days(40, 100)}) where day != 5 and id != 750"
    assert context.sql(ON_SPARK, "table changed") == context.sql(expected)
    ((deleted,),) = context.sql(f"select left(min(text), 32) from ({days(40, 100)}) where day = 5")

    def holders():
        return [
            file
            for file in (
                *context.checkpoint.glob("objects/changed/*/*"),
                *context.checkpoint.glob("manifest/*"),
            )
            if file.is_file() and deleted.encode() in file.read_bytes()
        ]

    assert any(file.name.startswith("_index-") for file in holders())
    context.sql("vacuum changed retain 0 hours")
    assert holders() == []


@pytest.mark.parametrize("part", ["page header", "page", "footer", "end", "file"])
def test_damage_in_what_a_query_reads_is_reported(context, part):
    table = f"damaged_{part.replace(' ', '_')}"
    context.sql(f"create table {table} as {days(2, 5000)}")
    file = context.files_of(table)[1]
    data = bytearray(file.read_bytes())
    data[{"page header": 6, "page": len(data) // 2}.get(part, -40)] ^= 1
    file.unlink()
    if part != "file":
        file.write_bytes(data[:-100] if part == "end" else data)
    store = f"insert into totals select max(id + length(text)) from {table} where day = "
    context.sql(ON_SPARK, "create table if not exists totals (n long)", f"{store}0")
    if part == "page":  # of a column that this statement does not read
        context.sql(ON_SPARK, f"insert into totals select max(id) from {table}")
    assert "is damaged" in context.error(ON_SPARK, f"{store}1")


def test_the_frozen_index_gives_the_rows_of_its_query_and_describes_its_files(context, tmp_path):
    with tarfile.open(FOLDER / "indexed_files_1.tar.xz") as archive:
        archive.extractall(tmp_path)
    assert context.python(FROZEN, folder=str(tmp_path)) == [True, True]


def test_a_lost_index_of_a_loaded_table_is_replaced_if_the_record_lists_the_files(context):
    context.sql(f"create table reindexed as {days(3, 4000)}")
    (lost,) = context.checkpoint.glob("objects/reindexed/*/_index-*")
    lost.unlink()
    assert "is damaged" in context.error("delete from reindexed where day = 0")
    context.sql("delete from reindexed where day = 0")
    assert context.sql(ON_SPARK, "select min(day), count(*) from reindexed") == [[1, 8000]]
    assert eventually(lambda: list(lost.parent.glob("_index-*")), LIMIT)


def test_a_large_table_in_a_large_context_keeps_its_rows_and_history_through_a_failover(context):
    context.python("\n    for at in range(10): env.named_objects.update(f'pad{at}', lambda: bytes(60000))")
    comment = "x" * 70000
    context.sql(
        f"create table large comment '{comment}' as {days(3, 4000)}", "delete from large where day = 1"
    )
    context.sql("create table erased as select 1 id", "drop table erased purge")
    base = catalog.find(
        LocalFiles(context.checkpoint.parent), context.checkpoint.name, b"cluster secret"
    ).base
    assert (base.snapshot is not None, base.objects.entries["large"].size < len(comment)) == (True, True)
    context.fail_over()
    context.sql("insert into large values (-1, 7, 0, '')")
    assert context.sql("select day, count(*) from large group by day") == [[0, 4000], [2, 4000], [7, 1]]
    (past,) = (each for each in base.history if each.name == "large")
    context.sql(f"restore table large to version as of {number_of(past.version)}")
    assert context.sql(ON_SPARK, "select count(*) from large") == [[12000]]
    assert context.python(" return len(env.named_objects.get('pad3'))") == 60000


def test_a_new_driver_reads_only_the_pages_that_can_match_and_reports_a_damaged_one(context):
    # A new driver checks all of a folder that was reported as damaged, so no driver may have seen files of these tables fail.
    context.sql(f"create table paged as {days(300, 120)}", f"create table listed as {days(3, 4000)}")
    first, second, root = sorted(context.checkpoint.glob("objects/paged/*/_index-*"))
    assert [each["files"] for each in json.loads(root.read_bytes())["entries"]] == [256, 44]
    (lost,) = context.checkpoint.glob("objects/listed/*/_index-*")
    with context.without_driver():
        shutil.copy(second, first)
        lost.unlink()
    assert context.sql(ON_SPARK, "select count(*) from paged where day = 280") == [[120]]
    assert "is damaged" in context.error(ON_SPARK, "select count(*) from paged where day = 3")
    assert context.sql(ON_SPARK, "select count(*) from listed where day > 0") == [[8000]]
    assert eventually(lambda: list(lost.parent.glob("_index-*")), LIMIT)
