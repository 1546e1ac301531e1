"""CHECK constraints and SET NOT NULL on stored tables. `tests/lake` compares sequences of such statements with Delta Lake."""

from importlib.metadata import version

import pytest

from tests.integration.driver.test_table_statements import NULL_REFUSED, report

pytestmark = pytest.mark.spark35

VIOLATION = "[CHECK_CONSTRAINT_VIOLATION] CHECK constraint positive"
PARSES_CHECK = version("pyspark") >= "4.1"
BAD = "spark.sql('select 9 id, -1 v, 1 day')"
STREAM = "spark.readStream.table('debts').writeStream.trigger(availableNow=True)"


def create(context, name, layout=""):
    context.sql(
        f"create or replace table {name} (id int, v bigint, day int) using jobserver {layout}",
        f"insert into {name} values (1, 1, 1), (2, null, 2)",
        f"/* a client's comment */ alter table {name} add constraint positive check (V > 0)",
        f"alter table {name} add constraint `early day` check (day between 0 and 8)",
    )


def test_every_kind_of_write_is_checked(context):
    create(context, "stock", "partitioned by (day)")
    context.sql("create table debts as select 9 id, -1L v, 1 day")
    merge = "merge into stock t using debts s on t.day = s.day {} when {}"
    for statement in [
        "insert into stock values (3, 3, 3), (4, 0, 4)",
        "insert into stock select 3, -1, 3",
        "insert into stock table debts",
        "insert into stock partition (day = 1) values (3, -1)",
        "insert overwrite stock table debts",
        "insert overwrite stock partition (day = 1) values (3, -1)",
        "insert into stock replace where day = 1 table debts",
        "update stock set v = v - 1",
        merge.format("", "matched then update set *"),
        merge.format("and t.id = s.id", "not matched then insert *"),
    ]:
        assert VIOLATION in context.error(statement), statement
    for code in [
        f"{BAD}.write.mode('append').saveAsTable('stock')",
        f"{BAD}.writeTo('stock').overwritePartitions()",
        f"{BAD}.selectExpr('*', '1 more').write.saveAsTable('stock', mode='append', mergeSchema=True)",
        f"env.named_objects.append('stock', {BAD})",
        f"{STREAM}.toTable('stock').awaitTermination()",
    ]:
        assert VIOLATION in report(context, code=code), code
    assert " - day : 9" in context.error("insert into stock partition (day = 9) values (3, 3)")
    assert "early day" in context.error("alter table stock partition (day = 1) rename to partition (day = 9)")
    assert "CHECK constraints" in report(context, code=f"env.named_objects.update('stock', lambda: {BAD})")
    assert context.sql("table stock") == [[1, 1, 1], [2, None, 2]]

    continued = f"{STREAM}.toTable('stock').awaitTermination()"
    context.sql(
        "alter table stock drop constraint POSITIVE", "alter table stock drop constraint if exists other"
    )
    assert report(context, code=continued) == ""
    assert context.sql("select v from stock where id = 9") == [[-1]]


def test_only_the_rows_that_are_written_are_checked(context):
    create(context, "joined")
    source = (
        "select a.id, a.id - 5, 1 from range(9) a join (select explode(array(6, 7)) id) b on a.id % 9 = b.id"
    )
    assert context.sql(f"insert into joined {source}", "select sum(v) from joined") == [[4]]


def test_existing_rows_are_validated(context):
    context.sql(
        "create table loose as select * from values (1, struct(1 a)), (null, null), (-1, struct(2 a)) v(id, s)"
    )
    refusals = {
        "add constraint c check (id > 0)": "has 1 row that violates it",
        "alter column id set not null": "has 1 row that violates it",
        "drop constraint c": "CONSTRAINT_DOES_NOT_EXIST",
        "add constraint c check (missing > 0)": "UNRESOLVED_COLUMN",
        "add constraint c check (id > rand())": "NON_DETERMINISTIC",
        "add constraint c check (id < year(current_date()))": "NON_DETERMINISTIC",
        "add constraint c check (id < year(date'today'))": "NON_DETERMINISTIC",
        "add constraint c check (id in (select id from loose))": "subquery",
        "add constraint c check (max(id) > 0)": "is invalid",
        "add constraint c check (own(id) > 0)": "built-in functions",
    }
    errors = context.python("""
    spark.udf.register("own", abs, "int")
    errors = []
    for clause in config["clauses"]:
        try:
            spark.sql("alter table loose " + clause)
        except Exception as error:
            errors.append(str(error))
    return errors""", clauses=list(refusals))  # fmt: skip
    for cause, error in zip(refusals.values(), errors, strict=True):
        assert cause in error
    context.sql(
        "alter table loose alter column s.a set not null",
        "delete from loose where id is null",
        "alter table loose alter column id set not null",
    )
    for values in ("null, null", "1, struct(int(null))"):
        assert NULL_REFUSED in context.error(f"insert into loose values ({values})")
    assert context.sql("insert into loose values (2, null)", "select count(*) from loose") == [[3]]


@pytest.mark.parametrize("clause", ["add constraint positive check (v > 0)", "alter column v set not null"])
def test_a_write_that_began_before_a_constraint_cannot_commit_after_it(context, tmp_path, clause):
    context.sql("create or replace table raced (v int)")
    job = context.start_gated(tmp_path / "gate", "insert into raced values (null) union all select GATE")
    context.sql(f"alter table raced {clause}")
    (tmp_path / "gate").touch()
    assert "constraints during this write" in context.driver.outcome(job)["error"]["message"]
    assert context.sql("table raced") == []


def test_a_condition_means_what_it_meant_in_the_session_that_added_it(context):
    context.sql(
        "create table timed (at timestamp, code char(3), tags array<string>)",
        "set time zone 'Asia/Tokyo'",
        r"""alter table timed add constraint positive
            check (hour(at) >= 9 and code <> 'no' and not exists(tags, t -> t rlike '^\\d"'))""",
    )
    other = ["set time zone 'UTC'", "set spark.sql.parser.escapedStringLiterals = true"]
    insert = "insert into timed values (timestamp'2026-01-01 {}:00:00Z', '{}', array('{}'))"
    for values in (("16", "ok", "a"), ("01", "no", "a"), ("01", "ok", '1"')):
        assert VIOLATION in context.error(*other, insert.format(*values)), values
    assert context.sql(*other, insert.format("01", "ok", "a"), "select count(*) from timed") == [[1]]


def test_constraints_stay_with_their_table(context):
    create(context, "kept")
    for clause in ("rename column v to w", "drop column v", "alter column day type bigint"):
        assert "Drop the constraint first" in context.error(f"alter table kept {clause}")
    assert "ALREADY_EXISTS" in context.error("alter table kept add constraint Positive check (id > 0)")
    context.sql(
        "alter table kept rename column id to key",
        "create table copy like kept",
        "alter table kept rename to moved",
        "drop table moved",
        "undrop table moved",
        "truncate table moved",
        "alter table moved drop constraint positive",
        "insert into moved values (1, -1, 1)",
    )
    earlier = sorted(row[0] for row in context.sql("describe history moved"))[-2]
    context.sql(f"restore table moved to version as of {earlier}")
    for name in ("moved", "copy"):
        assert VIOLATION in context.error(f"insert into {name} values (1, -1, 1)")
    assert ["positive", "CHECK (V > 0)", ""] in context.sql("describe extended copy")
    ((shown,),) = context.sql("show create table copy")
    assert "day INT,\n  CONSTRAINT `positive` CHECK (V > 0),\n  CONSTRAINT `early day` CHECK" in shown
    assert "jobserver.checks" not in shown
    assert "CHECK constraints" in report(context, "create or replace table copy as select -1 v")
    assert context.sql("table copy") == [[-1]]
    if PARSES_CHECK:
        assert VIOLATION in context.error("drop table copy", shown, "insert into copy values (1, -1, 1)")


@pytest.mark.skipif(not PARSES_CHECK, reason="Spark 4.1 has added constraints to CREATE TABLE")
def test_create_table_takes_check_constraints_and_no_keys(context):
    context.sql("create table declared (id int check (id > 0), v int)")
    assert "declared_chk_" in context.error("insert into declared values (0, 1)")
    context.sql("create or replace table declared (id int, constraint positive check (id > 1))")
    assert VIOLATION in context.error("insert into declared values (1)")
    for statement, cause in {
        "create table refused (id int check (other > 0))": "UNRESOLVED_COLUMN",
        "create table refused (id int primary key)": "only CHECK and NOT NULL",
        "alter table declared add constraint one unique (id)": "only CHECK and NOT NULL",
        "create table refused (id int check (id > 0)) using parquet": "file table",
        "create table refused (id int check (id > 0)) clustered by (id) into 2 buckets": "file table",
    }.items():
        assert cause in context.error(statement), statement


def test_only_a_stored_table_accepts_a_constraint(context):
    context.sql("create table in_files (id int) using parquet")
    context.python(" env.named_objects.update('frame', lambda: spark.range(1))")
    for name, cause in (("in_files", "constraint"), ("frame", "named dataframe")):
        assert cause in context.error(f"alter table {name} add constraint c check (id >= 0)").lower()
