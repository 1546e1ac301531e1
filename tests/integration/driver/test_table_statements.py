"""A statement on a stored table changes only what it says, and what it accepts takes effect or is reported."""

from importlib.metadata import version

import pytest

from tests.integration.harness.table_context import JOB

pytestmark = [pytest.mark.spark35, pytest.mark.matrix, pytest.mark.sample]

IS_SPARK_3 = version("pyspark").startswith("3.")
OTHER_SESSION = [
    "set time zone 'Asia/Tokyo'",
    "set spark.sql.parser.escapedStringLiterals = true",
    "set spark.sql.timestampType = TIMESTAMP_NTZ",
]
DAYS = "create or replace table days as select id, id % 3 day from range(0, 6, 1, 2)"
ROW = "spark.sql('select 9L id, 1L day')"
DYNAMIC = f"{ROW}.write.mode('overwrite').option('partitionOverwriteMode', 'dynamic')"
NULL_REFUSED = "Null value appeared in non-nullable field" if IS_SPARK_3 else "NOT_NULL_ASSERT_VIOLATION"


def report(context, *statements, code=None):
    """The error or else the warnings of SQL statements or of Python code, as one text."""
    source = JOB if code is None else f"def run(spark, env, config): {code}"
    event = context.driver.run(source, statements=statements)
    if event["kind"] != "finished":
        return f"error: {event['error']['message']}"
    return " ".join(event.get("warnings") or [])


def is_stored(context, table):
    return ["Provider", "jobserver", ""] in context.sql(f"describe extended {table}")


@pytest.mark.parametrize("adding", [[], OTHER_SESSION, ["set time zone 'America/Los_Angeles'"]])
def test_the_default_of_an_added_column_does_not_depend_on_any_session(context, adding):
    twice = "timestamp_ltz'2020-11-01 09:30:00Z'"  # Los Angeles has its 01:30 twice
    text = "'a' || char(92) || 'b' || char(39)"
    context.sql(
        "create or replace table t as select 0 n",
        *adding,
        f"alter table t add columns (at timestamp_ltz default {twice}, s string default {text})",
    )
    read = "select unix_seconds(at), s from t"
    values, on_spark = [[1604223000, "a\\b'"]], "set spark.jobserver.accelerator = false"
    assert context.sql(*OTHER_SESSION, read) == context.sql(*OTHER_SESSION, on_spark, read) == values
    context.sql(*OTHER_SESSION, on_spark, "update t set n = 1")
    assert context.sql(read) == values
    context.sql(*adding, f"alter table t add columns (ats array<timestamp_ltz> default array({twice}))")
    assert context.sql("select unix_seconds(ats[0]) from t") == [[1604223000]]


def test_an_older_dataframe_reads_the_default_of_the_current_table(context):
    assert (
        context.python("""
        spark.conf.set("spark.jobserver.accelerator", "false")
        for default in (1, 2):
            spark.sql("create or replace table t as select 0 n")
            spark.sql(f"alter table t add column d int default {default}")
            early = spark.table("t") if default == 1 else early
        return early.select("d").first()[0]
    """)
        == 2
    )


@pytest.mark.parametrize("condition", ["x = 0", "x in (0, 7)", "x >= 0", "f = 0", "not (x < 0)", "s.x <=> 0"])
def test_negative_zero_matches_zero(context, condition):
    rows = (
        "select id, x, float(x) f, struct(x) s from (select id, -double(id % 5) x from range(0, 100, 1, 1))"
    )
    assert context.results(
        "set spark.jobserver.accelerator = false",
        f"create or replace table t as {rows}",
        f"select count(*) from t where {condition}",
        f"delete from t where {condition}",
        "select count(*), max(x) from t",
    )[2::2] == [[[20]], [[80, -1.0]]]


@pytest.mark.parametrize(
    "condition",
    [
        "id in (select id from t tablesample (10 percent) limit 100)",
        "exists (select 1 from (select * from t tablesample (50 percent) limit 100) o where o.id = t.id and o.n = 0)",
        "id < 1000 and (select count(*) from (select * from t tablesample (90 percent) where id < 1000 limit 100) o"
        " where o.id = t.id) > 0",
        "id in (select id from t where id in (select id from t tablesample (50 percent) limit 100))",
        "id < 100 and exists (select 1 from t tablesample (50 percent))",
    ],
)
def test_a_subquery_that_varies_is_evaluated_once(context, condition):
    assert context.results(
        "create or replace table t as select id, 0 n from range(0, 4000, 1, 4)",
        f"update t set n = n + 1 where {condition}",
        "select count(*), count(distinct id), sum(n) from t",
        "update t set n = 0",
        f"delete from t where {condition}",
        "select count(*) from t",
    )[2::3] == [[[4000, 4000, 100]], [[3900]]]


def test_a_function_in_a_subquery_runs_once_for_each_row_and_ties_lose_no_row(context):
    assert context.python("""
        calls = spark.sparkContext.accumulator(0)
        spark.udf.register("counted", lambda n: calls.add(1) or n, "long")
        spark.sql("create or replace table t as select id, id % 3 k, cast('a' as string) c from range(0, 9, 1, 3)")
        spark.sql("update t set c = 'b' where id in (select counted(id) from range(2))")
        spark.sql("update t set c = c || 'c' where k = (select first(o.k) from t o where o.k = t.k) and id > 6")
        return calls.value, [row.c for row in spark.table("t").orderBy("id").collect()]
    """) == [2, ["b", "b", "a", "a", "a", "a", "a", "ac", "ac"]]


def test_a_merge_accepts_random_values_in_its_source_and_its_assignments(context):
    source = "(select id, uuid() code from range(1, 3)) s on t.id = s.id"
    assert context.sql(
        "create or replace table t as select id, '' code from range(2)",
        f"merge into t using {source} when matched then update set * when not matched then insert *",
        "merge into t using (select id from range(4)) s on t.id = s.id when matched and t.id = 0 then update set code = uuid()"
        " when not matched then insert (id, code) values (s.id, uuid())",
        "select count(distinct code), min(length(code)) from t",
    ) == [[4, 36]]
    each = f"merge into t using {source} when matched then update set code = transform(array(1, 2), n -> uuid())[0]"
    assert "NON_DETERMINISTIC" in context.error(each)


@pytest.mark.parametrize(
    "changes",
    [
        ["alter table t rename column x to old_x", "alter table t add column x string"],
        ["alter table t drop column y", "alter table t add columns (y string, z string)"],
        ["create or replace table t (id bigint, x varchar(2), y string)"],
        ["create or replace table t (id bigint, x string, y string not null)"],
        ["drop table t", "create table t as select 1L id, 'a' x, 'b' y"],
    ],
)
def test_an_insert_fails_if_its_columns_or_its_table_were_replaced(context, tmp_path, changes):
    context.sql("create or replace table t as select 1L id, 'a' x, 'b' y")
    job = context.start_gated(gate := tmp_path / "gate", "insert into t select 2 + GATE, 'first', null")
    context.sql(*changes)
    gate.touch()
    assert "during this write" in context.driver.outcome(job)["error"]["message"]
    assert context.sql("select * from t where id = 2") == []


def test_an_insert_survives_a_replacement_with_the_same_columns(context, tmp_path):
    context.sql("create or replace table t as select 1 id")
    job = context.start_gated(gate := tmp_path / "gate", "insert into t select GATE")
    context.sql("create or replace table t as select 2 id")
    gate.touch()
    assert context.driver.outcome(job)["kind"] == "finished"
    assert context.sql("table t") == [[0], [2]]


@pytest.mark.skipif(IS_SPARK_3, reason="Spark 3.5 has no collations")
def test_a_collation_is_part_of_a_column_and_the_default_one_can_be_named(context):
    binary = "string collate utf8_binary"
    assert context.sql(
        f"create or replace table t (s {binary}, a array<{binary}>, n struct<s: {binary}>)",
        "insert into t values ('ann', array('b'), struct('c'))",
        "insert into t select 'Ann', a, n from t",
        "alter table t add column d string collate utf8_lcase default 'It\\'s'",
        "create materialized view names as select s, count(*) n from t group by s",
        "create materialized view counted as select count(distinct s) n from t",
        "select count(*) from t where d = 'IT\\'S'",
    ) == [[2]]
    change = "alter table t alter column s type string collate utf8_lcase"
    assert "would break the materialized view names" in context.error(change)
    assert context.sql("drop materialized view names", change, "table counted") == [[1]]
    context.sql("drop materialized view counted")


def test_not_null_is_enforced_by_every_kind_of_write(context):
    context.sql(
        "create table keyed (id int not null, s struct<a: int not null>, name string)",
        "insert into keyed values (1, null, 'a')",
    )
    for statements in [
        ["insert into keyed values (null, null, 'b')"],
        ["insert into keyed select nullif(id, 1), null, 'b' from range(3)"],
        ["insert into keyed values (2, struct(int(null)), 'b')"],
        ["insert overwrite keyed values (null, null, 'b')"],
        ["insert into keyed replace where name = 'a' values (null, null, 'a')"],
        ["set spark.sql.storeAssignmentPolicy = legacy", "insert into keyed values (null, null, 'b')"],
        ["update keyed set id = null"],
        [
            "merge into keyed t using (select 'c' name) s on t.name = s.name when not matched then insert (id) values (null)"
        ],
    ]:
        assert NULL_REFUSED in context.error(*statements), statements
    assert "`id`" in context.error("insert into keyed (name) values ('b')")
    nulls = "spark.table('keyed').selectExpr('int(null) id', 's', 'name')"
    stream = nulls.replace(".table", ".readStream.table") + ".writeStream"
    for code in [
        f"{nulls}.write.mode('append').saveAsTable('keyed')",
        f"env.named_objects.append('keyed', {nulls})",
        f"{stream}.trigger(availableNow=True).toTable('keyed').awaitTermination()",
    ]:
        assert NULL_REFUSED in report(context, code=code), code
    assert context.sql(
        "merge into keyed t using (select 1 id union select 2) s on t.id = s.id when matched then update set name = 'z'"
        " when not matched then insert (id) values (s.id)",
        "delete from keyed where id in (select max(id) from keyed)",
        "table keyed",
    ) == [[1, None, "z"]]


def test_not_null_follows_its_column_and_is_never_inferred(context):
    context.sql("alter table keyed rename column id to key", "alter table keyed add column n int")
    context.fail_over()
    assert "key INT NOT NULL" in context.sql("show create table keyed")[0][0]
    assert NULL_REFUSED in context.error(
        "create table alike like keyed", "insert into alike values (null, null, '', 1)"
    )
    assert (
        context.sql(
            "create table copied as select key, 1 one from keyed",
            "create temporary view ones as select 1 one",
            "create table like_view like ones using jobserver",
            "alter table alike alter column key drop not null",
            "insert into copied values (null, null)",
            "insert into like_view values (null)",
            "insert into alike (n) values (1)",
        )
        == []
    )
    assert "does not enforce" in report(context, "create table unchecked (id int not null) using parquet")
    assert "without its NOT NULL" in report(context, "create or replace table keyed as select 1 key")


@pytest.mark.parametrize(
    "write",
    [
        "write.mode('overwrite').option('replaceWhere', 'day = 1').insertInto('days')",
        "write.mode('overwrite').option('REPLACEWHERE', 'day = 1').saveAsTable('days')",
        "select('day', 'id').write.saveAsTable('days', 'jobserver', 'overwrite', replaceWhere='day = 1')",
        "writeTo('days').option('replaceWhere', 'day = 1').overwritePartitions()",
    ],
)
def test_the_option_replace_where_keeps_the_other_rows(context, write):
    context.sql(DAYS)
    assert report(context, code=f"{ROW}.{write}") == ""
    assert context.sql("table days") == [[0, 0], [2, 2], [3, 0], [5, 2], [9, 1]]


def test_rows_outside_the_condition_of_an_overwrite_are_reported(context):
    assert report(context, DAYS, "insert into days replace where day = 1 values (7, 1)") == ""
    assert "do not meet the condition" in report(
        context, "insert into days replace where day = 1 values (7, null)"
    )


@pytest.mark.parametrize(
    ("code", "option"),
    [
        (f"{ROW}.write.mode('overwrite').option('replaceUsing', 'day').insertInto('days')", "replaceUsing"),
        (f"{ROW}.write.mode('overwrite').option('replaceOn', 'true').saveAsTable('days')", "replaceOn"),
        (
            f"{ROW}.write.mode('overwrite').option('replaceWhere', 'day =').saveAsTable('days')",
            "replaceWhere",
        ),
        (f"{ROW}.writeTo('days').option('replaceWhere', 'day = 1').createOrReplace()", "replaceWhere"),
        (f"{ROW}.write.mode('append').options(txnAppId='a').saveAsTable('days')", "txnAppId"),
        (f"{ROW}.writeTo('days').option('branch', 'audit').append()", "branch"),
        ("spark.read.option('readChangeFeed', True).table('days')", "readChangeFeed"),
        ("spark.read.option('snapshot-id', 1).table('days')", "snapshot-id"),
        ("spark.readStream.option('startingVersion', 1).table('days')", "startingVersion"),
    ],
)
def test_an_option_that_would_give_wrong_rows_is_refused_by_name(context, code, option):
    assert f"error: the option {option.lower()} " in report(context, code=code).lower()
    assert context.sql("select count(*) from days") == [[5]]


def test_a_file_table_refuses_replace_where_and_ignores_the_other_options_of_insert_into(context, tmp_path):
    write = f"{ROW}.write.mode('overwrite').option('replaceWhere', 'day = 1')"
    assert report(context, code=f"{write}.partitionBy('day').saveAsTable('parts', 'parquet')") == ""
    for end in ("partitionBy('day').saveAsTable('parts')", "insertInto('parts')"):
        assert "would ignore the option" in report(context, code=f"{write}.{end}")
        assert "would ignore the option partitionOverwriteMode" in report(context, code=f"{DYNAMIC}.{end}")
    setting = "spark.conf.set('spark.sql.sources.partitionOverwriteMode', 'dynamic')"
    assert report(context, code=f"{setting}; {DYNAMIC}.insertInto('parts')") == ""
    context.sql(f"create table outside using parquet location '{tmp_path}' as select 1L id, 2L day")
    assert "would ignore the option" in report(context, code=f"{write}.saveAsTable('outside')")
    assert context.sql("table outside") == [[1, 2]]
    assert report(context, code=f"{ROW}.write.option('compression', 'none').insertInto('parts')") == ""
    assert "because of its partitioning" in context.error("delete from parts where day = 1")


@pytest.mark.parametrize(
    ("write", "warning"),
    [
        ("option('overwriteSchema', True)", ""),
        ("option('compression', 'zstd')", "The option compression has no effect"),
        ("option('mergeSchema', True)", ""),
        ("bucketBy(2, 'id')", "days stays a stored table, so bucketing"),
        ("partitionBy('day')", ""),
    ],
)
def test_a_stored_table_stays_one_unless_the_write_names_a_format(context, write, warning):
    setting = "spark.conf.set('spark.sql.sources.default', 'orc')"
    found = report(context, code=f"{setting}; {ROW}.write.mode('overwrite').{write}.saveAsTable('days')")
    assert found.startswith(warning) if warning else not found
    assert is_stored(context, "days")


def test_a_dynamic_overwrite_keeps_the_other_partitions_of_a_writer(context):
    context.python(f" {ROW}.write.mode('append').partitionBy('day').saveAsTable('days')")
    assert context.sql(
        "set spark.sql.sources.partitionOverwriteMode = dynamic",
        "insert overwrite days values (1, 2)",
        "table days",
    ) == [[1, 2], [9, 1], [9, 1]]
    assert "error: The option partitionOverwriteMode" in report(
        context, code=f"{DYNAMIC}.saveAsTable('days')"
    )
    assert "with a file table" in report(context, code=f"{ROW}.write.saveAsTable('days', 'orc', 'overwrite')")
    assert (
        report(context, code=f"{ROW}.write.saveAsTable('fresh', mode='overwrite', overwriteSchema=True)")
        == ""
    )
    assert is_stored(context, "fresh")


def test_a_stream_reports_its_ignored_options(context):
    stream = "spark.readStream.option('maxFilesPerTrigger', 9).table('fresh').writeStream.trigger(availableNow=True)"
    assert report(
        context, code=f"{stream}.option('compression', 'zstd').toTable('sink').awaitTermination()"
    ) == ("The option compression has no effect on the stored table sink.")


def test_a_restore_reports_that_it_removes_the_rows_of_a_stream(context):
    context.sql("truncate table sink", "insert into fresh values (1, 1)")
    context.python(
        """ spark.readStream.table("fresh").writeStream.trigger(availableNow=True).toTable("sink").awaitTermination()"""
    )
    (earlier,) = (row[0] for row in context.sql("describe history sink") if row[1] == "TRUNCATE")
    assert "do not write those rows again" in report(
        context, f"restore table sink to version as of {earlier}"
    )


def test_a_property_without_effect_gets_a_warning(context):
    assert "No rows expire" in report(
        context, "create table visits (at timestamp) tblproperties ('retention' = '1h')"
    )
    assert "delta.appendOnly" in report(
        context, "alter table visits set tblproperties ('delta.appendOnly' = 'true')"
    )
    assert report(context, "alter table visits set tblproperties ('team' = 'web')") == ""


def test_an_unsupported_statement_names_the_cause_and_changes_nothing(context):
    context.sql("create or replace table t as select 1 id, struct(2 as a) s")
    causes = {
        "alter table t replace columns (id int comment 'key', s struct<a: int>)": "REPLACE COLUMNS is not supported",
        "alter table t add column s.c int default 9": "cannot have a default",
    }
    for statement, cause in causes.items():
        assert cause in context.error(statement)
    assert context.sql("table t") == [[1, [2]]]
