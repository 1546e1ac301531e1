"""Stored tables with PARTITIONED BY or CLUSTER BY. Spark's own partitioned Parquet table is the oracle for statements."""

import random
from contextlib import contextmanager
from itertools import pairwise

import pyarrow.parquet
import pytest

from tests.integration.harness.driver_client import LIMIT, eventually
from tests.integration.harness.table_context import JOB, Context

pytestmark = [pytest.mark.spark35, pytest.mark.matrix, pytest.mark.sample]

ON_SPARK = "set spark.jobserver.accelerator = false"
DYNAMIC, STATIC = (f"set spark.sql.sources.partitionOverwriteMode = {each}" for each in ("dynamic", "static"))
BOTH = """
    import re

    def outcome(text):
        try:
            if text.startswith("spark."):
                return eval(text, {"spark": spark})
            return [[str(value) for value in row] for row in spark.sql(text).collect()]
        except Exception as error:
            return (re.findall(r"\\[([A-Z_]{9,})", str(error)) or [type(error).__name__])[0]

    spark.conf.set("spark.sql.session.timeZone", "Asia/Tokyo")
    for step in config["steps"]:
        ours, theirs = (
            [
                outcome(step.replace("THE_TABLE", name).replace("THE_FORMAT", using)),
                sorted(outcome(f"table {name}")),
                outcome(f"show partitions {name}"),
            ]
            for name, using in ((config["table"], ""), (config["table"] + "_files", "using parquet"))
        )
        if ours != theirs:
            return f"{step}\\n{ours}\\n{theirs}"
"""
STATEMENTS = [
    "create table THE_TABLE (day date, id int, kind string, v int default 7) THE_FORMAT partitioned by (Day, kind)",
    "describe THE_TABLE",
    "spark.catalog.listColumns('THE_TABLE')[-1].isPartition",
    "insert into THE_TABLE values (1, 1, date'2024-01-01', 'a'), (2, 2, date'2024-01-02', 'a/b=c'), (3, 3, null, null)",
    "insert into THE_TABLE select id, id, date'2024-01-01' + int(id % 3), if(id % 2 = 0, 'a', 'b') from range(10, 22)",
    "insert into THE_TABLE partition (day = '2024-01-05', kind = 'c') values (4, default)",
    "insert into THE_TABLE partition (day = date'2024-01-05', kind) (kind, id) values ('d', 5)",
    "insert into THE_TABLE partition (day = '2024-01-05', kind = null) by name select 6 v, 6 id",
    "insert into THE_TABLE partition (day = 'never', kind = 'c') values (4, 4)",
    "insert into THE_TABLE partition (day = '2024-01-05', kind = 'c') values (4, 4, 4)",
    "show partitions THE_TABLE partition (kind = 'a')",
    "insert overwrite THE_TABLE partition (day = '2024-01-01', kind = 'a') values (30, 30)",
    "insert overwrite THE_TABLE partition (day = '2024-01-01', kind = 'a') if not exists values (31, 31)",
    "insert overwrite THE_TABLE partition (day = '2024-01-01', kind = 'e') if not exists values (32, 32)",
    "insert overwrite THE_TABLE partition (day = '2024-01-09', kind = 'a') select 1, 1 where false",
    "insert overwrite THE_TABLE partition (day = '2024-01-02', kind) values (33, 33, 'f')",
    DYNAMIC,
    "insert overwrite THE_TABLE values (34, 34, date'2024-01-03', 'a'), (35, 35, null, null)",
    "insert overwrite THE_TABLE partition (day = '2024-01-05', kind) values (36, 36, 'd')",
    "insert overwrite THE_TABLE partition (day = '2024-01-01', kind = 'b') select 1, 1 where false",
    "insert overwrite THE_TABLE select id + 100, v, day, kind from THE_TABLE where kind = 'c'",
    "insert overwrite THE_TABLE select * from THE_TABLE where false",
    STATIC,
    "alter table THE_TABLE add partition (day = '2024-02-01', kind = 'x') partition (kind = 'y', day = '2024-02-01')",
    "alter table THE_TABLE add partition (day = '2024-02-01', kind = 'x')",
    "alter table THE_TABLE add partition (day = '2024-01-05', kind = 'c')",
    "alter table THE_TABLE add if not exists partition (day = '2024-01-05', kind = 'c')",
    "alter table THE_TABLE add partition (day = '2024-02-02')",
    "alter table THE_TABLE add partition (day = '2024-02-02', other = 1)",
    "alter table THE_TABLE drop partition (day = '2024-02-01', kind = 'x'), partition (day = '2024-01-03', kind = 'b')",
    "alter table THE_TABLE drop partition (day = '2024-02-01', kind = 'x')",
    "alter table THE_TABLE drop if exists partition (day = '2024-02-01', kind = 'x')",
    "alter table THE_TABLE drop partition (day = '2024-01-05', kind = null)",
    "alter table THE_TABLE partition (day = '2024-01-05', kind = 'c') rename to partition (day = '2024-03-01', kind = 'z')",
    "alter table THE_TABLE partition (day = '2024-02-01', kind = 'y') rename to partition (day = '2024-03-01', kind = 'y')",
    "alter table THE_TABLE partition (day = '2024-02-01', kind = 'y') rename to partition (day = '2024-03-02', kind = 'y')",
    "alter table THE_TABLE partition (day = '2024-03-01', kind = 'y') rename to partition (day = '2024-03-01', kind = 'z')",
    "truncate table THE_TABLE partition (day = '2024-01-01')",
    "truncate table THE_TABLE partition (day = '2025-01-01')",
    "truncate table THE_TABLE partition (day = '2025-01-01', kind = 'a')",
    "alter table THE_TABLE add columns (added string)",
    "set spark.sql.storeAssignmentPolicy = legacy",
    "insert overwrite THE_TABLE partition (day = '2024-01-01', kind = 'a') values ('40', 40, 40)",
    "reset spark.sql.storeAssignmentPolicy",
    "spark.sql(\"select 'k' kind, 41 id, 1 v, 'x' added, date'2024-05-01' day\")"
    ".write.saveAsTable('THE_TABLE', mode='append', partitionBy=['day', 'kind'])",
    "analyze table THE_TABLE compute statistics",
    "truncate table THE_TABLE",
    "insert overwrite THE_TABLE values (50, 50, 'x', date'2024-01-01', 'a')",
]
TYPES = {
    "boolean": ["true", "false"],
    "tinyint": ["-1", "12"],
    "decimal(20,2)": ["-1.5", "123456789012345678.25"],
    "timestamp": ["'1890-01-01 00:00:00.5'", "'2024-03-31 02:30:00'"],
    "timestamp_ntz": ["'1969-12-31 23:00:00'", "'2024-03-31 02:30:00'"],
    "char(3)": ["'a'", "'b c'"],
    "string": [f"'{'é' * 40}1'", f"'{'é' * 40}2'"],
}


@pytest.fixture(scope="module")
def context(tmp_path_factory):
    settings = {"spark.master": "local[2]", "spark.sql.shuffle.partitions": "2"}
    context = Context(tmp_path_factory.mktemp("partitions"), spark_conf=settings)
    yield context
    context.process.stop()


def described(context, table, row):
    return next((each[1] for each in context.sql(f"describe extended {table}") if each[0] == row), None)


def files_with(context, table, value):
    """For each file of the current version, by its path, the distinct values of an expression."""
    found = context.sql(f"select input_file_name(), sort_array(collect_set({value})) from {table} group by 1")
    return {context.checkpoint / url[url.index("objects/") :]: values for url, values in found}


def groups(context, table, value):
    return sorted(files_with(context, table, value).values())


@contextmanager
def hidden(files):
    for file in files:
        file.rename(file.with_name(f".{file.name}"))
    try:
        yield
    finally:
        for file in files:
            file.with_name(f".{file.name}").rename(file)


def warnings_of(context, *statements):
    job = context.driver.start(JOB, "job:run", statements=statements)
    return " ".join(context.driver.outcome(job).get("warnings") or [])


def test_statements_have_the_outcome_that_they_have_on_a_partitioned_parquet_table(context):
    job = context.driver.start(
        f"def run(spark, env, config):{BOTH}", "job:run", table="same", steps=STATEMENTS
    )
    outcome = context.driver.outcome(job, limit=300)  # one job runs all statements on both tables
    assert (outcome["kind"], outcome.get("result")) == ("finished", "null"), outcome
    assert described(context, "same", "Provider") == "jobserver"


@pytest.mark.parametrize("kind", TYPES)
@pytest.mark.extended("test_statements_have_the_outcome_that_they_have_on_a_partitioned_parquet_table")
def test_partitions_of_each_type_are_named_replaced_and_dropped_as_in_spark(context, kind):
    one, other = TYPES[kind]
    rows = f"select id, cast(if(id % 2 = 0, {one}, {other}) as {kind.replace('char(3)', 'string')}) from range(4)"
    steps = [
        f"create table THE_TABLE (id long, p {kind}) THE_FORMAT partitioned by (p)",
        f"insert into THE_TABLE {rows}",
        DYNAMIC,
        f"insert overwrite THE_TABLE {rows} where id = 1",
        f"truncate table THE_TABLE partition (p = {one})",
        f"alter table THE_TABLE drop partition (p = {other})",
    ]
    table = f"typed_{kind.partition('(')[0]}"
    assert context.python(BOTH, table=table, steps=steps) is None
    assert described(context, table, "Provider") == "jobserver"


def generated_steps(seed, count):
    dice = random.Random(seed)

    def step():
        a, b = dice.choice(["1", "2", "null"]), dice.choice(["'x'", "'y'"])
        spec, n = f"partition (a = {a}, b = {b})", dice.randrange(1000)
        named = f"partition (a = {dice.choice('123')}, b = {b})"
        rows = dice.choice([
            f"values ({n}, {a}, {b}), ({n}, 2, 'x')",
            f"select id, nullif(id % 3, 0), if(id % 2 = 0, {b}, 'x') from range({n}, {n + dice.randrange(5)})",
        ])  # fmt: skip
        return dice.choice([
            *[f"insert into THE_TABLE {rows}"] * 3, f"insert overwrite THE_TABLE {rows}", DYNAMIC, STATIC,
            f"insert overwrite THE_TABLE {named} select id from range({n % 3})",
            f"insert overwrite THE_TABLE {spec} values ({n})",
            f"insert overwrite THE_TABLE partition (a = {a}, b) values ({n}, {b})",
            f"alter table THE_TABLE add partition {named.removeprefix('partition ')}",
            f"alter table THE_TABLE drop {spec}", f"truncate table THE_TABLE {named}",
            f"alter table THE_TABLE {named} rename to partition (a = 3, b = 'x')",
        ])  # fmt: skip

    return ["create table THE_TABLE (id long, a long, b string) THE_FORMAT partitioned by (a, b)"] + [
        step() for _ in range(count)
    ]


@pytest.mark.extended("test_statements_have_the_outcome_that_they_have_on_a_partitioned_parquet_table")
def test_generated_statements_agree_with_a_partitioned_parquet_table(context):
    assert context.python(BOTH, table="generated", steps=generated_steps(111, 30)) is None


def test_writes_and_row_changes_give_each_partition_its_own_files(context):
    filler = ", ".join(
        f"id c{n}" for n in range(40)
    )  # the index has bounds for 32 columns, and for the layout
    rows = f"select id % 3 p, id, {filler} from range({{}}, {{}}, 1, 1)"
    context.python(f" spark.sql({rows.format(0, 30)!r}).write.partitionBy('p').saveAsTable('wide')")
    context.sql(
        "update wide set p = 3 where id = 4",
        f"merge into wide t using ({rows.format(29, 33)}) s on t.id = s.id when not matched then insert *",
        "delete from wide where id = 0",
    )
    assert groups(context, "wide", "p") == [[0], [0], [1], [1], [2], [2], [3]]
    files = files_with(context, "wide", "p")
    assert all(pyarrow.parquet.read_schema(file).names[-2:] == ["c39", "p"] for file in files)
    with hidden([file for file, values in files.items() if values != [3]]):
        assert context.sql(ON_SPARK, "select id from wide where p = 3") == [[4]]


@pytest.mark.parametrize(
    "statements",
    [
        ["alter table unread drop partition (p = 1)"],
        ["truncate table unread partition (p = 1)"],
        ["delete from unread where p > '0' and p < 2L"],
        ["insert overwrite unread partition (p = 1) select 0 where false"],
        ["insert into unread replace where p in (1, 7) select 0, 1 where false"],
        [DYNAMIC, "insert overwrite unread values (-1, 1)"],
    ],
)
def test_removing_a_partition_reads_no_file_and_can_be_undone(context, statements):
    rows = "select id, int(id % 3) p from range(9)"
    context.sql("drop table if exists unread purge", f"create table unread partitioned by (p) as {rows}")
    with hidden(files_with(context, "unread", "p")):
        context.sql(ON_SPARK, *statements, "show partitions unread")
    assert context.sql("table unread except select -1, 1") == context.sql(f"{rows} where id % 3 != 1")
    before = min(version for version, *_ in context.sql("describe history unread"))
    assert context.sql(f"restore unread version as of {before}", "table unread") == context.sql(rows)


@pytest.mark.parametrize("transform", ["years", "months", "days", "hours"])
def test_a_transform_groups_rows_in_utc_and_a_dynamic_overwrite_replaces_its_units(context, transform):
    unit, zone = transform.removesuffix("s"), "set spark.sql.session.timeZone = {}"
    times = (
        "1969-12-31 23:59:59|1970-01-01 00:00:00|1970-01-01 23:00:00|1970-01-31 23:30:00|1970-12-31 23:59:59"
    )
    rows = (
        f"select timestamp(t || 'Z') at, 0 n from range(1) lateral view explode(split('{times}', '[|]')) as t"
    )
    context.sql(
        zone.format("Asia/Tokyo"),
        f"create or replace table timed partitioned by ({transform}(at)) as {rows}",
        DYNAMIC,
        "insert overwrite timed values (timestamp'1970-01-01 00:10:00Z', 1)",
    )
    kept = f"select * from ({rows}) where date_trunc('{unit}', at) != '1970-01-01'"
    expected = f"{kept} union all select timestamp'1970-01-01 00:10:00Z', 1"
    _, found, wanted, files, units = context.results(
        zone.format("UTC"),
        "table timed",
        expected,
        f"select collect_set(date_trunc('{unit}', at)) from timed group by input_file_name()",
        f"select distinct array(date_trunc('{unit}', at)) from ({expected})",
    )
    assert (found, files) == (wanted, units)
    ((text,),) = context.sql("show create table timed")
    context.sql("drop table timed", text, "drop table if exists alike", "create table alike like timed")
    context.sql(f"insert into alike {rows}")
    assert len(groups(context, "alike", "n")) == len(units)
    assert "have no names" in context.error("show partitions alike")


@pytest.mark.parametrize("field", ["n", "text", "days(day)"])
def test_the_files_of_a_partition_keep_the_order_of_the_query(context, field):
    rows = (
        "select id, id % 2 n, string(id % 2) text, date'2024-01-01' + int(id % 2) day from range(0, 6, 1, 1)"
    )
    context.sql(f"create or replace table ordered partitioned by ({field}) as {rows} sort by n, id desc")
    read = " return [row.id for row in spark.table('ordered').collect()]"
    assert context.python(read) == [4, 2, 0, 5, 3, 1]


def test_compaction_keeps_the_order_of_rows_and_gives_long_runs_their_own_files(context):
    context.sql("create table merged (id long, p long) partitioned by (p)")
    runs = [(0, 600), (0, 600), (1, 5), (2, 5), (1, 5), (3, 1000), (4, 1000), (4, 1000)]
    starts = [sum(count for _, count in runs[:at]) for at in range(len(runs) + 1)]
    context.sql(*(
        f"insert into merged select id, {p} from range({start}, {start + count}, 1, 1)"
        for start, (p, count) in zip(starts, runs, strict=False)
    ))  # fmt: skip
    assert eventually(lambda: groups(context, "merged", "p") == [[0], [1, 2], [3], [4]], LIMIT)
    assert context.python(" return [row.id for row in spark.table('merged').collect()]") == [
        *range(starts[-1])
    ]
    assert context.sql("optimize merged", "show partitions merged") == [[f"p={p}"] for p in range(5)]
    assert groups(context, "merged", "p") == [[p] for p in range(5)]


def test_optimize_restores_the_layout_beside_an_insert_and_a_stream_and_then_changes_nothing(
    context, tmp_path
):
    context.sql(
        "create table mixed (id int, p int) partitioned by (p)",
        "insert into mixed values (1, 1), (2, 2), (3, null)",
        "insert into mixed values (4, 1), (5, 3)",
        "create materialized view mixed_sums as select p, sum(id) total from mixed group by p",
    )
    insert = context.start_gated(tmp_path / "gate", "insert into mixed select 6 + GATE, 4")
    assert context.sql("optimize mixed") == [["mixed", 2, 4]]
    (tmp_path / "gate").touch()
    assert context.driver.outcome(insert)["kind"] == "finished"
    assert groups(context, "mixed", "id") == [[1, 4], [2], [3], [5], [6]]
    assert context.sql("optimize mixed") == [["mixed", 0, 0]]
    assert context.sql("table mixed_sums") == context.sql("select p, sum(id) from mixed group by p")
    assert len(context.sql("describe history mixed")) == 1
    streamed = """
    import threading

    seen, results, is_free = [], [], threading.Event()

    def receive(rows, number):
        seen.extend(row.id for row in rows.collect())
        is_free.wait(config["limit"])

    is_free.set()
    query = spark.readStream.table("mixed").writeStream.foreachBatch(receive).start()
    query.processAllAvailable()
    is_free.clear()
    spark.sql("insert into mixed values (7, 1), (8, 2)")
    spark.sql("insert into mixed values (9, 1), (10, 2)")
    results.append(spark.sql("optimize mixed").first().files_removed)
    is_free.set()
    query.processAllAvailable()
    results.append(spark.sql("optimize mixed where p < 3").first().files_removed)
    spark.sql("insert into mixed values (11, 1)")
    query.processAllAvailable()
    query.stop()
    return [results, sorted(seen)]
"""
    assert context.python(streamed, limit=LIMIT) == [[0, 4], [*range(1, 12)]]


def test_cluster_by_sorts_writes_and_optimize_applies_another_clustering(context):
    rows = "select id, pmod(hash(id), 1000000) a, pmod(hash(id, 1), 1000000) b from range(0, 900000, 1, 3)"
    is_old = context.python(" return spark.version").startswith("3.")  # it has no grammar for the clause

    def clustering(column):
        return (
            f"tblproperties ('clusteringColumns' = '[[\"{column}\"]]')"
            if is_old
            else f"cluster by ({column})"
        )

    def overlaps(column):
        ranges = context.sql(f"select min({column}), max({column}) from sorted group by input_file_name()")
        ranges.sort()
        assert len(ranges) > 1
        return any(one[1] > other[0] for one, other in pairwise(ranges))

    context.sql(f"create table sorted {clustering('a')} as {rows}")
    assert (overlaps("a"), overlaps("b")) == (False, True)
    context.sql(f"alter table sorted {'set ' * is_old}{clustering('b')}", "optimize sorted")
    assert (overlaps("a"), overlaps("b")) == (True, False)
    assert context.sql("alter table sorted rename column b to c", "optimize sorted") == [["sorted", 0, 0]]
    assert not overlaps("c")
    assert "clustering columns" in context.error("alter table sorted drop column c")
    assert context.sql("select sum(hash(*)) from sorted") == context.sql(f"select sum(hash(*)) from ({rows})")


def test_the_locations_of_a_table_and_of_a_partition_have_their_rows(context):
    context.sql("create table located partitioned by (p) as select id, id % 2 p from range(4)")
    read = " return sorted(map(list, spark.read.parquet(config['path']).collect()))"
    whole = described(context, "located", "Location")
    assert context.python(read, path=whole) == context.sql("table located")
    describe = " return [row[1] for row in spark.sql(config['text']).collect() if row[0] == 'Location']"
    part, *_ = context.python(describe, text="describe extended located partition (p = 1)")
    assert context.python(read, path=part) == [[1, 1], [3, 1]]
    assert "shares a file" in warnings_of(
        context, "insert into located values (5, 0), (6, 1)", "describe extended located partition (p = 1)"
    )


@pytest.mark.parametrize("statement", ["msck repair table {}", "alter table {} add partition (p = 7)"])
def test_a_table_becomes_a_file_table_when_files_were_copied_into_its_folder(context, statement):
    table = f"copied_{statement[:4]}"
    context.sql(
        f"create table {table} partitioned by (p) as select id, nullif(id, 0) p from range(2)",
        f"alter table {table} add partition (p = 5)",
    )
    assert "nothing to repair" in warnings_of(context, f"msck repair table {table}")
    assert described(context, table, "Provider") == "jobserver"
    (context.warehouse / table / "p=7").mkdir(parents=True)
    pyarrow.parquet.write_table(pyarrow.table({"id": [70]}), context.warehouse / table / "p=7/copied.parquet")
    assert "is now a Parquet file table" in warnings_of(context, statement.format(table))
    assert context.sql(f"table {table}") == [[0, None], [1, 1], [70, 7]]
    assert [name[2] for (name,) in context.sql(f"show partitions {table}")] == ["1", "5", "7", "_"]


def test_a_conversion_keeps_the_times_of_its_session_and_follows_only_a_valid_statement(context, tmp_path):
    zone, add = (
        "set time zone 'Asia/Tokyo'",
        f"alter table zoned add partition (at = '{{}}') location '{tmp_path}'",
    )
    context.sql(zone, "create table zoned partitioned by (at) as select 1 id, timestamp'2024-01-01 09:00' at")
    assert "PARTITIONS_ALREADY_EXIST" in context.error(zone, add.format("2024-01-01 09:00:00"))
    assert "PARTITIONS_NOT_FOUND" in context.error(
        "alter table zoned partition (at = '2020-01-01') set location 'x'"
    )
    assert described(context, "zoned", "Provider") == "jobserver"
    assert "local times of Asia/Tokyo" in warnings_of(context, zone, add.format("2024-01-02 09:00:00"))
    assert context.sql(zone, "select string(at) from zoned") == [["2024-01-01 09:00:00"]]


def test_a_new_table_is_refused_if_its_folder_has_files(context):
    (context.warehouse / "occupied/p=7").mkdir(parents=True)
    (context.warehouse / "occupied/p=7/old.parquet").touch()
    assert "LOCATION_ALREADY_EXISTS" in context.error(
        "create table occupied (a int, p int) partitioned by (p)"
    )


def test_a_partition_with_its_own_location_makes_a_file_table_that_survives_a_failover(context, tmp_path):
    pyarrow.parquet.write_table(pyarrow.table({"id": [70]}), tmp_path / "own.parquet")
    context.sql("create table outside partitioned by (p) as select 1L id, 'a b/c' p")
    added = f"alter table outside add partition (p = 'own') location '{tmp_path}'"
    assert "has its own location" in warnings_of(context, added)
    context.sql("create table staying partitioned by (p) as select 1 id, 1 p", "truncate table staying")
    context.fail_over()
    assert context.sql("table outside") == [[1, "a b/c"], [70, "own"]]
    assert context.sql("show partitions staying") == [["p=1"]]


@pytest.mark.parametrize(
    ("statement", "cause"),
    [
        ("create table no (a int, b int) partitioned by (truncate(3, a))", "transform truncate"),
        ("create table no (a int, b int) partitioned by (days(a))", "days of a, whose type is INT"),
        ("create table no (a int, b date) partitioned by (days(c))", "partition column c"),
        ("create table no (a int, b float) using jobserver partitioned by (b)", "whose type is FLOAT"),
        ("alter table refusing drop column p", "partition column p"),
        ("alter table refusing alter column p first", "last columns"),
        ("alter table refusing unset tblproperties ('jobserver.partitionedBy')", "cannot change"),
        ("insert into refusing partition (p = null) values (1, 1)", "NOT NULL"),
        ("optimize refusing zorder by (a)", "OPTIMIZE name [WHERE condition]"),
        ("optimize refusing where other = 1", "UNRESOLVED_COLUMN"),
    ],
)
def test_a_refused_statement_names_its_cause(context, statement, cause):
    create = "create table if not exists refusing (a int, b int, p int not null) partitioned by (p)"
    assert cause in context.error(create, statement)


def test_a_layout_that_a_stored_table_cannot_have_gives_a_file_table_with_a_warning(context):
    found = warnings_of(context, "create table floating (a int, b double) partitioned by (b)")
    assert "Because of its partitioning" in found
    assert described(context, "floating", "Provider") == "parquet"


def test_a_context_without_the_setting_keeps_making_file_tables(context):
    """The last test, because it changes the context."""
    context.settings = {}
    context.fail_over()
    assert "stored-partitions=true" in warnings_of(
        context, "create table old (a int, b int) partitioned by (b)"
    )
    context.sql("create table asked (a int, b int) using jobserver partitioned by (b)")
    assert [described(context, name, "Provider") for name in ("old", "asked")] == ["parquet", "jobserver"]


def test_the_definition_of_a_clustered_table_creates_it_again(context):
    context.sql(
        """create table grouped (a int, b int) tblproperties ('clusteringColumns' = '[["b"],["a"]]')"""
    )
    ((text,),) = context.sql("show create table grouped")
    context.sql("drop table grouped", text)
    assert context.sql("show create table grouped") == [[text]]
