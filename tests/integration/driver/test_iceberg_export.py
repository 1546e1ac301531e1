"""`jobserver checkpoint export` on the files of real Spark. PyIceberg must read the rows that the context's queries return."""

import json
import os
import re
import shutil
import subprocess
import sys
from datetime import time
from functools import partial
from pathlib import Path

import pyarrow.parquet
import pytest
from pyiceberg.expressions import EqualTo, GreaterThan, GreaterThanOrEqual, IsNaN, IsNull, LessThan

from checkpoint import catalog
from checkpoint.epoch import begin_epoch
from checkpoint.stores.local import LocalFiles
from checkpoint.writer import Changes, CheckpointWriter
from jobserver.iceberg.footers import parse_footer
from jobserver.model.derived import STREAM_JOB
from jobserver.pyspark_compat.versions import installed
from tests.fakes import plain_values
from tests.fakes.iceberg_exports import export_to, opened, read, settings_file
from tests.frozen import SAMPLES
from tests.integration.harness.driver_client import LIMIT, eventually
from tests.integration.harness.table_context import JOB, Context

ROWS = (
    Path(plain_values.__file__).read_text()
    + """
def run(spark, env, config):
    return [rows_of(row.asDict(True) for row in spark.table(name).collect()) for name in config["tables"]]
"""
)
VALUES = {
    "boolean": ["true", "false"],
    "tinyint": ["-128", "127"],
    "smallint": ["-32768", "32767"],
    "int": ["-2147483648", "2147483647"],
    "bigint": ["-9223372036854775808", "9223372036854775807"],
    "float": ["'NaN'", "0.1"],
    "double": ["'-0.0'", "'Infinity'"],
    "decimal(5,2)": ["-1.28", "999.99"],
    "decimal(18,0)": ["-1", "999999999999999999"],
    "decimal(38,10)": ["-0.0000000001", "1234567890123456789012345678.5"],
    "string": ["''", "'é😀'"],
    "varchar(3)": ["'a'", "'abc'"],
    "char(3)": ["'a'", "'abc'"],
    "binary": ["x''", "x'00ff'"],
    "date": ["'0001-01-01'", "'9999-12-31'"],
    "timestamp": ["'1500-01-02 03:04:05.678901Z'", "'9999-12-01 00:00:00Z'"],
    "timestamp_ntz": ["'0001-01-01 00:00:00'", "'9999-12-31 23:59:59.999999'"],
    "array<int>": ["array()", "array(1, null)"],
    "map<string,array<date>>": ["map()", "map('a', array(date'2024-01-01'), 'b', null)"],
    "struct<`a b`:int,list:array<struct<element:string>>>": ["(null, array())", "(1, array(struct('x')))"],
}
LONG = "é" * 40
FILTERS = {
    "id = 7": (EqualTo("id", 7), 1),
    "day = '1500-01-08'": (EqualTo("day", "1500-01-08"), 1),
    "at < '1500-01-03 00:00:00Z'": (LessThan("at", "1500-01-03T00:00:00+00:00"), 2),
    "price < -1.28": (LessThan("price", "-1.28"), 19),
    "price = 1.28": (EqualTo("price", "1.28"), 1),
    f"text = 'b{LONG}1'": (EqualTo("text", f"b{LONG}1"), 2),
    f"text > 'z{LONG}'": (GreaterThan("text", f"z{LONG}"), 1),
    "x = 0": (EqualTo("x", 0.0), 3),
    "x >= 0": (GreaterThanOrEqual("x", 0.0), 3),
    "x > 1000": (GreaterThan("x", 1000.0), 1),
    "isnan(x)": (IsNaN("x"), 1),
    "x is null": (IsNull("x"), 1),
    "small < 0.15": (LessThan("small", 0.15), 2),
    "flag": (EqualTo("flag", True), 1),
}
"""For a condition in Spark, the same in PyIceberg, and how many of 40 files it may need."""
LEGACY = {
    "spark.sql.parquet.writeLegacyFormat": "true",
    "spark.sql.parquet.outputTimestampType": "INT96",
    "spark.sql.parquet.datetimeRebaseModeInWrite": "LEGACY",
    "spark.sql.parquet.int96RebaseModeInWrite": "LEGACY",
}
"""The context's settings. They must not reach stored files."""


class UpgradedContext(Context):
    """Begins with the DataFrame `types` of the first release, which wrote timestamps as INT96."""

    def start_driver(self, epoch):
        SAMPLES[0].unpack(sample := self.folder / "sample")
        [data] = sample.glob("checkpoints/sample/a37339d1-*/objects/types")
        old, secret = data.parents[1], (sample / "secret").read_text().strip()
        record = catalog.find(LocalFiles(old.parent), old.name, secret).base.objects["types"]
        shutil.copytree(data, self.checkpoint / "objects/types")
        files, secret = LocalFiles(self.checkpoint.parent), b"cluster secret"
        base = begin_epoch(files, "ctx-1", epoch, "old", secret)
        CheckpointWriter(files, "ctx-1", epoch, "old", base, secret).commit(Changes(put=(record,)))
        super().start_driver(epoch + 1)


@pytest.fixture(scope="module")
def context(tmp_path_factory):
    settings = {"spark.master": "local[2]", "spark.sql.shuffle.partitions": "2"}
    context = UpgradedContext(tmp_path_factory.mktemp("export"), spark_conf=settings | LEGACY)
    yield context
    context.process.stop()


@pytest.fixture
def exported(context, tmp_path):
    """A function that exports the context, which is empty at first."""
    context.clear()
    return partial(export_to, tmp_path, context.folder / "checkpoints")


def assert_same_rows(context, result, *names):
    for name, expected in zip(names, context.driver.value(ROWS, tables=names), strict=True):
        assert read(result, name) == expected, name


def statement_in(refusal):
    return refusal.partition("run: ")[2]


@pytest.mark.sample
def test_the_timestamps_of_an_earlier_release_are_exported_after_the_printed_statement(context, tmp_path):
    refusal = export_to(tmp_path, context.folder / "checkpoints")["refused"]["types"]
    assert "INT96" in refusal
    context.sql(statement_in(refusal))
    rows = opened(export_to(tmp_path, context.folder / "checkpoints"), "types").scan().to_arrow()
    expected = context.sql("select unix_micros(moment) from types")
    assert sorted([each] for each in rows["moment"].cast("int64").to_pylist()) == sorted(expected) != []


@pytest.mark.sample
def test_each_type_has_the_same_values_in_small_inserts_and_in_the_files_of_tasks(context, exported):
    columns = ", ".join(f"`c.{at} é` {kind}" for at, kind in enumerate(VALUES))
    rows = [
        ", ".join(
            f"cast({values[at]} as {re.sub(r'.*char.*', 'string', kind)})" for kind, values in VALUES.items()
        )
        for at in (0, 1)
    ]
    context.sql(
        f"create table types ({columns}) comment 'all types'",
        f"insert into types values ({rows[0]}), ({rows[1]}), ({', '.join(['null'] * len(VALUES))})",
        "create schema metadata",
        "create table metadata.queries as select * from types",
        "create table empty (id int not null comment 'the key')",
        "create table spans as select interval '1-2' year to month m, interval '1.5' second s",
    )
    result = exported()
    assert_same_rows(context, result, "types", "metadata.queries", "empty")
    assert opened(result, "types").properties["comment"] == "all types"
    assert opened(result, "empty").schema().find_field("id").doc == "the key"
    assert read(result, "spans") == plain_values.rows_of([{"m": 14, "s": 1_500_000}])
    assert re.search("`m`.* months.*`s`.* microseconds", str(result["exported"]["spans"]["warnings"]))
    assert re.fullmatch(r"`c.12 é` has CHAR .*", *result["exported"]["types"]["warnings"])


def test_altered_columns_keep_their_values_and_their_ids(context, exported):
    context.sql(
        "create table old as select int(id) a, 'b' b, 'c' c, 'd' d, named_struct('x', id) s from range(3)"
    )
    before = opened(exported(), "old")
    changes = ["rename column b to t", "rename column c to b", "rename column t to c", "drop column d"]
    changes += ["alter column a type bigint", "add column s.y int", "add column d int first", "rename to new"]
    context.sql(*(f"alter table old {each}" for each in changes), "insert into new (a, d) values (9, 9)")
    assert_same_rows(context, result := exported(), "new")
    after = opened(result, "new")
    old, new = ({field.name: field.field_id for field in each.schema().fields} for each in (before, after))
    assert (new["a"], new["b"], new["c"]) == (old["a"], old["c"], old["b"])
    assert new["d"] > before.metadata.last_column_id
    assert after.metadata.table_uuid == before.metadata.table_uuid


def test_filters_skip_files_but_no_matching_row_also_after_rows_have_changed(context, exported):
    context.sql(
        f"""create table days partitioned by (day) as select
          id, timestamp'1500-01-01 00:00:00Z' + make_dt_interval(id) at, cast((id - 20) * 1.28 as decimal(20, 2)) price,
          concat(case when id in (1, 2) then 'b' when id = 3 then 'z' else 'a' end, '{LONG}', id) text,
          double(element_at(array('-0.0', '0.0', 'NaN', null, '-1'), int(least(id, 4)) + 1)) x,
          float(id / 10) small, id = 5 flag, date'1500-01-01' + int(id) day
        from range(40)"""
    )
    table = opened(result := exported(), "days")
    assert_same_rows(context, result, "days")
    matching = context.results(*(f"select id from days where {each}" for each in FILTERS))
    for (condition, (expression, most)), expected in zip(FILTERS.items(), matching, strict=True):
        paths = [task.file.file_path.removeprefix("file://") for task in table.scan(expression).plan_files()]
        found = {number for path in paths for number in pyarrow.parquet.read_table(path)["id"].to_pylist()}
        assert set() < {row[0] for row in expected} <= found, condition
        assert len(paths) <= most, condition
    context.sql(
        "delete from days where id in (4, 5)",
        "merge into days using (values 6, 50 as s(id)) s on days.id = s.id "
        "when matched then update set text = 'new' when not matched then insert (id) values (s.id)",
    )
    assert_same_rows(context, exported(), "days")


@pytest.mark.sample
def test_an_outdated_export_gives_its_whole_version_or_an_error(context, exported):
    context.sql("create table sales as select id from range(0, 10, 1, 2)")
    whole = read(result := exported(), "sales")
    context.sql("delete from sales where id = 0")
    assert read(result, "sales") == whole
    assert context.sql("vacuum sales")[0][1] is True
    with pytest.raises(FileNotFoundError):
        read(result, "sales")


def test_views_are_exported_without_their_state_and_only_while_they_are_current(context, exported):
    views = {
        "totals": "select count(*) n, avg(id) mean from facts group by name",
        "frequent": "select name, max(id) high from facts group by name having count(*) > 3",
        "odd": "select id from facts where id % 2 = 1",
    }
    context.sql(
        "create table facts as select id, string(id % 3) name from range(10)",
        *(f"create materialized view {name} as {query}" for name, query in views.items()),
        "create view plain as select * from facts",
        "create materialized view indirect as select id from plain",
    )
    assert_same_rows(context, result := exported(), *views)
    assert "state of its aggregation" in result["exported"]["totals"]["warnings"][0]
    assert "uses the view plain" in result["refused"]["indirect"]
    context.sql("insert into facts values (11, '1')")
    result = exported()
    stale = views.keys() & result["refused"].keys()  # the driver may have stored some of them already
    assert_same_rows(context, result, *(views.keys() - stale))
    context.sql("select 1", *(re.search(r"run (REFRESH .*)\.", result["refused"][name])[1] for name in stale))
    assert_same_rows(context, result := exported(), *views)
    context.sql("refresh materialized view odd full")  # the remedy for files of an earlier release
    files = [opened(each, "odd").scan().plan_files() for each in (result, exported())]
    assert {task.file.file_path for task in files[0]}.isdisjoint(task.file.file_path for task in files[1])


def stream_of(context, statement):
    """Runs a statement, confirms it as a server would, and returns the token of the table's stream."""
    job, client = context.driver.start(JOB, "job:run", statements=[statement]), context.driver.client
    assert eventually(lambda: client.ask("ping").get("upkeep"), LIMIT)
    [entry] = client.ask("ping")["upkeep"]
    client.ask("confirm_upkeep", key=entry["key"], error=None)
    assert context.driver.outcome(job)["kind"] == "finished"
    return entry.get("stream")


def test_a_streaming_table_is_exported_with_its_rows(context, exported, tmp_path):
    (tmp_path / "in").mkdir()
    (tmp_path / "in/plays.json").write_text('{"id": 1, "song": "a"}\n{"id": 2}\n')
    query = f"select * from stream read_files('{tmp_path}/in', format => 'json')"
    config = json.dumps(
        {"table": "plays", "stream": stream_of(context, f"create streaming table plays as {query}")}
    )
    order = {"job_id": "plays", "attempt": 1, "main_class": STREAM_JOB, "binaries": [], "config": config}
    assert context.driver.client.ask("run", **order, interactive=False, pool="interactive")["ok"]
    assert eventually(lambda: context.sql("select count(*) from plays") == [[2]], LIMIT)
    assert_same_rows(context, exported(), "plays")
    stream_of(context, "drop streaming table plays")
    context.driver.client.ask("kill", job_id="plays", attempt=1)
    context.driver.outcome("plays")


@pytest.mark.sample
def test_files_that_readers_would_misread_are_refused_until_the_printed_statements_have_run(
    context, exported
):
    context.python("""
    spark.sql("create table defaults as select 1 id")
    spark.sql("alter table defaults add column c string default 'EUR'")
    spark.range(2).withMetadata("id", {"parquet.field.id": 7}).write.saveAsTable("numbered")""")
    refused = exported()["refused"]
    assert "lacks `c`" in refused["defaults"]
    context.sql(statement_in(refused["defaults"]))
    assert "field ID" in refused["numbered"]
    context.sql("create table copy (id bigint)", "insert into copy select * from numbered")
    assert_same_rows(context, exported(), "defaults", "copy")


@pytest.mark.spark35
def test_legacy_settings_reach_only_the_users_own_files(context, exported, tmp_path):
    values = (
        "array(id, null) a, date'1500-01-01' d, timestamp'9999-01-01' t, struct(timestamp'1500-01-01' t) s"
    )
    rows = f"select id, {values} from range(4)"
    context.python(
        """
    for name in "tasks", "small", "changed", "compacted":
        spark.sql(f"create table {name} as {config['rows']}")
    spark.sql(f"create table parted partitioned by (id) as {config['rows']}")
    spark.sql("create table lists as select array(id) a from range(2)")
    spark.sql("insert into small values (9, array(9), date'1500-01-01', timestamp'1500-01-01', null)")
    spark.sql("update changed set id = 9 where id = 0")
    spark.sql("optimize compacted")
    spark.sql("create materialized view viewed as select * from tasks where id > 0")
    spark.sql(config["rows"]).coalesce(1).write.parquet(config["own"])
    stream = spark.readStream.schema(spark.table("tasks").schema).parquet(config["own"]).writeStream
    stream.trigger(availableNow=True).toTable("streamed", checkpointLocation=config["own"] + "-offsets").awaitTermination()""",
        rows=rows,
        own=str(tmp_path / "own"),
    )
    result = exported()
    assert result["refused"] == {}
    assert_same_rows(context, result, *result["exported"])
    assert len(result["exported"]) == 8
    [own] = tmp_path.glob("own/*.parquet")
    fields = parse_footer(own.read_bytes()).fields
    for flag in "has_legacy_layout", "has_legacy_calendar", "is_int96":
        assert any(getattr(each, flag) for each in fields), flag


@pytest.mark.skipif(installed() < "4.1", reason="Spark lacks these types")
def test_types_that_iceberg_lacks_are_refused_and_their_converted_copies_are_exported(context, exported):
    values = {"variant": "parse_json('1')", "UTF8_LCASE": "array('a' collate utf8_lcase)", "void": "null"}
    context.sql(*(f"create table {name}_rows as select {value} c" for name, value in values.items()))
    context.sql(
        *(f"create table {name}_copy as select cast(c as string) c from {name}_rows" for name in values)
    )
    context.sql(
        "set spark.sql.timeType.enabled = true", "create table times as select time'01:02:03.456789' t"
    )
    result = exported()
    refused = {name.lower(): reason for name, reason in result["refused"].items()}
    assert all(name in refused[f"{name.lower()}_rows"] for name in values)
    assert_same_rows(context, result, *(name for name in result["exported"] if name.endswith("_copy")))
    assert len(result["exported"]) == len(values) + 1
    assert read(result, "times") == plain_values.rows_of([{"t": time(1, 2, 3, 456789)}])


@pytest.mark.sample
def test_the_manuals_commands_work_without_a_server_or_a_database(context, exported, tmp_path):
    context.sql(
        "create table accounts as values (1, 250), (2, 100) t(id, balance)",
        "create table files using parquet as select 1",
    )
    settings_file(tmp_path, context.folder / "checkpoints")
    page = (Path(__file__).parents[3] / "docs/guides/other-engines.md").read_text()
    command, program = re.findall(rf"{Path(__file__).name} runs it -->\n```\w+\n(.*?)```", page, re.DOTALL)
    environment = os.environ | {"ID": "ctx-1", "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    output = [
        subprocess.run(
            each, cwd=tmp_path, env=environment, stdout=subprocess.PIPE, text=True, check=True
        ).stdout
        for each in (["sh", "-c", command], [sys.executable, "-c", program])
    ]
    assert re.search(
        r"Exported 1 of 1 tables.\n.*does not follow later writes.*\nFile tables are not exported", output[0]
    )
    assert output[1] == "[{'id': 1, 'balance': 250}]\n"
